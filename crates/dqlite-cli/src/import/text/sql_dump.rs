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
use crate::file::integrity::NO_MODULE;
use crate::file::reader::Reader as _;

const ONLY_NODES: &str = "Nothing was imported. Only nodes load extensions, so let a node run the \
                          dump: dqlite shell TARGET < FILE";

/// Runs the statements of a file.
pub(super) fn load(
    mut database: &Database,
    input: &Input,
    options: &TextOptions,
    progress: &mut Progress,
) -> Result<()> {
    progress.begin("loading", Unit::Bytes, input.bytes);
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
        let at =
            |reason: &dyn std::fmt::Display| Failure::damaged(format!("{input}:{first}: {reason}"));
        if text.contains(&0) {
            return Err(at(&"a NUL character"));
        }
        if bytes > 0 && !is_complete(&text) {
            continue;
        }
        progress.add(text.len() as u64);
        let sql = String::from_utf8_lossy(&text);
        database
            .execute(&sql)
            .map_err(|error| match sqlite_message(&error) {
                reason if reason.starts_with(NO_MODULE) => at(&reason).followed_by(ONLY_NODES),
                reason => at(&reason),
            })?;
        text.clear();
        if bytes == 0 {
            break;
        }
        first = line + 1;
    }
    if !database.is_autocommit() {
        let text = "the dump ends inside a transaction: it is incomplete";
        return Err(Failure::damaged(format!("{input}: {text}")));
    }
    if database.integer("SELECT count(*) FROM sqlite_schema")? == 0 {
        let text = "the dump creates no table";
        return Err(Failure::damaged(format!("{input}: {text}")));
    }
    Ok(())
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
