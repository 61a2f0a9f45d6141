//! Types that the messages contain.

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::decimal_id::decimal;

/// The application that started a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// Its process id.
    pub pid: u32,
    /// Its name, or the name of the library that it uses.
    pub name: String,
    /// The version of that application or library.
    pub version: String,
}

/// The result of a request: `"ok": value`, or `"error": {code, text}`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    /// Success. The value depends on the request.
    Ok(Value),
    /// The request was refused or failed.
    Error(Refusal),
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// A stable name.
    pub code: String,
    /// The message.
    pub text: String,
}

impl Refusal {
    /// Creates a refusal.
    pub fn new(code: impl Into<String>, text: impl Into<String>) -> Self {
        Self {
            code: code.into(),
            text: text.into(),
        }
    }
}

/// The result of [`ToNode::Handover`](crate::ToNode::Handover).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandedOver {
    /// False if there was nothing to transfer because another node leads.
    pub moved: bool,
    /// The leader afterwards.
    #[serde(default)]
    pub leader: Option<String>,
}

/// A node that does not respond or does not fulfil a condition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Missing {
    /// Its address.
    pub address: String,
    /// The reason.
    pub reason: String,
}

impl Missing {
    /// Creates an entry from an address and a reason.
    pub fn new(address: impl Into<String>, reason: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            reason: reason.into(),
        }
    }
}

/// A place that was searched.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tried {
    /// The place.
    pub place: String,
    /// The reason why it cannot be used.
    pub reason: String,
}

/// One member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its id.
    #[serde(with = "decimal")]
    pub id: u64,
    /// Its address.
    pub address: String,
    /// Its role.
    pub role: Role,
}

/// One change of a role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoleChange {
    /// The member.
    #[serde(with = "decimal")]
    pub id: u64,
    /// Its role before.
    pub from: Role,
    /// Its role after.
    pub to: Role,
    /// The rule that requires it.
    #[serde(default)]
    pub rule: String,
    /// The reason in words.
    #[serde(default)]
    pub why: String,
}

/// The role of a member, as the messages spell it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Stores the data and votes.
    Voter,
    /// Stores the data and does not vote.
    StandBy,
    /// Does not store the data and does not vote.
    Spare,
}

impl From<Role> for dqlite_client::Role {
    fn from(role: Role) -> Self {
        match role {
            Role::Voter => Self::Voter,
            Role::StandBy => Self::StandBy,
            Role::Spare => Self::Spare,
        }
    }
}

impl From<dqlite_client::Role> for Role {
    fn from(role: dqlite_client::Role) -> Self {
        match role {
            dqlite_client::Role::Voter => Self::Voter,
            dqlite_client::Role::StandBy => Self::StandBy,
            dqlite_client::Role::Spare => Self::Spare,
        }
    }
}

impl From<dqlite_client::NodeInfo> for Member {
    fn from(info: dqlite_client::NodeInfo) -> Self {
        Self {
            id: info.id,
            address: info.address,
            role: info.role.into(),
        }
    }
}

impl From<Member> for dqlite_client::NodeInfo {
    fn from(member: Member) -> Self {
        Self {
            id: member.id,
            address: member.address,
            role: member.role.into(),
        }
    }
}

/// The states of a node. `stopped`, `restarting` and `failed` are set by the supervisor in the
/// application, all others by the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// The process starts and opens its sockets.
    Starting,
    /// The first node of a new cluster checks that no cluster exists yet.
    Forming,
    /// The node is not a member yet.
    Joining,
    /// The node is a member and waits for its final role.
    CatchingUp,
    /// The node is a member with its final role and knows the leader.
    Ready,
    /// The node was ready and knows no leader now.
    NoLeader,
    /// The raft of this node has stopped after an error, mostly of the disk.
    Detached,
    /// The node is stopping.
    Draining,
    /// The process ended on request or was never started.
    Stopped,
    /// The process crashed or was ended by the watchdog, and will be started again.
    Restarting,
    /// The process crashed repeatedly, or failed with an error that a restart cannot fix.
    Failed,
    /// The node is no longer a member.
    Removed,
}

impl State {
    /// The name, as the messages and Python spell it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Forming => "forming",
            Self::Joining => "joining",
            Self::CatchingUp => "catching-up",
            Self::Ready => "ready",
            Self::NoLeader => "no-leader",
            Self::Detached => "detached",
            Self::Draining => "draining",
            Self::Stopped => "stopped",
            Self::Restarting => "restarting",
            Self::Failed => "failed",
            Self::Removed => "removed",
        }
    }
}

/// The step of a start that failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Checking the options.
    Config,
    /// Searching for libdqlite, in an executable that does not link it.
    Locate,
    /// Checking libdqlite.
    Load,
    /// Locking the data directory.
    Lock,
    /// Reading or writing the data directory.
    DataDir,
    /// Binding the listeners.
    Bind,
    /// Loading the certificates.
    Tls,
    /// Setting up raft.
    Create,
    /// Starting raft.
    Start,
    /// Checking the node's id and address against the data directory.
    Identity,
    /// The node is no longer a member.
    Removed,
    /// A step that this release does not know.
    #[serde(other)]
    Other,
}

impl Stage {
    /// The name, as the messages and Python spell it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Locate => "locate",
            Self::Load => "load",
            Self::Lock => "lock",
            Self::DataDir => "data_dir",
            Self::Bind => "bind",
            Self::Tls => "tls",
            Self::Create => "create",
            Self::Start => "start",
            Self::Identity => "identity",
            Self::Removed => "removed",
            Self::Other => "other",
        }
    }
}
