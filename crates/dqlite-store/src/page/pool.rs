//! The memory of all pages of the process.
//!
//! The heap would grow by a system call and a page fault for each page, which takes longer than
//! reading it from a snapshot. The pool grows by huge pages, and still returns single free pages.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::{fmt, mem};

use crate::sync::lock;

/// The size of a page. Upstream supports no other.
pub const PAGE_BYTES: usize = 4096;
/// The size of a huge page.
const BLOCK_BYTES: usize = 2 << 20;
/// Addresses are reserved for so many blocks at a time. A block takes no memory before its first
/// use.
const RESERVED_BLOCKS: usize = 16;

static POOL: Pool = Pool::new();
static PREPARE_BLOCK: OnceLock<fn(&mut [u8])> = OnceLock::new();

type Slot = &'static mut [u8; PAGE_BYTES];

/// The bytes of one page. Readable memory follows them, as SQLite requires of a mapped file.
#[derive(PartialEq, Eq)]
pub struct PageBuffer(Option<Slot>);

/// A page that stays in memory while anything holds it.
pub type Page = Arc<PageBuffer>;

pub(crate) fn new_page(bytes: &[u8; PAGE_BYTES]) -> Page {
    Arc::new(PageBuffer::copy_of(bytes))
}

/// Stands for a page that SQLite has not written, such as the lock page at 1 GiB.
pub(crate) fn zero_page() -> Page {
    static ZEROS: LazyLock<Page> = LazyLock::new(|| new_page(&[0; PAGE_BYTES]));
    Arc::clone(&ZEROS)
}

/// Passes each new block of the pool to this function, which can back it with a huge page. Only the
/// first call of a process counts.
pub fn prepare_blocks_with(prepare: fn(&mut [u8])) {
    PREPARE_BLOCK.get_or_init(|| prepare);
}

/// Lets `release` return unused pages to the system. The pages are sorted, and fill whole system
/// pages.
pub fn release_free_pages(system_page_bytes: usize, release: fn(&mut [&mut [u8; PAGE_BYTES]])) {
    POOL.release(system_page_bytes, release);
}

impl PageBuffer {
    /// A buffer that still has the bytes of an earlier page.
    pub(crate) fn unfilled() -> Self {
        Self(Some(POOL.take()))
    }

    fn copy_of(bytes: &[u8; PAGE_BYTES]) -> Self {
        let mut buffer = Self::unfilled();
        buffer.copy_from_slice(bytes);
        buffer
    }
}

impl fmt::Debug for PageBuffer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("PageBuffer")
    }
}

impl Clone for PageBuffer {
    fn clone(&self) -> Self {
        Self::copy_of(self)
    }
}

impl Deref for PageBuffer {
    type Target = [u8; PAGE_BYTES];

    fn deref(&self) -> &Self::Target {
        self.0.as_ref().expect("only `drop` takes the slot")
    }
}

impl DerefMut for PageBuffer {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.0.as_mut().expect("only `drop` takes the slot")
    }
}

impl Drop for PageBuffer {
    fn drop(&mut self) {
        lock(&POOL.free).extend(self.0.take());
    }
}

/// The unused slots, in the order of preference.
struct Pool {
    free: Mutex<Vec<Slot>>,
    /// The system has their memory.
    released: Mutex<Vec<Slot>>,
    reserved: Mutex<Vec<&'static mut [u8]>>,
}

impl Pool {
    const fn new() -> Self {
        Self {
            free: Mutex::new(Vec::new()),
            released: Mutex::new(Vec::new()),
            reserved: Mutex::new(Vec::new()),
        }
    }

    fn take(&self) -> Slot {
        let mut lists = [&self.free, &self.released].into_iter();
        let used_before = lists.find_map(|list| lock(list).pop());
        used_before.unwrap_or_else(|| self.grow())
    }

    fn grow(&self) -> Slot {
        let block = self.next_block();
        if let Some(prepare) = PREPARE_BLOCK.get() {
            prepare(block);
        }
        let mut slots = block.as_chunks_mut().0.iter_mut();
        let first = slots.next().expect("a block has many slots");
        lock(&self.free).extend(slots.rev());
        first
    }

    fn next_block(&self) -> &'static mut [u8] {
        let mut reserved = lock(&self.reserved);
        if reserved.is_empty() {
            let bytes = vec![0_u8; (RESERVED_BLOCKS + 1) * BLOCK_BYTES + PAGE_BYTES].leak();
            let start = bytes.as_ptr().align_offset(BLOCK_BYTES);
            reserved.extend(bytes[start..].chunks_mut(BLOCK_BYTES).take(RESERVED_BLOCKS));
        }
        reserved.pop().expect("it was just filled")
    }

    /// A page of the system can have several slots, all of which must be free.
    fn release(&self, system_page_bytes: usize, release: impl FnOnce(&mut [Slot])) {
        let mut slots = mem::take(&mut *lock(&self.free));
        slots.sort_unstable_by_key(|slot| slot.as_ptr());
        let system_page = |slot: &Slot| slot.as_ptr().addr() / system_page_bytes;
        let (mut released, mut kept, mut page) = (Vec::new(), Vec::new(), Vec::new());
        for slot in slots {
            if page.last().map(system_page) != Some(system_page(&slot)) {
                kept.append(&mut page);
            }
            page.push(slot);
            if page.len() * PAGE_BYTES == system_page_bytes {
                released.append(&mut page);
            }
        }
        lock(&self.free).extend(kept.into_iter().chain(page));
        release(&mut released);
        lock(&self.released).append(&mut released);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn fill(slots: &mut [Slot], byte: u8) {
        for slot in slots {
            slot.fill(byte);
        }
    }

    fn take_filled(pool: &Pool, count: usize) -> Vec<Slot> {
        let mut slots: Vec<_> = (0..count).map(|_| pool.take()).collect();
        fill(&mut slots, 7);
        slots
    }

    fn all_have(slots: &[Slot], byte: u8) -> bool {
        slots.iter().all(|slot| **slot == [byte; PAGE_BYTES])
    }

    #[test]
    fn release_spares_each_page_of_the_system_that_has_a_used_slot() {
        for system_page_bytes in [PAGE_BYTES, 64 << 10] {
            let (pool, mut used) = (Pool::new(), Vec::new());
            for (index, slot) in take_filled(&pool, 1024).into_iter().enumerate() {
                if index % 100 == 3 {
                    used.push(slot);
                } else {
                    lock(&pool.free).push(slot);
                }
            }
            pool.release(system_page_bytes, |slots| fill(slots, 0));
            let (free, released) = (lock(&pool.free), lock(&pool.released));
            let spared = used.len() * system_page_bytes / PAGE_BYTES;
            assert_eq!(used.len() + free.len(), spared);
            assert_eq!(released.len(), 1024 - spared);
            assert!(all_have(&used, 7) && all_have(&free, 7) && all_have(&released, 0));
        }
    }

    #[test]
    fn released_slots_are_used_before_the_pool_grows() {
        let (pool, count) = (
            Pool::new(),
            (RESERVED_BLOCKS + 1) * BLOCK_BYTES / PAGE_BYTES,
        );
        let addresses = |slots: &[Slot]| slots.iter().map(|slot| slot.as_ptr()).collect();
        let slots = take_filled(&pool, count);
        let before: BTreeSet<_> = addresses(&slots);
        lock(&pool.free).extend(slots);
        pool.release(PAGE_BYTES, |_| ());
        assert!(before == addresses(&take_filled(&pool, count)));
    }
}
