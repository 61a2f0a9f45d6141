//! Limits the size of a transaction when SQLite writes it to the log of a database.
//!
//! The engine sends a transaction as one message to the other nodes, after SQLite has written all
//! its pages. Nodes drop messages that are too large, and the leader repeats them for ever. The
//! gateway counts what clients send, but `INSERT ... SELECT`, `CREATE INDEX` and the like grow
//! inside SQLite. Here the log refuses the page that exceeds the limit. SQLite then rolls the
//! transaction back, as on a full disk, and nothing is sent. It does the same if the node lacks the
//! memory to commit the pages that are written so far.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use std::{ptr, slice};

use libdqlite_sys::sqlite::{FULL, File, LogMethods, MISUSE, OK};

use super::vfs::pages_of;
use crate::engine::local_reads::{DatabasePages, frame_at, page_of};
use crate::memory_budget::{Need, has_room};

/// Maximum size of the pages that a transaction changes.
pub const MAX_TRANSACTION_BYTES: u64 = 400 << 20;
/// The result for a page beyond it: an extended code of `SQLITE_FULL` that SQLite does not use.
pub const TRANSACTION_TOO_LARGE: c_int = FULL | 1 << 8;
/// The result for a page of a transaction that is too large for the free memory.
pub(crate) const TRANSACTION_LACKS_MEMORY: c_int = FULL | 2 << 8;

/// The memory is checked each time the log has grown by so many frames.
const CHECK_FRAMES: u32 = 64;
/// Transactions below this size never lack memory, so that a full node can still delete data.
const SMALL_BYTES: u64 = 1 << 20;
/// *Engine*: a commit copies the pages into a raft entry, into the buffer for the disk, back into
/// the log of the database, and into its main file.
const COPIES: u64 = 4;

static METHOD_PAIR: OnceLock<MethodPair> = OnceLock::new();

thread_local! {
    /// The offset behind the last write of this thread.
    static WRITTEN_TO: Cell<i64> = const { Cell::new(0) };
}

struct MethodPair {
    ours: LogMethods,
    theirs: LogMethods,
}

/// Limits the transactions in this log.
///
/// # Safety
/// `file` was opened by the engine as the log of a database.
pub(super) unsafe fn limit(file: *mut File) {
    // SAFETY: an open file has constant methods of at least version 1.
    unsafe {
        let Some(methods) = (*file).methods.cast::<LogMethods>().as_ref() else {
            return;
        };
        let known = METHOD_PAIR.get_or_init(|| MethodPair {
            ours: LogMethods {
                version: 1,
                write,
                truncate,
                ..*methods
            },
            theirs: *methods,
        });
        if ptr::fn_addr_eq(known.theirs.write, methods.write) {
            (*file).methods = (&raw const known.ours).cast();
        }
    }
}

unsafe extern "C" fn write(
    file: *mut File,
    bytes: *const c_void,
    count: c_int,
    offset: i64,
) -> c_int {
    let Some(MethodPair { theirs, .. }) = METHOD_PAIR.get() else {
        return MISUSE;
    };
    // SQLite rewrites headers after the last frame of a commit, when it is too late to refuse.
    let is_appended = WRITTEN_TO.replace(offset.saturating_add(count.into())) == offset;
    let checks_memory =
        is_appended && frame_at(offset).is_some_and(|frame| frame.is_multiple_of(CHECK_FRAMES));
    let mut committed = 0;
    // SAFETY: SQLite's arguments, and a place for the size. The engine's log has the size of the
    // committed transactions; the pages behind them belong to the current one.
    unsafe {
        if (checks_memory || size_at(offset, 0) > MAX_TRANSACTION_BYTES)
            && (theirs.size)(file, &raw mut committed) == OK
        {
            let written = slice::from_raw_parts(bytes.cast(), count.try_into().unwrap_or(0));
            let has_room = |more| !checks_memory || has_room(more, need(pages_of(file), written));
            if let Some(code) = refusal(size_at(offset, committed), has_room) {
                return code;
            }
        }
        (theirs.write)(file, bytes, count, offset)
    }
}

unsafe extern "C" fn truncate(file: *mut File, size: i64) -> c_int {
    let Some(MethodPair { theirs, .. }) = METHOD_PAIR.get() else {
        return MISUSE;
    };
    // SAFETY: SQLite's arguments.
    unsafe {
        let truncate = || (theirs.truncate)(file, size);
        match pages_of(file) {
            Some(pages) => pages.empty_log(truncate),
            None => truncate(),
        }
    }
}

/// The size of the current transaction up to this offset of the log.
fn size_at(offset: i64, committed: i64) -> u64 {
    u64::try_from(offset.saturating_sub(committed)).unwrap_or(0)
}

/// Tells whether the frame with this header makes the database larger.
fn need(database: Option<&DatabasePages>, header: &[u8]) -> Need {
    let pages = database.map_or(0, DatabasePages::size);
    match header.first_chunk() {
        Some(header) if page_of(*header) > pages => Need::Growth,
        _ => Need::Change,
    }
}

/// The error for a transaction of this size, if it is too large.
fn refusal(size: u64, has_room: impl Fn(u64) -> bool) -> Option<c_int> {
    if size > MAX_TRANSACTION_BYTES {
        return Some(TRANSACTION_TOO_LARGE);
    }
    (size >= SMALL_BYTES && !has_room(size * COPIES)).then_some(TRANSACTION_LACKS_MEMORY)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_current_transaction_counts() {
        const LIMIT: i64 = 400 << 20;
        let refusal = |offset, committed| refusal(size_at(offset, committed), |_| true);
        assert_eq!(refusal(LIMIT, 0), None);
        assert_eq!(refusal(LIMIT + 1, 0), Some(TRANSACTION_TOO_LARGE));
        assert_eq!(refusal(LIMIT + 1, 4096), None);
        assert_eq!(refusal(0, 4096), None);
    }

    #[test]
    fn large_transactions_need_room_for_their_copies() {
        let refusal = |size, room: u64| refusal(size, |bytes| bytes <= room);
        assert_eq!(refusal((1 << 20) - 1, 0), None);
        assert_eq!(refusal(10 << 20, 40 << 20), None);
        assert_eq!(refusal(10 << 20, 39 << 20), Some(TRANSACTION_LACKS_MEMORY));
    }
}
