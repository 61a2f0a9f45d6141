//! Empty segments that are prepared in advance. They also reserve space for the log on a full disk.

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::mem;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::block_writer::{BlockWriter, Buffer};
use crate::directory::{Directory, File, is_lack_of_space};
use crate::encoding::WORD;
use crate::names::{RESERVE, SPARE_PREFIX};
use crate::segment;

/// The number of segments that are kept ready.
pub const SPARES: usize = 2;
/// On a full disk, a segment has only this part of the usual size.
const SMALL_PARTS: u64 = 32;

/// The spare segments of a [`Writer`](super::Writer). Another thread can prepare them.
#[derive(Debug)]
pub struct Spares {
    directory: Arc<dyn Directory>,
    pub(super) segment_bytes: u64,
    /// Never locked during I/O, so the writer does not wait for the thread that prepares.
    pool: Mutex<Pool>,
}

#[derive(Debug, Default)]
struct Pool {
    ready: VecDeque<Spare>,
    /// The number in the name of the newest spare.
    created: u64,
    /// The writer has taken a segment since the last refill.
    is_requested: bool,
}

/// A durable file with the format of a segment and zeros after it.
#[derive(Debug)]
pub(super) struct Spare {
    pub(super) name: String,
    pub(super) file: Box<dyn File>,
    pub(super) size: u64,
}

impl Spares {
    pub(super) fn new(directory: Arc<dyn Directory>, segment_bytes: u64) -> Self {
        Self {
            directory,
            segment_bytes,
            pool: Mutex::default(),
        }
    }

    /// Returns true if [`prepare`](Self::prepare) has work.
    pub fn are_requested(&self) -> bool {
        self.pool.lock().is_requested
    }

    /// Replaces the segments that were taken. After a failure the writer prepares its next
    /// segment itself, and gets the error then.
    pub fn prepare(&self) {
        let is_requested = mem::take(&mut self.pool.lock().is_requested);
        if !is_requested {
            return;
        }

        if let Err(reason) = self.refill() {
            tracing::debug!("prepare a segment: {reason}");
        }
    }

    /// Returns a segment of at least this size.
    pub(super) fn take(&self, size: u64) -> io::Result<Spare> {
        let size = size.next_multiple_of(self.directory.block_bytes() as u64);

        // A statement of its own releases the lock before `create` takes it.
        let ready = self.pool.lock().ready.pop_front();
        let mut spare = match ready {
            Some(spare) => spare,
            None => self.create_now()?,
        };

        if size > spare.size {
            if let Err(reason) = spare.file.allocate(size) {
                // The reserve must outlast an entry that is too large for the disk. So the spare
                // gives back what the failed call has allocated, and returns to the pool.
                let restored = spare.file.truncate(spare.size);
                self.remove_if_failed(&spare.name, restored)?;
                self.pool.lock().ready.push_front(spare);
                return Err(reason);
            }

            // The size is durable before the batch is written. Otherwise a crash could leave a
            // file of 8 MiB with the beginning of a batch of 20 MiB, which both loaders refuse.
            let synced = spare.file.sync();
            self.remove_if_failed(&spare.name, synced)?;
            spare.size = size;
        }

        self.pool.lock().is_requested = true;
        Ok(spare)
    }

    /// Runs `write`, whose failure would stop raft. If the disk is full, `write` gets the space of
    /// the spare segments, and then that of the node's reserve file.
    pub(super) fn yield_space_to(
        &self,
        mut write: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        let mut written = write();

        if written.as_ref().is_err_and(is_lack_of_space) {
            self.remove_all()?;
            written = write();
        }

        if written.as_ref().is_err_and(is_lack_of_space) && self.remove_reserve().is_ok() {
            written = write();
        }
        written
    }

    /// The node may be extending the file just now, and an open file keeps its space after its
    /// removal. So the file is emptied first.
    fn remove_reserve(&self) -> io::Result<()> {
        // The node may also have removed the file already.
        if let Ok(file) = self.directory.edit(RESERVE) {
            file.truncate(0)?;
        }
        self.directory.remove(RESERVE)
    }

    /// Frees the space of the segments that are ready.
    pub fn remove_all(&self) -> io::Result<()> {
        let ready = mem::take(&mut self.pool.lock().ready);
        for spare in &ready {
            self.directory.remove(&spare.name)?;
        }
        Ok(())
    }

    fn refill(&self) -> io::Result<()> {
        while self.pool.lock().ready.len() < SPARES {
            let spare = self.create(self.segment_bytes)?;
            self.pool.lock().ready.push_back(spare);
        }
        Ok(())
    }

    /// Creates the segment that the writer waits for. A small one will do on a full disk: the entry
    /// that drops a database must fit into any space that is left.
    fn create_now(&self) -> io::Result<Spare> {
        match self.create(self.segment_bytes) {
            Err(reason) if is_lack_of_space(&reason) => {
                let block_bytes = self.directory.block_bytes() as u64;
                self.create((self.segment_bytes / SMALL_PARTS).next_multiple_of(block_bytes))
            }
            created => created,
        }
    }

    /// Creates a spare. Its name need not be durable, because it has no entry.
    fn create(&self, size: u64) -> io::Result<Spare> {
        let name = {
            let mut pool = self.pool.lock();
            pool.created += 1;
            format!("{SPARE_PREFIX}{}", pool.created)
        };

        let empty = self.directory.create(&name)?;
        let file = self.remove_if_failed(&name, self.initialize(empty, size))?;

        Ok(Spare { name, file, size })
    }

    /// Gives an empty file the size and the format of a segment, durably.
    fn initialize(&self, file: Box<dyn File>, size: u64) -> io::Result<Box<dyn File>> {
        file.allocate(size)?;

        // The format is synced before any batch. Otherwise a crash could lose the first sector of
        // the first batch and keep the second. Libdqlite refuses such a file for its format 0.
        let buffer = Buffer::new(&*self.directory, WORD)?;
        let mut output = BlockWriter::new(file, buffer);
        segment::write_format(&mut output)?;
        output.flush()?;
        output.file().sync()?;

        let (file, _buffer) = output.into_parts();
        Ok(file)
    }

    fn remove_if_failed<T>(&self, name: &str, result: io::Result<T>) -> io::Result<T> {
        if result.is_err() {
            // The first error is reported. The next start removes the file in any case.
            let _ = self.directory.remove(name);
        }
        result
    }
}
