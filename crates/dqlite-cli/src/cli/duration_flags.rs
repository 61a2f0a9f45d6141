//! The flags that take a duration, and the warning about a value without a unit.

use std::time::Duration;

use clap::ArgMatches;
use dqlite_client::internal::duration::{BareNumber, parse, parse_positive};

use super::progress::{Progress, ProgressMode};

/// Parses a flag whose bare number means milliseconds, such as `--timeout`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    parse_positive(text, BareNumber::Milliseconds)
}

/// Parses a flag that needs a unit, such as `--keep`. Nobody would expect milliseconds there.
pub(crate) fn duration_with_unit(text: &str) -> Result<Duration, String> {
    parse_positive(text, BareNumber::Invalid)
}

/// Warns on stderr about each flag of the command that [`duration`] has read as a bare number.
pub(crate) fn warn_of_bare_numbers(matches: &ArgMatches) {
    let mut command = matches;
    while let Some((_, subcommand)) = command.subcommand() {
        command = subcommand;
    }

    // With `--progress json`, programs read each line of stderr as JSON.
    let mode = match command.try_get_one("progress") {
        Ok(Some(mode)) => *mode,
        _ => ProgressMode::None,
    };

    for id in command.ids() {
        let name = id.as_str();
        let is_duration = matches!(command.try_get_one::<Duration>(name), Ok(Some(_)));
        if !is_duration {
            continue;
        }
        for text in command.get_raw(name).into_iter().flatten() {
            let text = text.to_string_lossy();
            if let Some(warning) = warning(name, &text, BareNumber::Milliseconds) {
                Progress::new(mode).note(&warning);
            }
        }
    }
}

/// Returns the warning if `text` is a number without a unit. Zero is the same in every unit.
pub(crate) fn warning(name: &str, text: &str, bare: BareNumber) -> Option<String> {
    let (meaning, unit) = match bare {
        BareNumber::Milliseconds => ("milliseconds", "ms"),
        BareNumber::Seconds => ("seconds", "s"),
        BareNumber::Invalid => return None,
    };

    let has_unit = parse(text, BareNumber::Invalid).is_ok();
    if has_unit || parse_positive(text, bare).is_err() {
        return None;
    }

    let flag = format!("--{} {text}", name.replace('_', "-"));
    Some(format!(
        "{flag} has no unit, and is taken as {meaning}; write {flag}{unit}"
    ))
}
