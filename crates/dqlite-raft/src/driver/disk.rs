//! Stores term and vote, observes all writes, and keeps a node with a bad disk from being elected.

use std::io::{self, ErrorKind};

use dqlite_raft_sys as sys;

use super::Driver;
use crate::disk_writes::{DiskFitness, WriteFailure};
use crate::error::Error;
use crate::followers::Follower;
use crate::status::{Member, Role};

/// A node with a doubtful disk lets the others try for so many election timeouts.
const HEAD_START: u32 = 6;

impl Driver {
    /// Returns true if this node may ask the others whether they would vote for it.
    ///
    /// A majority with sound disks can elect one of its own. Without one, nothing can be committed.
    pub(super) fn may_stand(&self) -> bool {
        let now = self.host.instant();
        let since = self.candidate_since.get().unwrap_or(now);
        self.candidate_since.set(Some(since));
        match self.host.disk() {
            DiskFitness::Sound => true,
            DiskFitness::Doubtful => now - since >= self.config.election_timeout * HEAD_START,
            DiskFitness::Unwritable => false,
        }
    }

    pub(super) fn is_unwritable(&self) -> bool {
        self.host.disk() == DiskFitness::Unwritable
    }

    /// Notices the end of an election, and what the followers say of their disks.
    pub(super) fn watch_disks(&self) {
        if self.read(|raft| raft.state) != sys::RAFT_CANDIDATE {
            self.candidate_since.set(None);
        }
        let (members, followers) = (self.members.borrow(), self.followers.borrow());
        let voters = members.iter().filter(|member| member.role == Role::Voter);
        let is_unwritable =
            |it: &&Member| followers.get(&it.id).is_some_and(Follower::is_unwritable);
        let unwritable = voters.clone().filter(is_unwritable);
        let blocks = 2 * unwritable.clone().count() >= voters.count();
        let addresses = unwritable.filter(|_| blocks).map(|it| it.address.clone());
        self.shared.disk_writes.lock().blocking_voters = addresses.collect();
    }

    /// Returns true if the term and the vote are durable. Raft stops otherwise.
    pub(super) fn store_vote(&self, term: u64, vote: u64) -> bool {
        let failed = |reason| self.fail(Error::Other(format!("store the term {term}: {reason}")));
        self.write_metadata(term, vote).map_err(failed).is_ok()
    }

    /// The term and the vote go to two files in turn. A full disk would stop raft if the next
    /// election had to create the second one, so the vote is written again now.
    pub(super) fn create_both_metadata(&self) {
        let stored = self.metadata.get();
        if stored.term() > 0 && !self.has_both_metadata.replace(true) && !stored.has_both_files() {
            // If the write fails, the other file stays valid.
            let _ = self.write_metadata(stored.term(), stored.vote());
        }
    }

    pub(super) fn record_write(&self, bytes: u64) {
        let now = self.host.instant();
        self.shared.disk_writes.lock().begin(bytes, now);
    }

    /// `bytes` is 0 for all writes but appends. Those other writes can succeed on a full disk.
    pub(super) fn record_write_end(&self, bytes: u64, result: &io::Result<()>) {
        let (at, mut writes) = (self.host.instant(), self.shared.disk_writes.lock());
        writes.end(bytes, at);
        if result.is_err() || bytes > 0 {
            writes.failure = result.as_ref().err().map(|reason| WriteFailure {
                at,
                bytes,
                lacks_space: matches!(
                    reason.kind(),
                    ErrorKind::StorageFull | ErrorKind::QuotaExceeded
                ),
                reason: reason.to_string(),
            });
        }
    }

    fn write_metadata(&self, term: u64, vote: u64) -> io::Result<()> {
        let mut metadata = self.metadata.get();
        self.record_write(0);
        let stored = metadata.store(&*self.directory, term, vote);
        self.record_write_end(0, &stored);
        self.metadata.set(metadata);
        stored
    }
}
