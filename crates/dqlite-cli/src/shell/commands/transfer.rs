//! `.import`, `.backup`, `.restore` and `.status`: other commands, on the database of the shell.
//!
//! They run in a process of their own.

use std::io;
use std::process::{Command, Stdio};

use dqlite_client::Config;

use super::super::Shell;
use super::super::session::Transaction;
use super::{Call, Flow, is_option};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::format::Mode;

pub(super) fn import(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    if shell.settings.mode == Mode::Ascii {
        let text = "rows of the mode ascii cannot be imported; convert the file to CSV";
        return Err(Failure::usage(text));
    }
    let column = shell.settings.delimiters.column.as_deref();
    let mut args = import_arguments(&call.words, column).ok_or_else(|| call.usage())?;

    // The shell reads what it writes in this mode.
    let has_choice = args.iter().any(|word| word.ends_with("-formulas"));
    if shell.settings.delimiters.keeps_formulas && !has_choice {
        args.push("--keep-formulas".to_owned());
    }
    run(shell, call, args)
}

/// Translates `[OPTIONS] FILE [TABLE] [OPTIONS]`. The first options are those of `sqlite3`.
fn import_arguments(mut words: &[String], mut separator: Option<&str>) -> Option<Vec<String>> {
    let mut args = vec!["--detect-header".to_owned()];
    loop {
        words = match words {
            [option, rest @ ..] if is_option(option, "v") => rest,
            [option, rest @ ..] if is_option(option, "csv") => {
                separator = Some(",");
                rest
            }
            [option, main, rest @ ..] if is_option(option, "schema") && main == "main" => rest,
            [option, lines, rest @ ..] if is_option(option, "skip") => {
                args.push(format!("--skip={lines}"));
                rest
            }
            _ => break,
        };
    }
    let (file, mut options) = words.split_first().filter(|it| !it.0.starts_with('-'))?;
    args.push(file.clone());
    if let Some((table, rest)) = options.split_first().filter(|it| !it.0.starts_with('-')) {
        args.push(format!("--table={table}"));
        options = rest;
    }
    args.extend(options.iter().map(|word| match word.as_str() {
        "--csv" => "--format=csv".to_owned(),
        "--jsonl" => "--format=jsonl".to_owned(),
        _ => word.clone(),
    }));
    let lacks = |option: &str| !args.iter().any(|word| word.starts_with(option));
    let format = (separator.is_some() && lacks("--format")).then(|| "--format=csv".to_owned());
    let separator = separator.filter(|_| lacks("--separator"));
    args.extend(format);
    args.extend(separator.map(|it| format!("--separator={it}")));
    Some(args)
}

pub(super) fn backup(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let (file, options) = file(call)?;
    if options.iter().any(|option| option == "--fresh") {
        shell.session.permit_write("--fresh writes a marker")?;
    }
    let mut args = vec!["--output".to_owned(), file.to_owned()];
    args.extend_from_slice(options);
    run(shell, call, args)
}

pub(super) fn restore(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let (file, options) = file(call)?;
    run(shell, call, [&[file.to_owned()], options].concat())
}

pub(super) fn status(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    if !call.words.is_empty() {
        return Err(call.usage());
    }
    let mut command = executable()?;
    add_target(command.args(["cluster", "status"]), shell)?;
    let output = command
        .args(shell.cluster.to_arguments())
        .stderr(Stdio::inherit());
    let output = output.output().context("start dqlite cluster status")?;
    shell.print(&String::from_utf8_lossy(&output.stdout))?;
    match output.status.code().map(ExitStatus::of_code) {
        // The command has said what is wrong.
        Some(ExitStatus::Success | ExitStatus::Failed) => Ok(Flow::Continue),
        status => {
            let status = status.unwrap_or(ExitStatus::Interrupted);
            Err(Failure::new(
                status,
                "the state of the cluster is not known",
            ))
        }
    }
}

fn file<'c>(call: &'c Call<'_>) -> Result<(&'c str, &'c [String])> {
    match call.words.as_slice() {
        // `sqlite3` takes the name of a schema first.
        [main, file, options @ ..] if main == "main" && !file.starts_with('-') => {
            Ok((file, options))
        }
        [file, options @ ..] if !file.starts_with('-') => Ok((file, options)),
        _ => Err(call.usage()),
    }
}

fn run(shell: &mut Shell, call: &Call<'_>, args: Vec<String>) -> Result<Flow> {
    if shell.session.transaction() == Transaction::Open {
        let text = "a transaction is open: COMMIT or ROLLBACK first";
        return Err(Failure::failed(text));
    }
    let name = call.command.name;
    let mut command = executable()?;
    add_target(command.arg(name).args(args), shell)?;
    command.arg(&shell.session.config().database);
    command.args(shell.cluster.to_arguments());
    if !shell.session.options().is_interactive {
        // The rest of a script on stdin belongs to the shell.
        command.stdin(Stdio::null());
    }
    let interrupt = shell.session.interrupt().clone();
    // Ctrl-C reaches the command, too, which then ends by itself.
    let _running = interrupt.start();
    wait_for(&mut command, name).map(|()| Flow::Continue)
}

pub(super) fn executable() -> Result<Command> {
    Ok(Command::new(
        crate::system::own_executable().context("find the executable")?,
    ))
}

/// Runs the command with this name, and fails with its exit status.
pub(super) fn wait_for(command: &mut Command, name: &str) -> Result<()> {
    // The report is a message, and stdout belongs to results.
    let ended = command.stdout(io::stderr()).status();
    let ended = ended.context(format_args!("start dqlite {name}"))?;
    let status = ended.code().map(ExitStatus::of_code);
    match status.unwrap_or(ExitStatus::Interrupted) {
        ExitStatus::Success => Ok(()),
        status => Err(Failure::new(status, format!("{name} ended with an error"))),
    }
}

/// Adds the target of the shell, if it has one.
fn add_target(command: &mut Command, shell: &Shell) -> Result<()> {
    if let Some(target) = &shell.target {
        let (target, secret) = Config::split_secret(target)?;
        command.arg(target);
        command.envs(secret.map(|secret| ("DQLITE_SECRET", secret)));
    }
    Ok(())
}
