//! Functions of libdqlite that the linker replaces (`--wrap`), because no table reaches them.
//!
//! | function | why | why no entry of `raft_io` serves |
//! |---|---|---|
//! | `byteCrc32` | takes one byte at a time | `append` and `load` call it midway |
//! | `UvOsIoSetup`, `UvOsIoSubmit`, `UvOsIoGetevents` | fail on some hosts: [`aio`] | the same |
//! | `UvOsIoDestroy` | stops raft's thread for 30 ms after each segment | the same |
//! | `UvList` | leaves wild pointers if it fails | `load` and `snapshot_put` call it midway |
//! | `UvFsAllocateFile` | leaves each write a change of metadata | `append` calls it midway |
//! | `UvFsTruncateAndRenameFile` | its failure is ignored: [`segment_close`] | the same |
//! | `UvFsMakeCompressedFile` | fills the cache, so commits wait | `snapshot_put` calls it midway |
//! | `UvFsReadCompressedFile` | doubles the memory at a start | `load` calls it midway |
//! | `dqlite_crash_trace` | makes 30 system calls for each entry | all of raft calls it |
//!
//! These entries cannot be replaced as a whole: only they can write, read and remove segments.

mod aio;

use std::ffi::{CStr, OsStr, c_char, c_int, c_uint, c_void};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::ptr;
use std::sync::Arc;

use crc_fast::{CrcAlgorithm, Digest};
use dqlite_raft_sys as sys;

use crate::interface::{Host, Snapshot};
use crate::memory::{self, Buffer};
use crate::{segment_close, segment_file, snapshot_file, snapshot_load};

unsafe extern "C" {
    fn __real_UvList(
        directory: *const c_char,
        snapshots: *mut *mut c_void,
        snapshot_count: *mut usize,
        segments: *mut *mut c_void,
        segment_count: *mut usize,
        errmsg: *mut c_char,
    ) -> c_int;
    fn __real_UvFsAllocateFile(
        directory: *const c_char,
        name: *const c_char,
        bytes: usize,
        file: *mut c_int,
        fallocate: bool,
        errmsg: *mut c_char,
    ) -> c_int;
    fn __real_UvFsTruncateAndRenameFile(
        directory: *const c_char,
        bytes: usize,
        open: *const c_char,
        closed: *const c_char,
        errmsg: *mut c_char,
    ) -> c_int;
}

/// What raft's only buffer points to when it writes a snapshot.
pub(crate) struct SnapshotJob {
    pub(crate) snapshot: Arc<dyn Snapshot>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) compress: bool,
}

/// The checksum of raft's files.
pub fn checksum(bytes: &[u8], initial: u32) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Mpeg2, initial.into());
    digest.update(bytes);
    u32::try_from(digest.finalize()).expect("the checksum has 32 bits")
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_byteCrc32(bytes: *const u8, len: usize, initial: u32) -> u32 {
    // SAFETY: raft passes so many bytes.
    checksum(unsafe { memory::items(bytes, len) }, initial)
}

/// The original records each step of raft, and prints the last ones if an assertion fails. The
/// assertion itself is still printed, with its file and line.
#[unsafe(no_mangle)]
const extern "C" fn __wrap_dqlite_crash_trace(_: *const c_void, _: usize, _: *const c_void) {}

/// The callers free both lists, also if the directory cannot be read and neither was set.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_UvList(
    directory: *const c_char,
    snapshots: *mut *mut c_void,
    snapshot_count: *mut usize,
    segments: *mut *mut c_void,
    segment_count: *mut usize,
    errmsg: *mut c_char,
) -> c_int {
    // SAFETY: raft's own arguments, with a place for each list.
    unsafe {
        snapshots.write(ptr::null_mut());
        segments.write(ptr::null_mut());
        __real_UvList(
            directory,
            snapshots,
            snapshot_count,
            segments,
            segment_count,
            errmsg,
        )
    }
}

/// Creates a segment, on a worker thread of libuv.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_UvFsAllocateFile(
    directory: *const c_char,
    name: *const c_char,
    bytes: usize,
    file: *mut c_int,
    fallocate: bool,
    errmsg: *mut c_char,
) -> c_int {
    // SAFETY: raft's own arguments, of which the first two are texts.
    unsafe {
        let code = __real_UvFsAllocateFile(directory, name, bytes, file, fallocate, errmsg);
        // Without `fallocate`, the original has written the zeros.
        if code == 0 && fallocate {
            segment_file::prepare(&path(directory).join(path(name)), bytes, write_out);
        }
        code
    }
}

/// Closes a segment, at a start or on a worker thread of libuv.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_UvFsTruncateAndRenameFile(
    directory: *const c_char,
    bytes: usize,
    open: *const c_char,
    closed: *const c_char,
    errmsg: *mut c_char,
) -> c_int {
    // SAFETY: raft's own arguments: three texts, and a buffer for a message that ends with NUL.
    let result = unsafe {
        errmsg.write(0);
        segment_close::retry(path(directory), &memory::string(open), || {
            match __real_UvFsTruncateAndRenameFile(directory, bytes, open, closed, errmsg) {
                0 => Ok(()),
                _ => Err(memory::string(errmsg)),
            }
        })
    };
    result.map_or(sys::RAFT_IOERR, |()| 0)
}

/// Runs on a worker thread of libuv.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_UvFsMakeCompressedFile(
    directory: *const c_char,
    name: *const c_char,
    buffers: *const sys::raft_buffer,
    _: c_uint,
    errmsg: *mut c_char,
) -> c_int {
    // SAFETY: raft passes two texts, and the buffer from our `snapshot_put`, whose job lives until
    // the file is written.
    let (directory, name, job) = unsafe {
        let job = (*buffers).base.cast::<()>().cast::<SnapshotJob>();
        (path(directory), memory::string(name), &*job)
    };
    job.host.writing_snapshot();
    let written = snapshot_file::write((directory, &name), &*job.snapshot, job.compress, write_out);
    let Err(reason) = written else { return 0 };
    tracing::error!("write {name}: {reason}");
    // SAFETY: raft passes a buffer for a message. It shows the message to nobody.
    unsafe { errmsg.write(0) };
    sys::RAFT_IOERR
}

/// Returns the path instead of the content. Our `raft_fsm.restore` gets it.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_UvFsReadCompressedFile(
    directory: *const c_char,
    name: *const c_char,
    content: *mut sys::raft_buffer,
    _: *mut c_char,
) -> c_int {
    // SAFETY: raft passes two texts, and a place for a buffer that it frees or hands on.
    unsafe {
        let file = path(directory).join(path(name));
        snapshot_load::begin(&file);
        content.write(Buffer::copy_of(file.as_os_str().as_bytes()).into_raw());
    }
    0
}

/// # Safety
/// `text` ends with NUL, and lives for `'a`.
unsafe fn path<'a>(text: *const c_char) -> &'a Path {
    // SAFETY: the caller's promise.
    Path::new(OsStr::from_bytes(
        unsafe { CStr::from_ptr(text) }.to_bytes(),
    ))
}

/// Waits until the disk has what was written, and removes it from the cache: nobody reads it soon.
fn write_out(file: &File) -> io::Result<()> {
    const WRITE_AND_WAIT: c_uint = libc::SYNC_FILE_RANGE_WAIT_BEFORE
        | libc::SYNC_FILE_RANGE_WRITE
        | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes only numbers, and does not change the content of the file.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, WRITE_AND_WAIT) } != 0 {
        let reason = io::Error::last_os_error();
        let unsupported = [libc::ENOSYS, libc::EPERM, libc::EOPNOTSUPP, libc::ESPIPE];
        // The system reports a failed write only once, so the final sync would succeed.
        if !reason
            .raw_os_error()
            .is_some_and(|code| unsupported.contains(&code))
        {
            return Err(io::Error::other(reason));
        }
    }
    // SAFETY: as above.
    unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
    Ok(())
}

#[cfg(test)]
mod tests;
