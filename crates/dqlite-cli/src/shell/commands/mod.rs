//! The dot commands.

mod cluster;
mod dump;
mod reconfigure;
mod schema;
mod settings;
mod transfer;

use anyhow::Result;

use super::Shell;
use super::split;
use crate::cli::exit_status::ExitStatus;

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
    /// Everything behind the name.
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
    "indexes" "[TABLE]" Reads schema::indexes, "List indexes";
    "columns" "TABLE" Reads schema::columns, "List the columns of a table";
    "databases" "" Reads schema::databases, "Print the name of the open database";
    "explain" "STATEMENT" Reads schema::explain, "Print the query plan of a statement";
    "dump" "[PATTERN]" Reads dump::dump, "Print the database as SQL";
    "import" "FILE [TABLE] [OPTIONS]" Writes transfer::import, "Run dqlite import";
    "backup" "FILE [OPTIONS]" Reads transfer::backup, "Run dqlite backup";
    "restore" "FILE [OPTIONS]" Writes transfer::restore, "Run dqlite restore";
    "read" "FILE" Reads settings::read, "Run the statements of a file";
    "watch" "SECONDS STATEMENT" Reads settings::watch, "Repeat a statement until Ctrl-C";
    "mode" "[MODE [TABLE]]" Reads settings::mode, "Set the output format";
    "headers" "on|off" Reads settings::headers, "Print the names of the columns";
    "null" "[TEXT]" Reads settings::null, "Set the text for NULL";
    "width" "[WIDTH...]" Reads settings::width, "Set column widths; 0 fits the content";
    "timer" "on|off" Reads settings::timer, "Print the time of each statement";
    "changes" "on|off" Reads settings::changes, "Print the number of rows";
    "output" "[FILE]" Reads settings::output, "Write further results to a file, or to stdout";
    "once" "FILE" Reads settings::once, "Write the next result to a file";
    "pager" "on|off" Reads settings::pager, "Show long results in $PAGER";
    "param" "[set NAME VALUE | unset NAME]" Reads settings::param, "Set or list parameters";
    "bail" "on|off" Reads settings::bail, "Stop a script at its first error";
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
    "quit" "" Reads quit, "End the shell";
}

/// Other names.
const ALIASES: [(&str, &str); 15] = [
    ("d", "schema"),
    ("dt", "tables"),
    ("di", "indexes"),
    ("l", "databases"),
    ("c", "use"),
    ("timing", "timer"),
    ("i", "read"),
    ("o", "output"),
    ("q", "quit"),
    ("?", "help"),
    ("exit", "quit"),
    ("role", "assign"),
    ("nodes", "cluster"),
    ("parameter", "param"),
    ("indices", "indexes"),
];

/// Runs a line that begins with `.` or `\`.
pub(super) fn run(shell: &mut Shell, line: &str) -> Result<Flow> {
    let line = line.trim();
    let body = line.get(1..).unwrap_or_default();
    let (name, rest) = body.split_once(char::is_whitespace).unwrap_or((body, ""));
    if name == "x" && line.starts_with('\\') {
        return settings::toggle_line(shell);
    }
    let command = find(name).map_err(|text| ExitStatus::Usage.error(text))?;
    if command.effect == Effect::Writes {
        shell
            .session
            .permit_write(format_args!(".{} writes", command.name))?;
    }
    let takes_statement = matches!(command.name, "explain" | "watch");
    let words = match split::words(rest) {
        Ok(words) => words,
        Err(_) if takes_statement => Vec::new(),
        Err(text) => return Err(ExitStatus::Usage.error(text)),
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

/// Finds a command by its name, an alias, or the beginning of only one name.
fn find(name: &str) -> Result<&'static DotCommand, String> {
    let lower = name.to_ascii_lowercase();
    let full = ALIASES.iter().find(|(alias, _)| *alias == lower);
    let full = full.map_or(lower.as_str(), |(_, full)| full);
    if let Some(command) = COMMANDS.iter().find(|command| command.name == full) {
        return Ok(command);
    }
    let mut matching = COMMANDS
        .iter()
        .filter(|command| command.name.starts_with(full));
    if let (Some(command), None, false) = (matching.next(), matching.next(), full.is_empty()) {
        return Ok(command);
    }
    let distance = |command: &&DotCommand| strsim::damerau_levenshtein(command.name, full);
    let nearest = COMMANDS.iter().min_by_key(distance);
    let nearest = nearest.filter(|command| distance(command) <= 2);
    let hint = nearest.map_or_else(
        || ".help lists the commands".to_owned(),
        |command| format!("did you mean .{}?", command.name),
    );
    Err(format!("unknown command .{name}; {hint}"))
}

impl Call<'_> {
    /// The error for wrong arguments.
    fn usage(&self) -> anyhow::Error {
        let DotCommand {
            name, arguments, ..
        } = self.command;
        ExitStatus::Usage.error(format!("write .{name} {arguments}").trim_end())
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

fn help(shell: &mut Shell, call: &Call<'_>) -> Result<Flow> {
    let line = |command: &DotCommand| {
        let usage = format!(".{} {}", command.name, command.arguments);
        format!("{usage:36} {}\n", command.help)
    };
    let text = if let Some(name) = call.at_most_one()? {
        let name = name.trim_start_matches(['.', '\\']);
        line(find(name).map_err(|text| ExitStatus::Usage.error(text))?)
    } else {
        let lines: String = COMMANDS.iter().map(line).collect();
        format!(
            "{lines}\nAll other input is SQL, which ends with a semicolon. Ctrl-C ends a \
             statement, Ctrl-D the shell.\n\\d \\dt \\di \\l \\c \\x \\timing \\i \\o \\q work \
             as in psql.\n"
        )
    };
    shell.print(&text)?;
    Ok(Flow::Continue)
}

#[expect(clippy::unnecessary_wraps, reason = "the type of all commands")]
fn quit(_: &mut Shell, _: &Call<'_>) -> Result<Flow> {
    Ok(Flow::Quit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_by_name_alias_and_beginning() {
        for (given, name) in [("tables", "tables"), ("DT", "tables"), ("sch", "schema")] {
            assert_eq!(find(given).map(|command| command.name), Ok(name));
        }
        let reason = |name| find(name).map(|command| command.name).unwrap_err();
        assert!(reason("tablesx").ends_with("did you mean .tables?"));
        assert!(reason("xyzzy").ends_with(".help lists the commands"));
        assert!(reason("co").contains("unknown"), "columns or connect");
    }
}
