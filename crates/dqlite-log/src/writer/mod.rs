//! Appends to the log, and truncates it. Each call returns when its change is durable.
//!
//! After a crash within any call, the files hold a log without a gap. That log has every entry that
//! was stored before the call and that the call does not remove.
//!
//! A segment has three names in its life:
//!
//! ```text
//! tmp-segment-3   a spare: allocated and synced, with the format and no entry
//! open-05         takes batches, from entry 5 on; each is one write and one sync
//! 5-9             closed: cut after its last batch, and never changed again
//! ```

mod spares;

use std::sync::Arc;
use std::{io, mem};

pub use self::spares::{SPARES, Spares};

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
/// sync the file's metadata. A small write into such a block is padded with this many zeros, and
/// the next writes sync only their data.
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
    first_index: u64,
    /// The size of the file, which is durable. No write goes beyond it.
    file_bytes: u64,
    /// The end of the last batch that was synced.
    synced_bytes: u64,
    /// The end of the last padding.
    padded_bytes: u64,
}

impl Writer {
    /// Continues a log that [`Loaded::repair`](crate::Loaded::repair) has left, at this index.
    pub fn new(directory: Arc<dyn Directory>, next_index: u64, segment_bytes: u64) -> Self {
        assert!(next_index > 0, "the log begins with entry 1");
        assert!(
            segment_bytes.is_multiple_of(directory.block_bytes() as u64),
            "a segment of {segment_bytes} bytes ends within a block"
        );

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

    /// Appends entries with one sync. `first_index` is the index of the first one.
    pub fn append(&mut self, first_index: u64, entries: &[Entry<&[u8]>]) -> io::Result<()> {
        // Libdqlite reads the first words of another batch after the last one, and aborts if the
        // file ends within them.
        let needed_bytes = segment::batch_bytes(entries) + BATCH_START_BYTES as u64;
        if !self.has_room(needed_bytes) {
            self.open_next_segment(needed_bytes)?;
        }

        // A broken writer does not know its next index, and has returned an error above.
        assert_eq!(
            first_index, self.next_index,
            "an append does not continue the log"
        );
        let State::Open(open) = &mut self.state else {
            unreachable!("an open segment has room");
        };
        assert!(
            open.synced_bytes + needed_bytes <= open.file_bytes,
            "a batch goes beyond the durable size of its segment"
        );

        if let Err(reason) = open.append(entries) {
            // Any part of the batch may be on the disk, and a second sync would prove nothing. So
            // the segment ends with the last good sync: if entry 8 fails in `open-05`, the segment
            // becomes `5-7`. Otherwise the next entry 8 would follow the rest of the failed one.
            // If closing fails too, the writer is broken. The first error is reported.
            let _ = self.close_segment();
            return Err(reason);
        }

        self.next_index += entries.len() as u64;
        Ok(())
    }

    /// Appends entries whose failure would stop raft. On a full disk, they get the space of the
    /// spare segments and of the reserve file.
    pub fn append_with_reserve(
        &mut self,
        first_index: u64,
        entries: &[Entry<&[u8]>],
    ) -> io::Result<()> {
        let spares = Arc::clone(&self.spares);
        spares.yield_space_to(|| self.append(first_index, entries))
    }

    /// Closes the open segment.
    ///
    /// Call this before a snapshot is written, for the sake of libdqlite's loader. That loader
    /// ignores the index in the name of an open segment. If no closed segment is left beside
    /// `open-05` and a snapshot up to entry 8, it takes entry 5 for entry 9.
    pub fn close_segment(&mut self) -> io::Result<()> {
        self.change_files(|directory| directory.sync())
    }

    /// Removes the entries from this index on.
    pub fn truncate(&mut self, index: u64) -> io::Result<()> {
        assert!(index > 0, "the log begins with entry 1");

        let spares = Arc::clone(&self.spares);
        let removed = self.change_files(|directory| {
            // The entries that stay in the last segment are copied, which needs space.
            spares.yield_space_to(|| remove_entries(directory, index))
        });
        if let Err(reason) = removed {
            let action = format_args!("truncate the log at entry {index}");
            return Err(context(action, &reason));
        }

        self.next_index = self.next_index.min(index);
        Ok(())
    }

    /// Replaces the log by the leader's snapshot up to entry `last`, which `write_snapshot` writes.
    /// On a full disk, that function gets a second attempt.
    pub fn install(
        &mut self,
        last: u64,
        write_snapshot: impl FnMut() -> io::Result<()>,
    ) -> io::Result<()> {
        let spares = Arc::clone(&self.spares);
        self.change_files(|directory| {
            // The entries from `last` on contradict the snapshot, so they were never committed.
            // They go first, because a loader could take them for the log after the snapshot. The
            // snapshot ends with entry 9 of term 2, and the log has `5-9` of term 1 and `10-12` of
            // term 3. After a crash, `10-12` would continue the snapshot by its indexes and terms.
            spares.yield_space_to(|| remove_entries(directory, last))?;

            // The earlier entries may be committed, so they stay until the snapshot is durable.
            // The spare segments may have taken the room since the snapshot has arrived. New ones
            // get the space of the old log.
            spares.yield_space_to(write_snapshot)?;

            // The snapshot covers the remaining segments, so a crash may keep any of them.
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
        // The segment is closed even if a spare stays. The first error is reported.
        let removed = self.spares.remove_all();
        let closed = self.close_segment();
        removed.and(closed)
    }

    /// Returns true if a segment is open, and takes this many more bytes.
    fn has_room(&self, needed_bytes: u64) -> bool {
        match &self.state {
            // The limit is at most the usual size. So a segment that has grown for one batch takes
            // no other, and a snapshot can free it.
            State::Open(open) => {
                let limit = open.file_bytes.min(self.spares.segment_bytes);
                open.synced_bytes + needed_bytes <= limit
            }
            State::Closed | State::Broken => false,
        }
    }

    /// Closes the open segment, and opens one that takes this many bytes after its format.
    fn open_next_segment(&mut self, needed_bytes: u64) -> io::Result<()> {
        // The spare comes first, because this is the step that fails on a full disk. The log has
        // not changed yet, so the writer stays usable.
        let spare = self.spares.take(WORD as u64 + needed_bytes)?;

        // The name is durable before the first batch is written, because an append syncs only the
        // file. Otherwise a crash could leave acknowledged entries in `tmp-segment-3`, which the
        // next start removes.
        let first_index = self.next_index;
        self.change_files(|directory| {
            directory.rename(&spare.name, &SegmentName::Open(first_index).to_string())?;
            directory.sync()
        })?;

        let buffer = match self.take_buffer() {
            Ok(buffer) => buffer,
            Err(reason) => {
                // The directory has an open segment now, which `State::Closed` would deny.
                self.state = State::Broken;
                return Err(reason);
            }
        };

        // The file has its format already. The buffer needs it too, because the first batch writes
        // the first block again.
        let mut output = BlockWriter::new(spare.file, buffer);
        segment::write_format(&mut output)?;

        self.state = State::Open(OpenSegment {
            synced_bytes: output.position(),
            output,
            first_index,
            file_bytes: spare.size,
            padded_bytes: 0,
        });
        Ok(())
    }

    /// The buffer of the last open segment, or a new one for the first.
    fn take_buffer(&mut self) -> io::Result<Buffer> {
        if let Some(buffer) = self.buffer.take() {
            return Ok(buffer);
        }

        let bytes = self.spares.segment_bytes.min(MAX_WRITE_BYTES);
        Buffer::new(&*self.directory, to_usize(bytes))
    }

    /// Closes the open segment and runs `change`, which must sync the directory. An error breaks
    /// the writer.
    fn change_files(
        &mut self,
        change: impl FnOnce(&dyn Directory) -> io::Result<()>,
    ) -> io::Result<()> {
        // The state is `Broken` until the last step has succeeded, so each `?` leaves it so.
        match mem::replace(&mut self.state, State::Broken) {
            State::Broken => {
                return Err(io::Error::other("an earlier write to the log has failed"));
            }
            State::Closed => {}
            State::Open(open) => {
                let buffer = open.close(&*self.directory, self.next_index)?;
                self.buffer = Some(buffer);
            }
        }

        change(&*self.directory)?;

        self.state = State::Closed;
        Ok(())
    }
}

impl OpenSegment {
    /// Writes and syncs one batch. After an error, the caller must close the segment.
    fn append(&mut self, entries: &[Entry<&[u8]>]) -> io::Result<()> {
        // The loader takes a bad batch for damage if another batch follows it.
        assert_eq!(
            self.output.position(),
            self.synced_bytes,
            "a batch follows one that is not synced"
        );

        segment::write_batch(&mut self.output, entries)?;
        let batch_end = self.output.position();

        // See `PADDING_BYTES`. The padding ends with the file, whose size must not change.
        let mut write_end = batch_end;
        let is_small = batch_end - self.synced_bytes < PADDING_BYTES / 2;
        if is_small && batch_end > self.padded_bytes {
            write_end = (batch_end + PADDING_BYTES).min(self.file_bytes);
            self.padded_bytes = write_end;
        }

        self.output.flush_padded(write_end)?;
        self.output.file().sync()?;

        // Closing cuts the segment here, so this moves only after the sync has succeeded.
        self.synced_bytes = batch_end;
        Ok(())
    }

    /// Closes the segment with the entries before `next_index`, and returns its buffer. The caller
    /// syncs the directory.
    fn close(self, directory: &dyn Directory, next_index: u64) -> io::Result<Buffer> {
        let name = SegmentName::Open(self.first_index);
        let entries = self.first_index..next_index;
        assert_eq!(
            entries.is_empty(),
            self.synced_bytes == WORD as u64,
            "{name} has {} synced bytes for the entries {entries:?}",
            self.synced_bytes
        );

        let (file, buffer) = self.output.into_parts();
        match segment::close(directory, name, &*file, entries, self.synced_bytes) {
            Ok(()) => Ok(buffer),
            Err(reason) => Err(context(format_args!("close the segment {name}"), &reason)),
        }
    }
}

/// Removes the entries from `index` on, durably. All segments are closed.
///
/// The newest segment goes first, and each step is synced, so a crash leaves no gap. For the index
/// 7, the directory passes through these states:
///
/// ```text
/// 1-4   5-9   10-12
/// 1-4   5-9
/// 1-4   5-9   5-6     the loader takes the longer segment
/// 1-4         5-6
/// ```
///
/// If `5-9` went before `10-12`, a crash would leave a gap, and the node would not start. If `5-9`
/// went before `5-6` is durable, a crash would lose the entries 5 and 6.
fn remove_entries(directory: &dyn Directory, index: u64) -> io::Result<()> {
    // The caller has just closed the open segment, and the loop may find nothing to sync.
    directory.sync()?;

    for name in names::segments(&directory.list()?).into_iter().rev() {
        let SegmentName::Closed(first, last) = name else {
            continue;
        };
        if last < index {
            continue;
        }

        if first < index {
            let segment = Segment::read(directory, name)?;
            let Some(kept) = segment.entries.get(..to_usize(index - first)) else {
                let what = format!("{name} is damaged at byte {}", segment.valid_bytes);
                return Err(io::Error::other(what));
            };
            segment::create_closed(directory, first, kept)?;
        }

        directory.remove(&name.to_string())?;
        directory.sync()?;
    }
    Ok(())
}
