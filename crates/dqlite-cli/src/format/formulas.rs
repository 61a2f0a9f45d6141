//! Text that a spreadsheet would execute.
//!
//! Programs such as Excel run a cell that begins with `=`, `+`, `-` or `@`, and show one that
//! begins with an apostrophe as text. The escape can be undone: it adds one apostrophe to every
//! text that is a formula after any number of apostrophes.

/// Returns true if the text needs an apostrophe in front. A number is no formula.
pub(crate) fn needs_escape(text: &str) -> bool {
    is_formula(text) && !text.parse().is_ok_and(f64::is_finite)
}

/// Returns true if the text has such an apostrophe.
pub(crate) fn is_escaped(text: &str) -> bool {
    text.starts_with('\'') && is_formula(text)
}

/// Removes the apostrophe again.
pub(crate) fn unescape(text: &str) -> &str {
    if is_escaped(text) { &text[1..] } else { text }
}

fn is_formula(text: &str) -> bool {
    let start = text.trim_start_matches('\'');
    start.starts_with(['=', '+', '-', '@', '\t', '\r'])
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
            ("-inf", "'-inf"),
            ("' - '", "' - '"),
            ("a;'=b", "a;'=b"),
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
}
