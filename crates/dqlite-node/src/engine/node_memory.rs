//! Finds settings in the memory of an engine's node, whose structure is not public.

use std::ffi::c_void;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering};

use libdqlite_sys::{Library, Node};

/// Finds two numbers in the memory of a node that `set` changes: only their place shows first the
/// one pair of `samples`, and then the other. `set` gets the number of the sample, and returns
/// false if the engine does not accept it.
///
/// # Safety
/// `node` was created and not started.
pub(super) unsafe fn find_pair(
    library: &Library,
    node: *mut Node,
    samples: [[u32; 2]; 2],
    set: impl Fn(usize) -> bool,
) -> Option<NonNull<[AtomicU32; 2]>> {
    let size = library.resolve("sqlite3_msize")?;
    // SAFETY: the documented signature. SQLite allocated the node.
    let bytes = unsafe {
        std::mem::transmute::<usize, unsafe extern "C" fn(*mut c_void) -> u64>(size)(node.cast())
    };
    let numbers = usize::try_from(bytes).unwrap_or(0) / size_of::<u32>();
    let mut places: Vec<NonNull<[AtomicU32; 2]>> = (0..numbers.saturating_sub(1))
        .map(|first| node.wrapping_byte_add(first * size_of::<u32>()))
        .filter_map(|pair| NonNull::new(pair.cast()))
        .collect();
    for (number, sample) in samples.iter().enumerate() {
        if !set(number) {
            return None;
        }
        places.retain(|place| {
            // SAFETY: aligned and within the node. The C compiler may have left any value there.
            let numbers = unsafe { place.as_ref() };
            numbers
                .each_ref()
                .map(|number| number.load(Ordering::Relaxed))
                == *sample
        });
    }
    match places[..] {
        [place] => Some(place),
        _ => None,
    }
}
