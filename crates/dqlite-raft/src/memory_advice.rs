//! Advice to Linux about memory. If it is refused, the process only takes more time or memory.

use std::hint::black_box;

const HUGE_PAGE_BYTES: usize = 2 << 20;

/// The size of a page of the system.
pub fn page_bytes() -> usize {
    // SAFETY: the call takes only a number.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).expect("Linux knows it")
}

/// Backs an untouched, aligned block of zeros with a huge page.
pub fn use_huge_page(block: &mut [u8]) {
    // SAFETY: this advice changes no contents.
    unsafe { libc::madvise(block.as_mut_ptr().cast(), block.len(), libc::MADV_HUGEPAGE) };
    // The first write lets the kernel choose the page.
    block[0] = black_box(0);

    // The kernel would later fill released parts again, to restore the huge page.
    // SAFETY: as above.
    unsafe {
        libc::madvise(
            block.as_mut_ptr().cast(),
            block.len(),
            libc::MADV_NOHUGEPAGE,
        )
    };
}

/// Gives the memory of buffers back, and so loses their contents. The buffers must be sorted, and
/// fill whole pages of the system.
pub fn release<const N: usize>(buffers: &mut [&mut [u8; N]]) {
    for run in buffers.chunk_by_mut(|one, next| one.as_ptr_range().end == next.as_ptr()) {
        let (start, bytes) = (run[0].as_mut_ptr(), run.len() * N);
        assert!(start.addr().is_multiple_of(page_bytes()) && bytes.is_multiple_of(page_bytes()));

        // SAFETY: the call has the effect of a write to exactly these borrowed bytes.
        unsafe { libc::madvise(start.cast(), bytes, libc::MADV_DONTNEED) };
    }
}

/// Zeros for the data of a message, with huge pages if there are many.
pub(crate) fn zeros(bytes: usize) -> Vec<u8> {
    let mut zeros = vec![0_u8; bytes];
    prefer_huge_pages(zeros.as_mut_ptr(), bytes);
    zeros
}

/// Asks for huge pages in those parts of a new block that can hold a whole one.
pub(crate) fn prefer_huge_pages(block: *mut u8, bytes: usize) {
    let before_first = block.addr().wrapping_neg() % HUGE_PAGE_BYTES;
    let huge_pages = bytes.saturating_sub(before_first) / HUGE_PAGE_BYTES;
    if huge_pages == 0 {
        return;
    }

    let first = block.wrapping_add(before_first).cast();
    // SAFETY: this advice changes no contents. If it is refused, the block has small pages.
    unsafe { libc::madvise(first, huge_pages * HUGE_PAGE_BYTES, libc::MADV_HUGEPAGE) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_clears_only_the_given_parts_of_a_huge_page() {
        const BLOCK: usize = 2 << 20;
        const PART: usize = 64 << 10;
        let mut memory = vec![0_u8; 2 * BLOCK];
        let start = memory.as_ptr().align_offset(BLOCK);
        let block = &mut memory[start..][..BLOCK];
        use_huge_page(block);
        block.fill(7);
        let (mut used, mut free) = (Vec::new(), Vec::new());
        for (index, part) in block.as_chunks_mut::<PART>().0.iter_mut().enumerate() {
            if index % 3 == 0 { &mut used } else { &mut free }.push(part);
        }
        release(&mut free);
        assert!(used.iter().all(|part| part[..] == vec![7; PART]));
        assert!(free.iter().all(|part| part[..] == vec![0; PART]));
    }
}
