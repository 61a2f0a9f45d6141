//! `uv_fs_write`: sends a snapshot to the disk piece by piece.
//!
//! *Engine*: it writes a snapshot into the system's cache as fast as it can compress it, and syncs
//! it at the end. Commits then wait behind hundreds of megabytes. Here the thread that writes the
//! snapshot waits for each piece, so a commit finds at most one in front of it. The log is not
//! written with this function.

use std::cell::Cell;
use std::ffi::{c_int, c_uint, c_void};
use std::sync::OnceLock;

use libdqlite_sys::Library;
use nix::errno::Errno;
use nix::libc;

use super::raft_send::Buffer;

const PIECE_BYTES: usize = 1 << 20;

type FileWrite = unsafe extern "C" fn(
    *mut c_void,
    *mut c_void,
    c_int,
    *const Buffer,
    c_uint,
    i64,
    *const c_void,
) -> c_int;

static REAL: OnceLock<FileWrite> = OnceLock::new();

thread_local! {
    /// What this thread has written since it last waited for the disk.
    static CACHED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Looks up libuv's function in the loaded engine.
pub(super) fn install(library: &Library) {
    if let Some(address) = library.resolve("uv_fs_write") {
        // SAFETY: a documented function of libuv with this signature. The library is never closed.
        REAL.get_or_init(|| unsafe { std::mem::transmute::<usize, FileWrite>(address) });
    }
}

/// Writes buffers to a file, and waits for the disk when a piece is complete.
///
/// # Safety
/// The same as for libuv.
pub unsafe fn uv_fs_write(
    event_loop: *mut c_void,
    request: *mut c_void,
    file: c_int,
    buffers: *const Buffer,
    count: c_uint,
    offset: i64,
    callback: *const c_void,
) -> c_int {
    let Some(real) = REAL.get() else {
        return -libc::EINVAL;
    };
    // SAFETY: all arguments are passed on unchanged.
    let written = unsafe { real(event_loop, request, file, buffers, count, offset, callback) };
    let cached = CACHED_BYTES.take() + usize::try_from(written).unwrap_or(0);
    if cached < PIECE_BYTES {
        CACHED_BYTES.set(cached);
        return written;
    }
    write_out(file).map_or_else(|errno| -(errno as c_int), |()| written)
}

/// Waits until the disk has what was written, and removes it from the cache: nobody reads it soon.
///
/// The system reports a failed write only once. The engine's own sync would succeed afterwards, so
/// the engine must get this error.
fn write_out(file: c_int) -> Result<(), Errno> {
    const WRITE_AND_WAIT: c_uint = libc::SYNC_FILE_RANGE_WAIT_BEFORE
        | libc::SYNC_FILE_RANGE_WRITE
        | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes only numbers, and does not change the content of the file.
    match Errno::result(unsafe { libc::sync_file_range(file, 0, 0, WRITE_AND_WAIT) }) {
        // The system does not offer the call, and nothing was tried.
        Ok(_) | Err(Errno::ENOSYS | Errno::EPERM | Errno::EOPNOTSUPP | Errno::ESPIPE) => {}
        Err(errno) => return Err(errno),
    }
    // SAFETY: as above.
    unsafe { libc::posix_fadvise(file, 0, 0, libc::POSIX_FADV_DONTNEED) };
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn content_stays_and_errors_are_reported() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let content = vec![7; PIECE_BYTES + 1];
        fs::write(&file, &content).unwrap();
        assert_eq!(write_out(file.as_raw_fd()), Ok(()));
        assert_eq!(fs::read(&file).unwrap(), content);
        assert_eq!(write_out(-1), Err(Errno::EBADF));
    }
}
