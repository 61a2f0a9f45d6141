//! Fills new segments of the log with zeros, as PostgreSQL does with its WAL.
//!
//! A file system marks allocated blocks as unwritten, so the first write to each of them must also
//! sync the file's metadata. That doubles the time of a small commit. But large commits are limited
//! by the disk's throughput, and the zeros would halve that.

use std::fs::OpenOptions;
use std::io::{self, Read as _};
use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::paced::{self, WriteOut};

/// Segments that follow each other faster stay as they are. So do the first ones after a start.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

/// Call this for each new segment, before raft writes to it.
pub(crate) fn prepare(path: &Path, bytes: usize, write_out: WriteOut) {
    static PREVIOUS: Mutex<Option<Instant>> = Mutex::new(None);
    let is_slow = PREVIOUS
        .lock()
        .is_some_and(|it| it.elapsed() >= MIN_INTERVAL);
    if is_slow && let Err(reason) = fill(path, bytes, write_out) {
        // The file still reads as zeros.
        tracing::debug!("fill {} with zeros: {reason}", path.display());
    }
    *PREVIOUS.lock() = Some(Instant::now());
}

pub(crate) fn fill(path: &Path, bytes: usize, write_out: WriteOut) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let mut out = paced::writer(&file, write_out);
    io::copy(&mut io::repeat(0).take(bytes as u64), &mut out)?;
    out.into_inner()?;
    // Raft's direct writes cannot be asynchronous while the cache has pages of the file.
    write_out(&file)?;
    file.sync_data()
}
