//! `Node`: a node of the cluster whose process is supervised by this application.

#[cfg(feature = "tokio")]
mod asynchronous;
pub(crate) mod builder;
pub(crate) mod commands;
mod connect;
mod getters;
mod ready;
mod start_stop;

use std::path::Path;
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

use crate::checked_options::CheckedOptions;
use crate::node::builder::NodeBuilder;
use crate::node_error::NodeError;
use crate::node_state::{NodeSnapshot, SharedState};

/// A node of the cluster. It runs in a process of its own, which this application supervises.
///
/// All methods may be called from any thread. Dropping the node stops it. In a forked process every
/// call fails, and dropping does nothing.
///
/// ```no_run
/// # fn main() -> Result<(), dqlite::NodeError> {
/// let node = dqlite::Node::builder("127.0.0.1:9001", "data/n1").start()?;
/// println!("{} is {}", node.address(), node.state().name());
/// let stopped = node.stop()?;
/// println!("stopped in {:?}", stopped.took);
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct Node {
    pub(crate) options: CheckedOptions,
    pub(crate) shared: Arc<SharedState>,
    /// The supervisor thread.
    thread: Mutex<Option<JoinHandle<()>>>,
    /// The id of the process that created this value.
    owner: u32,
    /// True in a forked process that has closed its copy of the pipes.
    is_closed_after_fork: AtomicBool,
}

impl Node {
    /// Describes a node that others reach at `address` (`HOST:PORT`) and that stores all data in
    /// `data_dir`.
    pub fn builder(address: impl Into<String>, data_dir: impl AsRef<Path>) -> NodeBuilder {
        NodeBuilder::new(address.into(), data_dir.as_ref())
    }

    pub(crate) fn new(options: CheckedOptions) -> Self {
        let shared = SharedState::new(options.known_id());
        Self {
            options,
            shared: Arc::new(shared),
            thread: Mutex::new(None),
            owner: process::id(),
            is_closed_after_fork: AtomicBool::new(false),
        }
    }

    /// Closes the pipes to the node in a forked process, so that the node can see the end of its
    /// owner. Every other method does the same before it fails; this one is for a hook that runs
    /// after each fork.
    pub fn after_fork(&self) {
        let is_forked = process::id() != self.owner;
        if is_forked && !self.is_closed_after_fork.swap(true, Ordering::AcqRel) {
            crate::supervisor::close_after_fork(&self.shared);
        }
    }

    pub(crate) fn check_owner(&self) -> Result<(), NodeError> {
        if process::id() == self.owner {
            return Ok(());
        }
        self.after_fork();
        Err(NodeError::Forked {
            address: self.address().to_owned(),
            owner: self.owner,
        })
    }

    pub(crate) fn check_running(&self) -> Result<(), NodeError> {
        self.check_owner()?;
        let node = self.shared.lock();
        if node.is_running() {
            Ok(())
        } else {
            Err(self.not_running_now(&node))
        }
    }

    fn not_running(&self, reason: &str) -> NodeError {
        NodeError::NotRunning {
            address: self.address().to_owned(),
            reason: reason.to_owned(),
        }
    }

    /// Returns the error for a call that needs a running node, with the present state as reason.
    fn not_running_now(&self, node: &NodeSnapshot) -> NodeError {
        self.not_running(&node.state_with_reason())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.check_owner().is_ok() {
            // A process that survives SIGKILL cannot be reported here.
            let _stopped = self.stop();
            return;
        }
        // The thread does not exist in a forked process, so it can be neither joined nor detached.
        let thread = self
            .thread
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        std::mem::forget(thread.take());
    }
}
