//! Errors of statements with their place in the input. No I/O.

use std::fmt::Write as _;

use dqlite_client::proto::sql::Tokens;
use dqlite_client::{Error, ErrorKind, Outcome};

use super::source::Position;
use crate::cli::failure::Failure;

const MAX_SHOWN_CHARS: usize = 160;

/// The text of an error, without the server that reported it.
pub(crate) fn reason(error: &Failure) -> String {
    let client = error.client_error.as_ref();
    let known = client.filter(|error| error.outcome() != Outcome::Unknown);
    let failure = known.and_then(Error::failure);
    let mut text = failure.map_or_else(|| error.message.clone(), ToString::to_string);
    if client.is_some_and(|error| error.kind() == ErrorKind::Timeout) {
        text.push_str("; --timeout gives statements more time");
    }
    text
}

/// A line for a failed statement that other systems have, and SQLite does not.
pub(crate) fn advice(statement: &str) -> Option<&'static str> {
    const ADVICE: [(&str, &str, &str); 3] = [
        (
            "CREATE",
            "DATABASE",
            "\n.use NAME opens a database, and its first write creates it",
        ),
        ("DROP", "DATABASE", "\n.drop NAME deletes a database"),
        ("SHOW", "DATABASES", "\n.databases lists them"),
    ];
    let mut tokens = Tokens::new(statement.as_bytes());
    let (verb, noun) = (tokens.next()?, tokens.next()?);
    let found = ADVICE.iter().find(|row| verb.is(row.0) && noun.is(row.1));
    found.map(|(.., advice)| *advice)
}

/// The place of the error in a statement: where it begins, or the word that SQLite names.
pub(crate) fn position(reason: &str, statement: &str, start: Position) -> Position {
    let Some(at) = named_word(reason, statement) else {
        return start;
    };
    let before = statement.get(..at).unwrap_or_default();
    let lines = before.matches('\n').count();
    let column = before
        .rsplit('\n')
        .next()
        .unwrap_or_default()
        .chars()
        .count();
    let add = |number: u64, more: usize| number.saturating_add(u64::try_from(more).unwrap_or(0));
    Position {
        line: add(start.line, lines),
        column: add(if lines == 0 { start.column } else { 1 }, column),
        offset: add(start.offset, at),
    }
}

/// The line of the error and a mark below the place; empty if SQLite names no word.
pub(crate) fn excerpt(reason: &str, statement: &str) -> String {
    let Some(at) = named_word(reason, statement) else {
        return String::new();
    };
    let start = statement.get(..at).and_then(|before| before.rfind('\n'));
    let start = start.map_or(0, |newline| newline + 1);
    let line = statement.get(start..).and_then(|rest| rest.lines().next());
    let (line, before) = (line.unwrap_or_default(), statement.get(start..at));
    let column = before.unwrap_or_default().chars().count();
    let skipped = column.saturating_sub(MAX_SHOWN_CHARS / 2);
    let shown: String = line.chars().skip(skipped).take(MAX_SHOWN_CHARS).collect();
    let mut text = format!("\n  {}", shown.replace('\t', " "));
    // Writing to a string cannot fail.
    let _ = write!(text, "\n  {}^", " ".repeat(column - skipped));
    text
}

/// The offset of the word in `near "word"` and `no such column: word`, if it appears once.
fn named_word(reason: &str, statement: &str) -> Option<usize> {
    let word = if let Some(rest) = reason.strip_prefix("near \"") {
        rest.split_once("\": ")?.0
    } else {
        let (_, rest) = reason.strip_prefix("no such ")?.split_once(": ")?;
        let name = rest.split(" (").next()?;
        name.rsplit('.').next()?
    };
    let mut places = Tokens::new(statement.as_bytes())
        .filter(|token| token.text.eq_ignore_ascii_case(word.as_bytes()));
    let place = places.next()?.start;
    places.next().is_none().then_some(place)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_words_are_marked() {
        let statement = "SELECT *\nFORM t";
        let reason = "near \"FORM\": syntax error (SQLITE_ERROR)";
        assert_eq!(excerpt(reason, statement), "\n  FORM t\n  ^");
        let start = Position {
            line: 3,
            column: 5,
            offset: 30,
        };
        let place = position(reason, statement, start);
        assert_eq!((place.line, place.column), (4, 1));
        let reason = "no such table: t (SQLITE_ERROR)";
        let place = position(reason, "SELECT * FROM t", start);
        assert_eq!((place.line, place.column), (3, 19));
        assert_eq!(excerpt("disk full", statement), "");
        assert_eq!(
            position("near \"a\": x", "a a", start),
            start,
            "two candidates"
        );
    }
}
