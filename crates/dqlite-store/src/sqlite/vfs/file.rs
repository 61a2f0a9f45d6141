//! The methods of the main file. They pass SQLite's calls on to a [`View`].
//!
//! SQLite calls them only with a file from [`File::create`] that it has not closed, and from one
//! thread at a time. The SAFETY comments call this *an open file*.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{ptr, slice};

use rusqlite::ffi::{self, sqlite3_file};

use crate::page::pool::PAGE_BYTES;
use crate::sqlite::view::{Refusal, View};

pub(super) static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 3,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(sync),
    xFileSize: Some(size),
    xLock: Some(lock),
    xUnlock: Some(unlock),
    xCheckReservedLock: Some(check_reserved_lock),
    xFileControl: Some(control),
    xSectorSize: Some(sector_size),
    xDeviceCharacteristics: Some(characteristics),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: Some(fetch),
    xUnfetch: Some(unfetch),
};

#[repr(C)]
pub(super) struct File {
    base: sqlite3_file,
    /// Without a view, the file is empty.
    view: Option<Arc<Mutex<View>>>,
}

impl File {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_possible_wrap,
        reason = "two words"
    )]
    pub(super) const BYTES: c_int = size_of::<Self>() as c_int;

    /// # Safety
    /// `file` is SQLite's memory for a new file: at least [`Self::BYTES`], aligned for pointers.
    pub(super) unsafe fn create(file: *mut sqlite3_file) {
        let base = sqlite3_file {
            pMethods: &raw const METHODS,
        };
        // SAFETY: as the caller promises.
        unsafe { file.cast::<Self>().write(Self { base, view: None }) };
    }

    /// # Safety
    /// `file` is a file of SQLite, of any kind, on which no call is running.
    pub(super) unsafe fn attach(file: *mut sqlite3_file, view: Arc<Mutex<View>>) -> c_int {
        // SAFETY: as the caller promises. Only `create` gives a file these methods.
        unsafe {
            if !ptr::eq((*file).pMethods, &raw const METHODS) {
                return ffi::SQLITE_MISUSE;
            }
            (*file.cast::<Self>()).view = Some(view);
        }
        ffi::SQLITE_OK
    }
}

/// Calls the view, and returns SQLite's code for its refusal. Without a view, the result is the
/// default. A panic becomes an I/O error of this call and of all later ones.
///
/// # Safety
/// `file` is an open file.
pub(super) unsafe fn with_view<T: Default>(
    file: *mut sqlite3_file,
    call: impl FnOnce(&mut View) -> Result<T, Refusal>,
) -> Result<T, c_int> {
    // SAFETY: as the caller promises.
    let Some(view) = (unsafe { &(*file.cast::<File>()).view }) else {
        return Ok(T::default());
    };

    // Unlike the other locks of the store, this one respects poison: after a panic, the view may
    // have half of a change.
    let call = || match view.lock() {
        Ok(mut view) => call(&mut view),
        Err(_) => Err(Refusal::Gone),
    };
    let result = catch_unwind(AssertUnwindSafe(call)).unwrap_or(Err(Refusal::Gone));

    result.map_err(|refusal| match refusal {
        Refusal::Busy => ffi::SQLITE_BUSY,
        // SQLite asks the busy handler if it has not read anything yet, and else reports the code.
        Refusal::Outdated => ffi::SQLITE_BUSY_SNAPSHOT,
        Refusal::ReadOnly => ffi::SQLITE_READONLY,
        Refusal::Full => ffi::SQLITE_FULL,
        Refusal::Gone => ffi::SQLITE_IOERR,
    })
}

pub(super) fn code(result: Result<(), c_int>) -> c_int {
    result.err().unwrap_or(ffi::SQLITE_OK)
}

/// Splits an offset into the whole pages before it and the remaining bytes.
fn split(offset: i64) -> Option<(u32, usize)> {
    let offset = usize::try_from(offset).ok()?;
    let pages = u32::try_from(offset / PAGE_BYTES).ok()?;

    // The callers add 1 to get the number of a page.
    if pages == u32::MAX {
        return None;
    }
    Some((pages, offset % PAGE_BYTES))
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: an open file.
    let view = unsafe { (*file.cast::<File>()).view.take() };
    match catch_unwind(AssertUnwindSafe(|| drop(view))) {
        Ok(()) => ffi::SQLITE_OK,
        Err(_) => ffi::SQLITE_IOERR,
    }
}

unsafe extern "C" fn read(
    file: *mut sqlite3_file,
    output: *mut c_void,
    bytes: c_int,
    offset: i64,
) -> c_int {
    let (Some((pages, offset)), Ok(bytes)) = (split(offset), usize::try_from(bytes)) else {
        return ffi::SQLITE_IOERR_READ;
    };
    if offset + bytes > PAGE_BYTES {
        return ffi::SQLITE_IOERR_READ;
    }

    // SAFETY: an open file, and a buffer of this length. Zeros initialize it, and are what SQLite
    // requires past the end of the file.
    let found = unsafe {
        output.cast::<u8>().write_bytes(0, bytes);
        let output = slice::from_raw_parts_mut(output.cast(), bytes);
        with_view(file, |view| view.read(pages + 1, offset, output))
    };
    match found {
        Ok(true) => ffi::SQLITE_OK,
        Ok(false) => ffi::SQLITE_IOERR_SHORT_READ,
        Err(code) => code,
    }
}

/// Shows a page as a part of a mapped file. With null, SQLite calls [`read`].
unsafe extern "C" fn fetch(
    file: *mut sqlite3_file,
    offset: i64,
    bytes: c_int,
    page: *mut *mut c_void,
) -> c_int {
    let fetch = |view: &mut View| match (split(offset), usize::try_from(bytes)) {
        (Some((pages, 0)), Ok(PAGE_BYTES)) => Ok(view.fetch(pages + 1)?.map(|page| page.as_ptr())),
        _ => Ok(None),
    };

    // SAFETY: an open file, and a place for the answer. SQLite never writes to a mapped page, and
    // the view keeps it until `unfetch`.
    unsafe {
        let found = with_view(file, fetch);
        let bytes = match found {
            Ok(Some(bytes)) => bytes,
            _ => ptr::null(),
        };
        page.write(bytes.cast_mut().cast());
        code(found.map(drop))
    }
}

unsafe extern "C" fn unfetch(file: *mut sqlite3_file, _: i64, page: *mut c_void) -> c_int {
    let unfetch = |view: &mut View| {
        view.unfetch(page.cast());
        Ok(())
    };
    // SAFETY: an open file.
    code(unsafe { with_view(file, unfetch) })
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    page: *const c_void,
    bytes: c_int,
    offset: i64,
) -> c_int {
    let (Some((pages, 0)), Ok(PAGE_BYTES)) = (split(offset), usize::try_from(bytes)) else {
        return ffi::SQLITE_IOERR_WRITE;
    };
    // SAFETY: an open file, and a buffer with the length of a page.
    code(unsafe { with_view(file, |view| view.write(pages + 1, &*page.cast())) })
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, bytes: i64) -> c_int {
    let Some((pages, 0)) = split(bytes) else {
        return ffi::SQLITE_IOERR_TRUNCATE;
    };
    // SAFETY: an open file.
    code(unsafe { with_view(file, |view| view.truncate(pages)) })
}

extern "C" fn sync(_: *mut sqlite3_file, _: c_int) -> c_int {
    ffi::SQLITE_OK
}

unsafe extern "C" fn size(file: *mut sqlite3_file, bytes: *mut i64) -> c_int {
    let size = |pages| (u64::from(pages) * PAGE_BYTES as u64).cast_signed();
    // SAFETY: an open file, and a place for the answer.
    code(unsafe {
        with_view(file, |view| Ok(view.page_count())).map(|pages| bytes.write(size(pages)))
    })
}

unsafe extern "C" fn lock(file: *mut sqlite3_file, level: c_int) -> c_int {
    let lock = |view: &mut View| match level {
        ffi::SQLITE_LOCK_SHARED => view.begin_read(),
        ffi::SQLITE_LOCK_RESERVED => view.begin_write(),
        // Readers have their own states, so the writer need not keep them out.
        _ => Ok(()),
    };
    // SAFETY: an open file.
    code(unsafe { with_view(file, lock) })
}

unsafe extern "C" fn unlock(file: *mut sqlite3_file, level: c_int) -> c_int {
    let unlock = |view: &mut View| {
        match level {
            ffi::SQLITE_LOCK_NONE => view.end_read(),
            _ => view.end_write(),
        }
        Ok(())
    };
    // SAFETY: an open file.
    code(unsafe { with_view(file, unlock) })
}

unsafe extern "C" fn check_reserved_lock(_: *mut sqlite3_file, is_held: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a place for the answer.
    unsafe { is_held.write(0) };
    ffi::SQLITE_OK
}

unsafe extern "C" fn control(
    file: *mut sqlite3_file,
    operation: c_int,
    argument: *mut c_void,
) -> c_int {
    // SAFETY: an open file, and the argument that SQLite documents for each operation.
    unsafe {
        match operation {
            // SQLite has written all pages, and can still roll back.
            ffi::SQLITE_FCNTL_SYNC => code(with_view(file, View::prepare_commit)),
            // SQLite has written all pages of the transaction, and still has its lock.
            ffi::SQLITE_FCNTL_COMMIT_PHASETWO => code(with_view(file, View::commit)),
            ffi::SQLITE_FCNTL_PRAGMA => pragma(file, &mut *argument.cast()),
            ffi::SQLITE_FCNTL_MMAP_SIZE => {
                argument.cast::<i64>().write(0);
                ffi::SQLITE_OK
            }
            _ => ffi::SQLITE_NOTFOUND,
        }
    }
}

/// Answers `PRAGMA journal_mode` as upstream does: to clients, a database behaves as in WAL mode.
/// `PRAGMA dqlite_busy_timeout` sets the wait for the write lock; other servers ignore that name.
///
/// # Safety
/// `file` is an open file, and the argument is that of `SQLITE_FCNTL_PRAGMA`.
unsafe fn pragma(file: *mut sqlite3_file, [result, name, value]: &mut [*mut c_char; 3]) -> c_int {
    // SAFETY: the name is a text, and the value is null or a text. SQLite frees the result, which
    // comes from its allocator.
    unsafe {
        let is = |known: &CStr| ffi::sqlite3_stricmp(*name, known.as_ptr()) == 0;
        if value.is_null() && is(c"journal_mode") {
            *result = ffi::sqlite3_mprintf(c"wal".as_ptr());
            return if result.is_null() {
                ffi::SQLITE_NOMEM
            } else {
                ffi::SQLITE_OK
            };
        }

        if !value.is_null()
            && is(c"dqlite_busy_timeout")
            && let Ok(milliseconds) = CStr::from_ptr(*value).to_string_lossy().parse()
            && let Err(code) = with_view(file, |view| {
                view.busy_timeout = Duration::from_millis(milliseconds);
                Ok(())
            })
        {
            return code;
        }
    }
    ffi::SQLITE_NOTFOUND
}

/// Selects SQLite's default.
extern "C" fn sector_size(_: *mut sqlite3_file) -> c_int {
    0
}

/// A write leaves other pages alone, and a part of a page can be read.
extern "C" fn characteristics(_: *mut sqlite3_file) -> c_int {
    const SUBPAGE_READ: c_int = 0x8000;
    ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE | SUBPAGE_READ
}
