//! Lets the heap grow in large steps while the engine restores a snapshot.
//!
//! *Engine*: it allocates each page of a database by itself. The C library would grow the heap of
//! that thread page by page, with a system call and a page fault each time. That is a third of the
//! time of a start.

use std::ffi::c_void;

use nix::libc;

/// The C library reserves the heap of a thread in areas of this size and alignment.
const AREA_BYTES: usize = 64 << 20;
/// The default of the C library.
const USUAL_STEP_BYTES: usize = 128 << 10;
/// Once a setting was changed, the C library no longer adapts its thresholds to the blocks that it
/// sees. It would have reached this one with the buffers for the log.
const THRESHOLD_BYTES: usize = 16 << 20;
const PAGE: usize = 4096;

/// The heap grows by whole areas with huge pages while this value exists.
#[derive(Debug)]
pub(super) struct GrowingHeap {
    /// The addresses from which huge pages were asked for, each up to the end of its area.
    advised: Vec<usize>,
}

impl GrowingHeap {
    /// For a snapshot of this size.
    pub(super) fn new(bytes: usize) -> Self {
        set_option(libc::M_TOP_PAD, AREA_BYTES);
        Self {
            advised: Vec::with_capacity(2 * bytes.div_ceil(AREA_BYTES)),
        }
    }

    /// Call this with the address of a new page. It does not allocate.
    pub(super) fn allocated(&mut self, address: usize) {
        let area = |address: usize| address / AREA_BYTES;
        let is_new = self.advised.last().map(|last| area(*last)) != Some(area(address));
        if is_new && self.advised.len() < self.advised.capacity() {
            self.advised.push(address);
            advise(address, libc::MADV_HUGEPAGE);
        }
    }
}

impl Drop for GrowingHeap {
    fn drop(&mut self) {
        // The huge pages stay. New ones would undo the return of free memory to the system.
        for address in &self.advised {
            advise(*address, libc::MADV_NOHUGEPAGE);
        }
        set_option(libc::M_TOP_PAD, USUAL_STEP_BYTES);
        set_option(libc::M_MMAP_THRESHOLD, THRESHOLD_BYTES);
        set_option(libc::M_TRIM_THRESHOLD, THRESHOLD_BYTES);
    }
}

fn set_option(option: libc::c_int, bytes: usize) {
    // SAFETY: the options only change how the C library gets memory from the system.
    unsafe { libc::mallopt(option, bytes.try_into().unwrap_or(libc::c_int::MAX)) };
}

/// Advises the system about the memory from this address to the end of its area.
fn advise(address: usize, advice: libc::c_int) {
    let begin = address / PAGE * PAGE;
    // SAFETY: the advice about huge pages changes no content, whatever the memory belongs to.
    unsafe {
        libc::madvise(
            begin as *mut c_void,
            AREA_BYTES - begin % AREA_BYTES,
            advice,
        )
    };
}
