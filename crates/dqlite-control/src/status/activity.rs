//! What the clients of a node do. Counters begin at its start.

use std::collections::BTreeMap;

use dqlite_client::proto::activity::SessionInfo;
use serde::{Deserialize, Serialize};

/// The counters of connections, requests and commits, by their names.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Traffic {
    /// The connections of clients.
    pub connections: Connections,
    /// Requests, bytes and commits.
    pub totals: BTreeMap<String, u64>,
    /// Refused requests and connections, by reason.
    pub guard: BTreeMap<String, u64>,
    /// Answers about writes whose reply was lost with an earlier leader.
    pub answers: BTreeMap<String, u64>,
    /// How often a writer beside row locks has made all others wait, by reason.
    #[serde(default)]
    pub whole_locks: BTreeMap<String, u64>,
}

/// The connections of clients.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Connections {
    /// The open ones.
    pub clients: u64,
    /// All that were accepted.
    pub accepted: u64,
}

/// The queries without a write that a node has answered, and its read permits.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Reads {
    /// The queries at the level `leader`.
    pub leader: u64,
    /// The queries at the level `local`.
    pub local: u64,
    /// The queries at the level `fresh`.
    pub fresh: u64,
    /// The fresh reads that this follower has got while it had no permit.
    pub without_permit: u64,
    /// The waits of fresh reads for the leader's answer or for entries in doubt.
    pub waits: u64,
    /// The time of these waits.
    pub wait_us: u64,
    /// The fresh reads that it has left to the leader.
    pub refusals: u64,
    /// True if this follower has a read permit.
    pub has_permit: bool,
    /// The followers that have one of this leader. These ids are numbers.
    pub permit_holders: Vec<u64>,
    /// Their number.
    pub permit_holder_count: usize,
    /// The waits of commits for these followers.
    pub commit_waits: u64,
    /// The time of these waits.
    pub commit_wait_us: u64,
}

/// A session that keeps writers waiting.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Blocked {
    /// The facts in a sentence, without the statement.
    pub text: String,
    /// How long they have waited.
    pub waited_s: f64,
    /// That session.
    pub holder: Session,
}

/// A connection that has opened a database, or that dumps, copies, restores or archives.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Session {
    /// Its number on its node.
    pub id: u64,
    /// The address of that node.
    pub node: String,
    /// The address of the client.
    pub peer: String,
    /// The name of the client's credential.
    pub credential: Option<String>,
    /// The name that the client has given itself.
    pub application: Option<String>,
    /// Its database.
    pub database: String,
    /// What it does.
    pub state: String,
    /// Its current or last statement.
    pub statement: Option<String>,
    /// The time since it has connected.
    pub age_s: f64,
    /// The time in its state.
    pub state_age_s: f64,
    /// The age of its open transaction.
    pub transaction_age_s: Option<f64>,
    /// True if it holds the write lock.
    pub holds_lock: bool,
    /// The session whose lock it waits for.
    pub waits_for: Option<u64>,
    /// What its transaction has written.
    pub written_bytes: u64,
    /// How much of that is replicated, while it commits.
    pub replicated_bytes: Option<u64>,
}

impl From<SessionInfo> for Session {
    fn from(session: SessionInfo) -> Self {
        Self {
            id: session.id,
            node: session.node,
            peer: session.peer,
            credential: session.credential,
            application: session.application,
            database: session.database,
            state: session.state,
            statement: session.statement,
            age_s: session.age.as_secs_f64(),
            state_age_s: session.state_age.as_secs_f64(),
            transaction_age_s: session.transaction_age.map(|it| it.as_secs_f64()),
            holds_lock: session.holds_lock,
            waits_for: session.waits_for,
            written_bytes: session.written_bytes,
            replicated_bytes: session.replicated_bytes,
        }
    }
}
