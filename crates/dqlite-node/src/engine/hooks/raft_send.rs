//! `uv_write`: sends a large raft message once, and not again with every heartbeat.
//!
//! As long as a leader does not know what a follower has, it sends all missing entries with every
//! heartbeat, until the first answer. With a transaction of 64 MB that is 2 GB a second. The
//! copies fill the connection, and the follower gets nothing else for minutes: no new entries, no
//! heartbeats, no promotion. So a copy is replaced by an empty write while the first one is on its
//! way, and for the time that the follower needs to store it. Raft expects that messages are lost;
//! it sends another copy at the next heartbeat.

use std::collections::HashMap;
use std::ffi::{c_char, c_int, c_uint, c_void};
use std::os::fd::BorrowedFd;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use libdqlite_sys::Library;
use nix::sys::stat::fstat;

use crate::engine::follower_progress;
use crate::engine::raft_clock::process_time;

/// Copies of smaller messages do no harm.
const LARGE: usize = 1 << 20;
/// The least time that a follower gets to store the entries and to answer.
const MIN_ANSWER_TIME: Duration = Duration::from_secs(1);
/// It gets this many times as long as the transmission took.
const ANSWER_FACTOR: u32 = 4;
/// The state of connections that sent nothing large for so long is forgotten.
const MAX_AGE: Duration = Duration::from_mins(5);
/// Type of the raft message with log entries.
const APPEND_ENTRIES: u64 = 1;
/// Type, size, term, index and term of the previous entry, commit index, number of entries.
const HEADER_WORDS: usize = 7;

const UV_EINVAL: c_int = -22;

/// A buffer of libuv.
#[repr(C)]
pub struct Buffer {
    base: *mut c_char,
    bytes: usize,
}

impl Buffer {
    /// A buffer that libuv only reads.
    pub(super) const fn of(content: &[u8]) -> Self {
        Self {
            base: content.as_ptr().cast_mut().cast(),
            bytes: content.len(),
        }
    }

    /// # Safety
    /// The buffer is valid.
    pub(super) const unsafe fn content(&self) -> &[u8] {
        if self.bytes == 0 {
            return &[];
        }
        // SAFETY: as promised by the caller.
        unsafe { std::slice::from_raw_parts(self.base.cast(), self.bytes) }
    }
}

type Write = unsafe extern "C" fn(
    *mut c_void,
    *mut c_void,
    *const Buffer,
    c_uint,
    Option<WriteCallback>,
) -> c_int;
/// Called by libuv when the data are sent.
pub type WriteCallback = unsafe extern "C" fn(*mut c_void, c_int);

#[derive(Clone, Copy)]
struct UvFunctions {
    write: Write,
    queued_bytes: unsafe extern "C" fn(*const c_void) -> usize,
    descriptor: unsafe extern "C" fn(*const c_void, *mut c_int) -> c_int,
}

static REAL: OnceLock<UvFunctions> = OnceLock::new();
static SENT: Mutex<Option<HashMap<u64, SentEntries>>> = Mutex::new(None);

/// Looks up libuv's functions in the loaded engine. Without them every message is sent.
pub(super) fn install(library: &Library) {
    let address = |name| library.resolve(name);
    if let (Some(write), Some(queued_bytes), Some(descriptor)) = (
        address("uv_write"),
        address("uv_stream_get_write_queue_size"),
        address("uv_fileno"),
    ) {
        // SAFETY: addresses of documented functions of libuv with these signatures. The library is
        // never closed.
        let real = unsafe {
            UvFunctions {
                write: std::mem::transmute::<usize, Write>(write),
                queued_bytes: std::mem::transmute::<
                    usize,
                    unsafe extern "C" fn(*const c_void) -> usize,
                >(queued_bytes),
                descriptor: std::mem::transmute::<
                    usize,
                    unsafe extern "C" fn(*const c_void, *mut c_int) -> c_int,
                >(descriptor),
            }
        };
        REAL.get_or_init(|| real);
    }
}

/// Sends buffers, unless they are a copy of a large raft message that is on its way.
///
/// # Safety
/// The same as for libuv.
pub unsafe fn uv_write(
    request: *mut c_void,
    stream: *mut c_void,
    buffers: *const Buffer,
    count: c_uint,
    callback: Option<WriteCallback>,
) -> c_int {
    let Some(real) = REAL.get() else {
        return UV_EINVAL;
    };
    // SAFETY: the caller's arguments: a connected stream, and `count` buffers. Only the loop
    // thread may write to a stream.
    unsafe {
        let entries = append_entries(buffers, count);
        if entries.is_some() {
            follower_progress::inspect();
        }
        if let Some((message, LARGE..)) = entries
            && let Some(connection) = connection(real, stream)
            && !should_send(connection, message, (real.queued_bytes)(stream) > 0)
        {
            let nothing = Buffer {
                base: (*buffers).base,
                bytes: 0,
            };
            // libuv copies the buffer's address and size.
            return (real.write)(request, stream, &raw const nothing, 1, callback);
        }
        (real.write)(request, stream, buffers, count, callback)
    }
}

/// Identifies the entries of a message: the leader's term and the entry before the first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FirstEntry {
    term: u64,
    previous: u64,
}

/// The first entry and the size of all entries, if the buffers are entries or a heartbeat.
///
/// # Safety
/// `buffers` are `count` valid buffers.
unsafe fn append_entries(buffers: *const Buffer, count: c_uint) -> Option<(FirstEntry, usize)> {
    // Raft sends a header, and one buffer for each entry. A reply to a client that begins with the
    // same word is shorter.
    let entries = usize::try_from(count).ok()?.checked_sub(1)?;
    if buffers.is_null() {
        return None;
    }
    // SAFETY: as promised by the caller.
    let buffers = unsafe { std::slice::from_raw_parts(buffers, entries + 1) };
    let (header, payload) = buffers.split_first()?;
    let bytes: usize = payload.iter().map(|entry| entry.bytes).sum();
    if header.base.is_null() || header.bytes < HEADER_WORDS * 8 {
        return None;
    }
    // SAFETY: the buffer has at least that many bytes.
    let words = unsafe { header.base.cast::<[[u8; 8]; HEADER_WORDS]>().read() };
    Some((first_entry(words, header.bytes, entries)?, bytes))
}

/// Reads the header of a message; `None` if it is of another type.
fn first_entry(words: [[u8; 8]; HEADER_WORDS], bytes: usize, entries: usize) -> Option<FirstEntry> {
    let [kind, size, term, previous, _, _, count] = words.map(u64::from_le_bytes);
    let is_whole = size.checked_add(16) == u64::try_from(bytes).ok()
        && u64::try_from(entries).is_ok_and(|entries| entries == count);
    (kind == APPEND_ENTRIES && is_whole).then_some(FirstEntry { term, previous })
}

/// The number of the socket, which no other connection ever has.
///
/// # Safety
/// `stream` is an open stream.
unsafe fn connection(real: &UvFunctions, stream: *const c_void) -> Option<u64> {
    let mut descriptor = -1;
    // SAFETY: as promised by the caller; an open stream has a descriptor.
    let status = unsafe {
        if (real.descriptor)(stream, &raw mut descriptor) != 0 || descriptor < 0 {
            return None;
        }
        fstat(BorrowedFd::borrow_raw(descriptor))
    };
    status.ok().map(|status| status.st_ino)
}

fn should_send(connection: u64, message: FirstEntry, is_sending: bool) -> bool {
    let now = process_time();
    let mut sent = SENT.lock().unwrap_or_else(PoisonError::into_inner);
    let sent = sent.get_or_insert_default();
    sent.retain(|_, entries| now.saturating_sub(entries.queued) < MAX_AGE);
    let is_copy = sent
        .get_mut(&connection)
        .is_some_and(|entries| entries.covers(message, is_sending, now));
    if !is_copy {
        sent.insert(connection, SentEntries::new(message, now));
    }
    !is_copy
}

/// The last large message of a connection.
#[derive(Clone, Copy, Debug)]
struct SentEntries {
    message: FirstEntry,
    queued: Duration,
    /// When the system had taken all of it.
    written: Option<Duration>,
}

impl SentEntries {
    const fn new(message: FirstEntry, now: Duration) -> Self {
        Self {
            message,
            queued: now,
            written: None,
        }
    }

    /// Returns true if `message` begins with the same entries, and the follower may still answer.
    fn covers(&mut self, message: FirstEntry, is_sending: bool, now: Duration) -> bool {
        if self.message != message {
            return false;
        }
        if is_sending {
            return true;
        }
        let written = *self.written.get_or_insert(now);
        let took = written.saturating_sub(self.queued);
        now.saturating_sub(written) < MIN_ANSWER_TIME.max(took * ANSWER_FACTOR)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: FirstEntry = FirstEntry {
        term: 2,
        previous: 135,
    };

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn words(words: [u64; HEADER_WORDS]) -> [[u8; 8]; HEADER_WORDS] {
        words.map(u64::to_le_bytes)
    }

    #[test]
    fn only_messages_with_entries_are_recognised() {
        let bytes = HEADER_WORDS * 8 + 16;
        let append = [1, bytes as u64 - 16, 2, 135, 1, 130, 1];
        assert_eq!(first_entry(words(append), bytes, 1), Some(MESSAGE));
        assert_eq!(first_entry(words(append), bytes, 2), None);
        assert_eq!(first_entry(words(append), bytes + 8, 1), None);
        let mut snapshot = append;
        snapshot[0] = 5;
        assert_eq!(first_entry(words(snapshot), bytes, 1), None);
    }

    #[test]
    fn copy_waits_until_the_follower_could_answer() {
        let mut sent = SentEntries::new(MESSAGE, ms(0));
        assert!(sent.covers(MESSAGE, true, ms(30)));
        assert!(sent.covers(MESSAGE, true, ms(500)));
        assert!(sent.covers(MESSAGE, false, ms(600)));
        assert!(sent.covers(MESSAGE, false, ms(600 + 2399)));
        assert!(!sent.covers(MESSAGE, false, ms(600 + 2400)));
    }

    #[test]
    fn other_entries_are_sent_at_once() {
        let mut sent = SentEntries::new(MESSAGE, ms(0));
        let next = FirstEntry {
            previous: 136,
            ..MESSAGE
        };
        assert!(!sent.covers(next, true, ms(30)));
        let new_term = FirstEntry { term: 3, ..MESSAGE };
        assert!(!sent.covers(new_term, true, ms(30)));
    }
}
