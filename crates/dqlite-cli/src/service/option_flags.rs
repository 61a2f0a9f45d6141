//! One flag for each option of a node, from the table of options.

use clap::{Arg, ArgMatches, Args, Command, Error, FromArgMatches};
use dqlite_client::internal::duration::{self, BareNumber};
use dqlite_control::Options;
use dqlite_control::options::{OptionSpec, REMOVED, ValueType, all, removal};
use serde_json::Value;

use crate::cli::duration_flags::require_unit;

const HEADING: &str = "Options of the node, also in the file";

/// The options that were given on the command line.
#[derive(Clone, Debug, Default)]
pub(crate) struct OptionFlags {
    pub(super) options: Options,
}

/// Other users can read a command line, so it must not contain secrets. A service has no workers
/// that could share its node.
fn flags() -> impl Iterator<Item = &'static OptionSpec> {
    let has_flag = |option: &&OptionSpec| {
        !matches!(
            option.value_type,
            ValueType::Secret | ValueType::Environment
        )
    };
    all()
        .filter(has_flag)
        .filter(|option| !option.name.starts_with("shared"))
}

impl Args for OptionFlags {
    fn augment_args(command: Command) -> Command {
        let flag = |option: &OptionSpec| {
            let flag = Arg::new(option.name)
                .long(option.name.replace('_', "-"))
                .help(option.description)
                .help_heading(HEADING)
                .hide_short_help(!matches!(option.name, "address" | "data_dir" | "cluster"));

            // The options that end with `_ms` are plain integers: their name has the unit.
            let likely_units = match option.value_type {
                ValueType::Seconds(..) => ["s", "ms"],
                ValueType::Retention(..) => ["s", "d"],
                _ => return flag.value_name("VALUE"),
            };
            let with_unit =
                move |text: &str| require_unit(text, &likely_units).map(|()| text.to_owned());
            flag.value_name("TIME").value_parser(with_unit)
        };
        let refused_flag = |(name, _): (&'static str, _)| {
            let refuse = move |_: &str| Err::<String, _>(removal(name).unwrap_or_default());
            let flag = Arg::new(name).long(name.replace('_', "-"));
            flag.hide(true).value_name("VALUE").value_parser(refuse)
        };
        command
            .args(flags().map(flag))
            .args(REMOVED.map(refused_flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for OptionFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let mut given = Self::default();
        for option in flags() {
            let Some(text) = matches.get_one::<String>(option.name) else {
                continue;
            };
            given
                .options
                .insert(option.name.to_owned(), value(option, text));
        }
        Ok(given)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        let given = Self::from_arg_matches(matches)?;
        self.options.extend(given.options);
        Ok(())
    }
}

/// Reads a value. One that has another type stays text, and the check of the options explains it.
pub(crate) fn value(option: &OptionSpec, text: &str) -> Value {
    if let Some(seconds) = seconds(option, text) {
        return seconds;
    }

    let parse = |json: &str| serde_json::from_str(json).unwrap_or_else(|_| text.into());
    let list = || text.split(',').map(str::trim).collect();
    match option.value_type {
        ValueType::AddressList | ValueType::NamePatterns | ValueType::Networks => list(),
        ValueType::Path if option.is_path_list() => list(),
        ValueType::Keepalive => parse(&format!("[{text}]")),
        ValueType::PathOrBool if !matches!(text, "true" | "false") => text.into(),
        ValueType::Address
        | ValueType::ListenAddress
        | ValueType::Path
        | ValueType::Keyword(_)
        | ValueType::DnsName
        | ValueType::Secret
        | ValueType::UnsignedId { .. } => text.into(),
        _ => parse(text),
    }
}

/// Converts a duration with a unit, such as `5m`, to the seconds that the option takes. Returns
/// `None` for other options and texts. A bare number is seconds already, and a retention time keeps
/// its unit for the check of the options.
pub(super) fn seconds(option: &OptionSpec, text: &str) -> Option<Value> {
    if !matches!(option.value_type, ValueType::Seconds(..)) {
        return None;
    }
    let duration = duration::parse(text, BareNumber::Invalid).ok()?;
    Some(duration.as_secs_f64().into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn flags_are_read_by_type() {
        let command = OptionFlags::augment_args(Command::new("t"));
        let line = "t --address 127.0.0.1:1 --cluster a:1,b:1 --voters 5 --unix-socket false \
                    --keepalive 3,4,5 --node-id 18446744073709551615 --offline-after 1.5s \
                    --tls-min-version 1.3 --weight x";
        let matches = command
            .try_get_matches_from(line.split_whitespace())
            .unwrap();
        let OptionFlags { options, .. } = OptionFlags::from_arg_matches(&matches).unwrap();
        let expected = json!({
            "address": "127.0.0.1:1", "cluster": ["a:1", "b:1"], "voters": 5,
            "unix_socket": false, "keepalive": [3, 4, 5], "node_id": "18446744073709551615",
            "offline_after": 1.5, "tls_min_version": "1.3", "weight": "x",
        });
        assert_eq!(Value::Object(options), expected);
        assert!(flags().all(|option| option.name != "admin_token"));
    }

    #[test]
    fn flag_of_a_removed_option_is_refused_with_advice() {
        let command = OptionFlags::augment_args(Command::new("t"));
        let parsed = command.try_get_matches_from(["t", "--group-commit", "false"]);
        let error = parsed.unwrap_err().to_string();
        assert!(error.contains("remove it"), "{error}");
    }

    #[test]
    fn durations_above_zero_need_a_unit() {
        let parse = |line: &str| {
            let command = OptionFlags::augment_args(Command::new("t"));
            command.try_get_matches_from(line.split_whitespace())
        };
        let line = "t --offline-after 90s --archive-keep 2h --statement-timeout 250ms \
                    --progress-timeout 0 --busy-timeout-ms 100 --voters 5";
        let flags = OptionFlags::from_arg_matches(&parse(line).unwrap()).unwrap();

        let expected = json!({
            "offline_after": 90.0, "archive_keep": "2h", "statement_timeout": 0.25,
            "progress_timeout": 0, "busy_timeout_ms": 100, "voters": 5,
        });
        assert_eq!(Value::Object(flags.options), expected);
        let error = parse("t --offline-after 90").unwrap_err().to_string();
        assert!(error.contains("such as 90s"), "{error}");
    }
}
