//! `uv_fs_write`: sends a snapshot to the disk piece by piece.
//!
//! *Engine*: it writes a snapshot into the system's cache as fast as it can compress it, and syncs
//! it at the end. Commits then wait behind hundreds of megabytes. Here the thread that writes the
//! snapshot waits for each piece, so a commit finds at most one in front of it. The log is not
//! written with this function.
//!
//! *Engine*: it writes a snapshot without compression in one call, which fails from 2 GiB on. The
//! log then grows without end. Here such a call is split.

use std::cell::Cell;
use std::ffi::{c_int, c_uint, c_void};
use std::io::{self, BufWriter, Write};
use std::slice;
use std::sync::OnceLock;

use libdqlite_sys::Library;
use nix::errno::Errno;
use nix::libc;

use super::raft_send::Buffer;

/// Larger pieces make a snapshot faster, and the commits beside it slower.
const PIECE_BYTES: usize = 256 << 10;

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
    if !callback.is_null() || buffers.is_null() {
        // SAFETY: all arguments are passed on unchanged.
        return unsafe { real(event_loop, request, file, buffers, count, offset, callback) };
    }
    // SAFETY: the caller's buffers.
    let contents = unsafe {
        let buffers = slice::from_raw_parts(buffers, count as usize);
        buffers.iter().map(|buffer| buffer.content())
    };
    let mut offset = offset;
    write_pieces(contents, |piece| {
        let buffer = Buffer::of(piece);
        // SAFETY: the caller's request and file. Without a callback, libuv keeps no pointer.
        let result = unsafe {
            real(
                event_loop,
                request,
                file,
                &raw const buffer,
                1,
                offset,
                callback,
            )
        };
        let written = usize::try_from(result).map_err(|_| Errno::from_raw(-result))?;
        // *Engine*: compressed snapshots have the offset -1, which means the position of the file.
        if offset >= 0 {
            offset += i64::from(result);
        }
        limit_cache(file, written)?;
        Ok(written)
    })
}

/// Joins and splits buffers into pieces for `write`. Returns their size, or a negative error code.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    reason = "the engine compares the result with the lowest 32 bits of the size"
)]
fn write_pieces<'a>(
    mut contents: impl Iterator<Item = &'a [u8]> + Clone,
    write: impl FnMut(&[u8]) -> io::Result<usize>,
) -> c_int {
    let bytes: usize = contents.clone().map(<[u8]>::len).sum();
    let mut pieces = BufWriter::with_capacity(bytes.min(PIECE_BYTES), PieceWriter(write));
    let written = contents.try_for_each(|content| pieces.write_all(content));
    let written = written.and_then(|()| pieces.flush());
    // Dropping the writer would repeat a failed piece.
    drop(pieces.into_parts());
    match written {
        Ok(()) => bytes as c_int,
        Err(reason) => -reason.raw_os_error().unwrap_or(libc::EIO),
    }
}

/// Passes at most one piece to its function.
struct PieceWriter<F>(F);

impl<F: FnMut(&[u8]) -> io::Result<usize>> Write for PieceWriter<F> {
    fn write(&mut self, content: &[u8]) -> io::Result<usize> {
        self.0(&content[..content.len().min(PIECE_BYTES)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Counts written bytes, and waits for the disk when they make a piece.
fn limit_cache(file: c_int, written: usize) -> Result<(), Errno> {
    let cached = CACHED_BYTES.take() + written;
    if cached >= PIECE_BYTES {
        return write_out(file);
    }
    CACHED_BYTES.set(cached);
    Ok(())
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
        // The writer would take this for a piece that was not written, and repeat it.
        Err(Errno::EINTR) => return Err(Errno::EIO),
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
    use std::cell::RefCell;
    use std::fs;
    use std::os::fd::AsRawFd as _;
    use std::ptr::{null, null_mut};

    use super::*;

    thread_local! {
        /// The offsets that [`record_offset`] was called with.
        static OFFSETS: RefCell<Vec<i64>> = const { RefCell::new(Vec::new()) };
    }

    /// Stands in for libuv.
    unsafe extern "C" fn record_offset(
        _: *mut c_void,
        _: *mut c_void,
        _: c_int,
        buffer: *const Buffer,
        _: c_uint,
        offset: i64,
        _: *const c_void,
    ) -> c_int {
        OFFSETS.with_borrow_mut(|offsets| offsets.push(offset));
        // SAFETY: the hook passes one valid buffer.
        c_int::try_from(unsafe { (*buffer).content() }.len()).unwrap()
    }

    #[test]
    fn writes_with_and_without_an_offset_wait_for_each_piece() {
        REAL.get_or_init(|| record_offset);
        let file = tempfile::tempfile().unwrap();
        let content = vec![7; PIECE_BYTES + 5];
        let buffers = [Buffer::of(&content)];
        let (file, buffers) = (file.as_raw_fd(), buffers.as_ptr());
        for (offset, expected) in [(8, [8, 8 + (256 << 10)]), (-1, [-1, -1])] {
            // SAFETY: the stand-in only reads the buffer.
            let written =
                unsafe { uv_fs_write(null_mut(), null_mut(), file, buffers, 1, offset, null()) };
            assert_eq!(usize::try_from(written), Ok(content.len()));
            assert_eq!(OFFSETS.take(), expected);
            assert_eq!(CACHED_BYTES.take(), 5);
        }
    }

    #[test]
    fn pieces_keep_their_order_despite_short_writes() {
        let contents = [vec![1; 40], vec![], vec![2; 3 * PIECE_BYTES], vec![3; 4096]];
        let mut file = Vec::new();
        let result = write_pieces(contents.iter().map(Vec::as_slice), |piece| {
            assert!(piece.len() <= PIECE_BYTES);
            file.write(&piece[..piece.len().div_ceil(2)])
        });
        assert!(file == contents.concat());
        assert_eq!(usize::try_from(result), Ok(file.len()));
    }

    #[test]
    fn gigabytes_are_written_whole_or_until_the_first_error() {
        let mebibyte = vec![0; 1 << 20];
        let contents = std::iter::repeat_n(&mebibyte[..], 4097);
        let mut written = 0;
        let result = write_pieces(contents.clone(), |piece| {
            written += piece.len();
            Ok(piece.len())
        });
        assert_eq!((written, result), (4097 << 20, 1 << 20));
        let mut calls = 0;
        let result = write_pieces(contents, |_| {
            calls += 1;
            Err(Errno::ENOSPC.into())
        });
        assert_eq!((calls, result), (1, -libc::ENOSPC));
    }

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
