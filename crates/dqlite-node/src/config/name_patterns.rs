//! The names of the certificates that may administer the cluster.

use dqlite_client::internal::name_patterns::name_matches;
use dqlite_tls::Peer;

/// The option `tls_admin`.
#[derive(Clone, Debug, Default)]
pub(crate) struct AdminNames(pub(crate) Vec<String>);

impl AdminNames {
    /// Returns true if the certificate may administer the cluster. Without patterns all may.
    pub(crate) fn allow(&self, peer: &Peer) -> bool {
        let is_admin = |name: &String| self.0.iter().any(|pattern| name_matches(name, pattern));
        self.0.is_empty() || peer.facts().names.iter().any(is_admin)
    }
}
