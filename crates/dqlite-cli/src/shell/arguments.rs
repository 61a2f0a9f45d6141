//! The arguments of `dqlite shell`.

use std::path::{Path, PathBuf};

use clap::{ArgMatches, Args, ColorChoice, ValueEnum as _};

use super::source::Source;
use crate::cli::failure::{Failure, Result};
use crate::cli::target::{ClusterArgs, Words, is_target};
use crate::format::Mode;

const EXAMPLES: &str = "\
Examples:
  dqlite shell localhost:9001 app                      an interactive shell
  dqlite shell localhost:9001 app -e 'SELECT 1 + 1'    one statement
  dqlite shell localhost:9001 app < schema.sql         a script
  dqlite shell localhost:9001 app --mode csv -e 'SELECT 1 AS one' > one.csv
  dqlite shell localhost:9001 app --param n=2 -e 'SELECT :n * 2'
  dqlite -s localhost:9001 app .cluster                as with go-dqlite

Without a target, DQLITE_URL or DQLITE_HOSTS is used, or else localhost:9001.
Exit status: 0 done, 1 refused, 3 no server or leader, 4 outcome unknown, 5 refused for
safety, 64 usage error, 130 Ctrl-C.";

/// Run SQL and dot commands, from a terminal, the command line, files or stdin.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
#[command(after_long_help = [include_str!("help.txt"), EXAMPLES].join("\n"))]
#[expect(clippy::struct_excessive_bools, reason = "options of a command line")]
pub(crate) struct ShellArgs {
    /// The cluster, the database, and a statement to run instead of an interactive shell.
    ///
    /// The cluster is a URL, a list of HOST:PORT, a cluster.yaml, the data directory of a node, or
    /// @NAME for a profile of the configuration file. A single argument without `:`, `/` or `,` is
    /// a database name, so paths need a slash.
    #[arg(value_names = ["TARGET", "DATABASE", "COMMAND"], num_args = 0..=3)]
    words: Vec<String>,
    /// Run this statement or dot command. Can be repeated.
    #[arg(short, long, value_name = "SQL")]
    execute: Vec<String>,
    /// Run the statements of this file, or of stdin for `-`. Can be repeated.
    #[arg(short, long, value_name = "FILE")]
    input: Vec<PathBuf>,
    /// The output format, as --mode, or a file as for --input.
    #[arg(short, long, value_name = "FORMAT")]
    format: Vec<String>,
    /// The output format.
    #[arg(short, long, value_enum)]
    pub(crate) mode: Option<Mode>,
    /// Print the names of the columns: on or off.
    #[arg(long, value_name = "ON|OFF", value_parser = on_or_off)]
    pub(crate) headers: Option<bool>,
    /// The text for NULL.
    #[arg(long, value_name = "TEXT")]
    pub(crate) null: Option<String>,
    /// A value for the parameter :NAME of statements. Can be repeated.
    ///
    /// Numbers, `NULL`, `'text'` and `x'00'` are SQL literals, and anything else is a string.
    #[arg(short, long, value_name = "NAME=VALUE", value_parser = parameter)]
    pub(crate) param: Vec<(String, String)>,
    /// Continue after an error. The exit status still reports it.
    #[arg(long)]
    pub(crate) keep_going: bool,
    /// Refuse statements and dot commands that may write.
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Refuse UPDATE and DELETE without WHERE, and DROP TABLE.
    #[arg(long)]
    pub(crate) safe: bool,
    /// Print results and errors only.
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Color the input on a terminal. Without this option, `NO_COLOR` turns colors off.
    #[arg(long, value_name = "WHEN", value_enum, default_value_t = ColorChoice::Auto)]
    pub(crate) color: ColorChoice,
    /// Ignore the shell's settings in the configuration file.
    #[arg(long)]
    pub(crate) no_config: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// The command line has the form of go-dqlite's shell.
    #[arg(long, hide = true)]
    pub(crate) go_dqlite: bool,
}

/// The words of the command line with their meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Given<'a> {
    pub(crate) words: Words<'a>,
    command: Option<&'a str>,
}

impl ShellArgs {
    /// Finds the meaning of the words.
    pub(crate) fn given(&self) -> Result<Given<'_>> {
        let words = self.words.as_slice();
        if !self.cluster.servers.is_empty() {
            let [database, rest @ ..] = words else {
                return Ok(Given {
                    words: Words::default(),
                    command: None,
                });
            };
            let words = Words {
                target: None,
                database: Some(database),
            };
            return match rest {
                [] | [_] => Ok(Given {
                    words,
                    command: rest.first().map(String::as_str),
                }),
                [_, surplus, ..] => Err(Failure::usage(format!("unexpected argument {surplus:?}"))),
            };
        }
        let (words, command) = match words {
            [rest @ .., last] if is_command(last) || rest.len() == 2 => (rest, Some(last.as_str())),
            _ => (words, None),
        };
        let words = Words::read(words)?;
        Ok(Given { words, command })
    }

    /// The inputs in the order of the command line; empty for an interactive shell.
    pub(crate) fn sources(&self, given: Given<'_>, matches: &ArgMatches) -> Result<Vec<Source>> {
        let mut sources: Vec<(usize, Source)> = Vec::new();
        let places = |name: &str| matches.indices_of(name).into_iter().flatten();
        for (at, text) in places("execute").zip(&self.execute) {
            sources.push((at, Source::text("-e", text)));
        }
        for (at, path) in places("input").zip(&self.input) {
            sources.push((at, Source::open(path)?));
        }
        for (at, path) in places("format").zip(&self.format) {
            if Mode::from_str(path, true).is_err() {
                sources.push((at, Source::open(Path::new(path))?));
            }
        }
        sources.sort_by_key(|(at, _)| *at);
        let mut sources: Vec<Source> = sources.into_iter().map(|(_, source)| source).collect();
        if let Some(command) = given.command {
            sources.insert(0, Source::text("command", command));
        }
        Ok(sources)
    }

    /// The format that the options name.
    pub(crate) fn format(&self) -> Result<Option<Mode>> {
        let mut found = self.mode;
        for name in &self.format {
            match Mode::from_str(name, true) {
                Ok(mode) => found = Some(mode),
                Err(_) if Path::new(name).exists() => {}
                Err(_) => {
                    let names = Mode::names();
                    let text = format!("{name:?} is neither a format nor a file; formats: {names}");
                    return Err(Failure::usage(text));
                }
            }
        }
        Ok(found)
    }
}

/// Names of databases and targets have no blanks and do not begin with a dot.
fn is_command(word: &str) -> bool {
    (word.starts_with(['.', '\\']) && !is_target(word)) || word.contains(char::is_whitespace)
}

pub(crate) fn on_or_off(text: &str) -> Result<bool, String> {
    match text {
        "on" | "yes" | "1" | "true" => Ok(true),
        "off" | "no" | "0" | "false" => Ok(false),
        _ => Err(format!("{text:?} is neither on nor off")),
    }
}

fn parameter(text: &str) -> Result<(String, String), String> {
    let (name, value) = text
        .split_once('=')
        .ok_or_else(|| format!("{text:?} has no =; write NAME=VALUE"))?;
    Ok((name.to_owned(), value.to_owned()))
}
