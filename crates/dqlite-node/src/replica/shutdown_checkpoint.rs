//! Saves the last good copy of a page when a node stops whose data no other member has.
//!
//! The log has only the difference of a changed page, so the next start needs the old page from the
//! page file. If the disk has damaged that one unnoticed, memory has the only good copy. A node
//! with peers would fetch the page from them.
//!
//! A stop without such damage makes no checkpoint. The next start would lack the receipts before
//! it, and a client whose write the stop has cut off could not learn the outcome.

use std::io::{self, ErrorKind};
use std::sync::mpsc;
use std::time::Instant;

use super::Replica;

impl Replica {
    pub(crate) fn may_need_shutdown_checkpoint(&self) -> bool {
        self.store.page_file().is_used()
            && self.raft.status().backlog_bytes > 0
            && self.replicating_peers().is_empty()
    }

    /// Makes a checkpoint if the next start could not make a page from the log. The log still has
    /// all entries after an error.
    pub(crate) fn shutdown_checkpoint(&self, deadline: Instant) -> io::Result<()> {
        // A running checkpoint changes which old pages the next start needs.
        self.wait_for_snapshot(deadline)?;
        let states = self.store.snapshot();
        if !states
            .databases()
            .any(|(_, it)| it.has_only_copy_of_a_page())
        {
            return Ok(());
        }

        // A checkpoint would give up a page whose old content is unreadable and not in memory. The
        // log keeps its difference, and the user may have stopped the node to repair the disk.
        for (_, state) in states.databases() {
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
