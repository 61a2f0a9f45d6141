//! The content of membership messages: nodes, roles, metadata and dumped files.

use std::fmt;

use bytes::Bytes;

/// The role of a node in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
#[repr(u8)]
pub enum Role {
    /// Votes and stores the log.
    Voter = 0,
    /// Stores the log without a vote.
    StandBy = 1,
    /// Neither votes nor stores.
    Spare = 2,
}

impl Role {
    /// Converts a number of the protocol; `None` if it is unknown.
    pub const fn from_wire(number: u64) -> Option<Self> {
        match number {
            0 => Some(Self::Voter),
            1 => Some(Self::StandBy),
            2 => Some(Self::Spare),
            _ => None,
        }
    }

    /// The number in the protocol.
    pub const fn to_wire(self) -> u64 {
        self as u64
    }

    /// The name of the role.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::StandBy => "stand-by",
            Self::Spare => "spare",
        }
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A member of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct NodeInfo {
    /// Its raft id, unique in the cluster.
    pub id: u64,
    /// The address that it announces.
    pub address: String,
    /// Its role.
    pub role: Role,
}

/// The metadata of a node, from DESCRIBE.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Default)]
pub struct Metadata {
    /// A number that is equal for nodes that fail together.
    pub failure_domain: u64,
    /// Nodes with a larger weight become voters later.
    pub weight: u64,
}

/// One file of a dumped database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct File {
    /// Its name on the server: the database, or the database with `-wal` after it.
    pub name: String,
    /// Its content.
    pub content: Bytes,
}
