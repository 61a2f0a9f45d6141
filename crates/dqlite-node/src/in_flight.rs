//! Records the running requests in a file in memory that outlives this process. After a crash the
//! supervisor reads them; see `dqlite_proto::suspects`.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::fs::FileExt as _;

use dqlite_proto::encoding::WORD;
use dqlite_proto::suspects::{BYTES, HEADER_WORDS, MAGIC, Note, SLOT_WORDS, SLOTS, UNLISTED_WORD};
use parking_lot::Mutex;
// A system call of its own: glibc has the function only from 2.27 on.
use rustix::fs::{MemfdFlags, memfd_create};

/// The running requests of all sessions.
#[derive(Debug)]
pub struct InFlight {
    file: File,
    slots: Mutex<Slots>,
}

#[derive(Debug)]
struct Slots {
    free: Vec<usize>,
    begun: u64,
    /// Requests for which there was no slot.
    unlisted: u64,
}

/// A request is recorded while this exists.
#[derive(Debug)]
pub(crate) struct Recorded<'a> {
    all: &'a InFlight,
    slot: Option<usize>,
}

impl InFlight {
    /// Creates an empty record.
    pub fn new() -> io::Result<Self> {
        let file = File::from(memfd_create(c"dqlite-in-flight", MemfdFlags::CLOEXEC)?);
        file.set_len(BYTES as u64)?;
        file.write_all_at(&MAGIC.to_le_bytes(), 0)?;
        let slots = Slots {
            free: (0..SLOTS).rev().collect(),
            begun: 0,
            unlisted: 0,
        };
        Ok(Self {
            file,
            slots: Mutex::new(slots),
        })
    }

    /// The descriptor through which a supervisor reads the records after this process has ended.
    pub fn descriptor(&self) -> RawFd {
        self.file.as_raw_fd()
    }

    pub(crate) fn record(&self, note: &Note) -> Recorded<'_> {
        let mut slots = self.slots.lock();
        slots.begun += 1;
        let (slot, order) = (slots.free.pop(), slots.begun);
        if let Some(slot) = slot {
            drop(slots);
            self.write(HEADER_WORDS + slot * SLOT_WORDS, note.words(order));
        } else {
            slots.unlisted += 1;
            self.write(UNLISTED_WORD, [slots.unlisted]);
        }
        Recorded { all: self, slot }
    }

    fn write<const N: usize>(&self, first: usize, words: [u64; N]) {
        let bytes = words.map(u64::to_le_bytes);
        // Without it, a crash report lists fewer statements.
        let _ = self
            .file
            .write_all_at(bytes.as_flattened(), (first * WORD) as u64);
    }
}

impl Drop for Recorded<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.all.write(HEADER_WORDS + slot * SLOT_WORDS, [0]);
            self.all.slots.lock().free.push(slot);
        } else {
            let mut slots = self.all.slots.lock();
            slots.unlisted -= 1;
            self.all.write(UNLISTED_WORD, [slots.unlisted]);
        }
    }
}

#[cfg(test)]
mod tests {
    use dqlite_proto::{RequestKind, suspects};

    use super::*;

    #[test]
    fn requests_are_listed_while_they_run_and_counted_when_all_slots_are_taken() {
        let all = InFlight::new().unwrap();
        let read = || {
            let bytes = std::fs::read(format!("/proc/self/fd/{}", all.descriptor())).unwrap();
            let record = suspects::read(&bytes);
            (record.listed.len(), record.unlisted)
        };
        let note = Note::new(RequestKind::EXEC_SQL, b"DELETE FROM t");
        let mut running: Vec<_> = (0..SLOTS + 2).map(|_| all.record(&note)).collect();
        assert_eq!(read(), (SLOTS, 2));
        running.truncate(1);
        assert_eq!(read(), (1, 0));
    }
}
