//! Empty segments that are prepared in advance. They also reserve space for the log on a full disk.

use std::collections::VecDeque;
use std::io::{self, Write as _};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::block_writer::{BlockWriter, Buffer};
use crate::directory::{Directory, File};
use crate::encoding::WORD;
use crate::names::TEMPORARY_PREFIX;
use crate::segment;

const SPARES: usize = 2;

/// The spare segments of a [`Writer`](super::Writer). Another thread can prepare them.
#[derive(Debug)]
pub struct Spares {
    directory: Arc<dyn Directory>,
    pub(super) segment_bytes: u64,
    pool: Mutex<Pool>,
}

#[derive(Debug, Default)]
struct Pool {
    ready: VecDeque<Spare>,
    created: u64,
    /// The writer has taken a segment since the last refill.
    is_requested: bool,
}

/// A durable file with the format of a segment and zeros behind it.
#[derive(Debug)]
pub(super) struct Spare {
    pub(super) name: String,
    pub(super) file: Box<dyn File>,
    pub(super) size: u64,
}

impl Spares {
    pub(super) fn new(directory: Arc<dyn Directory>, segment_bytes: u64) -> Self {
        let pool = Mutex::default();
        Self {
            directory,
            segment_bytes,
            pool,
        }
    }

    /// Returns true if [`prepare`](Self::prepare) has work.
    pub fn are_requested(&self) -> bool {
        self.pool.lock().is_requested
    }

    /// Replaces the segments that were taken. After a failure the writer prepares its next
    /// segment itself, and gets the error then.
    pub fn prepare(&self) {
        let is_requested = std::mem::take(&mut self.pool.lock().is_requested);
        if is_requested && let Err(reason) = self.refill() {
            tracing::debug!("prepare a segment: {reason}");
        }
    }

    /// Returns a segment of at least this size.
    pub(super) fn take(&self, size: u64) -> io::Result<Spare> {
        let size = size.next_multiple_of(self.directory.block_bytes() as u64);
        let ready = self.pool.lock().ready.pop_front();
        let mut spare = ready.map_or_else(|| self.create(), Ok)?;
        if size > spare.size {
            if let Err(reason) = spare.file.allocate(size) {
                // The reserve must outlast an entry that is too large for the disk.
                self.remove_if_failed(&spare.name, spare.file.truncate(spare.size))?;
                self.pool.lock().ready.push_front(spare);
                return Err(reason);
            }
            // Libdqlite does not load a segment that ends within a torn batch.
            self.remove_if_failed(&spare.name, spare.file.sync())?;
            spare.size = size;
        }
        self.pool.lock().is_requested = true;
        Ok(spare)
    }

    pub(super) fn remove_all(&self) -> io::Result<()> {
        let ready = std::mem::take(&mut self.pool.lock().ready);
        ready
            .iter()
            .try_for_each(|spare| self.directory.remove(&spare.name))
    }

    fn refill(&self) -> io::Result<()> {
        while self.pool.lock().ready.len() < SPARES {
            let spare = self.create()?;
            self.pool.lock().ready.push_back(spare);
        }
        Ok(())
    }

    fn create(&self) -> io::Result<Spare> {
        let name = {
            let mut pool = self.pool.lock();
            pool.created += 1;
            format!("{TEMPORARY_PREFIX}segment-{}", pool.created)
        };
        let (file, size) = (self.directory.create(&name)?, self.segment_bytes);
        let prepared = file.allocate(size).and_then(|()| self.initialize(file));
        let file = self.remove_if_failed(&name, prepared)?;
        Ok(Spare { name, file, size })
    }

    /// The format is synced before any batch, because libdqlite refuses a torn batch without it.
    fn initialize(&self, file: Box<dyn File>) -> io::Result<Box<dyn File>> {
        let mut output = BlockWriter::new(file, Buffer::new(&*self.directory, WORD)?);
        segment::write_format(&mut output)?;
        output.flush()?;
        output.file().sync()?;
        Ok(output.into_parts().0)
    }

    fn remove_if_failed<T>(&self, name: &str, result: io::Result<T>) -> io::Result<T> {
        // The first error is reported. The next start removes the file in any case.
        result.inspect_err(|_| drop(self.directory.remove(name)))
    }
}
