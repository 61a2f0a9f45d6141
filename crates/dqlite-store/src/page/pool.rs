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
const CHUNK_BYTES: usize = 2 << 20;
/// The number of chunks for which addresses are reserved at a time. A chunk takes no memory before
/// its first use.
const RESERVED_CHUNKS: usize = 16;

static POOL: Pool = Pool::new();
static PREPARE_CHUNK: OnceLock<fn(&mut [u8])> = OnceLock::new();

/// The memory of one page. The pool never frees its chunks, so a buffer lives for ever.
type Buffer = &'static mut [u8; PAGE_BYTES];

/// The bytes of one page. Readable memory follows them, as SQLite requires of a mapped file.
#[derive(PartialEq, Eq)]
pub struct PageBuffer(Option<Buffer>);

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

/// Passes each new chunk of the pool to this function, which can back it with a huge page. Only the
/// first call of a process counts.
pub fn prepare_chunks_with(prepare: fn(&mut [u8])) {
    PREPARE_CHUNK.get_or_init(|| prepare);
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
        self.0.as_ref().expect("only `drop` takes the buffer")
    }
}

impl DerefMut for PageBuffer {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.0.as_mut().expect("only `drop` takes the buffer")
    }
}

impl Drop for PageBuffer {
    fn drop(&mut self) {
        lock(&POOL.free).extend(self.0.take());
    }
}

/// The unused buffers, in the order of preference.
struct Pool {
    free: Mutex<Vec<Buffer>>,
    /// The system has their memory.
    released: Mutex<Vec<Buffer>>,
    /// The chunks that were never used.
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

    fn take(&self) -> Buffer {
        // Each list is unlocked before the next one is locked.
        for list in [&self.free, &self.released] {
            let used_before = lock(list).pop();
            if let Some(buffer) = used_before {
                return buffer;
            }
        }
        self.grow()
    }

    /// Splits a new chunk into buffers, and returns the first one.
    fn grow(&self) -> Buffer {
        let chunk = self.next_chunk();
        if let Some(prepare) = PREPARE_CHUNK.get() {
            prepare(chunk);
        }

        // The free list is a stack. In reverse order, later pages get ascending addresses.
        let mut buffers = chunk.as_chunks_mut().0.iter_mut();
        let first = buffers.next().expect("a chunk has many buffers");
        lock(&self.free).extend(buffers.rev());
        first
    }

    fn next_chunk(&self) -> &'static mut [u8] {
        let mut reserved = lock(&self.reserved);
        if reserved.is_empty() {
            // The surplus is for the alignment, and for readable memory after the last page.
            let bytes = vec![0_u8; (RESERVED_CHUNKS + 1) * CHUNK_BYTES + PAGE_BYTES].leak();
            let start = bytes.as_ptr().align_offset(CHUNK_BYTES);
            reserved.extend(bytes[start..].chunks_mut(CHUNK_BYTES).take(RESERVED_CHUNKS));
        }
        reserved.pop().expect("it was just filled")
    }

    /// A page of the system can have several buffers, all of which must be free.
    fn release(&self, system_page_bytes: usize, release: impl FnOnce(&mut [Buffer])) {
        // The buffers leave the list, so no page can get one while the system takes its memory.
        let mut buffers = mem::take(&mut *lock(&self.free));
        buffers.sort_unstable_by_key(|buffer| buffer.as_ptr());

        let system_page = |buffer: &Buffer| buffer.as_ptr().addr() / system_page_bytes;
        let mut released = Vec::new();
        let mut kept = Vec::new();
        let mut of_one_page = Vec::new();
        for buffer in buffers {
            let begins_page = of_one_page.last().map(system_page) != Some(system_page(&buffer));
            if begins_page {
                kept.append(&mut of_one_page);
            }

            of_one_page.push(buffer);
            if of_one_page.len() * PAGE_BYTES == system_page_bytes {
                released.append(&mut of_one_page);
            }
        }
        lock(&self.free).extend(kept.into_iter().chain(of_one_page));

        release(&mut released);
        lock(&self.released).append(&mut released);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn fill(buffers: &mut [Buffer], byte: u8) {
        for buffer in buffers {
            buffer.fill(byte);
        }
    }

    fn take_filled(pool: &Pool, count: usize) -> Vec<Buffer> {
        let mut buffers: Vec<_> = (0..count).map(|_| pool.take()).collect();
        fill(&mut buffers, 7);
        buffers
    }

    fn all_have(buffers: &[Buffer], byte: u8) -> bool {
        buffers.iter().all(|buffer| **buffer == [byte; PAGE_BYTES])
    }

    #[test]
    fn release_spares_each_page_of_the_system_that_has_a_used_buffer() {
        for system_page_bytes in [PAGE_BYTES, 64 << 10] {
            let (pool, mut used) = (Pool::new(), Vec::new());
            for (index, buffer) in take_filled(&pool, 1024).into_iter().enumerate() {
                if index % 100 == 3 {
                    used.push(buffer);
                } else {
                    lock(&pool.free).push(buffer);
                }
            }
            pool.release(system_page_bytes, |buffers| fill(buffers, 0));
            let (free, released) = (lock(&pool.free), lock(&pool.released));
            let spared = used.len() * system_page_bytes / PAGE_BYTES;
            assert_eq!(used.len() + free.len(), spared);
            assert_eq!(released.len(), 1024 - spared);
            assert!(all_have(&used, 7) && all_have(&free, 7) && all_have(&released, 0));
        }
    }

    #[test]
    fn released_buffers_are_used_before_the_pool_grows() {
        let (pool, count) = (
            Pool::new(),
            (RESERVED_CHUNKS + 1) * CHUNK_BYTES / PAGE_BYTES,
        );
        let addresses = |buffers: &[Buffer]| buffers.iter().map(|buffer| buffer.as_ptr()).collect();
        let buffers = take_filled(&pool, count);
        let before: BTreeSet<_> = addresses(&buffers);
        lock(&pool.free).extend(buffers);
        pool.release(PAGE_BYTES, |_| ());
        assert_eq!(before, addresses(&take_filled(&pool, count)));
    }
}
