//! Removes the entries that a new leader replaces from the disk.
//!
//! *Engine*: its own truncation aborts if it fails, as on a full disk. It also removes the oldest
//! segment first, so a crash would leave a gap.

use std::ffi::{c_int, c_void};
use std::fs::{self, File};
use std::{io, ptr};

use dqlite_raft_sys as sys;

use super::{Driver, Phase};
use crate::error::Error;
use crate::file_names::{self, ClosedSegment};
use crate::memory;

/// The request comes first, so both have the same address.
#[repr(C)]
struct Truncation {
    barrier: sys::UvBarrierReq,
    index: u64,
}

/// Takes the place of libdqlite's `raft_io.truncate`. Later appends wait for the barrier.
pub(super) unsafe extern "C" fn truncate(
    io: *mut sys::raft_io,
    request: *mut c_void,
    index: u64,
) -> c_int {
    // SAFETY: the write queue passes libdqlite's table, and a request that raft has given away. The
    // box stays until `segments_closed`.
    unsafe {
        sys::raft_free(request);
        let barrier = sys::UvBarrierReq {
            blocking: true,
            data: Driver::of_io(io).as_data(),
            cb: segments_closed,
            queue: [ptr::null_mut(); 2],
        };
        let truncation = Box::into_raw(Box::new(Truncation { barrier, index }));
        sys::UvBarrier((*io).implementation, index, truncation.cast())
    }
}

/// Libdqlite also calls this when it closes. It then removes the barrier itself.
unsafe extern "C" fn segments_closed(barrier: *mut sys::UvBarrierReq) {
    // SAFETY: the box from `truncate`, which comes back once. The driver outlives it.
    let (driver, index) = unsafe {
        let truncation = Box::from_raw(barrier.cast::<Truncation>());
        (&*truncation.barrier.data.cast::<Driver>(), truncation.index)
    };
    if driver.phase.get() != Phase::Running {
        return;
    }
    driver.begin_write(0);
    let removed = driver.remove_entries(index);
    driver.end_write(0, removed.as_ref().map_or(sys::RAFT_IOERR, |()| 0));
    match removed {
        // SAFETY: libdqlite's own state, whose barrier has called this function.
        Ok(()) => unsafe { sys::UvUnblock((*driver.library.io.as_ptr()).implementation) },
        Err(reason) => driver.fail(Error::Other(format!(
            "truncate the log at entry {index}: {reason}"
        ))),
    }
}

impl Driver {
    /// This is rare, and mostly copies less than 8 MiB. So it runs on raft's thread.
    fn remove_entries(&self, index: u64) -> io::Result<()> {
        let directory = &self.config.directory;
        let names = file_names::names(directory)?;
        let mut segments: Vec<_> = file_names::closed_segments(&names).collect();
        segments.retain(|segment| segment.last >= index);
        if !segments.first().is_some_and(|it| it.contains(index)) {
            return Err(io::Error::other("no closed segment has it"));
        }
        for segment in segments.iter().rev() {
            if segment.first < index {
                self.copy_entries_before(index, segment)?;
            }
            fs::remove_file(directory.join(segment.name))?;
            File::open(directory)?.sync_all()?;
        }
        Ok(())
    }

    /// Lets libdqlite write a new closed segment.
    fn copy_entries_before(&self, index: u64, segment: &ClosedSegment<'_>) -> io::Result<()> {
        let mut info = sys::uvSegmentInfo {
            is_open: false,
            first_index: segment.first,
            end_index: segment.last,
            filename: [0; _],
        };
        let [name @ .., _nul] = &mut info.filename;
        io::Write::write_all(&mut &mut name[..], segment.name.as_bytes())?;
        let io = self.library.io.as_ptr();
        // SAFETY: libdqlite's own state, a name that ends with NUL, and an index in the segment.
        let code = unsafe { sys::uvSegmentTruncate((*io).implementation, &raw mut info, index) };
        memory::result(code).map_err(io::Error::other)
    }
}
