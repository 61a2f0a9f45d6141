//! The checkpoint that a node makes when it stops, if no other member has its data.
//!
//! The log has only the difference of a changed page, so the next start needs the old page from the
//! page file. If the disk has damaged that one unnoticed, memory has the only good copy. A node with
//! peers would fetch the page from them, and so stops without this work.

use std::io::{self, ErrorKind};
use std::sync::mpsc;
use std::time::Instant;

use super::Replica;

impl Replica {
    pub(crate) fn needs_shutdown_checkpoint(&self) -> bool {
        self.store.page_file().is_used()
            && self.raft.status().backlog_bytes > 0
            && self.replicating_peers().is_empty()
    }

    /// Stores the changed pages. The log still has all entries after an error.
    pub(crate) fn shutdown_checkpoint(&self, deadline: Instant) -> io::Result<()> {
        // A running checkpoint lacks the entries since its start.
        self.wait_for_snapshot(deadline)?;

        // A checkpoint would give up a page whose old content is unreadable and not in memory. The
        // log keeps its difference, and the user may have stopped the node to repair the disk.
        for (_, state) in self.store.snapshot().databases() {
            state.check_differences()?;
        }

        let (done, begun) = mpsc::sync_channel(1);
        // The wait below may have ended.
        self.raft
            .begin_snapshot(Box::new(move |()| done.send(()).unwrap_or_default()));
        begun
            .recv_timeout(deadline.saturating_duration_since(Instant::now()))
            .map_err(|_| ErrorKind::TimedOut)?;
        self.wait_for_snapshot(deadline)
    }

    fn wait_for_snapshot(&self, deadline: Instant) -> io::Result<()> {
        match self.raft.wait_for(deadline, |it| !it.has_pending_snapshot) {
            Some(_) => Ok(()),
            None => Err(ErrorKind::TimedOut.into()),
        }
    }
}
