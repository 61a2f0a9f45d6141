//! Takes the place of `supervisor` on systems that run no nodes.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use dqlite_control::NODES_NEED_LINUX;

use crate::checked_options::CheckedOptions;
use crate::node_error::NodeError;
use crate::node_state::SharedState;

/// Says what to use instead.
pub(crate) fn start(
    _: &Arc<SharedState>,
    _: &CheckedOptions,
    _: Duration,
) -> Result<JoinHandle<()>, NodeError> {
    Err(NodeError::Launch {
        text: NODES_NEED_LINUX.to_owned(),
        tried: Vec::new(),
    })
}

/// No node was started, so nothing is open.
pub(crate) const fn close_after_fork(_: &SharedState) {}
