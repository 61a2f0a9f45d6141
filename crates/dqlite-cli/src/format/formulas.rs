//! Text that a spreadsheet would execute.
//!
//! Programs such as Excel run a cell that begins with `=`, `+`, `-` or `@`, and show one that
//! begins with an apostrophe as text. The escape can be undone: it adds one apostrophe to every
//! text that is a formula after any number of apostrophes.

use std::borrow::Cow;

/// Spreadsheets for East Asia also run the signs of full width.
const SIGNS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// A spreadsheet with another separator begins a cell after these, also within quotes.
const CELL_ENDS: [char; 4] = [';', '\t', '\r', '\n'];

/// Returns true if the text needs an apostrophe in front. A number is no formula.
pub(crate) fn needs_escape(text: &str) -> bool {
    is_formula(text) && !text.parse().is_ok_and(f64::is_finite)
}

/// Removes the apostrophe again.
pub(crate) fn unescape(text: &str) -> &str {
    match text.strip_prefix('\'') {
        Some(rest) if is_formula(rest) => rest,
        _ => text,
    }
}

/// Removes the apostrophes that `guardInnerCells` of the web console puts inside a text.
pub(crate) fn unescape_inner(text: &str) -> Cow<'_, str> {
    if !text.contains('\'') {
        return text.into();
    }

    let is_inner_padding = |char| is_padding(char) && !CELL_ENDS.contains(&char);
    let mut plain = String::with_capacity(text.len());
    for (at, cell) in text.split_inclusive(CELL_ENDS).enumerate() {
        let start = cell.trim_start_matches('\'');
        let has_sign = start
            .trim_start_matches(is_inner_padding)
            .starts_with(SIGNS);
        match cell.strip_prefix('\'') {
            Some(rest) if at > 0 && has_sign => plain.push_str(rest),
            _ => plain.push_str(cell),
        }
    }
    plain.into()
}

/// The web console has the same rule, in `csvText`.
fn is_formula(text: &str) -> bool {
    let start = text.trim_start_matches('\'');
    start.starts_with(['\t', '\r']) || start.trim_start_matches(is_padding).starts_with(SIGNS)
}

/// Some spreadsheets pass over these before a sign.
fn is_padding(char: char) -> bool {
    char.is_whitespace() || matches!(char, '"' | '\u{feff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formulas_are_escaped_and_restored() {
        for (text, escaped) in [
            ("=1+1", "'=1+1"),
            ("@SUM(A1)", "'@SUM(A1)"),
            ("+49 30 1", "'+49 30 1"),
            ("'=x", "''=x"),
            ("'-5", "''-5"),
            (" =x", "' =x"),
            ("-inf", "'-inf"),
            ("-5", "-5"),
            ("-1.5e3", "-1.5e3"),
            ("it's", "it's"),
            ("'quoted'", "'quoted'"),
            ("", ""),
        ] {
            assert_eq!(needs_escape(text), text != escaped, "{text}");
            assert_eq!(unescape(escaped), text);
        }
    }

    #[test]
    fn inner_cells_lose_one_apostrophe() {
        assert_eq!(
            unescape_inner("'=a;'=b\n'' -c;'d;'\t="),
            "'=a;=b\n' -c;'d;'\t="
        );
    }
}
