//! Lets the node follow a new memory limit of its container, as after `docker update`.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::node_context::NodeContext;
use crate::resources::memory_budget::release_free_memory;
use crate::resources::memory_limit::limit_of;
use crate::resources::system_memory::SystemMemory;
use crate::time::until_next;

const INTERVAL: Duration = Duration::from_secs(1);

/// Reads the limits of the control groups, for as long as the node runs.
pub(super) async fn run(node: Arc<NodeContext>) {
    let mut known = None;
    loop {
        // A read can fail for lack of file descriptors, and that is no new limit.
        let available = SystemMemory::find().limit();
        if available.is_some() && available != known {
            known = available;
            let node = Arc::clone(&node);
            // The task cannot panic, and is only cancelled when the process ends.
            let _ = spawn_blocking(move || follow(&node, available)).await;
        }
        sleep(until_next(INTERVAL)).await;
    }
}

fn follow(node: &NodeContext, available: Option<u64>) {
    let memory = &node.replica.memory;
    let (before, limit) = (memory.limit(), limit_of(&node.config, available));
    memory.set_limits(limit, available);

    if let Some(bytes) = limit.filter(|_| limit != before) {
        tracing::info!("the memory limit is now {} MiB", bytes >> 20);
        node.replica.follow_memory_limit(&node.config);
        release_free_memory();
    }
}
