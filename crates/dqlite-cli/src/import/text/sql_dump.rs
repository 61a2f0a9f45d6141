//! SQL text, executed in a temporary database. There the dumps of every tool load, with their rows
//! before the tables that they refer to, and with virtual tables.

use std::fmt::Display;
use std::io::Read;

use dqlite_proto::sql::{TokenKind, Tokens, statements};
use memchr::{memchr, memchr_iter};
use rusqlite::ErrorCode;

use super::decode::{self, TextReader};
use super::limits::{ItemLimit, max_heap_bytes};
use super::options::TextOptions;
use crate::cli::failure::{Context as _, Failure, Result, sqlite_message};
use crate::cli::progress::{Progress, Unit};
use crate::file::database::Database;
use crate::file::input::Input;
use crate::file::integrity::names_missing_definition;
use crate::file::reader::Reader as _;

const CHUNK_BYTES: usize = 64 << 10;

const OUT_OF_MEMORY: &str = "the statement needs more than the limit of half of the memory. \
                             Nothing was imported. Split it, or import with more memory";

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
    // The limit holds for the rest of the process, and no statement of the dump can raise it.
    if let Some(bytes) = max_heap_bytes() {
        database.execute(&format!("PRAGMA hard_heap_limit = {bytes}"))?;
    }

    progress.begin("loading", Unit::Bytes, input.bytes);
    let mut lacks_definition = false;
    let loaded = each_statement(input, options, progress, |line, sql| {
        database.execute(sql).map_err(|error| {
            let reason = match error.sqlite_error_code() {
                Some(ErrorCode::OutOfMemory) => OUT_OF_MEMORY.to_owned(),
                _ => sqlite_message(&error),
            };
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

/// Passes on each statement with the number of its first line.
pub(crate) fn each_statement(
    input: &Input,
    options: &TextOptions,
    progress: &mut Progress,
    run: impl FnMut(u64, &str) -> Result<()>,
) -> Result<()> {
    let encoding = decode::encoding_of(input, options.encoding.as_deref()).context(input)?;
    let reader = TextReader::open(input, encoding)?;
    let on_read = |bytes| progress.add(bytes as u64);
    split(input, reader, ItemLimit::find(), on_read, run)
}

fn split(
    name: &impl Display,
    mut reader: impl Read,
    limit: ItemLimit,
    mut on_read: impl FnMut(usize),
    mut run: impl FnMut(u64, &str) -> Result<()>,
) -> Result<()> {
    let wrong = |line: u64, reason: &str| Failure::damaged(format!("{name}:{line}: {reason}"));

    // The text that has not run yet, and the line where it begins.
    let (mut text, mut line) = (Vec::new(), 1);
    loop {
        // Each round reads an incomplete statement from its start. So its text doubles in between,
        // or else a quote without an end would take quadratic time.
        let room = limit.bytes + 1 - text.len();
        let wanted = text.len().max(CHUNK_BYTES).min(room);
        text.reserve_exact(wanted);
        let read = reader.by_ref().take(wanted as u64).read_to_end(&mut text);
        let read = read.map_err(decode::read_failure).context(name)?;
        let is_end = read < wanted;
        on_read(read);
        if let Some(at) = memchr(0, &text) {
            return Err(wrong(line + line_ends(&text[..at]), "a NUL character"));
        }

        // One call for each statement: SQLite copies all the text that it is given.
        let mut done = 0;
        for statement in statements(&text).take_while(|it| it.terminated) {
            line += line_ends(&text[done..statement.start]);
            run(line, &String::from_utf8_lossy(statement.text))?;
            line += line_ends(statement.text);
            done = statement.end();
        }
        text.drain(..done);
        if !is_end && text.len() <= limit.bytes {
            continue;
        }

        let line_at = |at: usize| line + line_ends(&text[..at]);
        let unfinished = Unfinished::of(&text);
        return match unfinished {
            _ if !is_end => {
                let (at, what) = unfinished.unwrap_or(Unfinished::Comment(0)).describe();
                let reason = format!("the {what} that begins here does not end within {limit}");
                Err(wrong(line_at(at), &reason))
            }
            None => Ok(()),
            // The last statement needs no semicolon.
            Some(Unfinished::Statement(at)) => {
                run(line_at(at), &String::from_utf8_lossy(&text[at..]))
            }
            Some(open) => {
                let (at, what) = open.describe();
                let reason = format!("the {what} that begins here does not end");
                Err(wrong(line_at(at), &reason))
            }
        };
    }
}

/// What a text ends in, with the offset where that begins.
#[derive(Clone, Copy)]
enum Unfinished {
    Statement(usize),
    Quote(usize),
    Comment(usize),
}

impl Unfinished {
    /// Examines a text without a complete statement. `None` if it has only blanks and comments.
    fn of(text: &[u8]) -> Option<Self> {
        let mut found = None;
        for token in Tokens::new(text) {
            match token.kind {
                TokenKind::Comment if token.open => return Some(Self::Comment(token.start)),
                _ if token.open => return Some(Self::Quote(token.start)),
                TokenKind::Comment | TokenKind::Semicolon => {}
                _ => found = found.or(Some(Self::Statement(token.start))),
            }
        }
        found
    }

    const fn describe(self) -> (usize, &'static str) {
        match self {
            Self::Statement(at) => (at, "statement"),
            Self::Quote(at) => (at, "quote"),
            Self::Comment(at) => (at, "comment"),
        }
    }
}

fn line_ends(text: &[u8]) -> u64 {
    memchr_iter(b'\n', text).count() as u64
}

/// The failure of a dump that lacks its COMMIT.
pub(crate) fn incomplete(input: &Input) -> Failure {
    let text = "the dump ends inside a transaction: it is incomplete";
    Failure::damaged(format!("{input}: {text}"))
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    fn pieces(reader: impl Read) -> Result<Vec<(u64, String)>> {
        let mut pieces = Vec::new();
        let limit = ItemLimit { bytes: 1 << 20 };
        split(&"dump", reader, limit, drop, |line, sql| {
            pieces.push((line, sql.to_owned()));
            Ok(())
        })?;
        Ok(pieces)
    }

    #[test]
    fn a_semicolon_ends_a_statement_only_outside_texts_comments_and_triggers() {
        let trigger =
            "CREATE TRIGGER g AFTER INSERT ON t BEGIN SELECT CASE WHEN 1 THEN 2 END;\nEND;";
        let text = format!("SELECT 'ü;\n'; /* a;\n*/ SELECT 1 -- a;\n;;\n{trigger} SELECT 2");
        let expected = [
            (1, "SELECT 'ü;\n';"),
            (3, "SELECT 1 -- a;\n;"),
            (5, trigger),
            (6, "SELECT 2"),
        ];
        let expected = expected.map(|(line, sql)| (line, sql.to_owned()));

        // The first read ends at each byte of the text in turn.
        for cut in 0..=text.len() {
            let padded = " ".repeat(CHUNK_BYTES - cut) + &text;
            assert_eq!(pieces(padded.as_bytes()).unwrap(), expected, "{cut}");
        }
    }

    #[test]
    fn text_without_an_end_is_refused_at_its_line() {
        for (start, what) in [("SELECT\n'", "quote"), ("\n/*", "comment")] {
            let error = pieces(format!("SELECT 1;{start};\n;").as_bytes()).unwrap_err();
            let expected = format!("dump:2: the {what} that begins here does not end");
            assert_eq!(error.message, expected);

            let error = pieces(start.as_bytes().chain(io::repeat(b';'))).unwrap_err();
            let limit = " within the limit of 1 MiB, an eighth of the memory";
            assert_eq!(error.message, expected + limit);
        }
    }
}
