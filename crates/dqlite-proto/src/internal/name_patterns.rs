//! The text of the names that stand for certificates. PURE.
//!
//! The options of a node are checked with it, also in a build without TLS.

use std::iter;

/// X.520 attributes by the last number of their object identifier, 2.5.4.x.
pub const ATTRIBUTES: [(u8, &str); 6] = [
    (3, "CN"),
    (6, "C"),
    (7, "L"),
    (8, "ST"),
    (10, "O"),
    (11, "OU"),
];
const MAX_NAME_BYTES: usize = 512;

/// Compares a name with a pattern, in which `*.` at the start stands for one label.
pub fn name_matches(name: &str, pattern: &str) -> bool {
    let pattern = without_label(pattern);
    match pattern.strip_prefix("*.") {
        Some(domain) => name
            .split_once('.')
            .is_some_and(|(label, rest)| !label.is_empty() && rest.eq_ignore_ascii_case(domain)),
        None => name.eq_ignore_ascii_case(pattern),
    }
}

/// The one form in which a revoked name is stored, so that `CN=Shop` and `shop` are one entry.
pub fn canonical_name(pattern: &str) -> Result<String, &'static str> {
    let mut name = pattern.trim();
    // The form of a stored name must stay as it is, also that of `CN=CN=shop`.
    while name != without_label(name).trim() {
        name = without_label(name).trim();
    }

    if name.is_empty() || name.len() > MAX_NAME_BYTES || name.contains(char::is_control) {
        return Err("a name has 1 to 512 bytes, and no control character");
    }
    Ok(name.to_ascii_lowercase())
}

/// Removes `CN=` from a subject that has no other attribute.
pub fn without_label(pattern: &str) -> &str {
    let is_single = || attributes(pattern).nth(1).is_none();
    match pattern.split_at_checked("CN=".len()) {
        Some((label, name)) if label.eq_ignore_ascii_case("CN=") && is_single() => name,
        _ => pattern,
    }
}

/// Splits a subject in front of each label. A value may have a comma too, as in `CN=Doe, Jane`.
pub fn attributes(subject: &str) -> impl Iterator<Item = &str> {
    let mut rest = Some(subject);
    iter::from_fn(move || {
        let text = rest.take()?;
        for (at, separator) in text.match_indices(", ") {
            let following = &text[at..][separator.len()..];
            if starts_with_label(following) {
                rest = Some(following);
                return Some(&text[..at]);
            }
        }
        Some(text)
    })
}

/// Ignores case, because a revoked name is stored in lower case.
fn starts_with_label(text: &str) -> bool {
    let Some((label, _)) = text.split_once('=') else {
        return false;
    };
    ATTRIBUTES
        .iter()
        .any(|(_, known)| known.eq_ignore_ascii_case(label))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_one_label() {
        let is_matched = |name| name_matches(name, "*.Ops.example");
        assert!(is_matched("a.ops.example") && is_matched("A.OPS.EXAMPLE"));
        for other in [
            "ops.example",
            "a.b.ops.example",
            ".ops.example",
            "xops.example",
        ] {
            assert!(!is_matched(other), "{other}");
        }
        assert!(name_matches("10.0.0.1", "10.0.0.1") && !name_matches("10.0.0.11", "10.0.0.1"));
    }

    #[test]
    fn empty_names_and_control_characters_are_refused() {
        for wrong in ["", " ", "CN=", "CN= CN=", "a\0b", "a\nb", &"x".repeat(513)] {
            assert!(canonical_name(wrong).is_err(), "{wrong:?}");
        }
    }
}
