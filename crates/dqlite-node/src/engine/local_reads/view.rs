//! One state of a database, as SQLite's plain file format: a database without a log.

use std::sync::Arc;

use super::log_frames::{PAGE, PAGE_BYTES};
use super::pages::{DatabasePages, OpenedView};

/// The bytes by which SQLite notices that the pages in its memory are outdated.
const VERSION_AT: usize = 24;
const VERSION_BYTES: usize = 16;
/// Two bytes of the first page that say whether there is a log: 1 means no.
const FORMAT_AT: usize = 18;

/// The result of reading bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReadBytes {
    Done,
    /// The database ends before.
    Missing,
    /// The state cannot be read any more.
    Lost,
    /// The transaction has read as many pages as it may.
    OverLimit,
}

/// What a connection sees: one state during each transaction.
#[derive(Debug)]
pub(super) struct DatabaseView {
    database: Arc<DatabasePages>,
    opened: Option<OpenedView>,
    /// The last transaction lost its state.
    is_lost: bool,
    /// Pages that were read so far, and before the current transaction.
    pages_read: u64,
    pages_read_before: u64,
    max_pages: u64,
}

impl DatabaseView {
    /// A transaction fails if it reads more than `max_pages`.
    pub(super) const fn new(database: Arc<DatabasePages>, max_pages: u64) -> Self {
        Self {
            database,
            opened: None,
            is_lost: false,
            pages_read: 0,
            pages_read_before: 0,
            max_pages,
        }
    }

    /// Begins to read the newest state. Returns false if that is not possible now.
    pub(super) fn begin(&mut self) -> bool {
        if self.opened.is_none() {
            self.opened = self.database.open_view();
            self.is_lost = false;
            self.pages_read_before = self.pages_read;
        }
        self.opened.is_some()
    }

    /// Ends the reading.
    pub(super) fn end(&mut self) {
        if let Some(view) = self.opened.take() {
            self.database.close_view(view.id);
        }
    }

    /// Returns true if the last transaction ended because its state cannot be read any more.
    pub(super) const fn is_lost(&self) -> bool {
        self.is_lost
    }

    pub(super) const fn pages_read(&self) -> u64 {
        self.pages_read
    }

    /// The size in bytes; 0 if no state is being read.
    pub(super) fn size(&self) -> i64 {
        self.opened
            .map_or(0, |view| i64::from(view.pages) * PAGE_BYTES)
    }

    /// Reads bytes of one page.
    pub(super) fn read(&mut self, bytes: &mut [u8], offset: i64) -> ReadBytes {
        let (Some(view), Ok(offset)) = (self.opened, usize::try_from(offset)) else {
            return ReadBytes::Missing;
        };
        if offset == VERSION_AT && bytes.len() == VERSION_BYTES && view.pages > 0 {
            bytes.copy_from_slice(&version(view));
            return ReadBytes::Done;
        }
        let number = u32::try_from(offset / PAGE + 1).ok();
        let Some(number) = number.filter(|page| *page <= view.pages) else {
            return ReadBytes::Missing;
        };
        if let Ok(page) = <&mut [u8; PAGE]>::try_from(&mut *bytes) {
            return self.page(view, number, page);
        }
        let mut page = [0; PAGE];
        let read = self.page(view, number, &mut page);
        match page.get(offset % PAGE..offset % PAGE + bytes.len()) {
            Some(part) => bytes.copy_from_slice(part),
            None => return ReadBytes::Missing,
        }
        read
    }

    fn page(&mut self, view: OpenedView, number: u32, page: &mut [u8; PAGE]) -> ReadBytes {
        if self.pages_read - self.pages_read_before >= self.max_pages {
            return ReadBytes::OverLimit;
        }
        self.pages_read += 1;
        if !self.database.read(view.id, number, page) {
            self.is_lost = true;
            return ReadBytes::Lost;
        }
        if number == 1 {
            page[FORMAT_AT..FORMAT_AT + 2].fill(1);
            page[VERSION_AT..VERSION_AT + VERSION_BYTES].copy_from_slice(&version(view));
        }
        ReadBytes::Done
    }
}

impl Drop for DatabaseView {
    fn drop(&mut self) {
        self.end();
    }
}

/// The change counter (0), the size in pages, and in place of the list of free pages, which only a
/// writer needs, the number of the state.
fn version(view: OpenedView) -> [u8; VERSION_BYTES] {
    let mut version = [0; VERSION_BYTES];
    version[4..8].copy_from_slice(&view.pages.swap_bytes().to_le_bytes());
    version[8..].copy_from_slice(&view.state.to_le_bytes());
    version
}
