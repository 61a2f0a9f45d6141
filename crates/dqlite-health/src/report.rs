//! The fields of a status document that matter for health. PURE.

use dqlite_control::State;
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// What a node says about itself.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub struct Report {
    pub(super) node: Node,
    /// The leader that it has found. Unlike the reply to LEADER, all roles know it.
    pub(super) leader: Option<Leader>,
    /// `None` if it has no cluster yet.
    pub(super) raft: Option<Raft>,
    /// The members that have other entries in the place of its committed ones.
    pub(super) diverged_from: Vec<String>,
    pub(super) disk: Option<Disk>,
    pub(super) process: Memory,
    /// `None` for a version that does not count them.
    pub(super) reads: Option<Reads>,
    /// `None` unless it leads and was asked to commit.
    pub(super) commit: Option<Attempt>,
    /// The sessions that keep writers waiting.
    pub(super) blocked: Vec<Blocked>,
    /// Why its archiver fails.
    pub(super) archive_error: Option<String>,
    /// It leads, and its archiver has stored nothing since its election.
    pub(super) archive_pending: bool,
    /// The settings of its machine's programs that are not in force. Only an administrator gets
    /// them.
    pub(super) settings_warnings: Vec<String>,
    /// What it is short of.
    pub(super) shortages: Vec<String>,
    /// `None` for a version without `dqlite secret revoke`.
    pub(super) revoked: Option<Revoked>,
    /// `None` without TLS. Only an administrator gets it.
    pub(super) tls: Option<IgnoredAny>,
    /// The credentials of its clients. Only an administrator gets them.
    pub(super) credentials: Vec<Credential>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Revoked {
    /// Equal on nodes that refuse the same names.
    pub(super) digest: String,
    /// How many names are revoked for the whole cluster.
    pub(super) replicated: u64,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Credential {
    /// Says that it expires soon.
    pub(super) warning: Option<String>,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Blocked {
    pub(super) text: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Node {
    pub(super) id: String,
    pub(super) cluster_id: Option<String>,
    pub(super) address: String,
    pub(super) version: Option<String>,
    /// `None` if the status lacks it.
    pub(super) build: Option<String>,
    pub(super) state: String,
    /// How long it has been in this state.
    pub(super) since_s: f64,
    pub(super) why: String,
    pub(super) refusal: Option<String>,
    /// True if it leaves the cluster when it stops.
    pub(super) elastic: bool,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Leader {
    pub(super) address: String,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct Raft {
    pub(super) term: u64,
    pub(super) committed: u64,
    pub(super) applied: u64,
    pub(super) stored: u64,
    #[serde(skip_serializing)]
    pub(super) wanted_voters: usize,
}

#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Disk {
    pub(super) state: Option<String>,
    pub(super) detail: Option<String>,
    pub(super) free_bytes: Option<u64>,
    #[serde(skip_serializing)]
    ready: Option<bool>,
    /// The largest transaction that can make a database larger.
    #[serde(skip_serializing)]
    pub(super) growth_bytes: Option<u64>,
    /// The number of damaged databases. Only an administrator gets their names.
    #[serde(default, skip_serializing)]
    pub(super) damaged_count: u64,
    #[serde(default, skip_serializing)]
    pub(super) damaged: Vec<String>,
    /// The folders in the data directory with committed writes that the cluster has lost.
    #[serde(default, skip_serializing)]
    pub(super) diverged: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
pub(super) struct Memory {
    pub(super) rss: Option<u64>,
    pub(super) memory_limit: Option<u64>,
}

/// What a node has counted since its start.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Reads {
    pub(super) leader: u64,
    pub(super) local: u64,
    pub(super) fresh: u64,
    pub(super) waits: u64,
    pub(super) wait_us: u64,
    #[serde(default)]
    pub(super) has_permit: bool,
    #[serde(default)]
    pub(super) commit_waits: u64,
    #[serde(default)]
    pub(super) commit_wait_us: u64,
}

#[derive(Clone, Debug, Deserialize)]
pub(super) struct Attempt {
    pub(super) error: Option<String>,
}

impl Report {
    /// Reads a status document. Returns `None` if it is not valid.
    pub fn of(document: &Value) -> Option<Self> {
        Self::deserialize(document).ok()
    }

    /// The address that the node advertises.
    pub fn address(&self) -> &str {
        &self.node.address
    }

    /// Why the node refuses clients, if it disagrees with its peers.
    pub fn refusal(&self) -> Option<&str> {
        self.node.refusal.as_deref()
    }

    /// Why its disk keeps the node from being ready, if it does.
    pub fn bad_disk(&self) -> Option<String> {
        let disk = self
            .disk
            .as_ref()
            .filter(|disk| disk.ready == Some(false))?;
        let detail = disk.detail.as_deref().map(|detail| format!(": {detail}"));
        Some(format!(
            "disk {}{}",
            disk.state.as_ref()?,
            detail.unwrap_or_default()
        ))
    }

    pub(super) fn is_ready(&self) -> bool {
        self.node.state == State::Ready.name()
    }
}
