//! Waits until a node is ready, or until its cluster survives the loss of a node.

use std::time::{Duration, Instant};

use dqlite_client::{Address, NodeInfo, Role};
use dqlite_control::{State, Tried};

use crate::node::Node;
use crate::node_error::NodeError;
use crate::node_state::{NodeSnapshot, WaitResult};
use crate::wait::{BlockingWaiter, Waiter, block_on};

/// The time in which a voter must respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time between two checks of the voters.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// Waits until the node is ready: a member with its final role that knows the leader. After the
    /// timeout the node keeps running, and the error lists the missing nodes with reasons.
    ///
    /// The first node of a new cluster is ready when it is the only voter. Use
    /// [`wait_fault_tolerant`](Self::wait_fault_tolerant) to wait for the others.
    pub fn wait_ready(&self, timeout: Duration) -> Result<(), NodeError> {
        block_on(self.wait_ready_with(timeout, &mut BlockingWaiter(None)))
    }

    /// [`wait_ready`](Self::wait_ready), which ends early if `interrupt` returns true.
    pub fn wait_ready_within(
        &self,
        timeout: Duration,
        interrupt: &mut dyn FnMut() -> bool,
    ) -> Result<(), NodeError> {
        block_on(self.wait_ready_with(timeout, &mut BlockingWaiter(Some(interrupt))))
    }

    pub(super) async fn wait_ready_with(
        &self,
        timeout: Duration,
        waiter: &mut impl Waiter,
    ) -> Result<(), NodeError> {
        self.check_owner()?;
        let deadline = Instant::now() + timeout;
        let is_ready = |node: &mut NodeSnapshot| {
            if !node.is_running() {
                return Some(Err(self.not_running_now(node)));
            }
            (node.state == State::Ready).then_some(Ok(()))
        };
        match waiter.wait(&self.shared, |_| deadline, is_ready).await {
            WaitResult::Found(result) => result,
            WaitResult::TimedOut => {
                let node = self.shared.lock();
                let missing = node.missing.iter().map(|missing| Tried {
                    place: missing.address.clone(),
                    reason: missing.reason.clone(),
                });
                Err(self.not_ready(node.state_with_reason(), missing.collect()))
            }
            WaitResult::Interrupted => Err(NodeError::Interrupted),
        }
    }

    /// Waits until this node is ready and the cluster survives the loss of any `failures` nodes:
    /// that needs `2 * failures + 1` voters that respond. After the timeout the node keeps running,
    /// and the error says what is missing.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # fn main() -> Result<(), dqlite::NodeError> {
    /// # let addresses = ["10.0.0.1:9001", "10.0.0.2:9001", "10.0.0.3:9001"];
    /// let node = dqlite::Node::builder(addresses[0], "data/n1")
    ///     .cluster(addresses)
    ///     .start()?;
    /// node.wait_fault_tolerant(1, Duration::from_secs(60))?;
    /// # Ok(()) }
    /// ```
    pub fn wait_fault_tolerant(&self, failures: usize, timeout: Duration) -> Result<(), NodeError> {
        block_on(self.wait_fault_tolerant_with(failures, timeout, &mut BlockingWaiter(None)))
    }

    /// [`wait_fault_tolerant`](Self::wait_fault_tolerant), which ends early if `interrupt` returns
    /// true.
    pub fn wait_fault_tolerant_within(
        &self,
        failures: usize,
        timeout: Duration,
        interrupt: &mut dyn FnMut() -> bool,
    ) -> Result<(), NodeError> {
        let mut waiter = BlockingWaiter(Some(interrupt));
        block_on(self.wait_fault_tolerant_with(failures, timeout, &mut waiter))
    }

    pub(super) async fn wait_fault_tolerant_with(
        &self,
        failures: usize,
        timeout: Duration,
        waiter: &mut impl Waiter,
    ) -> Result<(), NodeError> {
        let deadline = Instant::now() + timeout;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            self.wait_ready_with(left, waiter).await?;
            let mut voters = self.members();
            voters.retain(|member| member.role == Role::Voter);
            // A majority of the voters must be left after the failures.
            let needed = (voters.len() / 2 + 1 + failures).max(2 * failures + 1);
            let silent = if voters.len() >= needed {
                self.silent_voters(&voters, deadline, waiter).await?
            } else {
                Vec::new()
            };
            let responding = voters.len() - silent.len();
            if responding >= needed {
                return Ok(());
            }
            let next_check = deadline.min(Instant::now() + PROBE_INTERVAL);
            let pause = waiter.wait(&self.shared, |_| next_check, |_| None::<()>);
            if let WaitResult::Interrupted = pause.await {
                return Err(NodeError::Interrupted);
            }
            if Instant::now() >= deadline {
                let reason = format!(
                    "{responding} voters respond, but {needed} are needed to survive the loss of \
                     {failures}"
                );
                return Err(self.not_ready(reason, silent));
            }
        }
    }

    /// Returns the voters that do not respond, with reasons.
    async fn silent_voters(
        &self,
        voters: &[NodeInfo],
        deadline: Instant,
        waiter: &mut impl Waiter,
    ) -> Result<Vec<Tried>, NodeError> {
        let config = self.client("")?;
        let mut silent = Vec::new();
        for voter in voters.iter().filter(|voter| voter.id != self.id()) {
            let deadline = deadline.min(Instant::now() + PROBE_TIMEOUT);
            let responds = match Address::advertised(&voter.address) {
                Ok(address) => waiter.probe(&config, &address, deadline).await,
                Err(error) => Err(error),
            };
            if let Err(error) = responds {
                silent.push(Tried {
                    place: voter.address.clone(),
                    reason: error.to_string(),
                });
            }
        }
        Ok(silent)
    }

    fn not_ready(&self, reason: String, tried: Vec<Tried>) -> NodeError {
        NodeError::NotReady {
            address: self.address().to_owned(),
            reason,
            tried,
        }
    }
}
