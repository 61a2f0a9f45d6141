//! The node itself, and its process.

use serde::{Deserialize, Serialize};

use crate::decimal_id::decimal;
use crate::{Missing, State};

/// The identity and the state of a node.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Node {
    /// 0 before it is known.
    #[serde(with = "decimal")]
    pub id: u64,
    /// The same id, as upstream prints it.
    pub id_hex: String,
    /// `None` before it is known.
    pub cluster_id: Option<String>,
    /// The address that it advertises.
    pub address: String,
    /// The TCP address on which it listens.
    pub bind: Option<String>,
    /// The Unix socket on which it listens.
    pub unix_socket: Option<String>,
    /// The URL of its admin listener.
    pub admin: Option<String>,
    /// The version of its executable.
    pub version: String,
    /// The id that tells builds of one version apart.
    pub build: String,
    /// The names of its SQLite extensions, sorted.
    pub extensions: Vec<String>,

    /// The name of a [`State`].
    pub state: String,
    /// How long it has been in this state.
    pub since_s: f64,
    /// The reason for this state.
    pub why: String,
    /// The nodes that it waits for.
    pub missing: Vec<Missing>,
    /// The copy of another member's data, while that runs.
    pub copy: Option<CopyProgress>,
    /// Why it refuses clients, if it disagrees with its peers.
    pub refusal: Option<String>,
    /// The name of its role, if it is a member.
    pub role: Option<String>,
    /// True if it leaves the cluster when it stops.
    pub elastic: bool,

    /// The id of its process.
    pub pid: u32,
    /// The time since its start.
    pub uptime_s: f64,
    /// Its start, since 1970.
    pub started_s: f64,
    /// The longest pause of raft before the last sign of life.
    pub pause_max_s: Option<f64>,
    /// How often it has found a new leader.
    pub leader_changes: u64,
    /// How long it has had no leader, in all.
    pub leaderless_s: f64,
}

impl Node {
    /// Returns true if the node is in this state.
    pub fn is(&self, state: State) -> bool {
        self.state == state.name()
    }
}

/// How far the copy of another member's data is.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct CopyProgress {
    /// The address of that member.
    pub source: String,
    /// What has arrived.
    pub received_bytes: u64,
    /// The size of the copy.
    pub total_bytes: u64,
    /// An estimate of the remaining time.
    pub left_s: u64,
}

/// The libdqlite of a node.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Engine {
    /// Its version.
    pub version: String,
    /// The executable, which contains it.
    pub path: String,
    /// Always empty. It stays, because a schema loses no field.
    pub missing: Vec<String>,
}

/// What the process of a node uses.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Process {
    /// Its processor time.
    pub cpu_s: Option<f64>,
    /// Its resident memory, in bytes.
    pub rss: Option<u64>,
    /// The bytes that it may use.
    pub memory_limit: Option<u64>,
    /// Its open file descriptors.
    pub fds: u64,
    /// Their maximum.
    pub fd_limit: u64,
    /// Its threads.
    pub threads: usize,
}
