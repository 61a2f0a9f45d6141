//! Fills new segments of the log with zeros, as PostgreSQL does with its WAL.
//!
//! A file system marks allocated blocks as unwritten, so the first write to each of them must also
//! sync the file's metadata. That adds about half to the time of a small write.
//!
//! The zeros give way when the log grows fast. They would halve the disk's throughput, and appends
//! would wait for their segments.

use std::fs::OpenOptions;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::snapshot_file::{PIECE_BYTES, WriteOut};

/// Segments that follow each other faster stay as they are. So do the first ones after a start.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

/// Libdqlite passes nothing of its caller to the thread that creates segments, so these are global.
static APPENDED_BYTES: AtomicU64 = AtomicU64::new(0);
/// When the last segment was created, and the appended bytes at that time.
static PREVIOUS: Mutex<Option<(Instant, u64)>> = Mutex::new(None);

/// Call this before libdqlite gets entries.
pub(crate) fn record_append(bytes: u64) {
    APPENDED_BYTES.fetch_add(bytes, Ordering::Relaxed);
}

/// Call this for each new segment, before raft writes to it.
pub(crate) fn prepare(path: &Path, bytes: usize, write_out: WriteOut) {
    let appended = || APPENDED_BYTES.load(Ordering::Relaxed);
    let (previous, before, size) = (*PREVIOUS.lock(), appended(), bytes as u64);
    // More than a segment with some slack means an entry that is larger than one.
    let is_slow = |(at, then): (Instant, u64)| {
        at.elapsed() >= MIN_INTERVAL && before.saturating_sub(then) <= size + size / 4
    };
    let is_wanted = || appended() - before < size / 2;
    if let Some((_, then)) = previous.filter(|it| is_slow(*it))
        && let Err(reason) = fill(
            path,
            expected_use(before - then, bytes),
            write_out,
            is_wanted,
        )
    {
        // The file still reads as zeros.
        tracing::debug!("fill {} with zeros: {reason}", path.display());
    }
    *PREVIOUS.lock() = Some((Instant::now(), appended()));
}

/// Each snapshot ends a segment, so small entries never reach its second half.
fn expected_use(last_use: u64, bytes: usize) -> usize {
    usize::try_from(last_use).map_or(bytes, |it| it.next_multiple_of(PIECE_BYTES).min(bytes))
}

/// Waits for the disk after each piece, so that a commit finds at most one in front of it. That
/// also empties the cache, without which raft's direct writes could not be asynchronous.
pub(crate) fn fill(
    path: &Path,
    bytes: usize,
    write_out: WriteOut,
    is_wanted: impl Fn() -> bool,
) -> io::Result<()> {
    let (mut file, zeros) = (
        OpenOptions::new().write(true).open(path)?,
        vec![0; PIECE_BYTES],
    );
    for start in (0..bytes).step_by(PIECE_BYTES) {
        if !is_wanted() {
            return Ok(());
        }
        file.write_all(&zeros[..PIECE_BYTES.min(bytes - start)])?;
        write_out(&file)?;
    }
    file.sync_data()
}
