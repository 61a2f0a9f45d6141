//! Appends to the log, and truncates it. Each call returns when its change is durable.
//!
//! After a crash within any call, the files hold a log without a gap. That log has every entry that
//! was stored before the call and that the call does not remove.

mod spares;

use std::sync::Arc;
use std::{io, mem};

pub use self::spares::Spares;

use self::spares::Spare;
use crate::block_writer::{BlockWriter, Buffer};
use crate::directory::{Directory, context};
use crate::encoding::{WORD, to_usize};
use crate::entry::Entry;
use crate::names::{self, SegmentName};
use crate::segment::{self, BATCH_START_BYTES, Segment};

/// The size of a segment in libdqlite. A larger batch gets a larger segment.
pub const SEGMENT_BYTES: u64 = 8 << 20;
/// A larger batch goes to the disk in several writes, with one sync.
const MAX_WRITE_BYTES: u64 = 4 << 20;
/// A file system marks allocated blocks as unwritten, so the first write to each block must also
/// sync the file's metadata. A small write into such a block is padded with so many zeros, and the
/// next writes sync only their data.
const PADDING_BYTES: u64 = 128 << 10;

/// The writer of a log.
#[derive(Debug)]
pub struct Writer {
    directory: Arc<dyn Directory>,
    spares: Arc<Spares>,
    state: State,
    /// The buffer of the last open segment, for the next one.
    buffer: Option<Buffer>,
    next_index: u64,
}

#[derive(Debug)]
enum State {
    /// All segments are closed.
    Closed,
    Open(OpenSegment),
    /// A failure has left the files in an unknown state. Only the loader can tell it.
    Broken,
}

#[derive(Debug)]
struct OpenSegment {
    output: BlockWriter,
    first: u64,
    size: u64,
    /// The end of the last batch that was synced.
    synced_bytes: u64,
    /// The end of the last padding.
    padded_bytes: u64,
}

impl Writer {
    /// Continues a log that [`Loaded::repair`](crate::Loaded::repair) has left, at this index.
    pub fn new(directory: Arc<dyn Directory>, next_index: u64, segment_bytes: u64) -> Self {
        assert!(next_index > 0 && segment_bytes.is_multiple_of(directory.block_bytes() as u64));
        Self {
            spares: Arc::new(Spares::new(Arc::clone(&directory), segment_bytes)),
            directory,
            state: State::Closed,
            buffer: None,
            next_index,
        }
    }

    /// The spare segments.
    pub const fn spares(&self) -> &Arc<Spares> {
        &self.spares
    }

    /// Returns true if an error has left the log in an unknown state. All calls fail from then on.
    /// After any other error, the log is as it was before the call.
    pub const fn is_broken(&self) -> bool {
        matches!(self.state, State::Broken)
    }

    /// Appends entries with one sync. `first` is the index of the first one.
    pub fn append(&mut self, first: u64, entries: &[Entry<&[u8]>]) -> io::Result<()> {
        self.make_room(segment::batch_bytes(entries))?;
        assert_eq!(
            first, self.next_index,
            "an append does not continue the log"
        );
        let State::Open(open) = &mut self.state else {
            unreachable!("an open segment has room");
        };
        if let Err(reason) = open.append(entries) {
            // Any part of the batch may be on the disk, and a second sync would prove nothing. So
            // the segment ends with the last good sync. The first error is reported.
            let _ = self.close_segment();
            return Err(reason);
        }
        self.next_index += entries.len() as u64;
        Ok(())
    }

    /// Closes the open segment. Call this before a snapshot is written: libdqlite counts an open
    /// segment from the newest snapshot on if no closed segment is left.
    pub fn close_segment(&mut self) -> io::Result<()> {
        self.change_files(|directory| directory.sync())
    }

    /// Removes the entries from this index on.
    pub fn truncate(&mut self, index: u64) -> io::Result<()> {
        self.change_files(|directory| remove_entries(directory, index))
            .map_err(|it| context(format_args!("truncate the log at entry {index}"), &it))?;
        self.next_index = self.next_index.min(index);
        Ok(())
    }

    /// Replaces the log by the leader's snapshot up to entry `last`, which `write_snapshot` writes.
    pub fn install(
        &mut self,
        last: u64,
        write_snapshot: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        self.change_files(|directory| {
            // The entries from `last` on contradict the snapshot, so they were never committed.
            // They go first, because a loader could take them for the log behind the snapshot.
            remove_entries(directory, last)?;
            write_snapshot()?;
            for name in names::segments(&directory.list()?) {
                directory.remove(&name.to_string())?;
            }
            directory.sync()
        })?;
        self.next_index = last + 1;
        Ok(())
    }

    /// Closes the open segment, and removes the spare ones.
    pub fn close(mut self) -> io::Result<()> {
        self.spares.remove_all().and(self.close_segment())
    }

    /// Opens the next segment unless the open one has room for a batch of this size.
    fn make_room(&mut self, batch_bytes: u64) -> io::Result<()> {
        let limit = self.spares.segment_bytes;
        // Libdqlite aborts on an open segment that ends within the first words of another batch.
        let needed = batch_bytes + BATCH_START_BYTES as u64;
        // A segment that has grown for one batch takes no other, so a snapshot can free it.
        if matches!(&self.state, State::Open(open) if open.synced_bytes + needed <= limit) {
            return Ok(());
        }
        let Spare { name, file, size } = self.spares.take(WORD as u64 + needed)?;
        let first = self.next_index;
        self.change_files(|directory| {
            directory.rename(&name, &SegmentName::Open(first).to_string())?;
            directory.sync()
        })?;
        let buffer = match self.buffer.take() {
            Some(buffer) => buffer,
            None => Buffer::new(&*self.directory, to_usize(limit.min(MAX_WRITE_BYTES)))
                .inspect_err(|_| self.state = State::Broken)?,
        };
        let mut output = BlockWriter::new(file, buffer);
        segment::write_format(&mut output)?;
        let synced_bytes = output.position();
        self.state = State::Open(OpenSegment {
            output,
            first,
            size,
            synced_bytes,
            padded_bytes: 0,
        });
        Ok(())
    }

    /// Closes the open segment and runs `change`, which must sync the directory. An error breaks
    /// the writer.
    fn change_files(
        &mut self,
        change: impl FnOnce(&dyn Directory) -> io::Result<()>,
    ) -> io::Result<()> {
        match mem::replace(&mut self.state, State::Broken) {
            State::Broken => {
                return Err(io::Error::other("an earlier write to the log has failed"));
            }
            State::Closed => {}
            State::Open(OpenSegment {
                output,
                first,
                synced_bytes,
                ..
            }) => {
                let (name, entries) = (SegmentName::Open(first), first..self.next_index);
                segment::close(&*self.directory, name, output.file(), entries, synced_bytes)
                    .map_err(|it| context(format_args!("close the segment {name}"), &it))?;
                self.buffer = Some(output.into_parts().1);
            }
        }
        change(&*self.directory)?;
        self.state = State::Closed;
        Ok(())
    }
}

impl OpenSegment {
    fn append(&mut self, entries: &[Entry<&[u8]>]) -> io::Result<()> {
        segment::write_batch(&mut self.output, entries)?;
        let mut end = self.output.position();
        if end > self.padded_bytes && end - self.synced_bytes < PADDING_BYTES / 2 {
            end = (end + PADDING_BYTES).min(self.size);
            self.padded_bytes = end;
        }
        self.output.flush_padded(end)?;
        self.output.file().sync()?;
        self.synced_bytes = self.output.position();
        Ok(())
    }
}

/// Removes the newest segment first, and syncs each step, so a crash leaves no gap.
fn remove_entries(directory: &dyn Directory, index: u64) -> io::Result<()> {
    directory.sync()?;
    for name in names::segments(&directory.list()?).into_iter().rev() {
        if let SegmentName::Closed(first, last) = name
            && last >= index
        {
            if first < index {
                let Segment { entries, bytes, .. } = Segment::read(directory, name)?;
                let damaged = || io::Error::other(format!("{name} is damaged at byte {bytes}"));
                let kept = entries.get(..to_usize(index - first)).ok_or_else(damaged)?;
                segment::create_closed(directory, first, kept)?;
            }
            directory.remove(&name.to_string())?;
            directory.sync()?;
        }
    }
    Ok(())
}
