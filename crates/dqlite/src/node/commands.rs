//! Requests to a running node.

use std::time::{Duration, Instant};

use dqlite_control::options::check_changes;
use dqlite_control::{Answer, HandedOver, Options, ToNode};
use serde_json::Value;

use crate::node::Node;
use crate::node_error::NodeError;
use crate::node_state::{NodeSnapshot, REVOKED_OPTION, StartProgress, WaitResult};
use crate::wait::{BlockingWaiter, Waiter, block_on};

/// The time for the reply after the timeout of a request: the node itself reports the timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Options for [`Node::set`]. `None` keeps the present value. Programs may name all fields, so it
/// gets no more; [`Node::set_options`] takes any option that can be changed at run time.
#[derive(Clone, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Changes {
    /// The minimum log level: `error`, `warn`, `info`, `debug` or `trace`.
    pub log_level: Option<String>,
    /// The log level of executed statements, or `off`. Parameters are never logged.
    pub trace_sql: Option<String>,
    /// Statements that take longer than this are logged; 0 logs none.
    pub slow_statement_ms: Option<u64>,
}

impl Changes {
    pub(super) fn to_options(&self) -> Options {
        match serde_json::json!(self) {
            Value::Object(options) => options,
            _ => unreachable!("a struct is an object"),
        }
    }
}

/// Requests to a running node. They fail with [`NodeError::NotRunning`] if there is no process.
impl Node {
    /// Transfers leadership to another voter within `timeout`, and with `roles` the role of voter
    /// as well. Does nothing if this node is not the leader.
    pub fn handover(&self, timeout: Duration, roles: bool) -> Result<HandedOver, NodeError> {
        block_on(self.handover_with(timeout, roles, &mut BlockingWaiter(None)))
    }

    /// [`handover`](Self::handover), which ends early if `interrupt` returns true.
    pub fn handover_within(
        &self,
        timeout: Duration,
        roles: bool,
        interrupt: &mut dyn FnMut() -> bool,
    ) -> Result<HandedOver, NodeError> {
        block_on(self.handover_with(timeout, roles, &mut BlockingWaiter(Some(interrupt))))
    }

    pub(super) async fn handover_with(
        &self,
        timeout: Duration,
        roles: bool,
        waiter: &mut impl Waiter,
    ) -> Result<HandedOver, NodeError> {
        let deadline_ms = milliseconds(timeout);
        let request = |n| ToNode::Handover {
            n,
            roles,
            deadline_ms,
        };
        let answer = self.request(request, timeout + REPLY_TIMEOUT, waiter);
        serde_json::from_value(answer.await?).map_err(|reason| {
            self.refused("answer", format!("unreadable answer to handover: {reason}"))
        })
    }

    /// Removes the node from its cluster permanently, within `timeout`, and stops it. Leadership
    /// and role go to other nodes first. The node cannot be started with this data directory again.
    ///
    /// The node refuses and stays a member if the others cannot do without it.
    pub fn leave(&self, timeout: Duration) -> Result<(), NodeError> {
        block_on(self.leave_with(timeout, &mut BlockingWaiter(None)))
    }

    /// [`leave`](Self::leave), which ends early if `interrupt` returns true.
    pub fn leave_within(
        &self,
        timeout: Duration,
        interrupt: &mut dyn FnMut() -> bool,
    ) -> Result<(), NodeError> {
        block_on(self.leave_with(timeout, &mut BlockingWaiter(Some(interrupt))))
    }

    pub(super) async fn leave_with(
        &self,
        timeout: Duration,
        waiter: &mut impl Waiter,
    ) -> Result<(), NodeError> {
        let deadline_ms = milliseconds(timeout);
        let request = |n| ToNode::Leave { n, deadline_ms };
        let left = self.request(request, timeout + REPLY_TIMEOUT, waiter);
        left.await.map(drop)
    }

    /// Returns the status of the node as a JSON document.
    pub fn status(&self, timeout: Duration) -> Result<Value, NodeError> {
        self.request_blocking(|n| ToNode::Status { n }, timeout)
    }

    /// Returns the last role decisions of this node, and those it would take now, as a JSON
    /// document.
    pub fn explain(&self, timeout: Duration) -> Result<Value, NodeError> {
        self.request_blocking(|n| ToNode::Explain { n }, timeout)
    }

    /// Reads the certificate files again. [`NodeError::Refused`] names the check that failed; the
    /// old certificates stay in use then.
    pub fn reload_tls(&self, timeout: Duration) -> Result<(), NodeError> {
        self.request_blocking(|n| ToNode::ReloadTls { n }, timeout)
            .map(drop)
    }

    /// Changes options of a running node by their names. The [table](crate::NodeBuilder#options)
    /// says which can be changed; `null` keeps a value. If one is invalid, none is changed and the
    /// error is [`NodeError::Refused`]. A restarted process uses the options of the builder again,
    /// except for `tls_revoked`.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # fn main() -> Result<(), dqlite::NodeError> {
    /// # let node = dqlite::Node::builder("127.0.0.1:9001", "data/n1").start()?;
    /// let options = [("slow_statement_ms".to_owned(), 250.into())];
    /// node.set_options(options.into_iter().collect(), Duration::from_secs(5))?;
    /// # Ok(()) }
    /// ```
    pub fn set_options(&self, options: Options, timeout: Duration) -> Result<(), NodeError> {
        block_on(self.set_with(options, timeout, &mut BlockingWaiter(None)))
    }

    /// Changes checked options also for each restarted process, and also while there is none. It
    /// does not wait for the node.
    #[doc(hidden)]
    pub fn keep_options(&self, options: Options) {
        let mut node = self.shared.lock();
        for (name, value) in options {
            node.keep_option(&name, value);
        }
    }

    /// Like [`set_options`](Self::set_options), with typed values.
    pub fn set(&self, changes: &Changes, timeout: Duration) -> Result<(), NodeError> {
        self.set_options(changes.to_options(), timeout)
    }

    pub(super) async fn set_with(
        &self,
        options: Options,
        timeout: Duration,
        waiter: &mut impl Waiter,
    ) -> Result<(), NodeError> {
        // The supervisor keeps the revoked names for its next process, so they must be valid.
        check_changes(&options).map_err(|text| self.refused("bad_option", text))?;
        self.check_owner()?;

        let names = options.get(REVOKED_OPTION).cloned();
        let former = self.shared.lock().kept_options.get(REVOKED_OPTION).cloned();

        let request = |n| ToNode::Set { n, options };
        let answer = self.request(request, timeout, waiter).await;

        // After a timeout, the node may have taken the names.
        let is_refused =
            matches!(&answer, Err(NodeError::Refused { code, .. }) if code != "timeout");
        if is_refused && let Some(names) = names {
            self.shared.lock().restore_revoked_names(&names, former);
        }
        answer.map(drop)
    }

    /// Changes the option `log_level`; see [`set`](Self::set).
    pub fn set_log_level(&self, level: &str, timeout: Duration) -> Result<(), NodeError> {
        let changes = Changes {
            log_level: Some(level.to_owned()),
            ..Changes::default()
        };
        self.set(&changes, timeout)
    }

    fn request_blocking(
        &self,
        request: impl FnOnce(u32) -> ToNode,
        timeout: Duration,
    ) -> Result<Value, NodeError> {
        block_on(self.request(request, timeout, &mut BlockingWaiter(None)))
    }

    /// Sends a request and waits for the reply.
    pub(super) async fn request(
        &self,
        request: impl FnOnce(u32) -> ToNode,
        timeout: Duration,
        waiter: &mut impl Waiter,
    ) -> Result<Value, NodeError> {
        self.check_owner()?;
        let deadline = Instant::now() + timeout;
        let n = self.shared.change(|node| {
            if node.progress < StartProgress::Serving || node.stop.is_some() {
                return Err(self.not_running_now(node));
            }
            Ok(node.add_request(request))
        })?;
        let reply = |node: &mut NodeSnapshot| match node.replies.get(&n) {
            // The process has ended.
            None => Some(Err(self.not_running_now(node))),
            Some(None) => None,
            Some(Some(_)) => node.replies.remove(&n).flatten().map(Ok),
        };
        let answer = match waiter.wait(&self.shared, |_| deadline, reply).await {
            WaitResult::Found(answer) => answer?,
            WaitResult::TimedOut => {
                self.shared.lock().replies.remove(&n);
                return Err(self.refused("timeout", "no answer in time".into()));
            }
            WaitResult::Interrupted => {
                self.shared.lock().replies.remove(&n);
                return Err(NodeError::Interrupted);
            }
        };
        match answer {
            Answer::Ok(value) => Ok(value),
            Answer::Error(refusal) => Err(self.refused(&refusal.code, refusal.text)),
        }
    }

    fn refused(&self, code: &str, text: String) -> NodeError {
        NodeError::Refused {
            address: self.address().to_owned(),
            code: code.into(),
            text,
        }
    }
}

fn milliseconds(timeout: Duration) -> u64 {
    u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX)
}
