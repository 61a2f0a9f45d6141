//! Commands that scripts for `sqlite3` use to arrange their output and their surroundings.

use dqlite_client::internal::duration::{self, BareNumber};

use super::super::{Shell, split};
use super::settings::switch;
use super::{Call, Flow};
use crate::cli::failure::{Context as _, Result};

pub(super) fn print(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let words = split::words(call.rest).map(|words| words.join(" "));
    let text = words.as_deref().unwrap_or(call.rest);
    shell.print(&format!("{}\n", unescaped(text)))?;
    Ok(Flow::Continue)
}

pub(super) fn echo(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    shell.settings.has_echo = switch(call, shell.settings.has_echo)?;
    Ok(Flow::Continue)
}

pub(super) fn eqp(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    shell.settings.has_plans = matches!(call.one()?, "full" | "trigger") || switch(call, false)?;
    Ok(Flow::Continue)
}

pub(super) fn separator(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let delimiters = &mut shell.settings.delimiters;
    let ([column] | [column, _]) = call.words.as_slice() else {
        return Err(call.usage());
    };
    delimiters.column = Some(unescaped(column));
    if let Some(row) = call.words.get(1) {
        delimiters.row = Some(unescaped(row));
    }
    Ok(Flow::Continue)
}

pub(super) fn timeout(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let timeout = duration::parse(call.one()?, BareNumber::Milliseconds);
    shell.session.busy_timeout = timeout.map_err(|_| call.usage())?;
    Ok(Flow::Continue)
}

pub(super) fn cd(_: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let directory = call.one()?;
    std::env::set_current_dir(directory).context(format_args!("change to {directory}"))?;
    Ok(Flow::Continue)
}

/// For settings of `sqlite3` that change neither data nor results.
pub(super) fn ignore(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    if call.rest.is_empty() {
        return Err(call.usage());
    }
    if call.rest != "off" && !shell.session.options().is_quiet {
        eprintln!(".{} has no effect here", call.command.name);
    }
    Ok(Flow::Continue)
}

/// Resolves `\t`, `\n`, `\r` and `\\`.
fn unescaped(text: &str) -> String {
    let resolved = |part: &str| {
        let part = part.replace("\\t", "\t").replace("\\n", "\n");
        part.replace("\\r", "\r")
    };
    let parts: Vec<String> = text.split("\\\\").map(resolved).collect();
    parts.join("\\")
}
