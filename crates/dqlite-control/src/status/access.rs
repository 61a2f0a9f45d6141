//! Certificates, credentials and rights. Times are seconds since 1970, unless they name a unit.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The current certificates of a node.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Certificates {
    /// The subject of its own certificate.
    pub subject: String,
    /// The alternative names of that certificate.
    pub names: Vec<String>,
    /// The start of its validity.
    pub not_before: i64,
    /// The end of its validity.
    pub not_after: i64,
    /// When the first of the trusted authorities expires.
    pub ca_not_after: Option<i64>,
    /// True if they are made from the secret of the cluster.
    pub from_secret: bool,
    /// When they were read.
    pub loaded_ms: u64,
}

/// The names that a node refuses: those of the cluster's list, and of the option `tls_revoked`.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Revoked {
    /// All of them, sorted.
    pub names: Vec<String>,
    /// Equal on nodes that refuse the same names. It serves callers that may not see them.
    pub digest: String,
    /// How many names are revoked for the whole cluster.
    pub replicated: usize,
    /// How often each name was revoked or accepted again. An odd number means that it is revoked.
    pub changes: BTreeMap<String, u32>,
}

/// A credential or certificate that a client has shown.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Credential {
    /// The name under which it is shown and revoked.
    pub name: String,
    /// The subject of its certificate.
    pub subject: String,
    /// The alternative names of that certificate.
    pub names: Vec<String>,
    /// True for a credential, which has limited rights.
    pub limited: bool,
    /// When it expires.
    pub not_after: i64,
    /// True if it was used lately, and is not revoked.
    pub in_use: bool,
    /// Says that it expires soon.
    pub warning: Option<String>,
}

/// What the console must know to ask for its key.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Console {
    /// The file with that key.
    pub key_file: Option<String>,
    /// True if the caller may see statements.
    pub shows_activity: bool,
    /// True if the caller may run queries.
    pub shows_data: bool,
}
