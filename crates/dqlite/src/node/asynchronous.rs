//! The methods of `Node` that wait, for asynchronous programs.

use std::time::Duration;

use dqlite_control::{HandedOver, Options, ToNode};
use serde_json::Value;

use crate::node::Node;
use crate::node::commands::Changes;
use crate::node_error::NodeError;
use crate::node_state::Stopped;
use crate::wait::AsyncWaiter;

/// Asynchronous forms of the methods that wait. They need a tokio runtime.
///
/// Dropping a running node blocks the thread until the node has stopped, so await
/// [`stop_async`](Self::stop_async) first.
///
/// ```no_run
/// # use std::time::Duration;
/// # async fn example() -> Result<(), dqlite::NodeError> {
/// let node = dqlite::Node::builder("127.0.0.1:9001", "data/n1").build()?;
/// node.start_async().await?;
/// node.wait_ready_async(Duration::from_secs(30)).await?;
/// node.stop_async().await?;
/// # Ok(()) }
/// ```
impl Node {
    /// [`start`](Self::start). Dropping the future before its end stops the node.
    pub async fn start_async(&self) -> Result<(), NodeError> {
        let timeout = self.options.start_timeout();
        self.start_with(timeout, &mut AsyncWaiter).await
    }

    /// [`stop`](Self::stop). The node stops even if the future is dropped.
    pub async fn stop_async(&self) -> Result<Stopped, NodeError> {
        let timeout = self.options.stop_timeout();
        self.stop_with(timeout, &mut AsyncWaiter).await
    }

    /// [`wait_ready`](Self::wait_ready).
    pub async fn wait_ready_async(&self, timeout: Duration) -> Result<(), NodeError> {
        self.wait_ready_with(timeout, &mut AsyncWaiter).await
    }

    /// [`wait_fault_tolerant`](Self::wait_fault_tolerant).
    pub async fn wait_fault_tolerant_async(
        &self,
        failures: usize,
        timeout: Duration,
    ) -> Result<(), NodeError> {
        self.wait_fault_tolerant_with(failures, timeout, &mut AsyncWaiter)
            .await
    }

    /// [`handover`](Self::handover).
    pub async fn handover_async(
        &self,
        timeout: Duration,
        roles: bool,
    ) -> Result<HandedOver, NodeError> {
        self.handover_with(timeout, roles, &mut AsyncWaiter).await
    }

    /// [`leave`](Self::leave).
    pub async fn leave_async(&self, timeout: Duration) -> Result<(), NodeError> {
        self.leave_with(timeout, &mut AsyncWaiter).await
    }

    /// [`status`](Self::status).
    pub async fn status_async(&self, timeout: Duration) -> Result<Value, NodeError> {
        self.request(|n| ToNode::Status { n }, timeout, &mut AsyncWaiter)
            .await
    }

    /// [`explain`](Self::explain).
    pub async fn explain_async(&self, timeout: Duration) -> Result<Value, NodeError> {
        self.request(|n| ToNode::Explain { n }, timeout, &mut AsyncWaiter)
            .await
    }

    /// [`reload_tls`](Self::reload_tls).
    pub async fn reload_tls_async(&self, timeout: Duration) -> Result<(), NodeError> {
        let request = |n| ToNode::ReloadTls { n };
        self.request(request, timeout, &mut AsyncWaiter)
            .await
            .map(drop)
    }

    /// [`set`](Self::set).
    pub async fn set_async(&self, changes: &Changes, timeout: Duration) -> Result<(), NodeError> {
        self.set_options_async(changes.to_options(), timeout).await
    }

    /// [`set_options`](Self::set_options).
    pub async fn set_options_async(
        &self,
        options: Options,
        timeout: Duration,
    ) -> Result<(), NodeError> {
        self.set_with(options, timeout, &mut AsyncWaiter).await
    }
}
