//! The dot commands.

mod cluster;
mod databases;
mod dump;
mod names;
mod reconfigure;
mod schema;
mod script;
mod settings;
mod transfer;
mod watch;

use super::Shell;
use super::split;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};

pub(super) use schema::plan;

/// Whether the shell goes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Flow {
    Continue,
    Quit,
}

/// A dot command.
pub(super) struct DotCommand {
    pub(super) name: &'static str,
    pub(super) arguments: &'static str,
    /// Empty for a command of `sqlite3` that is accepted and has no effect.
    pub(super) help: &'static str,
    effect: Effect,
    run: fn(&mut Shell, &Call<'_>) -> Result<Flow>,
}

/// What a command does to the cluster or to a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// Nothing, except through statements, which the session judges.
    Reads,
    Writes,
}

/// A command as the user typed it.
struct Call<'a> {
    command: &'static DotCommand,
    /// Everything after the name.
    rest: &'a str,
    words: Vec<String>,
}

macro_rules! commands {
    ($($name:literal $arguments:literal $effect:ident $run:path, $help:literal;)*) => {
        /// All commands, in the order of `.help`.
        pub(super) const COMMANDS: &[DotCommand] = &[$(DotCommand {
            name: $name,
            arguments: $arguments,
            help: $help,
            effect: Effect::$effect,
            run: $run,
        }),*];
    };
}

commands! {
    "tables" "[PATTERN]" Reads schema::tables, "List tables and views";
    "schema" "[NAME]" Reads schema::schema, "Print the CREATE statements";
    "fullschema" "" Reads schema::schema, "Print all CREATE statements";
    "indexes" "[TABLE]" Reads schema::indexes, "List indexes";
    "columns" "TABLE" Reads schema::columns, "List the columns of a table";
    "databases" "" Reads databases::list, "List the databases of the cluster";
    "copy" "DATABASE COPY [--force]" Writes databases::copy, "Copy a database";
    "drop" "DATABASE [--force]" Writes databases::drop, "Delete a database with all its data";
    "explain" "STATEMENT" Reads schema::explain, "Print the query plan of a statement";
    "eqp" "on|off" Reads script::eqp, "Print the query plan before each statement";
    "dump" "[--data-only] [PATTERN...]" Reads dump::dump, "Print the database as SQL";
    "import" "FILE [TABLE] [OPTIONS]" Writes transfer::import, "Run dqlite import";
    "backup" "FILE [OPTIONS]" Reads transfer::backup, "Run dqlite backup";
    "restore" "FILE [OPTIONS]" Writes transfer::restore, "Run dqlite restore";
    "read" "FILE" Reads settings::read, "Run the statements of a file";
    "watch" "[SECONDS] QUERY" Reads watch::watch, "Show each new result, or repeat, until Ctrl-C";
    "mode" "[MODE [TABLE]]" Reads settings::mode, "Set the output format";
    "headers" "on|off" Reads settings::headers, "Print the names of the columns";
    "null" "[TEXT]" Reads settings::null, "Set the text for NULL";
    "separator" "COLUMN [ROW]" Reads script::separator, "Set the separators of list, csv and tsv";
    "width" "[WIDTH...]" Reads settings::width, "Set column widths; 0 fits the content";
    "timer" "on|off" Reads settings::timer, "Print the time of each statement";
    "changes" "on|off" Reads settings::changes, "Print the number of rows";
    "output" "[FILE]" Reads settings::output, "Write further results to a file, or to stdout";
    "once" "FILE" Reads settings::once, "Write the next result to a file";
    "pager" "on|off" Reads settings::pager, "Show long results in $PAGER";
    "param" "[set NAME VALUE | unset NAME]" Reads settings::param, "Set or list parameters";
    "bail" "on|off" Reads settings::bail, "Stop a script at its first error";
    "echo" "on|off" Reads script::echo, "Print each statement before it runs";
    "print" "TEXT..." Reads script::print, "Print a line";
    "timeout" "MILLISECONDS" Reads script::timeout, "Set how long to retry a locked database";
    "cd" "DIRECTORY" Reads script::cd, "Change the working directory";
    "show" "" Reads settings::show, "Print the settings";
    "use" "DATABASE" Reads settings::use_database, "Open another database";
    "connect" "TARGET [DATABASE]" Reads settings::connect, "Connect to another cluster";
    "cluster" "" Reads cluster::cluster, "List the members of the cluster";
    "status" "" Reads transfer::status, "Print the state of the cluster, and what is wrong";
    "leader" "" Reads cluster::leader, "Print the address of the leader";
    "describe" "ADDRESS" Reads cluster::describe, "Print failure domain and weight of a node";
    "weight" "ADDRESS WEIGHT" Writes cluster::weight, "Set the weight of a node";
    "add" "ID ADDRESS" Writes cluster::add, "Add a node as a spare";
    "assign" "ADDRESS ROLE" Writes cluster::assign, "Make a node a voter, stand-by or spare";
    "remove" "ADDRESS" Writes cluster::remove, "Remove a node from the cluster";
    "transfer" "[ADDRESS]" Writes cluster::transfer, "Transfer leadership to another voter";
    "reconfigure" "DIR CLUSTERYAML" Writes reconfigure::run, "Recover from quorum loss";
    "help" "[COMMAND]" Reads help, "Print this list";
    "quit" "[STATUS]" Reads quit, "End the shell";
    "binary" "on|off" Reads script::ignore, "";
    "crlf" "on|off" Reads script::ignore, "";
    "log" "FILE|off" Reads script::ignore, "";
    "progress" "STEPS" Reads script::ignore, "";
    "prompt" "MAIN [CONTINUE]" Reads script::ignore, "";
    "scanstats" "on|off" Reads script::ignore, "";
    "stats" "on|off" Reads script::ignore, "";
    "trace" "FILE|off" Reads script::ignore, "";
}

/// Runs a line that begins with `.` or `\`. One with `#` is a comment, as in `sqlite3`.
pub(super) fn run(shell: &mut Shell, line: &str) -> Result<Flow> {
    let line = line.trim();
    if line.starts_with('#') {
        return Ok(Flow::Continue);
    }
    let body = line.get(1..).unwrap_or_default();
    let (name, rest) = body.split_once(char::is_whitespace).unwrap_or((body, ""));
    if name == "x" && line.starts_with('\\') {
        return settings::toggle_line(shell);
    }
    let command = find(name, line)?;
    if command.effect == Effect::Writes {
        shell
            .session
            .permit_write(format_args!(".{} writes", command.name))?;
    }
    let takes_text = matches!(command.name, "explain" | "watch" | "print");
    let words = match split::words(rest) {
        Ok(words) => words,
        Err(_) if takes_text => Vec::new(),
        Err(text) => return Err(Failure::usage(text)),
    };
    let rest = rest.trim();
    (command.run)(
        shell,
        &Call {
            command,
            rest,
            words,
        },
    )
}

/// `typed` has the name with its dot or backslash.
fn find(name: &str, typed: &str) -> Result<&'static DotCommand> {
    let found = if typed.starts_with('\\') {
        names::after_backslash(name)
    } else {
        names::after_dot(name)
    };
    found.map_err(Failure::usage)
}

impl Call<'_> {
    /// The error for wrong arguments.
    fn usage(&self) -> Failure {
        let DotCommand {
            name, arguments, ..
        } = self.command;
        Failure::usage(format!("write .{name} {arguments}").trim_end())
    }

    /// The arguments without these options of `sqlite3`, which may have one dash or two.
    fn without(&self, options: &[&str]) -> Vec<&str> {
        let is_kept = |word: &&str| !options.iter().any(|option| is_option(word, option));
        let words = self.words.iter().map(String::as_str);
        words.filter(is_kept).collect()
    }

    fn has(&self, option: &str) -> bool {
        self.words.iter().any(|word| is_option(word, option))
    }

    /// The only argument.
    fn one(&self) -> Result<&str> {
        match self.words.as_slice() {
            [word] => Ok(word),
            _ => Err(self.usage()),
        }
    }

    /// The only argument, if there is one.
    fn at_most_one(&self) -> Result<Option<&str>> {
        match self.words.as_slice() {
            [] => Ok(None),
            [word] => Ok(Some(word)),
            _ => Err(self.usage()),
        }
    }
}

fn is_option(word: &str, name: &str) -> bool {
    word.starts_with('-') && word.trim_start_matches('-') == name
}

fn help(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let line = |command: &DotCommand| {
        let usage = format!(".{} {}", command.name, command.arguments);
        format!("{usage:36} {}\n", command.help)
    };
    let text = if let Some(name) = call.at_most_one()? {
        line(find(name.trim_start_matches(['.', '\\']), name)?)
    } else {
        let listed = COMMANDS.iter().filter(|command| !command.help.is_empty());
        let lines: String = listed.map(line).collect();
        let ignored = COMMANDS.iter().filter(|command| command.help.is_empty());
        let ignored: Vec<&str> = ignored.map(|command| command.name).collect();
        let ignored = ignored.join(" .");
        format!(
            "{lines}\nAll other input is SQL, which ends with a semicolon. Ctrl-C ends a \
             statement, Ctrl-D the shell.\n\\d \\dt \\di \\l \\c \\x \\timing \\i \\o \\q work \
             as in psql.\nScripts for sqlite3 can use .exit .nullvalue .open .parameter .save, \
             and without effect\n.{ignored}\n"
        )
    };
    shell.print(&text)?;
    Ok(Flow::Continue)
}

/// The exit statuses of the shell have fixed meanings, so each one but 0 becomes 1.
fn quit(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let status = call.at_most_one()?.map_or(Ok(0), str::parse::<i32>);
    if status.map_err(|_| call.usage())? != 0 {
        shell.failed = Some(ExitStatus::Failed);
    }
    Ok(Flow::Quit)
}
