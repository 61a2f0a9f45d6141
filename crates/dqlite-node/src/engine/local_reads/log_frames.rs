//! The layout of a log, and which of its frames have which page.
//!
//! See <https://www.sqlite.org/walformat.html>.

use std::collections::HashMap;

/// Bytes of the header of the log.
const LOG_HEADER: i64 = 32;
/// Bytes of the header of a frame.
pub(super) const FRAME_HEADER: usize = 24;
/// The engine knows no other page size.
pub(in crate::engine) const PAGE: usize = 4096;
/// The same, for offsets.
pub(in crate::engine) const PAGE_BYTES: i64 = 4096;
/// Bytes of a frame: its header and a page.
const FRAME: i64 = 24 + PAGE_BYTES;

/// The offset of a frame, counted from 1, in a log.
pub(super) fn frame_offset(frame: u32) -> i64 {
    LOG_HEADER + (i64::from(frame) - 1) * FRAME
}

/// The offset of the page of a frame.
pub(super) fn frame_page_offset(frame: u32) -> i64 {
    frame_offset(frame + 1) - PAGE_BYTES
}

/// The number of whole frames in a log of this size.
pub(super) fn frames_in(log_bytes: i64) -> u32 {
    u32::try_from((log_bytes - LOG_HEADER) / FRAME).unwrap_or(0)
}

/// The frame that begins at this offset.
pub(in crate::engine) fn frame_at(offset: i64) -> Option<u32> {
    let frame = frames_in(offset).checked_add(1)?;
    (frame_offset(frame) == offset).then_some(frame)
}

/// The number of the page in the frame with this header.
pub(in crate::engine) fn page_of(header: [u8; FRAME_HEADER]) -> u32 {
    word(header, 0)
}

/// The size of the database in pages after the frame with this header; 0 within a transaction.
pub(super) fn pages_after(header: [u8; FRAME_HEADER]) -> u32 {
    word(header, 4)
}

/// A header begins with the number of its page and the size of the database.
fn word(header: [u8; FRAME_HEADER], at: usize) -> u32 {
    let bytes = header.get(at..).and_then(<[u8]>::first_chunk);
    u32::from_le_bytes(bytes.copied().unwrap_or_default()).swap_bytes()
}

/// The frames of a log, by their pages.
#[derive(Debug, Default)]
pub(super) struct LogFrames {
    newest: HashMap<u32, u32>,
    /// The page of each frame, and the frame that had this page before, or 0.
    frames: Vec<(u32, u32)>,
    /// The size of the database in pages after the last transaction.
    pages: u32,
}

impl LogFrames {
    /// The number of known frames.
    pub(super) fn count(&self) -> u32 {
        u32::try_from(self.frames.len()).unwrap_or(u32::MAX)
    }

    /// The size of the database in pages after the last known frame, which ends a transaction.
    pub(super) const fn pages(&self) -> u32 {
        self.pages
    }

    /// Adds the next frame by its header.
    pub(super) fn add(&mut self, header: [u8; FRAME_HEADER]) {
        let (page, frame) = (page_of(header), self.count() + 1);
        let before = self.newest.insert(page, frame).unwrap_or(0);
        self.frames.push((page, before));
        self.pages = pages_after(header);
    }

    /// The newest of the first `count` frames with this page.
    pub(super) fn find(&self, page: u32, count: u32) -> Option<u32> {
        let mut frame = self.newest.get(&page).copied().unwrap_or(0);
        while frame > count {
            frame = self.before(frame).1;
        }
        (frame > 0).then_some(frame)
    }

    /// The pages of the first `count` frames, some of them several times.
    pub(super) fn changed(&self, count: u32) -> impl Iterator<Item = u32> {
        let frames = self.frames.iter().take(count as usize);
        frames.map(|(page, _)| *page)
    }

    fn before(&self, frame: u32) -> (u32, u32) {
        let frame = (frame as usize).checked_sub(1);
        let known = frame.and_then(|frame| self.frames.get(frame));
        known.copied().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_count_of_frames_has_its_pages() {
        let mut log = LogFrames::default();
        for (page, pages) in [(1, 0), (2, 5), (1, 6), (3, 0), (1, 7)] {
            let mut header = [0; FRAME_HEADER];
            (header[3], header[7]) = (page, pages);
            log.add(header);
        }
        assert_eq!((log.count(), log.pages()), (5, 7));
        let found = |page| [0, 1, 2, 3, 4, 5].map(|count| log.find(page, count).unwrap_or(0));
        assert_eq!(found(1), [0, 1, 1, 3, 3, 5]);
        assert_eq!(found(2), [0, 0, 2, 2, 2, 2]);
        assert_eq!(found(3), [0, 0, 0, 0, 4, 4]);
        assert_eq!(found(4), [0; 6]);
        assert_eq!(log.changed(3).collect::<Vec<_>>(), [1, 2, 1]);
    }

    #[test]
    fn frames_are_found_by_offset() {
        assert_eq!(frame_offset(1), 32);
        assert_eq!(frames_in(frame_offset(8)), 7);
        assert_eq!(frames_in(0), 0);
    }
}
