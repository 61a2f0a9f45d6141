//! The command line before clap reads it. Without a command, it belongs to `dqlite shell`:
//!
//! ```text
//! dqlite -s h1:9001 app "SELECT 1"     the form of go-dqlite's shell
//! dqlite h1:9001/app                   a target instead of a command
//! dqlite -e "SELECT 1" h1:9001/app     an option of the shell
//! ```

use std::ffi::OsString;

use clap::{Arg, Command};

use crate::cli::duration_flags::milliseconds;
use crate::cli::target::is_target;

/// What stands in place of a command in the form of go-dqlite's shell.
const GO_DQLITE: [&str; 2] = ["shell", "--go-dqlite"];

/// Inserts `shell` if the command line has no command.
pub(crate) fn complete(mut args: Vec<OsString>, command: &Command) -> Vec<OsString> {
    let Some(shell) = command.find_subcommand("shell") else {
        return args;
    };
    let words: Vec<&str> = args
        .iter()
        .skip(1)
        .map(|arg| arg.to_str().unwrap_or(""))
        .collect();
    let insert: &[&str] = match form(&words, command, shell) {
        Form::Command => &[],
        Form::Shell => &["shell"],
        Form::GoDqlite => &GO_DQLITE,
    };
    args.splice(1..1, insert.iter().map(OsString::from));
    args
}

/// Returns true if a completed command line has the form of go-dqlite's shell.
pub(crate) fn is_for_go_dqlite(args: &[OsString]) -> bool {
    args.get(1..3).is_some_and(|words| *words == GO_DQLITE)
}

/// Lets the shell read `--timeout 5000` as milliseconds, as go-dqlite's does.
pub(crate) fn with_bare_timeout(command: Command) -> Command {
    command.mut_subcommand("shell", |shell| {
        shell.mut_arg("timeout", |timeout| timeout.value_parser(milliseconds))
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Command,
    Shell,
    GoDqlite,
}

fn form(words: &[&str], command: &Command, shell: &Command) -> Form {
    let mut rest = words.iter().copied();
    let (mut has_options, mut has_servers) = (false, false);
    while let Some(word) = rest.next() {
        let Some((option, has_value)) = option_of(word, shell) else {
            if word.starts_with('-') && word != "-" {
                // `--help`, `--version`, or a mistake that clap explains.
                return if has_options {
                    Form::Shell
                } else {
                    Form::Command
                };
            }
            let is_command = command.find_subcommand(word).is_some() || word == "help";
            has_servers |= !is_command && rest.any(is_servers);
            return match (has_servers, has_options, is_command) {
                (true, ..) => Form::GoDqlite,
                (_, true, _) => Form::Shell,
                (.., true) => Form::Command,
                _ if is_target(word) => Form::Shell,
                _ => Form::Command,
            };
        };
        has_options = true;
        has_servers |= option.get_id() == "servers";
        if option.get_action().takes_values() && !has_value {
            rest.next();
        }
    }
    match (has_servers, has_options) {
        (true, _) => Form::GoDqlite,
        (_, true) => Form::Shell,
        _ => Form::Command,
    }
}

fn is_servers(word: &str) -> bool {
    word.starts_with("--servers") || (word.starts_with("-s") && !word.starts_with("--"))
}

/// The option of the shell that a word names, and whether the word contains its value.
fn option_of<'c>(word: &str, shell: &'c Command) -> Option<(&'c Arg, bool)> {
    // `dqlite --help` is about all commands.
    let own = || shell.get_arguments().filter(|arg| arg.get_id() != "help");
    let find = |is: &dyn Fn(&Arg) -> bool| own().find(|arg| is(arg));
    if let Some(long) = word.strip_prefix("--") {
        let (name, value) = long
            .split_once('=')
            .map_or((long, false), |(name, _)| (name, true));
        return find(&|arg| arg.get_long() == Some(name)).map(|arg| (arg, value));
    }
    let mut letters = word.strip_prefix('-')?.chars();
    let letter = letters.next()?;
    let option = find(&|arg| arg.get_short() == Some(letter))?;
    Some((option, letters.next().is_some()))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::commands::Args;

    #[test]
    fn command_lines_without_command_start_the_shell() {
        let mut command = Args::command();
        command.build();
        for (line, expected) in [
            ("-s h:1 app", Form::GoDqlite),
            ("-s h:1 node SELECT", Form::GoDqlite),
            ("--servers=h:1 shell", Form::GoDqlite),
            ("app -s h:1", Form::GoDqlite),
            ("-c cert -k key -s h:1 app", Form::GoDqlite),
            ("shell -s h:1 app", Form::Command),
            ("h:1/app", Form::Shell),
            ("-e x h:1/app", Form::Shell),
            ("--mode csv h:1", Form::Shell),
            ("node --control stdio", Form::Command),
            ("nodes", Form::Command),
            ("--help", Form::Command),
            ("--version", Form::Command),
            ("", Form::Command),
        ] {
            let words: Vec<&str> = line.split_whitespace().collect();
            let shell = command.find_subcommand("shell").unwrap();
            assert_eq!(form(&words, &command, shell), expected, "{line}");
        }
    }
}
