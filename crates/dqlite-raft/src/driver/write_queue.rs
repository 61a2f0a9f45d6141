//! Orders the changes of the log. One runs at a time, and all appends that wait share one sync.
//!
//! ```text
//! raft ─► queue_append ─► begin_write ─► LogWrite::run ─► end_write ─► raft counts the entries
//! ```
//!
//! A request stays in the queue while its write runs, and raft learns of the ends in the order of
//! the requests. So the log on the disk never has a gap.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::time::Instant;

use dqlite_log::{Writer, is_lack_of_space};

use super::Driver;
use super::snapshot_job::SnapshotJob;
use crate::error::Error;
use crate::followers::LARGE_BYTES;
use crate::libdqlite::{Append, LentEntries, RaftState, WriteResult};

/// Appends share a write up to this size, so that it fits into a segment.
const BATCH_BYTES: u64 = 4 << 20;
/// A segment has a header of this size for each entry.
const ENTRY_HEADER_BYTES: u64 = 16;

#[derive(Default)]
pub(super) struct WriteQueue {
    requests: RefCell<VecDeque<WriteRequest>>,
    /// The number of requests at the front that the running write serves.
    running: Cell<usize>,
    /// When the running write has begun, if it is a small append.
    sync_began: Cell<Option<Instant>>,
}

pub(super) enum WriteRequest {
    Append(Append),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Closes the open segment. Another thread then writes this snapshot beside the log.
    Snapshot(SnapshotJob),
    /// Replaces the log by the leader's snapshot. Raft appends nothing until that is done.
    Install(SnapshotJob),
    /// Frees the space of the spare segments. The next append prepares new ones.
    RemoveSpares,
}

/// A change of the log. The write runs without the driver, but must be run or dropped before the
/// driver is dropped.
pub(crate) enum LogWrite {
    /// The index of the first entry, and the entries of each request.
    Append(u64, Vec<LentEntries>, Space),
    Truncate(u64),
    CloseSegment,
    Install(SnapshotJob),
    RemoveSpares,
}

/// The space that an append may take.
#[derive(Clone, Copy)]
pub(crate) enum Space {
    Free,
    /// Also the space that is kept for the next snapshot.
    Reserve,
}

/// The end of a [`LogWrite`].
pub(crate) struct FinishedWrite {
    result: io::Result<()>,
    /// True if the writer could not undo a failed write, so that nothing can follow it.
    is_log_broken: bool,
    /// True for an append that has lacked space, and has left the reserve alone.
    could_use_reserve: bool,
    watched_bytes: Option<u64>,
}

impl LogWrite {
    /// Returns true if the write is expected to take long. Only a small append is not.
    pub(crate) fn is_large(&self) -> bool {
        match self {
            Self::Append(_, batch, _) => batch.iter().map(size).sum::<u64>() >= LARGE_BYTES,
            Self::Truncate(_) | Self::CloseSegment | Self::Install(_) | Self::RemoveSpares => true,
        }
    }

    /// Writes and syncs.
    pub(crate) fn run(self, writer: &mut Writer) -> FinishedWrite {
        let result = match &self {
            Self::Append(first_index, batch, space) => {
                let mut entries = Vec::new();
                for lent in batch {
                    entries.extend_from_slice(lent.as_slice());
                }
                match space {
                    Space::Free => writer.append(*first_index, &entries),
                    Space::Reserve => writer.append_with_reserve(*first_index, &entries),
                }
            }
            Self::Truncate(index) => writer.truncate(*index),
            Self::CloseSegment => writer.close_segment(),
            Self::Install(job) => writer.install(job.description.last.index, || job.write()),
            Self::RemoveSpares => {
                // A spare that stays does no harm, and the next start removes it.
                let _ = writer.spares().remove_all();
                Ok(())
            }
        };

        let lacks_space = result.as_ref().is_err_and(is_lack_of_space);
        FinishedWrite {
            result,
            could_use_reserve: lacks_space && matches!(self, Self::Append(.., Space::Free)),
            is_log_broken: writer.is_broken(),
            watched_bytes: self.watched_bytes(),
        }
    }

    /// The size by which the host judges whether the disk stalls. A snapshot may take any time.
    fn watched_bytes(&self) -> Option<u64> {
        match self {
            Self::Append(_, batch, _) => Some(batch.iter().map(size).sum()),
            Self::Truncate(_) | Self::CloseSegment => Some(0),
            Self::Install(_) | Self::RemoveSpares => None,
        }
    }
}

/// The size of entries in a segment.
fn size(entries: &LentEntries) -> u64 {
    let entries = entries.as_slice().iter();
    entries
        .map(|entry| ENTRY_HEADER_BYTES + entry.data.len() as u64)
        .sum()
}

impl WriteQueue {
    pub(super) fn push(&self, request: WriteRequest) {
        self.requests.borrow_mut().push_back(request);
    }

    /// Returns true if an append waits or runs.
    pub(super) fn has_appends(&self) -> bool {
        let requests = self.requests.borrow();
        requests
            .iter()
            .any(|request| matches!(request, WriteRequest::Append(_)))
    }

    /// The size of the entries that wait for the disk.
    pub(super) fn append_bytes(&self) -> u64 {
        let mut bytes = 0;
        for request in self.requests.borrow().iter() {
            if let WriteRequest::Append(append) = request {
                bytes += size(append.entries());
            }
        }
        bytes
    }

    /// The next write, and the number of requests that it serves.
    fn next(&self, space: Space) -> Option<(LogWrite, usize)> {
        let requests = self.requests.borrow();
        let first_index = match requests.front()? {
            WriteRequest::Append(first) => first.first_index(),
            WriteRequest::Truncate(index) => return Some((LogWrite::Truncate(*index), 1)),
            WriteRequest::Snapshot(_) => return Some((LogWrite::CloseSegment, 1)),
            WriteRequest::Install(job) => return Some((LogWrite::Install(job.clone()), 1)),
            WriteRequest::RemoveSpares => return Some((LogWrite::RemoveSpares, 1)),
        };

        // The batch ends before the first request of another kind. The first append belongs to it
        // whatever its size.
        let mut batch = Vec::new();
        let (mut next_index, mut bytes) = (first_index, 0);
        while let Some(WriteRequest::Append(append)) = requests.get(batch.len()) {
            bytes += size(append.entries());
            if !batch.is_empty() && bytes > BATCH_BYTES {
                break;
            }

            assert_eq!(append.first_index(), next_index, "appends leave a gap");
            next_index += append.entries().as_slice().len() as u64;
            batch.push(append.entries().clone());
        }

        let count = batch.len();
        Some((LogWrite::Append(first_index, batch, space), count))
    }
}

impl Driver {
    /// The next change of the log. The caller runs it, and calls [`Self::end_write`].
    pub(crate) fn begin_write(&self) -> Option<LogWrite> {
        self.store_new_term();
        if !self.is_running() {
            return None;
        }

        // The reserve is for the next snapshot, but a failure that cannot be undone stops raft.
        let space = if self.can_undo_appends() {
            Space::Free
        } else {
            Space::Reserve
        };
        let (write, count) = self.write_queue.next(space)?;

        assert_eq!(self.write_queue.running.get(), 0, "a write is running");
        self.write_queue.running.set(count);
        if let Some(bytes) = write.watched_bytes() {
            self.record_write(bytes);
        }
        if !write.is_large() {
            self.write_queue.sync_began.set(Some(self.host.instant()));
        }
        Some(write)
    }

    /// Tells raft how the running write has ended.
    pub(crate) fn end_write(&self, write: FinishedWrite) {
        let count = self.write_queue.running.take();
        assert!(count > 0, "no write is running");
        if let Some(bytes) = write.watched_bytes {
            self.record_write_end(bytes, &write.result);
        }
        if let Some(began) = self.write_queue.sync_began.take() {
            self.record_sync(self.host.instant() - began);
        }

        // The node has failed or was stopped during the write. The drop ends the requests.
        if !self.is_running() {
            return;
        }

        match write.result {
            Ok(()) => {
                for _ in 0..count {
                    self.finish_request();
                }
            }
            // The later appends fail too, because they would leave a gap. A leader steps down, and
            // a follower gets the entries again.
            Err(_) if !write.is_log_broken && self.can_undo_appends() => {
                self.finish_all_appends(WriteResult::Failed);
            }
            // The followers have committed the entries during the write. The requests stay in the
            // queue, and the next write gets the reserve.
            Err(_) if !write.is_log_broken && write.could_use_reserve => {}
            Err(reason) => {
                self.record_failed_install();
                self.fail(Error::Other(format!("write to the disk: {reason}")));
            }
        }
    }

    pub(super) fn queue_append(&self, append: Append) {
        let index = append.first_index();
        assert!(
            index > self.raft.commit_index(),
            "committed entry {index} is written again"
        );
        assert!(
            !self.incoming.is_installing(),
            "entry {index} is appended while a snapshot replaces the log"
        );

        self.count_unapplied(index, append.entries().as_slice());
        self.announce_entries(index, append.entries().as_slice());
        self.write_queue.push(WriteRequest::Append(append));
    }

    pub(super) fn queue_truncation(&self, index: u64) {
        assert!(
            index > self.raft.commit_index(),
            "committed entry {index} is removed"
        );
        // Rule 14.
        assert!(
            !self.write_queue.has_appends(),
            "entry {index} is removed during an append"
        );
        self.write_queue.push(WriteRequest::Truncate(index));
    }

    /// Removes all appends from the queue, and reports this result for each.
    pub(super) fn finish_all_appends(&self, result: WriteResult) {
        for request in self.write_queue.requests.take() {
            match request {
                WriteRequest::Append(append) => self.raft.finish_append(self, append, result),
                other => self.write_queue.push(other),
            }
        }
    }

    /// The request at the front has succeeded.
    fn finish_request(&self) {
        // The borrow must end here, because raft may queue the next request at once.
        let request = self.write_queue.requests.borrow_mut().pop_front();

        match request.expect("a request stays in the queue while it runs") {
            WriteRequest::Append(append) => {
                // Raft only adds the number of entries to this index, and then acknowledges it.
                let (stored, first_index) = (self.raft.last_stored(), append.first_index());
                assert!(
                    self.raft.state() == RaftState::Unavailable || stored + 1 == first_index,
                    "raft counts {stored} stored entries before entry {first_index}"
                );
                self.raft.finish_append(self, append, WriteResult::Stored);
            }
            WriteRequest::Truncate(_) | WriteRequest::RemoveSpares => {}
            WriteRequest::Snapshot(job) => self.snapshots.job.set(Some(job)),
            WriteRequest::Install(_) => self.snapshot_written(&Ok(())),
        }
    }

    /// Rule 17. Raft removes the entries of a failed append from its log. The removal is wrong if
    /// followers have committed the entries, or if the entries have changed the members.
    fn can_undo_appends(&self) -> bool {
        let committed = self.raft.commit_index();
        let in_effect = committed.max(self.raft.uncommitted_members_index());

        match self.write_queue.requests.borrow().front() {
            Some(WriteRequest::Append(first)) => first.first_index() > in_effect,
            _ => false,
        }
    }

    /// Tells the host how much space the leader's snapshot would have needed.
    fn record_failed_install(&self) {
        if let Some(WriteRequest::Install(job)) = self.write_queue.requests.borrow().front() {
            self.shared.disk_writes.lock().failed_snapshot_bytes = Some(job.data.unstored_bytes());
        }
    }
}
