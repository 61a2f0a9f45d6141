//! Reads the files of one database on the engine's file system.
//!
//! *Engine*: it keeps databases in memory. Its file system looks up databases without a lock, so
//! [`EngineFiles::open`] belongs on its loop thread. Transactions are appended to the log under a
//! mutex, so frames that were there once can be read at any time. Everything else must not change
//! while it is read; see [`pages`](super::pages).

use std::ffi::{CStr, CString, c_int};

use libdqlite_sys::file_system::{FileFunctions, OPEN_READ_WRITE};
use libdqlite_sys::sqlite::{File, OK, OPEN_MAIN_DB, OPEN_WAL, Vfs, VfsOpen};

use super::log_frames::{
    FRAME_HEADER, PAGE, PAGE_BYTES, frame_offset, frame_page_offset, frames_in, pages_after,
};

/// The main file and the log of one database.
#[derive(Debug)]
pub(super) struct EngineFiles {
    main: EngineFile,
    log: EngineFile,
}

impl EngineFiles {
    /// Opens the files of an existing database, which must be open already.
    ///
    /// # Safety
    /// `vfs` is the engine's file system and `open` its function. This is its loop thread. The
    /// files must not be used after the engine has deleted the database.
    pub(super) unsafe fn open(vfs: *mut Vfs, open: VfsOpen, name: &CStr) -> Option<Self> {
        let log_name = CString::new([name.to_bytes(), b"-wal"].concat()).ok()?;
        // SAFETY: the caller's file system; names that end with NUL.
        unsafe {
            Some(Self {
                main: EngineFile::open(vfs, open, name, OPEN_MAIN_DB)?,
                log: EngineFile::open(vfs, open, &log_name, OPEN_WAL)?,
            })
        }
    }

    /// The number of frames in the log. They belong to complete transactions.
    pub(super) fn frames(&self) -> u32 {
        self.log.size().map_or(0, frames_in)
    }

    /// Returns true if the engine deletes the database when its last file is closed: the newest
    /// transaction has left one page, whose header says that the database has none.
    pub(super) fn is_deleted(&self) -> bool {
        const SIZE_AT: usize = 28;
        let mut page = [0; PAGE];
        let frames = self.frames();
        let is_read = if frames == 0 {
            self.main_pages() == 1 && self.main_page(1, &mut page)
        } else {
            let header = self.frame_header(frames).unwrap_or_default();
            pages_after(header) == 1 && self.frame_page(frames, &mut page)
        };
        is_read && page[SIZE_AT..SIZE_AT + 4] == [0; 4]
    }

    /// The size of the main file in pages.
    pub(super) fn main_pages(&self) -> u32 {
        let pages = self.main.size().unwrap_or(0) / PAGE_BYTES;
        u32::try_from(pages).unwrap_or(0)
    }

    /// Reads the header of a frame, counted from 1.
    pub(super) fn frame_header(&self, frame: u32) -> Option<[u8; FRAME_HEADER]> {
        let mut header = [0; FRAME_HEADER];
        let read = self.log.read(&mut header, frame_offset(frame));
        read.then_some(header)
    }

    /// Reads the page of a frame.
    pub(super) fn frame_page(&self, frame: u32, page: &mut [u8; PAGE]) -> bool {
        self.log.read(page, frame_page_offset(frame))
    }

    /// Reads a page, counted from 1, of the main file.
    pub(super) fn main_page(&self, number: u32, page: &mut [u8; PAGE]) -> bool {
        self.main.read(page, (i64::from(number) - 1) * PAGE_BYTES)
    }
}

/// A file of the engine. *Engine*: an open file counts, and the engine deletes a database when none
/// is open. So it is closed at once; it still knows the database, which is all that reading needs.
#[derive(Debug)]
struct EngineFile(Box<[u64]>);

impl EngineFile {
    /// # Safety
    /// See [`EngineFiles::open`].
    unsafe fn open(vfs: *mut Vfs, open: VfsOpen, name: &CStr, kind: c_int) -> Option<Self> {
        let mut flags = 0;
        // SAFETY: the file system tells the size of its files.
        unsafe {
            let bytes = usize::try_from((*vfs).file_bytes).ok()?;
            let mut memory = vec![0_u64; bytes.div_ceil(size_of::<u64>())].into_boxed_slice();
            let file = memory.as_mut_ptr().cast::<File>();
            let flags = &raw mut flags;
            let code = open(vfs, name.as_ptr(), file, kind | OPEN_READ_WRITE, flags);
            if code != OK || (*file).methods.is_null() {
                return None;
            }
            let file = Self(memory);
            (file.functions().close)(file.pointer());
            Some(file)
        }
    }

    fn pointer(&self) -> *mut File {
        self.0.as_ptr().cast_mut().cast()
    }

    /// A log has no methods behind those of version 1.
    fn functions(&self) -> &'static FileFunctions {
        // SAFETY: the engine's file, whose methods are constants.
        unsafe { &*(*self.pointer()).methods.cast() }
    }

    fn size(&self) -> Option<i64> {
        let mut bytes = 0;
        // SAFETY: the engine's file, and a place for the size.
        let code = unsafe { (self.functions().size)(self.pointer(), &raw mut bytes) };
        (code == OK).then_some(bytes)
    }

    fn read(&self, bytes: &mut [u8], offset: i64) -> bool {
        let Ok(length) = c_int::try_from(bytes.len()) else {
            return false;
        };
        let place = bytes.as_mut_ptr().cast();
        // SAFETY: only called with sizes and offsets that the engine's files know: whole pages and
        // headers of frames.
        unsafe { (self.functions().read)(self.pointer(), place, length, offset) == OK }
    }
}
