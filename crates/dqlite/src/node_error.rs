//! The errors of a [`Node`](crate::Node).

use std::fmt;

use dqlite_control::options::Complaint;
use dqlite_control::{Stage, Tried};

use crate::executable::install_command;

/// An error of a [`Node`](crate::Node).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// Invalid options. No process was started and no file was accessed.
    #[error("{}", Complaints(.0))]
    Config(Vec<Complaint>),
    /// The executable `dqlite` was not found or could not be started.
    #[error("{text}{}", Places(.tried, .text))]
    Launch {
        /// The action that failed, with the reason.
        text: String,
        /// All places that were searched.
        tried: Vec<Tried>,
    },
    /// The node did not start. No process is left behind.
    #[error("node {address} did not start: {}: {text}{}", .stage.name(), Places(.tried, .text))]
    Start {
        /// The address of the node.
        address: String,
        /// The step that failed.
        stage: Stage,
        /// The error of the node, or how its process ended with the end of its log.
        text: String,
        /// All places that were searched, if the step was a search.
        tried: Vec<Tried>,
    },
    /// A `shared` node does not start with this program's options or version. It keeps its former
    /// ones, and goes on serving the other programs.
    #[error("node {address} did not start: {}: {text}{}", .stage.name(), Places(.tried, .text))]
    Rejected {
        /// The address of the node.
        address: String,
        /// The step that failed.
        stage: Stage,
        /// The settings that differ, and the error of the node.
        text: String,
        /// All places that were searched, if the step was a search.
        tried: Vec<Tried>,
    },
    /// No usable libdqlite was found. Only an executable that loads libdqlite reports this.
    #[error("{text}{}", Places(.tried, .text))]
    EngineNotFound {
        /// The reason.
        text: String,
        /// All places that were searched.
        tried: Vec<Tried>,
    },
    /// [`start`](crate::Node::start) was called while the node runs.
    #[error("node {address} is running already")]
    AlreadyRunning {
        /// The address of the node.
        address: String,
    },
    /// The call needs a running node.
    #[error("node {address} is not running: {reason}")]
    NotRunning {
        /// The address of the node.
        address: String,
        /// Its state and the reason for it.
        reason: String,
    },
    /// The node runs and was not ready in time.
    #[error("node {address} is not ready: {reason}{}", Places(.tried, .reason))]
    NotReady {
        /// The address of the node.
        address: String,
        /// Its state and the reason for it.
        reason: String,
        /// The missing members, with reasons.
        tried: Vec<Tried>,
    },
    /// The node refused a request or did not answer in time.
    #[error("node {address}: {text}")]
    Refused {
        /// The address of the node.
        address: String,
        /// A stable name of the reason.
        code: String,
        /// The message.
        text: String,
    },
    /// The process did not end after SIGKILL, because the kernel does not release it.
    #[error("process {pid} of node {address} did not end after SIGKILL")]
    Stop {
        /// The address of the node.
        address: String,
        /// The process id.
        pid: u32,
    },
    /// The caller interrupted the wait.
    #[error("interrupted")]
    Interrupted,
    /// The call was made in a forked process, which cannot use the node.
    #[error("node {address} belongs to process {owner}, which this process was forked from")]
    Forked {
        /// The address of the node.
        address: String,
        /// The process that owns it.
        owner: u32,
    },
    /// A connection through this node could not be opened or failed.
    #[error(transparent)]
    Client(#[from] dqlite_client::Error),
}

/// Returns the error for a missing executable.
pub(crate) fn no_executable(tried: Vec<Tried>) -> NodeError {
    let text = format!("executable dqlite not found; {}", install_command());
    NodeError::Launch { text, tried }
}

struct Complaints<'a>(&'a [Complaint]);

impl fmt::Display for Complaints<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, complaint) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "; " };
            write!(f, "{separator}{complaint}")?;
        }
        Ok(())
    }
}

/// The places that were searched, one per line, without those that the message before contains.
struct Places<'a>(&'a [Tried], &'a str);

impl fmt::Display for Places<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Tried { place, reason } in self.0 {
            if self.1.contains(place) && self.1.contains(reason) {
                continue;
            }
            write!(f, "\n  {place}: {reason}")?;
        }
        Ok(())
    }
}
