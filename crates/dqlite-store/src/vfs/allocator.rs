//! SQLite's allocator. It asks [`memory`] before each allocation, and counts what is in use.

use std::ffi::{c_int, c_void};
use std::panic::catch_unwind;
use std::ptr;

use rusqlite::ffi;

use crate::limits::memory;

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
    let bytes = bytes.cast_unsigned() as usize;
    // SAFETY: SQLite passes a positive size, and null or a block of this allocator.
    unsafe {
        let old_bytes = libc::malloc_usable_size(block);
        let admit = || bytes <= old_bytes || memory::admit((bytes - old_bytes) as u64);
        if !catch_unwind(admit).unwrap_or(false) {
            return ptr::null_mut();
        }
        let block = libc::realloc(block, bytes);
        if !block.is_null() {
            memory::count(old_bytes as u64, libc::malloc_usable_size(block) as u64);
        }
        block
    }
}

unsafe extern "C" fn free(block: *mut c_void) {
    // SAFETY: SQLite passes a block of this allocator, and does not use the block again.
    unsafe {
        let bytes = libc::malloc_usable_size(block);
        libc::free(block);
        memory::count(bytes as u64, 0);
    }
}

unsafe extern "C" fn size(block: *mut c_void) -> c_int {
    // SAFETY: SQLite passes a block of this allocator.
    c_int::try_from(unsafe { libc::malloc_usable_size(block) }).unwrap_or(c_int::MAX)
}

extern "C" fn round_up(bytes: c_int) -> c_int {
    bytes.saturating_add(7) & !7
}

extern "C" fn initialize(_: *mut c_void) -> c_int {
    ffi::SQLITE_OK
}
