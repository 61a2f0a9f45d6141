//! Records the running requests in a file in memory that outlives this process. After a crash the
//! supervisor reads them; see `dqlite_proto::in_flight_record`.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, RawFd};
use std::sync::Arc;

use dqlite_proto::encoding::WORD;
use dqlite_proto::in_flight_record::{
    BYTES, HEADER_WORDS, MAGIC, Note, SLOT_WORDS, SLOTS, UNLISTED_WORD,
};
use parking_lot::Mutex;
// A system call of its own: glibc has the function only from 2.27 on.
use rustix::fs::{MemfdFlags, memfd_create};
use vm_memory::{Bytes as _, FileOffset, MmapRegion, VolatileMemory as _};

/// The running requests of all sessions.
#[derive(Debug)]
pub struct InFlight {
    file: Arc<File>,
    /// The file. A system call for each statement would make all sessions take turns.
    memory: MmapRegion,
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
        let file = Arc::new(File::from(memfd_create(
            c"dqlite-in-flight",
            MemfdFlags::CLOEXEC,
        )?));
        file.set_len(BYTES as u64)?;
        let start = FileOffset::from_arc(Arc::clone(&file), 0);
        let memory = MmapRegion::from_file(start, BYTES).map_err(io::Error::other)?;
        let slots = Slots {
            free: (0..SLOTS).rev().collect(),
            begun: 0,
            unlisted: 0,
        };
        let all = Self {
            file,
            memory,
            slots: Mutex::new(slots),
        };
        all.write(0, [MAGIC]);
        Ok(all)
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
        let written = self
            .memory
            .as_volatile_slice()
            .write_slice(bytes.as_flattened(), first * WORD);
        written.expect("the file has room for all slots");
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
    use dqlite_proto::{RequestKind, in_flight_record};

    use super::*;

    #[test]
    fn requests_are_listed_while_they_run_and_counted_when_all_slots_are_taken() {
        let all = InFlight::new().unwrap();
        let read = || {
            let bytes = std::fs::read(format!("/proc/self/fd/{}", all.descriptor())).unwrap();
            let record = in_flight_record::read(&bytes);
            (record.listed.len(), record.unlisted)
        };
        let note = Note::new(RequestKind::EXEC_SQL, b"DELETE FROM t");
        let mut running: Vec<_> = (0..SLOTS + 2).map(|_| all.record(&note)).collect();
        assert_eq!(read(), (SLOTS, 2));
        running.truncate(1);
        assert_eq!(read(), (1, 0));
    }
}
