//! Advice to Linux about the memory of pages. If it is refused, they only take more time or memory.

use std::hint::black_box;

use rustix::mm::{Advice, madvise};

/// The size of a page of the system.
pub(crate) fn page_bytes() -> usize {
    rustix::param::page_size()
}

/// Backs an untouched, aligned block with a huge page.
pub(crate) fn use_huge_page(block: &mut [u8]) {
    let (start, bytes) = (block.as_mut_ptr().cast(), block.len());
    // SAFETY: this advice changes no contents.
    let _ = unsafe { madvise(start, bytes, Advice::LinuxHugepage) };
    block[0] = black_box(0);
    // The kernel would later fill released parts again, to restore the huge page.
    // SAFETY: as above.
    let _ = unsafe { madvise(start, bytes, Advice::LinuxNoHugepage) };
}

/// Gives the memory of slots back. They are sorted, and fill whole pages of the system.
pub(crate) fn release<const N: usize>(slots: &mut [&mut [u8; N]]) {
    for run in slots.chunk_by_mut(|one, next| one.as_ptr_range().end == next.as_ptr()) {
        let (start, bytes) = (run[0].as_mut_ptr(), run.len() * N);
        assert!(start.addr().is_multiple_of(page_bytes()) && bytes.is_multiple_of(page_bytes()));
        // SAFETY: the call has the effect of writing zeros, to exactly these borrowed bytes.
        let _ = unsafe { madvise(start.cast(), bytes, Advice::LinuxDontNeed) };
    }
}
