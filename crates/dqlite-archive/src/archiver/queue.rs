//! The records and pages that wait for their upload.

use std::collections::VecDeque;

use parking_lot::{Condvar, Mutex};

use crate::capture::PAGE_BYTES;
use crate::record::Record;

/// With more, the recorder waits. The time of that wait becomes a gap.
const MAX_QUEUED_BYTES: usize = 64 << 20;
/// The limit for a record that is too large for the queue, so that the recorder waits in any case.
const MAX_STREAMED_BYTES: usize = 8 << 20;
/// What a record takes without its pages, roughly.
const RECORD_BYTES: usize = 512;

pub(super) enum Item {
    /// Pages of the record with this number, which follows.
    Pages(u64, Vec<u8>),
    /// The record of the pages before it will not come.
    Cancel,
    Record(Box<Record>),
}

#[derive(Default)]
pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    items: VecDeque<Item>,
    bytes: usize,
    is_closed: bool,
}

impl Item {
    const fn bytes(&self) -> usize {
        match self {
            Self::Pages(_, pages) => pages.len(),
            Self::Cancel | Self::Record(_) => RECORD_BYTES,
        }
    }
}

impl Queue {
    /// Waits for room for an item of a record with this many pages. Returns false if the queue is
    /// closed.
    pub(super) fn push(&self, item: Item, record_pages: u64) -> bool {
        let limit = if record_pages > (MAX_QUEUED_BYTES / PAGE_BYTES) as u64 {
            MAX_STREAMED_BYTES
        } else {
            MAX_QUEUED_BYTES
        };
        let mut state = self.state.lock();
        let is_full = |state: &mut State| state.bytes >= limit && !state.is_closed;
        self.changed.wait_while(&mut state, is_full);
        if !state.is_closed {
            state.bytes += item.bytes();
            state.items.push_back(item);
            self.changed.notify_all();
        }
        !state.is_closed
    }

    /// Waits for an item. Returns `None` if the queue is closed and empty.
    pub(super) fn pop(&self) -> Option<Item> {
        let mut state = self.state.lock();
        let is_idle = |state: &mut State| state.items.is_empty() && !state.is_closed;
        self.changed.wait_while(&mut state, is_idle);
        let item = state.items.pop_front()?;
        state.bytes -= item.bytes();
        self.changed.notify_all();
        Some(item)
    }

    /// The records that wait with all their pages.
    pub(super) fn records(&self) -> usize {
        let state = self.state.lock();
        let is_record = |item: &&Item| matches!(item, Item::Record(_));
        state.items.iter().filter(is_record).count()
    }

    pub(super) fn close(&self) {
        self.state.lock().is_closed = true;
        self.changed.notify_all();
    }
}
