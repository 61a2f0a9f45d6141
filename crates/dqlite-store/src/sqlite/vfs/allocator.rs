//! SQLite's allocator. It asks [`memory`] before each allocation, and counts what is in use.

use std::ffi::{c_int, c_void};
use std::panic::catch_unwind;
use std::ptr;

use rusqlite::ffi;

use crate::sqlite::limits::memory;

/// Each block has its size in front of it. SQLite needs no larger alignment than this.
const HEADER_BYTES: usize = 8;

/// Has no effect if SQLite is in use already.
pub(super) fn install() {
    let methods = ffi::sqlite3_mem_methods {
        xMalloc: Some(allocate),
        xFree: Some(free),
        xRealloc: Some(reallocate),
        xSize: Some(size),
        xRoundup: Some(round_up),
        xInit: Some(initialize),
        xShutdown: None,
        pAppData: ptr::null_mut(),
    };
    // SAFETY: the option takes this table, and copies it.
    unsafe { ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods) };
}

extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    // SAFETY: null stands for no block.
    unsafe { reallocate(ptr::null_mut(), bytes) }
}

unsafe extern "C" fn reallocate(block: *mut c_void, bytes: c_int) -> *mut c_void {
    // SAFETY: SQLite passes a positive size, and null or a block of this allocator. The C library
    // aligns the header.
    unsafe {
        let (header, old_bytes) = if block.is_null() {
            (block, 0)
        } else {
            (block.byte_sub(HEADER_BYTES), size(block))
        };

        // Only growth is refused. The old block stays valid then, as SQLite expects.
        let [old, new] = [old_bytes, bytes].map(|it| u64::from(it.cast_unsigned()));
        if new > old && !catch_unwind(|| memory::admit(old, new)).unwrap_or(false) {
            return ptr::null_mut();
        }

        let header = libc::realloc(header, HEADER_BYTES + bytes.cast_unsigned() as usize);
        if header.is_null() {
            return header;
        }

        memory::count(old, new);
        header.cast::<c_int>().write(bytes);
        header.byte_add(HEADER_BYTES)
    }
}

unsafe extern "C" fn free(block: *mut c_void) {
    // SAFETY: SQLite passes a block of this allocator, and does not use the block again.
    unsafe {
        let bytes = size(block);
        libc::free(block.byte_sub(HEADER_BYTES));
        memory::count(bytes.cast_unsigned().into(), 0);
    }
}

unsafe extern "C" fn size(block: *mut c_void) -> c_int {
    // SAFETY: SQLite passes a block of this allocator, which has a header.
    unsafe { block.byte_sub(HEADER_BYTES).cast::<c_int>().read() }
}

extern "C" fn round_up(bytes: c_int) -> c_int {
    bytes.saturating_add(7) & !7
}

extern "C" fn initialize(_: *mut c_void) -> c_int {
    ffi::SQLITE_OK
}
