//! The memory of a snapshot that the engine restores: provides it early, and frees it early.
//!
//! *Engine*: at start it unpacks the newest snapshot into one block of memory. Then it copies page
//! after page into the databases, and frees the block at the end. So a start would need twice the
//! memory of the data, and a node near its memory limit could not start again. Here the parts of
//! the block that were copied are given back at once.
//!
//! The copies are recognised by their allocations: *Engine*, for each database it allocates a list
//! of pages and then one page after the other. Nothing is freed before it was compared with its
//! copy. If anything is not as expected, the block stays until the engine frees it.
//!
//! ```text
//! block:     u64 format 1, u64 number of databases, databases
//! database:  name, zeros up to 8 bytes, u64 size of the pages, u64 size of the log, pages, log
//! ```

use std::cell::Cell;
use std::ffi::c_void;
use std::slice;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use nix::libc;

use super::restored_heap::GrowingHeap;

const PAGE: usize = 4096;
const WORD: usize = 8;
/// SQLite keeps the size of a block in front of it.
const SIZE_BYTES: usize = 8;
/// Smaller blocks stay until the engine frees them.
const MIN_BYTES: usize = 64 << 20;
/// Memory is freed in parts of this size, the size of the system's large pages.
const PART_BYTES: usize = 2 << 20;
const COPIES: usize = PART_BYTES / PAGE;
/// The pause between two looks whether the block is allocated.
const POLL: Duration = Duration::from_millis(2);

/// The size of the block that the engine is about to allocate; 0 if none is expected.
static EXPECTED: AtomicUsize = AtomicUsize::new(0);
static RESTORED: Mutex<Option<Restored>> = Mutex::new(None);
static HEAP: Mutex<Option<GrowingHeap>> = Mutex::new(None);

thread_local! {
    /// True for the thread that has allocated the block.
    static RESTORES: Cell<bool> = const { Cell::new(false) };
}

/// Call this before the engine starts with a snapshot that has `bytes` of content.
pub(in crate::engine) fn expect_snapshot(bytes: u64) {
    let bytes = usize::try_from(bytes).unwrap_or(0);
    if bytes >= MIN_BYTES {
        *RESTORED.lock().unwrap_or_else(PoisonError::into_inner) = None;
        *heap() = Some(GrowingHeap::new(bytes));
        EXPECTED.store(bytes, Ordering::Relaxed);
        // Without this thread the start only takes longer.
        let _ = thread::Builder::new()
            .name("prefault".to_owned())
            .spawn(prefault);
    }
}

/// Call this when the engine has started. Returns the number of bytes that were freed early.
pub(in crate::engine) fn snapshot_restored() -> usize {
    EXPECTED.store(0, Ordering::Relaxed);
    *heap() = None;
    let restored = RESTORED.lock().unwrap_or_else(PoisonError::into_inner);
    restored.as_ref().map_or(0, |restored| restored.freed)
}

/// Call this after each allocation.
///
/// # Safety
/// `block` is null or has `size` bytes, and belongs to the calling thread.
#[inline]
pub(super) unsafe fn allocated(size: usize, block: *mut c_void) {
    let expected = EXPECTED.load(Ordering::Relaxed);
    if expected != 0 && !block.is_null() {
        // SAFETY: the caller's block.
        unsafe { while_starting(expected, size, block.cast()) };
    }
}

/// # Safety
/// See [`allocated`].
#[cold]
unsafe fn while_starting(expected: usize, size: usize, block: *mut u8) {
    if size == expected {
        RESTORES.set(true);
        *RESTORED.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(Restored::new(block as usize, size));
    } else if RESTORES.get() {
        if size == PAGE + SIZE_BYTES
            && let Some(heap) = heap().as_mut()
        {
            heap.allocated(block as usize);
        }
        let mut restored = RESTORED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(restored) = restored.as_mut() {
            // SAFETY: the engine does not free the block before it has copied all pages, and this
            // thread is the one that copies them.
            unsafe { restored.allocated(size, block as usize) };
        }
    }
}

fn heap() -> MutexGuard<'static, Option<GrowingHeap>> {
    HEAP.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Lets the system provide the memory of the block while the engine unpacks the snapshot into it.
/// The engine's own thread would otherwise spend as long on page faults as on unpacking.
fn prefault() {
    let mut offset = 0;
    while EXPECTED.load(Ordering::Relaxed) != 0 {
        let restored = RESTORED.lock().unwrap_or_else(PoisonError::into_inner);
        let known = restored.as_ref().map(|it| (it.block, it.bytes, it.freed));
        drop(restored);
        let Some((block, bytes, freed)) = known else {
            thread::sleep(POLL);
            continue;
        };
        let part = block.next_multiple_of(PART_BYTES) + offset;
        if freed > 0 || part + PART_BYTES > block + bytes {
            return;
        }
        // SAFETY: this changes no content, and fails if the block is gone or the kernel is old.
        if unsafe { libc::madvise(part as *mut c_void, PART_BYTES, libc::MADV_POPULATE_WRITE) } != 0
        {
            return;
        }
        offset += PART_BYTES;
    }
}

/// How far the engine has copied the block.
#[derive(Debug)]
struct Restored {
    /// The address of the block.
    block: usize,
    bytes: usize,
    /// The offset of the next database, or of the first page that was not compared.
    at: usize,
    /// The end of the pages of this database, and the end of its log.
    ends: Option<(usize, usize)>,
    /// The addresses of the copies of the next pages. All but the last one are complete.
    copies: [usize; COPIES],
    copied: usize,
    freed: usize,
}

impl Restored {
    const fn new(block: usize, bytes: usize) -> Self {
        Self {
            block,
            bytes,
            at: 2 * WORD,
            ends: None,
            copies: [0; COPIES],
            copied: 0,
            freed: 0,
        }
    }

    /// # Safety
    /// The block and all copies are readable, and only this thread writes them.
    unsafe fn allocated(&mut self, size: usize, address: usize) {
        if let Some((pages_end, end)) = self.ends {
            let is_last = self.at + self.copied * PAGE == pages_end;
            if is_last || self.copied == COPIES {
                // SAFETY: the caller's promise. The engine allocates again only after it has
                // filled the former page.
                if unsafe { !self.are_equal() } {
                    self.at = self.bytes;
                    self.ends = None;
                    return;
                }
                self.at += self.copied * PAGE;
                self.copied = 0;
                // SAFETY: as above.
                unsafe { self.free_copied() };
            }
            if !is_last {
                if size == PAGE + SIZE_BYTES {
                    self.copies[self.copied] = address + SIZE_BYTES;
                    self.copied += 1;
                }
                return;
            }
            (self.at, self.ends) = (end, None);
        }
        // SAFETY: the caller's promise.
        let block = unsafe { slice::from_raw_parts(self.block as *const u8, self.bytes) };
        if let Some((begin, pages_end, end)) = database(block, self.at)
            && size == (pages_end - begin) / PAGE * WORD + SIZE_BYTES
        {
            (self.at, self.ends) = (begin, Some((pages_end, end)));
        }
    }

    /// # Safety
    /// See [`allocated`](Self::allocated).
    unsafe fn are_equal(&self) -> bool {
        let pages = (self.block + self.at..).step_by(PAGE);
        let mut pairs = pages.zip(&self.copies[..self.copied]);
        // SAFETY: the pages are within the block, and the copies have the same size.
        let page = |address: usize| unsafe { slice::from_raw_parts(address as *const u8, PAGE) };
        pairs.all(|(page_address, copy)| page(page_address) == page(*copy))
    }

    /// # Safety
    /// The engine does not read the block before `at` any more.
    unsafe fn free_copied(&mut self) {
        let begin = (self.block + self.freed).next_multiple_of(PART_BYTES);
        let end = (self.block + self.at) / PART_BYTES * PART_BYTES;
        if begin < end {
            // SAFETY: whole pages of the block, which stay valid and are zero afterwards.
            unsafe { libc::madvise(begin as *mut c_void, end - begin, libc::MADV_DONTNEED) };
            self.freed = end - self.block;
        }
    }
}

/// Begin and end of the pages of the database at this offset, and the end of its log. `None` if
/// there is none.
fn database(block: &[u8], at: usize) -> Option<(usize, usize, usize)> {
    let name = block.get(at..)?.iter().take(PAGE);
    let name_bytes = name.take_while(|byte| **byte != 0).count();
    let sizes = at + (name_bytes + 1).next_multiple_of(WORD);
    let size = |at: usize| {
        let word = block.get(at..at + WORD)?.try_into().ok()?;
        usize::try_from(u64::from_le_bytes(word)).ok()
    };
    let (pages, log) = (size(sizes)?, size(sizes + WORD)?);
    let begin = sizes + 2 * WORD;
    let pages_end = begin.checked_add(pages)?;
    let end = pages_end.checked_add(log)?;
    // Pages in a log replace others, so they are not copied in this order.
    let is_plain = pages > 0 && pages.is_multiple_of(PAGE) && log <= 32;
    (is_plain && end <= block.len()).then_some((begin, pages_end, end))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A snapshot with databases of so many pages, each filled with its number.
    fn snapshot(databases: &[usize]) -> Vec<u8> {
        let mut block = [1, databases.len() as u64].map(u64::to_le_bytes).concat();
        for pages in databases {
            block.extend(b"some name\0\0\0\0\0\0\0");
            block.extend(((pages * PAGE) as u64).to_le_bytes());
            block.extend([0; WORD]);
            for page in 1..=*pages {
                block.extend([page.to_le_bytes()[0]; PAGE]);
            }
        }
        block
    }

    /// Copies a snapshot like the engine. Returns how much was freed, and the copied databases.
    fn restore(block: &mut [u8], databases: &[usize]) -> (usize, Vec<Vec<u8>>) {
        let mut restored = Restored::new(block.as_mut_ptr() as usize, block.len());
        let mut allocate = |bytes: usize| {
            let mut copy = vec![0_u8; bytes + SIZE_BYTES];
            // SAFETY: the block and all copies live until the end of the test.
            unsafe { restored.allocated(copy.len(), copy.as_mut_ptr() as usize) };
            copy
        };
        let (mut at, mut copies) = (2 * WORD, Vec::new());
        for pages in databases {
            at += 4 * WORD;
            allocate(24);
            allocate(pages * WORD);
            for _ in 0..*pages {
                let mut copy = allocate(PAGE);
                copy[SIZE_BYTES..].copy_from_slice(&block[at..at + PAGE]);
                copies.push(copy);
                at += PAGE;
            }
        }
        allocate(100);
        (restored.freed, copies)
    }

    #[test]
    fn copied_parts_are_freed_and_copies_are_complete() {
        let databases = [700, 3, 1500];
        let mut block = snapshot(&databases);
        let (freed, copies) = restore(&mut block, &databases);
        assert!(freed >= block.len() - 2 * PART_BYTES, "{freed}");
        let numbers = databases.iter().flat_map(|pages| 1..=*pages);
        for (copy, number) in copies.iter().zip(numbers) {
            let wanted = number.to_le_bytes()[0];
            assert!(copy[SIZE_BYTES..].iter().all(|byte| *byte == wanted));
        }
    }

    #[test]
    fn nothing_is_freed_if_copies_differ() {
        let mut block = snapshot(&[2000]);
        let before = block.clone();
        let mut restored = Restored::new(block.as_mut_ptr() as usize, block.len());
        let mut copies = vec![vec![0_u8; 2000 * WORD + SIZE_BYTES]];
        copies.resize(1500, vec![0; PAGE + SIZE_BYTES]);
        for copy in &mut copies {
            // SAFETY: the block and all copies live until the end of the test.
            unsafe { restored.allocated(copy.len(), copy.as_mut_ptr() as usize) };
        }
        assert_eq!(restored.freed, 0);
        assert!(block == before);
    }

    #[test]
    fn databases_with_a_log_or_impossible_sizes_are_left_alone() {
        let block = snapshot(&[2]);
        let begin = 6 * WORD;
        let end = begin + 2 * PAGE;
        assert_eq!(database(&block, 2 * WORD), Some((begin, end, end)));
        assert_eq!(database(&block, block.len()), None);
        for (at, value) in [(32, 0), (32, 5), (32, 1 << 40), (32, u64::MAX), (40, 64)] {
            let mut changed = block.clone();
            changed[at..at + WORD].copy_from_slice(&u64::to_le_bytes(value));
            assert_eq!(database(&changed, 2 * WORD), None, "{at} {value}");
        }
    }
}
