//! Observes raft's writes, and keeps a node with a bad disk from being elected.

use std::ffi::c_int;

use dqlite_raft_sys as sys;

use super::Driver;
use crate::disk_writes::{DiskFitness, WriteFailure};
use crate::followers::Follower;
use crate::memory;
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

    /// Libdqlite writes the term and the vote to two files in turn, and creates the second one only
    /// in the first election. A full disk would stop raft then, so the vote is written again now.
    pub(super) fn create_both_metadata(&self) {
        let (term, vote) = self.read(|raft| (raft.current_term, raft.voted_for));
        if term > 0 && !self.has_both_metadata.replace(true) {
            // SAFETY: the table of a running raft. If the write fails, the other file stays valid.
            unsafe { set_vote(self.library.io.as_ptr(), vote) };
        }
    }

    pub(super) fn begin_write(&self, bytes: u64) {
        let now = self.host.instant();
        self.shared.disk_writes.lock().begin(bytes, now);
    }

    /// `bytes` is 0 for the term, the vote and a truncation. They can succeed on a full disk.
    pub(super) fn end_write(&self, bytes: u64, code: c_int) {
        let (at, mut writes) = (self.host.instant(), self.shared.disk_writes.lock());
        writes.end(bytes, at);
        match memory::result(code) {
            Ok(()) if bytes > 0 => writes.failure = None,
            Err(reason) if code != sys::RAFT_CANCELED => {
                writes.failure = Some(WriteFailure {
                    at,
                    bytes,
                    lacks_space: code == sys::RAFT_NOSPACE,
                    reason: reason.to_string(),
                });
            }
            _ => {}
        }
    }

    fn write_metadata(&self, write: impl FnOnce(&sys::raft_io) -> c_int) -> c_int {
        self.begin_write(0);
        let code = write(self.library.original());
        self.end_write(0, code);
        code
    }
}

/// `raft_io.set_term`
pub(super) unsafe extern "C" fn set_term(io: *mut sys::raft_io, term: u64) -> c_int {
    // SAFETY: raft passes its table, which the original expects.
    unsafe { Driver::of_io(io).write_metadata(|original| (original.set_term)(io, term)) }
}

/// `raft_io.set_vote`
pub(super) unsafe extern "C" fn set_vote(io: *mut sys::raft_io, id: u64) -> c_int {
    // SAFETY: raft passes its table, which the original expects.
    unsafe { Driver::of_io(io).write_metadata(|original| (original.set_vote)(io, id)) }
}
