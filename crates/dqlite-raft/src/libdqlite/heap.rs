//! The table through which raft allocates: the C library's heap, with huge pages for large blocks.
//!
//! A large entry passes through new buffers on raft's thread, and so does the log at a start. Their
//! page faults would take longer than copying them.

use std::ffi::c_void;
use std::sync::Once;

use dqlite_raft_sys as sys;

const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Call this before raft is initialized. Blocks from before stay valid: both tables use `malloc`.
pub(crate) fn install() {
    static INSTALL: Once = Once::new();
    // SAFETY: raft has a table from the beginning, and ours is never freed. No raft runs yet.
    INSTALL.call_once(|| unsafe {
        sys::raft_heap_set(Box::leak(Box::new(sys::raft_heap {
            malloc,
            ..*sys::raft_heap_get()
        })));
    });
}

/// Zeros for the data of a message.
pub(crate) fn zeros(bytes: usize) -> Vec<u8> {
    let mut zeros = vec![0_u8; bytes];
    with_huge_pages(zeros.as_mut_ptr().cast(), bytes);
    zeros
}

/// Libdqlite does not fill the padding at the end of a list of members, and the padding goes to
/// the disk and to other nodes. So the last word of each block is zeroed.
extern "C" fn malloc(_: *mut c_void, bytes: usize) -> *mut c_void {
    let padding = bytes.min(size_of::<u64>());
    // SAFETY: any size may be asked for, and the zeros lie within the new block.
    unsafe {
        let block = with_huge_pages(libc::malloc(bytes), bytes);
        if !block.is_null() {
            block
                .cast::<u8>()
                .add(bytes - padding)
                .write_bytes(0, padding);
        }
        block
    }
}

fn with_huge_pages(block: *mut c_void, bytes: usize) -> *mut c_void {
    let skipped = block.addr().wrapping_neg() % HUGE_PAGE_BYTES;
    let inside = bytes.saturating_sub(skipped) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
    if inside > 0 && !block.is_null() {
        // SAFETY: this advice changes no contents. If it is refused, the block has small pages.
        unsafe {
            libc::madvise(
                block.wrapping_byte_add(skipped),
                inside,
                libc::MADV_HUGEPAGE,
            )
        };
    }
    block
}
