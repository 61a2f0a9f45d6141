//! The table through which raft allocates: the C library's heap, with huge pages for large blocks.
//!
//! A large entry passes through new buffers on raft's thread, and so does the log at a start. Their
//! page faults would take longer than copying them.

use std::ffi::c_void;
use std::sync::Once;

use dqlite_raft_sys as sys;

use crate::memory_advice;

/// Call this before raft is initialized. Blocks from before stay valid: both tables use `malloc`.
pub(super) fn install() {
    static INSTALL: Once = Once::new();
    // SAFETY: raft has a table from the beginning, and ours is never freed. No raft runs yet.
    INSTALL.call_once(|| unsafe {
        sys::raft_heap_set(Box::leak(Box::new(sys::raft_heap {
            malloc,
            ..*sys::raft_heap_get()
        })));
    });
}

/// Libdqlite does not fill the padding at the end of a list of members, and the padding goes to
/// the disk and to other nodes. So the last word of each block is zeroed.
extern "C" fn malloc(_: *mut c_void, bytes: usize) -> *mut c_void {
    // SAFETY: any size may be asked for.
    let block = unsafe { libc::malloc(bytes) }.cast::<u8>();
    if block.is_null() {
        return block.cast();
    }
    memory_advice::prefer_huge_pages(block, bytes);

    let padding = bytes.min(size_of::<u64>());
    // SAFETY: the zeros lie within the new block.
    unsafe { block.add(bytes - padding).write_bytes(0, padding) };
    block.cast()
}
