//! Commands that change the settings, the input or the output.

use std::io::Write as _;
use std::path::Path;

use super::super::arguments::on_or_off;
use super::super::output::is_stream;
use super::super::parameters::Parameters;
use super::super::source::Source;
use super::super::{MAX_NESTED_FILES, Shell};
use super::{Call, Flow};
use crate::cli::failure::{Failure, Result};
use crate::cli::target::{ClusterArgs, Words};
use crate::file::output::not_overwritten;
use crate::format::{Delimiters, Mode, text};

pub(super) fn mode(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let Some((name, options)) = call.words.split_first() else {
        let text = format!("{}\nmodes: {}", shell.settings.mode.name(), Mode::names());
        return shell.print(&text).map(|()| Flow::Continue);
    };
    let Some(mode) = Mode::abbreviated(name) else {
        let text = format!("unknown mode {name:?}; modes: {}", Mode::names());
        return Err(Failure::usage(text));
    };
    let mut settings = shell.settings.clone();
    (settings.mode, settings.delimiters) = (mode, Delimiters::default());
    let mut options = options.iter();
    while let Some(option) = options.next() {
        match option.as_str() {
            "--keep-formulas" => settings.delimiters.keeps_formulas = true,
            // These of `sqlite3` only arrange the cells of tables.
            "--quote" | "--noquote" | "--ww" => {}
            "--wrap" | "--wordwrap" => drop(options.next()),
            unknown if unknown.starts_with("--") => return Err(call.usage()),
            table => table.clone_into(&mut settings.table),
        }
    }
    shell.settings = settings;
    Ok(Flow::Continue)
}

/// `\x` of psql.
#[expect(clippy::unnecessary_wraps, reason = "the type of all commands")]
pub(super) fn toggle_line(shell: &mut Shell) -> Result<Flow> {
    shell.settings.mode = match shell.settings.mode {
        Mode::Line => Mode::Table,
        _ => Mode::Line,
    };
    Ok(Flow::Continue)
}

pub(super) fn switch(call: &Call<'_>, current: bool) -> Result<bool> {
    match call.at_most_one()? {
        None => Ok(!current),
        Some(word) => on_or_off(word).map_err(Failure::usage),
    }
}

pub(super) fn headers(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let current = shell.settings.style(None).has_headers();
    shell.settings.headers = Some(switch(call, current)?);
    Ok(Flow::Continue)
}

pub(super) fn null(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    shell.settings.null = call.at_most_one()?.map(str::to_owned);
    Ok(Flow::Continue)
}

pub(super) fn width(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    // A negative width means the same, and aligns to the right in `sqlite3`.
    let widths = call.words.iter();
    let widths = widths.map(|word| word.parse().map(isize::unsigned_abs));
    shell.settings.widths = widths.collect::<Result<_, _>>().map_err(|_| call.usage())?;
    Ok(Flow::Continue)
}

pub(super) fn timer(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    shell.settings.has_timer = switch(call, shell.settings.has_timer)?;
    Ok(Flow::Continue)
}

pub(super) fn changes(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    shell.settings.has_counts = switch(call, shell.settings.has_counts)?;
    Ok(Flow::Continue)
}

pub(super) fn bail(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    shell.settings.keeps_going = !switch(call, !shell.settings.keeps_going)?;
    Ok(Flow::Continue)
}

pub(super) fn pager(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    shell.output.has_pager = switch(call, shell.output.has_pager)?;
    Ok(Flow::Continue)
}

pub(super) fn output(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    match call.at_most_one() {
        Ok(None | Some("stdout")) => shell.output.close_file()?,
        _ => to_file(shell, call, false)?,
    }
    Ok(Flow::Continue)
}

pub(super) fn once(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    to_file(shell, call, true)?;
    Ok(Flow::Continue)
}

fn to_file(shell: &mut Shell, call: &Call<'_>, is_once: bool) -> Result<()> {
    let path = Path::new(match call.without(&["bom"])[..] {
        ["off"] => "/dev/null",
        ["stderr"] => "/dev/stderr",
        [path] if path.starts_with('|') => {
            return Err(Failure::usage("the shell runs no programs; name a file"));
        }
        [path] if !path.starts_with('-') => path,
        _ => return Err(call.usage()),
    });
    if path.exists() && !is_stream(path) {
        return Err(not_overwritten(path));
    }
    shell.output.open_file(path, is_once)?;
    if call.has("bom") {
        shell.output.start().write_all("\u{feff}".as_bytes())?;
    }
    Ok(())
}

pub(super) fn param(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let words: Vec<&str> = call.words.iter().map(String::as_str).collect();
    match words.as_slice() {
        [] | ["list"] => {
            let line = |(name, value): (&str, &dqlite_client::proto::Value)| {
                let value = text(value.as_ref()).unwrap_or_else(|| "NULL".to_owned());
                format!(":{name} = {value}\n")
            };
            let lines: String = shell.settings.parameters.iter().map(line).collect();
            shell.print(&lines)?;
        }
        ["set", name, value] => shell.settings.parameters.set(name, value),
        ["init"] => {}
        ["clear"] => shell.settings.parameters = Parameters::new(),
        ["unset", name] => {
            if !shell.settings.parameters.unset(name) {
                return Err(Failure::failed(format!("no parameter {name}")));
            }
        }
        _ => return Err(call.usage()),
    }
    Ok(Flow::Continue)
}

pub(super) fn read(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let mut source = Source::open(Path::new(call.one()?))?;
    if shell.nested_files == MAX_NESTED_FILES {
        let text =
            format!("{MAX_NESTED_FILES} files read each other; is one of them its own input?");
        return Err(Failure::failed(text));
    }
    shell.nested_files += 1;
    let flow = shell.run_source(&mut source);
    shell.nested_files -= 1;
    flow
}

pub(super) fn show(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    if !call.words.is_empty() {
        return Err(call.usage());
    }
    let word = |is_on: bool| if is_on { "on" } else { "off" };
    let (settings, config) = (&shell.settings, shell.session.config());
    let style = settings.style(shell.output.terminal());
    let lines = [
        ("database", config.database.clone()),
        (
            "server",
            shell.session.server().unwrap_or("not connected").to_owned(),
        ),
        ("timeout", format!("{:?}", config.timeout)),
        ("mode", settings.mode.name()),
        ("headers", word(style.has_headers()).to_owned()),
        ("null", format!("{:?}", style.null)),
        ("output", shell.output.name()),
        ("pager", word(shell.output.has_pager).to_owned()),
        ("timer", word(settings.has_timer).to_owned()),
        ("changes", word(settings.has_counts).to_owned()),
        ("bail", word(!settings.keeps_going).to_owned()),
    ];
    let lines = lines.map(|(name, value)| format!("{name:>9}: {value}\n"));
    shell.print(&lines.concat())?;
    Ok(Flow::Continue)
}

pub(super) fn use_database(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let config = shell.session.config().clone();
    let config = config.with_database(call.one()?).check()?;
    shell.session.switch(config)?;
    Ok(Flow::Continue)
}

pub(super) fn connect(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let words = match call.words.as_slice() {
        [target] => Words {
            target: Some(target),
            database: None,
        },
        [target, database] => Words {
            target: Some(target),
            database: Some(database),
        },
        _ => return Err(call.usage()),
    };
    let cluster = ClusterArgs {
        servers: Vec::new(),
        ..shell.cluster.clone()
    };
    shell.session.switch(cluster.config(words)?)?;
    shell.cluster = cluster;
    shell.target = words.target.map(str::to_owned);
    shell.session.open()?;
    Ok(Flow::Continue)
}
