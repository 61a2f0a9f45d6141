//! Observes raft's writes, and keeps a node with a bad disk from being elected.

use std::ffi::{c_int, c_uint, c_void};

use dqlite_raft_sys as sys;

use super::Driver;
use crate::disk_writes::{DiskFitness, WriteFailure};
use crate::error::Error;
use crate::followers::Follower;
use crate::status::{Member, Role};
use crate::{memory, segment_file};

/// A node with a doubtful disk lets the others try for so many election timeouts.
const HEAD_START: u32 = 6;

/// Takes the place of the `data` of raft's request while libdqlite has that.
struct Append {
    driver: *const Driver,
    first_index: u64,
    bytes: u64,
    raft_data: *mut c_void,
    raft_done: sys::raft_io_append_cb,
}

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

    fn begin_write(&self, bytes: u64) {
        let now = self.host.instant();
        self.shared.disk_writes.lock().begin(bytes, now);
    }

    /// `bytes` is 0 for the term and the vote. They are written in place, also on a full disk.
    fn end_write(&self, bytes: u64, code: c_int) {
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

    /// Returns the result that raft may learn.
    ///
    /// Followers can commit an entry before the leader's own write fails. Raft would then remove it
    /// from its log, and abort. So this node stops taking part, and raft's mistake stays in it.
    fn end_append(&self, append: &Append, code: c_int) -> c_int {
        self.end_write(append.bytes, code);
        match memory::result(code) {
            Err(reason) if append.first_index <= self.read(|raft| raft.commit_index) => {
                self.fail(write_error(&reason));
                0
            }
            _ => code,
        }
    }

    fn write_metadata(&self, write: impl FnOnce(&sys::raft_io) -> c_int) -> c_int {
        self.begin_write(0);
        let code = write(self.library.original());
        self.end_write(0, code);
        code
    }
}

fn write_error(reason: &Error) -> Error {
    Error::Other(format!("write to the disk: {reason}"))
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

/// `raft_io.append`
pub(super) unsafe extern "C" fn append(
    io: *mut sys::raft_io,
    request: *mut sys::raft_io_append,
    entries: *const sys::raft_entry,
    count: c_uint,
    raft_done: sys::raft_io_append_cb,
) -> c_int {
    // SAFETY: raft passes its table, so many entries, and a request whose `data` only `raft_done`
    // reads. The original calls `appended` once, later, if it accepts the request.
    unsafe {
        let driver = Driver::of_io(io);
        let sizes = memory::items(entries, count as usize).iter();
        let bytes = sizes.map(|entry| entry.buf.len as u64).sum();
        let append = Box::into_raw(Box::new(Append {
            driver,
            first_index: driver.last_index() + 1 - u64::from(count),
            bytes,
            raft_data: (*request).data,
            raft_done,
        }));
        (*request).data = append.cast();
        driver.begin_write(bytes);
        segment_file::record_append(bytes);
        let code = (driver.library.original().append)(io, request, entries, count, appended);
        if let Err(reason) = memory::result(code) {
            (*request).data = Box::from_raw(append).raft_data;
            driver.end_write(bytes, code);
            // Libdqlite may keep the write in its queue, and would never begin another.
            driver.fail(write_error(&reason));
        }
        code
    }
}

unsafe extern "C" fn appended(request: *mut sys::raft_io_append, code: c_int) {
    // SAFETY: the box from `append`, which comes back once, and raft's own request and function.
    // The driver outlives all writes, because closing raft waits for them.
    unsafe {
        let append = Box::from_raw((*request).data.cast::<Append>());
        (*request).data = append.raft_data;
        (append.raft_done)(request, (*append.driver).end_append(&append, code));
    }
}
