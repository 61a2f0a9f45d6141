//! Functions that pad, repeat and reverse text, and fold its case. Lengths count characters.

use rusqlite::functions::Context;
use rusqlite::{Connection, Result};

use super::add_pure;
use super::arguments::{PART_BYTES, bytes, check_interrupt, integer, reserve_result, text};
use crate::sqlite::limits::memory::Charge;

pub(super) fn add(sqlite: &Connection) -> Result<()> {
    add_pure(sqlite, "lpad", 3, |call| {
        kept_and_padding(call).map(|(kept, padding)| padding + &kept)
    })?;
    add_pure(sqlite, "rpad", 3, |call| {
        kept_and_padding(call).map(|(kept, padding)| kept + &padding)
    })?;
    add_pure(sqlite, "repeat", 2, |call| {
        repeated(&text(call, 0)?, count(call, 1)?)
    })?;
    add_pure(sqlite, "reverse", 1, |call| {
        let text = text(call, 0)?;
        let mut charge = Charge::default();
        reserve_result(&mut charge, text.len())?;
        collect(text.chars().rev())
    })?;
    add_pure(sqlite, "dqlite_fold_case", 1, |call| {
        // `LIKE` accepts text that is not UTF-8, so one such row must not fail a search.
        let bytes = bytes(call, 0);
        let mut charge = Charge::default();
        reserve_result(&mut charge, bytes.len())?;
        collect(String::from_utf8_lossy(&bytes).chars().map(folded))
    })
}

/// The same character for all cases of a letter. Django's `_sql/letter_case.py` has the same rule.
fn folded(letter: char) -> char {
    if letter.is_ascii() {
        return letter.to_ascii_uppercase();
    }

    // The upper case of both `ᾳ` and `ᾼ` has two letters.
    let other = single(letter.to_uppercase()).or_else(|| single(letter.to_lowercase()));

    // As for `LIKE`, `ı` is no case of `I`.
    other.filter(|it| !it.is_ascii()).unwrap_or(letter)
}

fn single(mut letters: impl ExactSizeIterator<Item = char>) -> Option<char> {
    if letters.len() == 1 {
        letters.next()
    } else {
        None
    }
}

/// The text, cut to the wanted length, and what it then lacks.
fn kept_and_padding(call: &Context<'_>) -> Result<(String, String)> {
    let length = count(call, 1)?;
    let fill = text(call, 2)?;
    let kept = collect(text(call, 0)?.chars().take(length))?;

    // The last repetition of the fill may be cut. An empty fill adds nothing.
    let lacking = length - kept.chars().count();
    let fill_length = fill.chars().count().max(1);
    let mut padding = repeated(&fill, lacking / fill_length)?;
    padding.extend(fill.chars().take(lacking % fill_length));
    Ok((kept, padding))
}

fn repeated(text: &str, count: usize) -> Result<String> {
    let mut charge = Charge::default();
    reserve_result(&mut charge, text.len().saturating_mul(count))?;
    Ok(text.repeat(count))
}

fn collect(characters: impl Iterator<Item = char>) -> Result<String> {
    let mut characters = characters.peekable();
    let mut text = String::new();
    while characters.peek().is_some() {
        check_interrupt()?;
        text.extend(characters.by_ref().take(PART_BYTES));
    }
    Ok(text)
}

/// A negative number counts as 0.
fn count(call: &Context<'_>, index: usize) -> Result<usize> {
    Ok(usize::try_from(integer(call, index)?).unwrap_or(0))
}
