//! The names by which operators refer to certificates. PURE.

use super::certificate::{Facts, attributes};

/// `dqlite secret issue` appends a dash and so many hexadecimal digits to the given name.
const SUFFIX_DIGITS: usize = 8;
const MAX_NAME_BYTES: usize = 512;

impl Facts {
    /// Returns true if the pattern is the subject, the common name or an alternative name of the
    /// certificate, or the name that was given to `dqlite secret issue`.
    #[doc(hidden)]
    pub fn is_named(&self, pattern: &str) -> bool {
        if self.subject.eq_ignore_ascii_case(pattern) {
            return true;
        }

        let names = self.names.iter().map(String::as_str);
        let mut names = names.chain(self.common_name()).chain(self.given_name());
        names.any(|name| name_matches(name, pattern))
    }

    fn given_name(&self) -> Option<&str> {
        // A credential has no host names. The host `db-20260301` is not called `db`.
        if !self.names.is_empty() {
            return None;
        }

        let (given, suffix) = self.common_name()?.rsplit_once('-')?;
        let is_suffix =
            suffix.len() == SUFFIX_DIGITS && suffix.bytes().all(|it| it.is_ascii_hexdigit());
        is_suffix.then_some(given)
    }
}

/// Compares a name with a pattern, in which `*.` at the start stands for one label.
#[doc(hidden)]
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
#[doc(hidden)]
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
fn without_label(pattern: &str) -> &str {
    let is_single = || attributes(pattern).nth(1).is_none();
    match pattern.split_at_checked("CN=".len()) {
        Some((label, name)) if label.eq_ignore_ascii_case("CN=") && is_single() => name,
        _ => pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn certificate(subject: &str, names: &[&str]) -> Facts {
        Facts {
            subject: subject.to_owned(),
            names: names.iter().map(|&name| name.to_owned()).collect(),
            ..Facts::default()
        }
    }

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
    fn each_printed_name_matches_also_in_its_stored_form() {
        let credential = certificate("CN=shop-eu-0a1b2c3d", &[]);
        let person = certificate("CN=Jane Doe, O=Example", &[]);
        let comma = certificate("CN=Doe, Jane, O=Example, Inc.", &[]);
        let host = certificate("CN=db-20260301", &["db-20260301"]);
        for (facts, pattern, is_named) in [
            (&credential, "CN=shop-eu-0a1b2c3d", true),
            (&credential, "shop-eu-0a1b2c3d", true),
            (&credential, "shop-eu", true),
            (&credential, "CN=Shop-EU", true),
            (&credential, "shop", false),
            (&credential, "shop-eu-0a1b2c3e", false),
            (&person, "CN=Jane Doe, O=Example", true),
            (&person, "Jane Doe", true),
            (&person, "CN=Jane Doe, O=Other", false),
            (&comma, "Doe, Jane", true),
            (&comma, "CN=Doe, Jane", true),
            (&comma, "CN=Doe, Jane, O=Example, Inc.", true),
            (&comma, "Doe", false),
            (&host, "db", false),
        ] {
            let stored = canonical_name(pattern).unwrap();
            assert_eq!(facts.is_named(pattern), is_named, "{pattern}");
            assert_eq!(facts.is_named(&stored), is_named, "{stored}");
            assert_eq!(canonical_name(&stored), Ok(stored));
        }
    }

    #[test]
    fn empty_names_and_control_characters_are_refused() {
        for wrong in ["", " ", "CN=", "CN= CN=", "a\0b", "a\nb", &"x".repeat(513)] {
            assert!(canonical_name(wrong).is_err(), "{wrong:?}");
        }
    }
}
