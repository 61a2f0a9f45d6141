//! The status document of a node. PURE.
//!
//! A node writes it for the request STATUS, for its application and for its admin listener. Other
//! nodes, the supervisor and the commands read it.
//!
//! 1. Fields are only added within a [`SCHEMA`]. A reader ignores unknown fields, and takes the
//!    default of a missing one.
//! 2. States and roles are text, because a later version may have others.
//! 3. Ids are decimal text, because many JSON readers lose integers above 2^53.
//! 4. A client without administration rights gets only the [public part](Status::public_json).

mod access;
mod activity;
mod cluster;
mod node;
mod public;
mod storage;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use self::access::{Certificates, Console, Credential, Revoked};
pub use self::activity::{Blocked, Connections, Reads, Session, Traffic};
pub use self::cluster::{Commit, Diagnosis, Leader, Member, Raft};
pub use self::node::{CopyProgress, Engine, Node, Process};
pub use self::storage::{Archive, Database, Disk, DiskHealth, DiskTest, DiskUsage};
use crate::Options;

/// The version of the document.
pub const SCHEMA: u32 = 1;

/// What a node says about itself and its cluster.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Status {
    /// See [`SCHEMA`].
    pub schema: u32,
    /// The clock of the node, since 1970.
    pub now_ms: u64,
    /// Its identity and its state.
    pub node: Node,
    /// `None` in the public part.
    pub engine: Option<Engine>,
    /// What its process uses.
    pub process: Process,
    /// What it is short of.
    pub shortages: Vec<String>,
    /// The settings of its machine's programs that are not in force.
    pub settings_warnings: Vec<String>,

    /// The leader that it has found. Unlike the reply to LEADER, all roles know it.
    pub leader: Option<Leader>,
    /// The members that the leader has last reported.
    pub members: Vec<Member>,
    /// `None` if it has no cluster yet.
    pub raft: Option<Raft>,
    /// The members that have other entries in the place of its committed ones.
    pub diverged_from: Vec<String>,
    /// The data directory of each member, by its id.
    pub directories: Option<BTreeMap<u64, String>>,

    /// `None` without TLS.
    pub tls: Option<Certificates>,
    /// The names that it refuses.
    pub revoked: Option<Revoked>,
    /// The credentials that its clients have shown.
    pub credentials: Vec<Credential>,
    /// True if other machines reach it without TLS.
    pub exposed: bool,

    /// `None` if it has no cluster yet.
    pub reads: Option<Reads>,
    /// The sessions that keep writers waiting.
    pub blocked: Vec<Blocked>,
    /// The counters of SQL over HTTP, as `dqlite-http` describes them.
    pub http: Value,

    /// `None` until it is measured.
    pub disk: Option<Disk>,
    /// The places of the archive.
    pub archive: Archive,
    /// Why its archiver fails.
    pub archive_error: Option<String>,
    /// True if it leads, and its archiver has stored nothing since its election.
    pub archive_pending: bool,
    /// The earliest time in `archives`; 0 without one.
    pub archived_s: u64,
    /// Until when each archive is complete, in seconds since 1970. Only a leader has them.
    pub archives: BTreeMap<String, u64>,
    /// The same times, also after it has ceased to lead.
    pub archives_as_leader: BTreeMap<String, u64>,

    // The answer to STATUS with a timeout has one of these.
    /// The leader's attempt to commit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<Commit>,
    /// The test of the disk of another node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_test: Option<DiskTest>,

    // The application and the admin listener get these.
    /// The options that can change while it runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<Options>,
    /// Its counters.
    #[serde(flatten)]
    pub traffic: Option<Traffic>,
    /// The first databases, by name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub databases: Option<Vec<Database>>,

    // Only the admin listener has these.
    /// The number of all databases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub database_count: Option<usize>,
    /// The databases with the oldest backups, among those that `databases` lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oldest_backups: Option<Vec<Database>>,
    /// The number of the backups in neither list.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unlisted_backups: Option<usize>,
    /// The worst job queues, each a row of the query for statistics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub queues: Option<Vec<Value>>,
    /// The number of the other queues.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unlisted_queues: Option<usize>,
    /// The first sessions, the busy ones first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions: Option<Vec<Session>>,
    /// The number of all sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session_count: Option<usize>,
    /// The histograms of the durations of statements.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub statements: Option<Value>,
    /// The health of the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diagnosis: Option<Diagnosis>,
    /// What the caller may see in the console.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub console: Option<Console>,
}

impl Status {
    /// Reads a document. A crate that calls `serde_json` itself adds its own parser of over 100 KB
    /// to the executable.
    pub fn from_json(document: &str) -> serde_json::Result<Self> {
        serde_json::from_str(document)
    }

    /// The whole document.
    pub fn to_json(&self) -> Value {
        serde_json::to_value(self).expect("all keys are texts or numbers")
    }

    /// What it knows about the health of its disk.
    pub fn disk_health(&self) -> Option<&DiskHealth> {
        self.disk.as_ref()?.health.as_ref()
    }

    /// The last measurement of its data directory.
    pub fn disk_usage(&self) -> Option<&DiskUsage> {
        self.disk.as_ref()?.usage.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use dqlite_client::Role;
    use serde_json::json;

    use super::*;
    use crate::State;

    #[test]
    fn unknown_fields_states_and_roles_of_a_later_version_are_read() {
        let text = json!({
            "later": [1],
            "node": { "id": "18446744073709551615", "state": "later", "later": {} },
            "members": [
                { "id": "1", "role": "later" },
                { "id": "2", "role": "stand-by", "later": 1 },
            ],
            "disk": { "state": "later", "free_bytes": 5, "later": null },
            "directories": { "2": "/data" },
        });
        let status = Status::from_json(&text.to_string()).unwrap();

        assert_eq!((status.node.id, &*status.node.state), (u64::MAX, "later"));
        assert!(!status.node.is(State::Ready));
        assert!(!status.members[0].is(Role::Voter) && status.members[1].is(Role::StandBy));
        assert_eq!(status.disk_health().unwrap().state, "later");
        assert_eq!(status.disk_usage().unwrap().free_bytes, Some(5));
        assert_eq!(status.directories.unwrap()[&2], "/data");
    }

    #[test]
    fn unknown_values_are_null_and_parts_for_other_readers_are_absent() {
        let json = Status::default().to_json();
        for name in ["leader", "raft", "disk", "tls", "reads", "archive_error"] {
            assert_eq!(json.get(name), Some(&Value::Null), "{name}");
        }
        for name in ["commit", "settings", "totals", "databases", "diagnosis"] {
            assert_eq!(json.get(name), None, "{name}");
        }
    }
}
