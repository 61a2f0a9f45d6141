//! Notices a member that has less of the log than it has confirmed: rule 16.
//!
//! That is a stand-by with a new disk, or a machine that was restored from an image. Raft would
//! ignore its answers until the next term, and count it as up to date.

use dqlite_log::message::AppendResult;

use super::Driver;
use crate::followers::features;

impl Driver {
    /// Lets raft forget how far such a member is. Call this before raft gets the answer.
    ///
    /// A late answer can have the same effect, which only costs a message.
    pub(super) fn notice_lost_log(&self, id: u64, answer: &AppendResult) {
        if answer.rejected == 0 {
            return;
        }
        // A member reports no log while it installs a snapshot.
        if answer.features & features::RECEIVING_SNAPSHOT != 0 {
            return;
        }

        if let Some(confirmed) = self.raft.confirmed_index(id)
            && confirmed > answer.last_index
        {
            self.raft.forget_progress(id);
        }
    }
}
