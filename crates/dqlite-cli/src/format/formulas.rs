//! Text that a spreadsheet would execute.
//!
//! Programs such as Excel run a cell that begins with `=`, `+`, `-` or `@`, and show one that
//! begins with an apostrophe as text. The escape can be undone: it adds one apostrophe to every
//! text that is a formula after any number of apostrophes.

use std::borrow::Cow;

/// Puts an apostrophe in front of a formula.
pub(crate) fn escape(text: &str) -> Cow<'_, str> {
    if is_formula(text.trim_start_matches('\'')) && text.parse::<f64>().is_err() {
        Cow::Owned(format!("'{text}"))
    } else {
        Cow::Borrowed(text)
    }
}

/// Removes the apostrophe again.
pub(crate) fn unescape(text: &str) -> &str {
    match text.strip_prefix('\'') {
        Some(rest) if is_formula(rest.trim_start_matches('\'')) => rest,
        _ => text,
    }
}

fn is_formula(text: &str) -> bool {
    text.starts_with(['=', '+', '-', '@', '\t', '\r'])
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
            ("-5", "-5"),
            ("-1.5e3", "-1.5e3"),
            ("it's", "it's"),
            ("'quoted'", "'quoted'"),
            ("", ""),
        ] {
            assert_eq!(escape(text), escaped);
            assert_eq!(unescape(escaped), text);
        }
    }
}
