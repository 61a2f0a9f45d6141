//! Gives entries and snapshots to the state machine, and counts what they add to the log.

use dqlite_log::Entry;

use crate::compaction::{AppliedLog, Cost};
use crate::driver::{Driver, Phase};
use crate::error::Error;
use crate::offer_cost::Changes;

impl Driver {
    /// Applies the next committed entry. Returns false if the node has failed.
    pub(in crate::driver) fn apply_entry(&self, entry: &[u8]) -> bool {
        // Raft does not stop after each error, and would offer the refused entry again.
        if self.phase.get() == Phase::Failed {
            return false;
        }
        let (index, committed) = (self.raft.last_applied() + 1, self.raft.commit_index());
        assert!(index <= committed, "entry {index} is not committed");

        self.publish_commit(committed);
        let expansion = match self.machine.apply(index, entry) {
            Ok(expansion) => expansion,
            Err(reason) => {
                let text = format!("entry {index} of the log: {reason}");
                self.fail(Error::Damaged(text));
                return false;
            }
        };
        self.machine.record_entry(index, entry);
        self.note_write(index, entry);

        // Raft decides on a snapshot before this step of it ends, so it must know now.
        let is_unwanted = !self.machine.is_portable(entry);
        let cost = Cost::of_entry(entry.len() as u64, expansion, is_unwanted);
        self.snapshots.log.borrow_mut().push(index, cost);
        self.snapshots.changes.update(|changes| Changes {
            bytes: changes.bytes + cost.backlog_bytes,
            references: changes.references + u64::from(is_unwanted),
        });
        self.update_snapshot_due(index);
        true
    }

    /// Call this for the entries that raft appends, from index `first` on.
    pub(in crate::driver) fn count_unapplied(&self, first: u64, entries: &[Entry<&[u8]>]) {
        let mut unapplied = self.snapshots.unapplied.borrow_mut();
        for (index, entry) in (first..).zip(entries) {
            unapplied.push(index, self.size_for_follower(entry));
        }
    }

    /// See [`Status::backlog_bytes`](crate::Status::backlog_bytes).
    ///
    /// A follower acknowledges an entry before it learns of the commit. If that answer told the
    /// room without the entry, the leader would admit a second transaction for the same space.
    pub(in crate::driver) fn backlog_bytes(&self) -> u64 {
        let mut unapplied = self.snapshots.unapplied.borrow_mut();
        unapplied.keep_only(self.raft.last_applied() + 1..=self.raft.last_index());

        let applied_bytes = self.snapshots.since_snapshot().backlog_bytes;
        if self.is_elected() {
            applied_bytes
        } else {
            applied_bytes + unapplied.bytes()
        }
    }

    /// Makes the snapshot of the start, or that of the leader, the state.
    pub(in crate::driver) fn install_snapshot(&self) {
        let (index, snapshot) = self.incoming.end_install();
        assert!(
            !self.leadership.is_established(),
            "a snapshot replaces the state of a leader"
        );

        self.publish_commit(index);
        self.machine.announce_unknown(index);
        snapshot.install();
        self.machine.record_snapshot(index);
        self.commits.installed_index.set(index);
        self.snapshots.log.replace(AppliedLog::after(index));
    }

    /// Call this when raft has installed the newest snapshot of the directory.
    pub(in crate::driver) fn snapshot_loaded(&self) {
        let applied = self.raft.last_applied();
        self.snapshots.log.replace(AppliedLog::after(applied));
        // The limits depend on the size of the data.
        self.snapshots.limits.set(self.machine.compaction());
    }
}
