//! The messages between a node and its application: version 1.
//!
//! Ids are sent as decimal text, because many JSON readers lose integers above 2^53. Both sides
//! ignore unknown fields, except that the node refuses to set an unknown option. The node answers a
//! message of an unknown type with an error, the application logs it, so the two may be of
//! different releases with the same [`VERSION`](crate::VERSION).

use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use serde_json::{Map, Value};

use crate::Options;
use crate::decimal_id::{decimal, decimal_opt, decimal_vec};
use crate::message_types::{
    Answer, App, Member, Missing, Refusal, Role, RoleChange, Stage, State, Tried,
};

/// A message from the application to its node. The [`Reply`](FromNode::Reply) repeats `n`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum ToNode {
    /// The options. This is always the first line, and only the first. Events follow, or
    /// [`FromNode::Fatal`].
    Config {
        /// [`VERSION`](crate::VERSION) of the sender.
        v: u32,
        /// Option names and values; the node checks them again.
        options: Options,
        /// The application, for the log.
        app: App,
    },
    /// Stop. The node sends a reply and then [`FromNode::Bye`].
    Stop {
        /// The number of the request, repeated in the reply.
        n: u32,
        /// Transfer leadership first.
        handover: bool,
        /// Timeout of the whole stop.
        deadline_ms: u64,
    },
    /// Transfer leadership. The reply holds a [`HandedOver`](crate::HandedOver).
    Handover {
        /// The number of the request, repeated in the reply.
        n: u32,
        /// Transfer the role of voter as well.
        #[serde(default)]
        roles: bool,
        /// Timeout of the attempt.
        deadline_ms: u64,
    },
    /// Leave the cluster permanently.
    Leave {
        /// The number of the request, repeated in the reply.
        n: u32,
        /// Timeout of the attempt.
        deadline_ms: u64,
    },
    /// Return the status document.
    Status {
        /// The number of the request, repeated in the reply.
        n: u32,
    },
    /// Return the last role decisions and their reasons.
    Explain {
        /// The number of the request, repeated in the reply.
        n: u32,
    },
    /// Change options while the node runs. Absent fields keep their value. [`AnyToNode::Set`] is
    /// the same message for any option.
    Set {
        /// The number of the request, repeated in the reply.
        n: u32,
        /// `error`, `warn`, `info`, `debug` or `trace`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        log_level: Option<String>,
        /// `off`, or the log level for statements.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        trace_sql: Option<String>,
        /// Log statements that take longer than this; 0 logs none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        slow_statement_ms: Option<u64>,
    },
    /// Read the certificate files again.
    ReloadTls {
        /// The number of the request, repeated in the reply.
        n: u32,
    },
    /// The node replies at once with the milliseconds since its start.
    Ping {
        /// The number of the request, repeated in the reply.
        n: u32,
    },
}

/// Any message from the application to its node. Programs match [`ToNode`] exhaustively, so that
/// gets no more variants or fields.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum AnyToNode {
    /// Change options while the node runs. Absent options keep their value.
    Set {
        /// The number of the request, repeated in the reply.
        n: u32,
        /// Option names and values; see [`check_changes`](crate::options::check_changes).
        #[serde(flatten)]
        options: Options,
    },
    /// Another message. A `set` is never read as this variant.
    #[serde(untagged)]
    Other(ToNode),
}

impl From<ToNode> for AnyToNode {
    fn from(message: ToNode) -> Self {
        Self::Other(message)
    }
}

/// The derived form would hide why a message is invalid.
impl<'de> Deserialize<'de> for AnyToNode {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let mut fields = Options::deserialize(from)?;
        let message = if fields.get("type").is_some_and(|kind| kind == "set") {
            fields.remove("type");
            let n = u32::deserialize(fields.remove("n").unwrap_or_default());
            n.map(|n| Self::Set { n, options: fields })
        } else {
            ToNode::deserialize(Value::Object(fields)).map(Self::Other)
        };
        message.map_err(D::Error::custom)
    }
}

/// A request that only the supervisor of a shared node sends.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum FromSupervisor {
    /// Hand over as before a stop, but keep running. The node may be killed after the reply.
    StepBack {
        /// The number of the request, repeated in the reply.
        n: u32,
        /// Timeout of all steps.
        deadline_ms: u64,
    },
    /// Show these texts in the status, in place of the former ones.
    SettingsWarnings {
        /// The number of the request, repeated in the reply.
        n: u32,
        /// Each text names a setting of a program that is not in force.
        texts: Vec<String>,
    },
}

/// Any line that a node process reads. Programs match [`AnyToNode`] exhaustively, too.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum ToNodeProcess {
    /// A request of the application.
    Application(AnyToNode),
    /// A request of the supervisor of a shared node.
    Supervisor(FromSupervisor),
}

impl<'de> Deserialize<'de> for ToNodeProcess {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let fields = Value::deserialize(from)?;
        if let Ok(request) = FromSupervisor::deserialize(&fields) {
            return Ok(Self::Supervisor(request));
        }

        let request = AnyToNode::deserialize(fields).map_err(D::Error::custom)?;
        Ok(Self::Application(request))
    }
}

/// The code of the [`FromNode::Warn`] with which a node reports that it has received SIGTERM.
pub const TERMINATED: &str = "terminated";

/// A message from a node to its application: an event or a reply.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum FromNode {
    /// The first line. The node sends it before it reads its options.
    Hello {
        /// [`VERSION`](crate::VERSION) of the sender.
        v: u32,
        /// Process id of the node.
        pid: u32,
        /// Version of the executable.
        version: String,
        /// All message versions that the executable supports.
        control: Vec<u32>,
        /// The node's file descriptor of the memory in which it records the requests that it
        /// is executing; see `dqlite_proto::in_flight_record`.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        in_flight: Option<i32>,
    },
    /// The libdqlite of the process.
    Engine {
        /// The path of the executable that contains it.
        path: String,
        /// Its version.
        version: String,
        /// `None`, because libdqlite is part of the executable.
        #[serde(default)]
        bundle: Option<String>,
        /// Empty, because the linked library is complete.
        #[serde(default)]
        missing: Vec<String>,
    },
    /// The node accepts connections.
    Serving {
        /// The advertised address.
        address: String,
        /// The address that the TCP listener is bound to; empty if the node has no port.
        bind: String,
        /// The Unix socket, if there is one.
        #[serde(default)]
        unix: Option<String>,
        /// The URL of the admin listener, if there is one.
        #[serde(default)]
        admin: Option<String>,
    },
    /// The node changed its state.
    State {
        /// The previous state.
        from: State,
        /// The new state.
        to: State,
        /// The reason.
        #[serde(default)]
        why: String,
        /// The nodes that are missing, with reasons.
        #[serde(default)]
        missing: Vec<Missing>,
    },
    /// The node has its id.
    Identity {
        /// The id.
        #[serde(with = "decimal")]
        id: u64,
        /// The advertised address.
        address: String,
        /// True if the node created the cluster.
        #[serde(default)]
        bootstrapped: bool,
        /// The id of the stale member entry that this node replaces.
        #[serde(default, with = "decimal_opt", skip_serializing_if = "Option::is_none")]
        replaced: Option<u64>,
    },
    /// Raft reports another leader, or none.
    Leader {
        /// The leader's id; 0 if there is no leader.
        #[serde(with = "decimal")]
        id: u64,
        /// The leader's address; empty if there is no leader.
        address: String,
        /// How long there had been no leader.
        #[serde(default)]
        since_ms: u64,
    },
    /// The cluster's members changed.
    Members {
        /// All members.
        list: Vec<Member>,
        /// The ids that were added, removed or got another role.
        #[serde(default, with = "decimal_vec")]
        changed: Vec<u64>,
    },
    /// The node's own role changed.
    Role {
        /// The new role.
        role: Role,
        /// `keeper` if this node decided it, otherwise the address of the leader that did.
        #[serde(default)]
        by: String,
    },
    /// This node is the leader and has changed roles.
    RolesAdjusted {
        /// The changes.
        changes: Vec<RoleChange>,
        /// The members whose role could not be changed, with reasons.
        #[serde(default)]
        failed: Vec<Missing>,
    },
    /// The node is ready for the first time since its start.
    Ready {
        /// Milliseconds since the start of the process.
        ms: u64,
    },
    /// A warning for the operator.
    Warn {
        /// A stable name, such as `unreachable_self`.
        code: String,
        /// The message.
        text: String,
        /// Further fields that belong to the code.
        #[serde(flatten)]
        fields: Map<String, Value>,
    },
    /// The watchdog ends the process next.
    Watchdog {
        /// The reason: `mute`, `detached` or `diverged`.
        verdict: String,
        /// The observation behind it.
        evidence: String,
    },
    /// A sign of life, sent every second.
    Beat {
        /// Unix time in milliseconds.
        at: u64,
        /// The longest time without an answer of raft's thread since the last beat.
        #[serde(default)]
        pause_max_ms: u64,
        /// Open client connections.
        #[serde(default)]
        conns: u64,
        /// Resident memory in bytes.
        #[serde(default)]
        rss: u64,
        /// Open file descriptors.
        #[serde(default)]
        fds: u64,
    },
    /// The reply to a request.
    Reply {
        /// The number of the request.
        n: u32,
        /// The result.
        #[serde(flatten)]
        answer: Answer,
    },
    /// The last line of a node that failed to start or cannot continue.
    Fatal {
        /// The step that failed.
        stage: Stage,
        /// A stable name of the reason.
        #[serde(default)]
        code: String,
        /// The message.
        text: String,
        /// All places that were searched, with reasons.
        #[serde(default)]
        tried: Vec<Tried>,
        /// True if a restart may help.
        #[serde(default)]
        restart: bool,
    },
    /// The last line of a clean stop.
    Bye {
        /// True if leadership was transferred.
        #[serde(default)]
        handed_over: bool,
        /// The leader afterwards, if known.
        #[serde(default)]
        leader: Option<String>,
        /// Connections that ended without an interrupted request.
        #[serde(default)]
        drained: u64,
        /// The duration of the stop.
        #[serde(default)]
        ms: u64,
    },
}

impl FromNode {
    /// Creates the reply to request `n`.
    pub fn reply(n: u32, result: Result<Value, Refusal>) -> Self {
        let answer = match result {
            Ok(value) => Answer::Ok(value),
            Err(refusal) => Answer::Error(refusal),
        };
        Self::Reply { n, answer }
    }
}
