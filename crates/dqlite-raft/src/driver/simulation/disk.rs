//! What a simulated node has stored. PURE.

use std::collections::VecDeque;
use std::rc::Rc;

use crate::status::Member;

/// An entry of the log.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) term: u64,
    pub(super) kind: u16,
    pub(super) data: Rc<[u8]>,
}

#[derive(Clone, Debug)]
pub(super) struct StoredSnapshot {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) members: Vec<Member>,
    pub(super) members_index: u64,
    pub(super) data: Vec<u8>,
}

/// A change of the disk. A crash leaves all of it, or nothing.
#[derive(Debug)]
pub(super) enum Write {
    Append(Vec<Entry>),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Keeps so many entries up to the snapshot. With 0 it replaces the whole log.
    Snapshot(StoredSnapshot, u32),
}

impl Write {
    /// What the write queue guarantees.
    pub(super) const fn may_follow(&self, pending: &Self) -> bool {
        !matches!(
            (pending, self),
            (Self::Append(_), _) | (Self::Snapshot(..), Self::Truncate(_))
        )
    }
}

/// The synchronized contents of a data directory. They outlive the process.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub(super) term: u64,
    pub(super) vote: u64,
    pub(super) snapshot: Option<StoredSnapshot>,
    /// The index before the first entry.
    pub(super) offset: u64,
    pub(super) entries: VecDeque<Entry>,
}

impl Disk {
    pub(super) fn write(&mut self, write: Write) {
        match write {
            Write::Append(entries) => self.entries.extend(entries),
            Write::Truncate(index) => {
                assert!(index > self.offset, "entry {index} is in a snapshot");
                self.entries.truncate(count(index - 1 - self.offset));
            }
            Write::Snapshot(snapshot, 0) => {
                self.entries.clear();
                self.offset = snapshot.index;
                self.snapshot = Some(snapshot);
            }
            Write::Snapshot(snapshot, kept) => {
                let offset = self.offset.max(snapshot.index.saturating_sub(kept.into()));
                self.entries.drain(..count(offset - self.offset));
                self.offset = offset;
                self.snapshot = Some(snapshot);
            }
        }
    }
}

fn count(entries: u64) -> usize {
    usize::try_from(entries).expect("the entries are in memory")
}
