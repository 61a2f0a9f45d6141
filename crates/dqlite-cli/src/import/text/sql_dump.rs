//! SQL text, executed in a temporary database. There the dumps of every tool load, with their rows
//! before the tables that they refer to, and with virtual tables.

use std::io::BufRead as _;

use dqlite_proto::sql::{Tokens, statements};

use super::decode::{self, TextReader};
use super::options::TextOptions;
use crate::cli::failure::{Context as _, Failure, Result, sqlite_message};
use crate::cli::progress::{Progress, Unit};
use crate::file::database::Database;
use crate::file::input::Input;
use crate::file::integrity::names_missing_definition;
use crate::file::reader::Reader as _;

/// How far a dump has loaded.
pub(crate) enum Loaded {
    Whole,
    /// A statement needs a module, a function or a collation that this process lacks. The text is
    /// SQLite's error, with the line.
    Lacks(String),
}

/// Runs the statements of a file.
pub(super) fn load(
    mut database: &Database,
    input: &Input,
    options: &TextOptions,
    progress: &mut Progress,
) -> Result<Loaded> {
    progress.begin("loading", Unit::Bytes, input.bytes);
    let mut lacks_definition = false;
    let loaded = each_script(input, options, progress, |line, script| {
        database.execute(script).map_err(|error| {
            let reason = sqlite_message(&error);
            lacks_definition = names_missing_definition(&reason);
            Failure::damaged(format!("{input}:{line}: {reason}"))
        })
    });
    match loaded {
        Ok(()) => {}
        Err(failure) if lacks_definition => return Ok(Loaded::Lacks(failure.message)),
        Err(failure) => return Err(failure),
    }

    if !database.is_autocommit() {
        return Err(incomplete(input));
    }
    if database.integer("SELECT count(*) FROM sqlite_schema")? == 0 {
        let text = "the dump creates no table";
        return Err(Failure::damaged(format!("{input}: {text}")));
    }
    Ok(Loaded::Whole)
}

/// Passes on the text in pieces that end with a statement, each with the number of its first line.
pub(crate) fn each_script(
    input: &Input,
    options: &TextOptions,
    progress: &mut Progress,
    mut run: impl FnMut(u64, &str) -> Result<()>,
) -> Result<()> {
    let encoding = decode::named_or_unicode(input, options.encoding.as_deref())?;
    let mut lines = TextReader::open(input, encoding)?;
    let mut text = Vec::new();
    let (mut line, mut first) = (0_u64, 1);
    loop {
        let before = text.len();
        let bytes = lines.read_until(b'\n', &mut text);
        let bytes = bytes.map_err(decode::read_failure).context(input)?;
        line += 1;

        let added = text.get(before..).unwrap_or_default();
        let may_end = added.trim_ascii_end().ends_with(b";");
        if bytes > 0 && !may_end {
            continue;
        }
        if text.contains(&0) {
            return Err(Failure::damaged(format!(
                "{input}:{first}: a NUL character"
            )));
        }
        if bytes > 0 && !is_complete(&text) {
            continue;
        }

        progress.add(text.len() as u64);
        run(first, &String::from_utf8_lossy(&text))?;
        if bytes == 0 {
            return Ok(());
        }
        text.clear();
        first = line + 1;
    }
}

/// The failure of a dump that lacks its COMMIT.
pub(crate) fn incomplete(input: &Input) -> Failure {
    let text = "the dump ends inside a transaction: it is incomplete";
    Failure::damaged(format!("{input}: {text}"))
}

/// Returns true unless the text ends inside a statement or a comment.
fn is_complete(text: &[u8]) -> bool {
    statements(text).all(|statement| statement.terminated)
        && Tokens::new(text).all(|token| !token.open)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_semicolon_ends_a_statement_only_outside_texts_comments_and_triggers() {
        let trigger = "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT CASE WHEN 1 THEN 2 END;\n";
        for open in [
            "SELECT 'a;\n",
            "SELECT 1; /* a;\n",
            "SELECT 1 -- a;\n",
            trigger,
        ] {
            assert!(!is_complete(open.as_bytes()), "{open}");
        }
        for whole in [
            "SELECT 'a;\n';\n",
            "SELECT 1; -- a;\n",
            &format!("{trigger}END;\n"),
        ] {
            assert!(is_complete(whole.as_bytes()), "{whole}");
        }
    }
}
