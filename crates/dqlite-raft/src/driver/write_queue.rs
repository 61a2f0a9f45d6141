//! Orders the changes of the log. One runs at a time, and all appends that wait share one sync.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ffi::c_int;
use std::io;

use dqlite_log::{Entry, Writer};
use dqlite_raft_sys as sys;

use super::snapshot_job::SnapshotJob;
use super::{Driver, Phase};
use crate::error::Error;
use crate::followers::LARGE_BYTES;

/// Appends share a write up to this size, so that it fits into a segment.
const BATCH_BYTES: u64 = 4 << 20;
/// A segment has a header of this size for each entry.
const ENTRY_HEADER_BYTES: u64 = 16;

/// Tells raft that its request has ended, with this code.
pub(super) type Report = Box<dyn FnOnce(c_int)>;

#[derive(Default)]
pub(super) struct WriteQueue {
    requests: RefCell<VecDeque<Request>>,
    /// The number of requests at the front that the running write serves.
    running: Cell<usize>,
}

pub(super) enum Request {
    Append(Append),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Closes the open segment. Another thread then writes this snapshot beside the log.
    Snapshot(SnapshotJob),
    /// Replaces the log by the leader's snapshot. Raft appends nothing until that is done.
    Install(SnapshotJob),
}

pub(super) struct Append {
    pub(super) first_index: u64,
    /// The data belongs to raft, and is valid until `report` runs.
    pub(super) entries: Vec<Entry<&'static [u8]>>,
    pub(super) report: Report,
}

/// A change of the log. The write runs without the driver, but must end before the driver is
/// dropped.
pub(crate) enum LogWrite {
    Append(u64, Vec<Entry<&'static [u8]>>),
    Truncate(u64),
    CloseSegment,
    Install(SnapshotJob),
}

/// The end of a [`LogWrite`].
pub(crate) struct Written {
    result: io::Result<()>,
    is_log_broken: bool,
    watched_bytes: Option<u64>,
}

impl LogWrite {
    pub(crate) fn is_large(&self) -> bool {
        !matches!(self, Self::Append(_, entries) if size(entries) < LARGE_BYTES)
    }

    pub(crate) fn run(self, writer: &mut Writer) -> Written {
        let result = match &self {
            Self::Append(first_index, entries) => writer.append(*first_index, entries),
            Self::Truncate(index) => writer.truncate(*index),
            Self::CloseSegment => writer.close_segment(),
            Self::Install(job) => writer.install(job.description.last.index, || job.write()),
        };
        Written {
            result,
            is_log_broken: writer.is_broken(),
            watched_bytes: self.watched_bytes(),
        }
    }

    /// The size by which the host judges whether the disk stalls. A snapshot may take any time.
    fn watched_bytes(&self) -> Option<u64> {
        match self {
            Self::Append(_, entries) => Some(size(entries)),
            Self::Truncate(_) | Self::CloseSegment => Some(0),
            Self::Install(_) => None,
        }
    }
}

fn size(entries: &[Entry<&[u8]>]) -> u64 {
    entries
        .iter()
        .map(|it| ENTRY_HEADER_BYTES + it.data.len() as u64)
        .sum()
}

impl Append {
    fn finish(self, code: c_int) {
        drop(self.entries);
        (self.report)(code);
    }
}

impl WriteQueue {
    pub(super) fn push(&self, request: Request) {
        self.requests.borrow_mut().push_back(request);
    }

    pub(super) fn has_appends(&self) -> bool {
        self.requests
            .borrow()
            .iter()
            .any(|it| matches!(it, Request::Append(_)))
    }

    /// The size of the entries that wait for the disk.
    pub(super) fn append_bytes(&self) -> u64 {
        let bytes = |request: &Request| match request {
            Request::Append(append) => size(&append.entries),
            _ => 0,
        };
        self.requests.borrow().iter().map(bytes).sum()
    }

    /// Removes all appends, and reports this code for them.
    pub(super) fn finish_appends(&self, code: c_int) {
        for request in self.requests.take() {
            match request {
                Request::Append(append) => append.finish(code),
                other => self.push(other),
            }
        }
    }

    /// The next write, and the number of requests that it serves.
    fn next(&self) -> Option<(LogWrite, usize)> {
        let requests = self.requests.borrow();
        let first = match requests.front()? {
            Request::Append(first) => first,
            Request::Truncate(index) => return Some((LogWrite::Truncate(*index), 1)),
            Request::Snapshot(_) => return Some((LogWrite::CloseSegment, 1)),
            Request::Install(job) => return Some((LogWrite::Install(job.clone()), 1)),
        };
        let (mut entries, mut count, mut bytes) = (Vec::new(), 0, 0);
        while let Some(Request::Append(append)) = requests.get(count) {
            bytes += size(&append.entries);
            if count > 0 && bytes > BATCH_BYTES {
                break;
            }
            assert_eq!(append.first_index, first.first_index + entries.len() as u64);
            entries.extend_from_slice(&append.entries);
            count += 1;
        }
        Some((LogWrite::Append(first.first_index, entries), count))
    }
}

impl Driver {
    /// The next change of the log. The caller runs it, and calls [`Self::end_write`].
    pub(crate) fn begin_write(&self) -> Option<LogWrite> {
        if self.phase.get() != Phase::Running {
            return None;
        }
        let (write, count) = self.write_queue.next()?;
        assert_eq!(
            self.write_queue.running.replace(count),
            0,
            "a write is running"
        );
        if let Some(bytes) = write.watched_bytes() {
            self.record_write(bytes);
        }
        Some(write)
    }

    pub(crate) fn end_write(&self, written: Written) {
        let Written {
            result,
            is_log_broken,
            watched_bytes,
        } = written;
        let count = self.write_queue.running.take();
        if let Some(bytes) = watched_bytes {
            self.record_write_end(bytes, &result);
        }
        match result {
            _ if self.phase.get() != Phase::Running => {}
            Ok(()) => (0..count).for_each(|_| self.finish_request()),
            // The later appends fail too, because they would leave a gap.
            Err(_) if !is_log_broken && self.can_undo_appends() => {
                self.write_queue.finish_appends(sys::RAFT_IOERR);
            }
            Err(reason) => {
                self.record_failed_install();
                self.fail(Error::Other(format!("write to the disk: {reason}")));
            }
        }
    }

    fn finish_request(&self) {
        let request = self.write_queue.requests.borrow_mut().pop_front();
        match request.expect("a request stays in the queue while it runs") {
            Request::Append(append) => {
                // Raft only adds the number of entries to this index, and then acknowledges it.
                let (state, stored) = self.read(|raft| (raft.state, raft.last_stored));
                assert!(
                    state == sys::RAFT_UNAVAILABLE || stored + 1 == append.first_index,
                    "raft counts {stored} stored entries before entry {}",
                    append.first_index
                );
                append.finish(0);
            }
            Request::Truncate(_) => {}
            Request::Snapshot(job) => self.snapshots.job.set(Some(job)),
            Request::Install(_) => self.snapshot_written(&Ok(())),
        }
    }

    /// Raft removes the entries of a failed append from its log. The removal is wrong if followers
    /// have committed the entries, or if the entries have changed the members.
    fn can_undo_appends(&self) -> bool {
        let in_effect =
            self.read(|raft| raft.commit_index.max(raft.configuration_uncommitted_index));
        let requests = self.write_queue.requests.borrow();
        matches!(requests.front(), Some(Request::Append(first)) if first.first_index > in_effect)
    }

    fn record_failed_install(&self) {
        if let Some(Request::Install(job)) = self.write_queue.requests.borrow().front() {
            self.shared.disk_writes.lock().failed_snapshot_bytes = Some(job.data.unstored_bytes());
        }
    }
}
