//! The caller's decision about addresses that servers name.

use std::fmt;
use std::sync::Arc;

/// A function that permits or rejects an address which a server has named.
#[derive(Clone)]
pub(crate) struct RedirectPolicy(pub(crate) Arc<dyn Fn(&str) -> bool + Send + Sync>);

impl RedirectPolicy {
    pub(crate) fn accepts(&self, address: &str) -> bool {
        (self.0)(address)
    }
}

impl fmt::Debug for RedirectPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RedirectPolicy")
    }
}
