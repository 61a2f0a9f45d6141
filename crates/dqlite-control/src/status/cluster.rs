//! The cluster, as one node sees it.

use dqlite_client::Role;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::decimal_id::{decimal, decimal_opt};

/// The leader of the cluster.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Leader {
    /// Its id.
    #[serde(with = "decimal")]
    pub id: u64,
    /// Its address.
    pub address: String,
}

/// A member. Only the leader and the admin listener know more than its id, address and role.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Member {
    /// Its id.
    #[serde(with = "decimal")]
    pub id: u64,
    /// Its address.
    pub address: String,
    /// The name of its [`Role`].
    pub role: String,
    /// True if it counts as online, even if it has missed a probe.
    pub online: Option<bool>,
    /// The time since its last answer.
    pub last_contact_s: Option<f64>,
    /// Its failure domain.
    #[serde(with = "decimal_opt")]
    pub failure_domain: Option<u64>,
    /// Its weight.
    pub weight: Option<u64>,
    /// What the admin listener adds from its survey of the members.
    #[serde(flatten)]
    pub statistics: Map<String, Value>,
}

impl Member {
    /// Returns true if the member has this role.
    pub fn is(&self, role: Role) -> bool {
        self.role == role.name()
    }
}

/// The progress of a node's raft.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Raft {
    /// The current term.
    pub term: u64,
    /// The last entry that is known to be committed.
    pub committed: u64,
    /// The last entry that is applied.
    pub applied: u64,
    /// The last entry on its disk.
    pub stored: u64,
    /// The option `voters`.
    pub wanted_voters: usize,
    /// It grows under pressure.
    pub election_timeout_s: f64,
    /// The small writes of raft, each with a sync.
    pub syncs: u64,
    /// The time of these writes.
    pub sync_s: f64,
}

/// An attempt to commit an empty entry.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Commit {
    /// Its duration.
    pub took_ms: f64,
    /// Why it has failed.
    pub error: Option<String>,
}

/// The health of the cluster.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Diagnosis {
    /// A few words. A node that takes no part yet, or no longer, tells its own state.
    pub verdict: String,
    /// The findings.
    pub summary: String,
    /// The same text; empty for a healthy cluster.
    pub advice: String,
    /// Whether a commit was proved lately.
    pub can_commit: Option<bool>,
    /// How many voters may fail.
    pub failure_tolerance: Option<usize>,
}
