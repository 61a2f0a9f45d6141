//! Finds the command that a user means. No I/O.
//!
//! An abbreviation counts only if it fits nothing else, neither here nor in `sqlite3`, or if it
//! has always had a meaning.

use super::{COMMANDS, DotCommand};

/// Other names, which can be abbreviated, too.
const ALIASES: [(&str, &str); 8] = [
    ("exit", "quit"),
    ("indices", "indexes"),
    ("nodes", "cluster"),
    ("nullvalue", "null"),
    ("open", "use"),
    ("parameter", "param"),
    ("role", "assign"),
    ("save", "backup"),
];

/// The commands of psql, which begin with a backslash.
const OF_PSQL: [(&str, &str); 12] = [
    ("d", "schema"),
    ("dt", "tables"),
    ("di", "indexes"),
    ("l", "databases"),
    ("c", "use"),
    ("timing", "timer"),
    ("echo", "print"),
    ("i", "read"),
    ("o", "output"),
    ("q", "quit"),
    ("?", "help"),
    ("h", "help"),
];

/// Abbreviations that fit several commands, but are common in scripts for `sqlite3`.
const CUSTOMARY: [(&str, &str); 5] = [
    ("h", "headers"),
    ("o", "output"),
    ("s", "schema"),
    ("t", "tables"),
    ("time", "timer"),
];

/// Released commands, which keep their abbreviations when others are added. `transfer` and
/// `reconfigure` do not: `.trace` and `.recover` of `sqlite3` must not change a cluster.
const ESTABLISHED: &str = "add assign backup bail changes cluster columns connect databases \
    describe dump explain headers help import indexes leader mode null once output pager param \
    quit read remove restore schema show status tables timer use watch weight width";

/// The commands of `sqlite3` that do not exist here, by reason.
const REFUSED: [(&str, &str); 5] = [
    ("the shell runs no programs", "excel shell system www"),
    ("only the node option `extensions` loads one", "load"),
    (
        "it needs the database file; make one with .backup",
        "archive clone dbinfo dbtotxt expert imposter intck lint selftest session sha3sum",
    ),
    (
        "it needs the database file. Make one with `.backup salvaged.db --salvage`, and then run \
         `sqlite3 salvaged.db .recover | sqlite3 recovered.db`",
        "recover",
    ),
    (
        "SQLite runs on the node",
        "auth check connection dbconfig filectrl limit nonce testcase testctrl unmodule vfsinfo \
         vfslist vfsname",
    ),
];

/// Finds the command for a name after a dot.
pub(super) fn after_dot(name: &str) -> Result<&'static DotCommand, String> {
    let name = name.to_ascii_lowercase();
    let short = || among(&CUSTOMARY, &name).or_else(|| among(&OF_PSQL, &name));
    if let Some(command) = exact(&name).or_else(short).or_else(|| established(&name)) {
        return Ok(command);
    }
    if let Some((_, reason)) = refused().find(|(known, _)| *known == name) {
        return Err(format!(".{name} of sqlite3 is not available: {reason}"));
    }
    let own = COMMANDS.iter().map(|it| (it.name, it.name)).chain(ALIASES);
    let all = own.chain(refused().map(|(known, _)| (known, known)));
    let fitting = all.filter(|(known, _)| !name.is_empty() && known.starts_with(&name));
    let mut meant: Vec<&str> = fitting.map(|(_, command)| command).collect();
    meant.sort_unstable();
    meant.dedup();
    match meant.as_slice() {
        [] => Err(unknown('.', &name)),
        [only] => after_dot(only),
        several => Err(format!(".{name} could be .{}", several.join(" or ."))),
    }
}

/// Finds the command for a name after a backslash. Short ones have their own meaning in psql.
pub(super) fn after_backslash(name: &str) -> Result<&'static DotCommand, String> {
    let name = name.to_ascii_lowercase();
    let command = among(&OF_PSQL, &name).or_else(|| exact(&name));
    command.ok_or_else(|| unknown('\\', &name))
}

fn exact(name: &str) -> Option<&'static DotCommand> {
    let command = COMMANDS.iter().find(|command| command.name == name);
    command.or_else(|| among(&ALIASES, name))
}

fn established(beginning: &str) -> Option<&'static DotCommand> {
    let mut fitting = ESTABLISHED
        .split(' ')
        .filter(|it| it.starts_with(beginning));
    exact(fitting.next().filter(|_| fitting.next().is_none())?)
}

fn among(names: &[(&str, &str)], name: &str) -> Option<&'static DotCommand> {
    let (_, full) = names.iter().find(|(known, _)| *known == name)?;
    exact(full)
}

fn refused() -> impl Iterator<Item = (&'static str, &'static str)> {
    let each = |(reason, names): (_, &'static str)| names.split(' ').map(move |it| (it, reason));
    REFUSED.into_iter().flat_map(each)
}

fn unknown(sign: char, name: &str) -> String {
    let distance = |command: &&DotCommand| strsim::damerau_levenshtein(command.name, name);
    let nearest = COMMANDS.iter().min_by_key(distance);
    let nearest =
        nearest.filter(|command| distance(command) <= (name.len() / 2).min(2) && name.len() > 2);
    let hint = nearest.map_or_else(
        || ".help lists the commands".to_owned(),
        |command| format!("did you mean .{}?", command.name),
    );
    format!("unknown command {sign}{name}; {hint}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_by_name_alias_and_beginning() {
        for (given, name) in [("DT", "tables"), ("sch", "schema"), ("nullv", "null")] {
            assert_eq!(after_dot(given).map(|command| command.name), Ok(name));
        }
        assert_eq!(after_backslash("d").map(|it| it.name), Ok("schema"));
    }

    #[test]
    fn released_abbreviations_keep_their_meaning() {
        let given = ["e", "ex", "d", "c", "l", "i", "sc", "sh", "st", "ti", "u"];
        let names = given.map(|given| after_dot(given).unwrap().name).join(" ");
        let meant = "explain explain schema use databases read schema show status timer use";
        assert_eq!(names, meant);
    }

    #[test]
    fn an_abbreviation_never_starts_another_command() {
        let reason = |name| after_dot(name).map(|command| command.name).unwrap_err();
        assert!(reason("tablesx").ends_with("did you mean .tables?"));
        assert!(reason("xyzzy").ends_with(".help lists the commands"));
        assert_eq!(reason("rec"), ".rec could be .reconfigure or .recover");
        assert_eq!(reason("tra"), ".tra could be .trace or .transfer");
        assert!(reason("sy").contains("runs no programs"));
        assert!(after_backslash("du").is_err());
    }
}
