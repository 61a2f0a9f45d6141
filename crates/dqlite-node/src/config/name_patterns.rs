//! The names of the certificates that may administer the cluster, and of the revoked ones.

use dqlite_client::tls::{Facts, Peer, Revocations};

/// The option `tls_admin`.
#[derive(Clone, Debug, Default)]
pub(crate) struct AdminNames(pub(crate) Vec<String>);

/// The option `tls_revoked`.
#[derive(Debug)]
pub(crate) struct RevokedNames(pub(crate) Vec<String>);

impl AdminNames {
    /// Returns true if the certificate may administer the cluster. Without patterns all may.
    pub(crate) fn allow(&self, peer: &Peer) -> bool {
        self.0.is_empty() || (peer.facts().names.iter()).any(|name| matches_any(name, &self.0))
    }
}

impl Revocations for RevokedNames {
    fn contains(&self, certificate: &Facts) -> bool {
        let names = certificate.names.iter().map(String::as_str);
        let mut names = names.chain(certificate.common_name());
        names.any(|name| matches_any(name, &self.0))
    }
}

fn matches_any(name: &str, patterns: &[String]) -> bool {
    patterns.iter().any(|pattern| matches(name, pattern))
}

/// Compares a name with a pattern, in which `*.` at the start stands for one label.
fn matches(name: &str, pattern: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(domain) => name
            .split_once('.')
            .is_some_and(|(label, rest)| !label.is_empty() && rest.eq_ignore_ascii_case(domain)),
        None => name.eq_ignore_ascii_case(pattern),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_matches_one_label() {
        let admins = ["*.Ops.example".to_owned(), "10.0.0.1".to_owned()];
        let is_admin = |name: &str| matches_any(name, &admins);
        assert!(is_admin("a.ops.example") && is_admin("A.OPS.EXAMPLE") && is_admin("10.0.0.1"));
        assert!(
            !is_admin("ops.example") && !is_admin("a.b.ops.example") && !is_admin(".ops.example")
        );
        assert!(!is_admin("10.0.0.11") && !is_admin("xops.example"));
    }
}
