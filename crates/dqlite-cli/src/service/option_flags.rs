//! One flag for each option of a node, from the table of options.

use clap::{Arg, ArgMatches, Args, Command, Error, FromArgMatches};
use dqlite_control::Options;
use dqlite_control::options::{OptionSpec, ValueType, all};
use serde_json::Value;

const HEADING: &str = "Options of the node, also in the file";

/// The options that were given on the command line.
#[derive(Clone, Debug, Default)]
pub(crate) struct OptionFlags(pub(super) Options);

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
            Arg::new(option.name)
                .long(option.name.replace('_', "-"))
                .value_name("VALUE")
                .help(option.description)
                .help_heading(HEADING)
                .hide_short_help(!matches!(option.name, "address" | "data_dir" | "cluster"))
        };
        command.args(flags().map(flag))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for OptionFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let given = flags().filter_map(|option| {
            let text: &String = matches.get_one(option.name)?;
            Some((option.name.to_owned(), value(option, text)))
        });
        Ok(Self(given.collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        self.0.extend(Self::from_arg_matches(matches)?.0);
        Ok(())
    }
}

/// Reads a value. One that has another type stays text, and the check of the options explains it.
pub(crate) fn value(option: &OptionSpec, text: &str) -> Value {
    let parse = |json: &str| serde_json::from_str(json).unwrap_or_else(|_| text.into());
    let list = || text.split(',').map(str::trim).collect();
    match option.value_type {
        ValueType::AddressList | ValueType::NamePatterns => list(),
        ValueType::Path if option.is_path_list() => list(),
        ValueType::Keepalive | ValueType::RestartLimit => parse(&format!("[{text}]")),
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn flags_are_read_by_type() {
        let command = OptionFlags::augment_args(Command::new("t"));
        let line = "t --address 127.0.0.1:1 --cluster a:1,b:1 --voters 5 --unix-socket false \
                    --keepalive 3,4,5 --node-id 18446744073709551615 --idle-timeout 1.5 \
                    --tls-min-version 1.3 --weight x";
        let matches = command
            .try_get_matches_from(line.split_whitespace())
            .unwrap();
        let OptionFlags(options) = OptionFlags::from_arg_matches(&matches).unwrap();
        let expected = json!({
            "address": "127.0.0.1:1", "cluster": ["a:1", "b:1"], "voters": 5,
            "unix_socket": false, "keepalive": [3, 4, 5], "node_id": "18446744073709551615",
            "idle_timeout": 1.5, "tls_min_version": "1.3", "weight": "x",
        });
        assert_eq!(Value::Object(options), expected);
        assert!(flags().all(|option| option.name != "admin_token"));
    }
}
