//! Hands each request of raft to the part of the driver that serves it.
//!
//! These methods run in the middle of a step of raft. What needs another step is deferred.

use std::ops::RangeInclusive;

use dqlite_log::snapshot::Description;

use super::Driver;
use crate::error::Error;
use crate::libdqlite::{Append, Callbacks, LentMessage, RaftState, SnapshotRead, SnapshotWrite};
use crate::status::Peer;

impl Callbacks for Driver {
    fn now_ms(&self) -> u64 {
        // Rule 10: the host's clock can run slowly, and skip.
        self.time_ms()
    }

    fn random(&self, range: RangeInclusive<i32>) -> i32 {
        self.random.borrow_mut().i32(range)
    }

    fn log_loaded(&self) {
        self.snapshot_loaded();
    }

    fn state_changed(&self, old: RaftState, new: RaftState) {
        if old == RaftState::Leader {
            self.end_leadership();
            self.forget_followers();
            self.forget_grants();
        }
        if new == RaftState::Leader {
            self.begin_own_term();
            self.inherit_grants();
        }

        // Raft stops by itself after an error that it cannot handle, and gives no reason.
        if new == RaftState::Unavailable && self.is_running() {
            self.fail(Error::Other("it cannot continue its log".to_owned()));
        }
    }

    fn store_term(&self, term: u64) -> bool {
        self.drop_permit();
        self.begin_term(term);
        true
    }

    fn store_vote(&self, candidate: u64) -> bool {
        self.store_term_and_vote(self.disk.newest_term(), candidate)
    }

    fn send(&self, recipient: Peer, message: LentMessage) {
        self.send_message(recipient, message);
    }

    fn append(&self, append: Append) {
        self.queue_append(append);
    }

    fn truncate(&self, index: u64) {
        self.queue_truncation(index);
    }

    fn write_snapshot(&self, description: Description, request: SnapshotWrite) {
        self.queue_snapshot(description, request);
    }

    fn read_snapshot(&self, request: SnapshotRead) {
        // Only raft's next message says who needs the snapshot. That member then gets an offer.
        self.defer(move |driver| driver.raft.give_empty_snapshot(driver, request));
    }

    fn apply(&self, entry: &[u8]) -> bool {
        self.apply_entry(entry)
    }

    fn restore_snapshot(&self) {
        self.install_snapshot();
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::mpsc;

    use crate::driver::rules::scripted_node::{B, ScriptedNode, VOTERS};

    #[test]
    fn callback_can_read_raft_and_cannot_start_another_step() {
        let mut leader = ScriptedNode::leader(&VOTERS);
        let (sender, seen) = mpsc::channel();
        leader
            .driver
            .raft
            .barrier(&leader.driver, move |driver, _| {
                let nested = catch_unwind(AssertUnwindSafe(|| driver.raft.tick(driver)));
                let message = nested.err().and_then(|it| it.downcast::<&str>().ok());
                sender.send((driver.raft.last_applied(), message)).unwrap();
            });
        leader.settle();
        leader.receive_confirmation(B, 3);

        let refusal = Box::new("raft is called from one of its callbacks");
        assert_eq!(seen.try_recv(), Ok((3, Some(refusal))));
    }
}
