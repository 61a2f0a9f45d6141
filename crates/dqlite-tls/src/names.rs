//! The names by which operators refer to certificates. PURE.

use dqlite_proto::internal::name_patterns::{name_matches, without_label};

use crate::certificate::Facts;

/// The number of hexadecimal digits that `dqlite secret issue` appends to the given name, after a
/// dash.
const SUFFIX_DIGITS: usize = 8;

/// The certificate of a client, which may be a limited credential.
#[derive(Clone, Debug)]
pub struct Holder {
    /// What the certificate says.
    pub facts: Facts,
    /// The name does not tell: any CA may sign `CN=app-20261230`.
    pub is_credential: bool,
}

impl Holder {
    /// Returns true if the pattern names the certificate, or is the name that was given to
    /// `dqlite secret issue`.
    pub fn is_named(&self, pattern: &str) -> bool {
        let is_given = |given: &str| given.eq_ignore_ascii_case(without_label(pattern));
        self.facts.is_named(pattern) || self.given_name().is_some_and(is_given)
    }

    fn given_name(&self) -> Option<&str> {
        if !self.is_credential {
            return None;
        }

        let (given, suffix) = self.facts.common_name()?.rsplit_once('-')?;
        let is_suffix =
            suffix.len() == SUFFIX_DIGITS && suffix.bytes().all(|it| it.is_ascii_hexdigit());
        is_suffix.then_some(given)
    }
}

impl Facts {
    /// Returns true if the pattern is the subject, the first common name or an alternative name of
    /// the certificate. For the certificate of a client, use [`Holder::is_named`].
    pub fn is_named(&self, pattern: &str) -> bool {
        let is_common_name = |name: &str| name.eq_ignore_ascii_case(without_label(pattern));
        if self.subject.eq_ignore_ascii_case(pattern)
            || self.common_name().is_some_and(is_common_name)
        {
            return true;
        }

        let names = self.names.iter().map(String::as_str);
        let mut names = names.chain(self.common_name_before_comma());
        names.any(|name| name_matches(name, pattern))
    }

    /// A stored revocation may have `Acme` for `CN=Acme, Inc.`. An upgrade must not undo that.
    fn common_name_before_comma(&self) -> Option<&str> {
        let mut parts = self.subject.split(", ");
        parts.find_map(|part| part.strip_prefix("CN="))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dqlite_proto::internal::name_patterns::canonical_name;

    fn certificate(subject: &str, names: &[&str]) -> Holder {
        let facts = Facts {
            subject: subject.to_owned(),
            names: names.iter().map(|&name| name.to_owned()).collect(),
            ..Facts::default()
        };
        Holder {
            facts,
            is_credential: false,
        }
    }

    fn credential(subject: &str) -> Holder {
        Holder {
            is_credential: true,
            ..certificate(subject, &[])
        }
    }

    /// The rule of `tls_revoked` in commit a7e9b047. It must not share code with today's rule.
    fn release_refuses(facts: &Facts, pattern: &str) -> bool {
        let mut parts = facts.subject.split(", ");
        let common_name = parts.find_map(|part| part.strip_prefix("CN="));
        let mut names = facts.names.iter().map(String::as_str).chain(common_name);
        names.any(
            |name| match (pattern.strip_prefix("*."), name.split_once('.')) {
                (Some(domain), Some((label, rest))) => {
                    !label.is_empty() && rest.eq_ignore_ascii_case(domain)
                }
                (Some(_), None) => false,
                (None, _) => name.eq_ignore_ascii_case(pattern),
            },
        )
    }

    /// That commit accepts only host names, IP addresses and `*.DOMAIN`.
    const RELEASED_PATTERNS: [&str; 10] = [
        "a",
        "A",
        "b",
        "Inc.",
        "a.x",
        "b.x",
        "*.x",
        "*.X",
        "a-20261230",
        "fd00::1",
    ];

    #[test]
    fn released_values_refuse_the_same_certificates() {
        let values = [
            "",
            "a",
            "B",
            " a",
            "a.x",
            "*.x",
            "a, Inc.",
            "a, b.x",
            "a.x, b",
            "a,b",
            "CN=a",
            "b, cn=a",
            "b, CN=a",
            "a-20261230",
            "a.x-20261230",
        ];
        let attributes = ["CN", "O"].map(|label| values.map(|value| format!("{label}={value}")));
        let attributes = attributes.concat();
        let mut subjects = vec![String::new()];
        for first in &attributes {
            subjects.push(first.clone());
            subjects.extend(attributes.iter().map(|second| format!("{first}, {second}")));
        }

        let alternatives: [&[&str]; 3] = [&[], &["b.x"], &["a", "fd00::1"]];
        for pattern in RELEASED_PATTERNS {
            let stored = canonical_name(pattern).unwrap();
            for subject in &subjects {
                for names in alternatives {
                    let holder = certificate(subject, names);
                    let expected = release_refuses(&holder.facts, pattern);
                    assert_eq!(holder.is_named(&stored), expected, "{pattern}: {holder:?}");
                }
            }
        }
    }

    #[test]
    fn released_values_add_only_the_credentials_with_that_given_name() {
        for pattern in RELEASED_PATTERNS {
            let stored = canonical_name(pattern).unwrap();
            for given in ["a", "a.x", "a-20261230", "c"] {
                let holder = credential(&format!("CN={given}-20261230"));
                let expected =
                    release_refuses(&holder.facts, pattern) || given.eq_ignore_ascii_case(pattern);
                assert_eq!(holder.is_named(&stored), expected, "{pattern}: {holder:?}");
            }
        }
    }

    #[test]
    fn shown_name_matches_its_holder_and_not_a_colleague() {
        for subjects in [
            ["", ""],
            ["O=Acme", "O=Acme"],
            ["CN=Users, CN=jane", "CN=Users, CN=joe"],
            ["CN=Doe, Jane", "CN=Doe, Joe"],
        ] {
            let jane = certificate(subjects[0], &["jane.example"]);
            let joe = certificate(subjects[1], &["joe.example"]);
            let stored = canonical_name(jane.facts.shown_name()).unwrap();
            assert!(jane.is_named(&stored) && !joe.is_named(&stored), "{stored}");
        }
    }

    #[test]
    fn each_printed_name_matches_also_in_its_stored_form() {
        let credential = credential("CN=shop-eu-0a1b2c3d");
        let person = certificate("CN=Jane Doe, O=Example", &[]);
        let comma = certificate("CN=Doe, Jane, O=Example, Inc.", &[]);
        let host = certificate("CN=db-20260301", &["db-20260301"]);
        for (holder, pattern, is_named) in [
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
            (&comma, "Doe", true),
            (&comma, "Jane", false),
            (&host, "db", false),
        ] {
            let stored = canonical_name(pattern).unwrap();
            assert_eq!(holder.is_named(pattern), is_named, "{pattern}");
            assert_eq!(holder.is_named(&stored), is_named, "{stored}");
            assert_eq!(canonical_name(&stored), Ok(stored));
        }
    }
}
