//! Commands that a running node accepts.

use std::time::Duration;

use dqlite_control::{FromNode, Options};

/// A command for a running node. `n` is repeated in the [`Reply`](FromNode::Reply).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Stop.
    Stop {
        /// Repeated in the reply; `None` if no reply is wanted.
        n: Option<u32>,
        /// Transfer leadership and role first.
        handover: bool,
        /// Timeout of the whole stop.
        deadline: Duration,
    },
    /// The application that started the node is gone: stop within three seconds.
    Orphaned,
    /// Transfer leadership, and with `roles` also the role of this node.
    Handover {
        /// Repeated in the reply.
        n: u32,
        /// Transfer the role, too.
        roles: bool,
        /// Timeout.
        deadline: Duration,
    },
    /// Hand over as before a stop, but keep running.
    StepBack {
        /// Repeated in the reply.
        n: u32,
        /// Timeout.
        deadline: Duration,
    },
    /// Show in the status which settings of this machine's programs are not in force.
    SettingsWarnings {
        /// Repeated in the reply.
        n: u32,
        /// They replace the former ones.
        texts: Vec<String>,
    },
    /// Report the status.
    Status {
        /// Repeated in the reply.
        n: u32,
    },
    /// Leave the cluster permanently, and stop.
    Leave {
        /// Repeated in the reply.
        n: u32,
        /// Timeout.
        deadline: Duration,
    },
    /// Read certificates and keys again.
    ReloadTls {
        /// Repeated in the reply.
        n: u32,
    },
    /// Read certificates and keys again, because of a signal. There is no reply.
    Hangup,
    /// Change options at run time.
    Set {
        /// Repeated in the reply.
        n: u32,
        /// The new values.
        changes: Options,
    },
    /// Report the last role decisions with their reasons.
    Explain {
        /// Repeated in the reply.
        n: u32,
    },
}

/// The result of a clean stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bye {
    /// Whether leadership was transferred.
    pub handed_over: bool,
    /// The leader afterwards, if it is known.
    pub leader: Option<String>,
    /// Number of connections that ended without an interrupted request.
    pub drained: u64,
    /// How long the stop took.
    pub took: Duration,
    /// Whether the node has left its cluster permanently.
    pub left: bool,
}

impl Bye {
    /// Returns the last message of the node.
    pub fn message(&self) -> FromNode {
        FromNode::Bye {
            handed_over: self.handed_over,
            leader: self.leader.clone(),
            drained: self.drained,
            ms: milliseconds(self.took),
        }
    }
}

/// Returns a duration as the messages contain it.
pub(crate) fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
