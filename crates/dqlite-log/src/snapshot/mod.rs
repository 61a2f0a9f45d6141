//! Writes and reads snapshots, and removes the files that they replace.
//!
//! ```text
//! snapshot-T-I-MS.meta   u64 format 1, u64 checksum of the rest, u64 index of the members,
//!                        u64 size of the members, the members
//! ```
//!
//! The description is durable before the data gets its name. So a description without data is an
//! interrupted snapshot, and data without a description is damage.

mod data;
mod pace;
mod read_ahead;
mod removal;

use std::io::{self, Read, Write};

use self::data::Reader;
pub use self::pace::{FullSpeed, Pace, PacedContent, Progress, Stage};
use crate::block_writer::replace_file;
use crate::damage::Damage;
use crate::directory::{Directory, read_start};
use crate::encoding::{FORMAT, WORD, checksum, put_words, take_words, to_usize};
use crate::entry::Position;
use crate::members::{self, Member};
use crate::names::{self, SegmentName, SnapshotName};

/// Libdqlite loads no larger description.
const MAX_META_BYTES: usize = (1 << 20) + 4 * WORD;
/// A smaller file is read faster than a thread starts.
pub(crate) const THREADED_BYTES: u64 = 256 << 10;
/// A smaller snapshot stays until two newer ones are complete.
const LARGE_BYTES: u64 = 256 << 20;

/// The bytes of an entry or of a snapshot.
pub trait Content: Send + Sync {
    /// The number of bytes.
    fn size(&self) -> u64;
    /// Writes all bytes. A snapshot may have to read them from the disk.
    fn write_to(&self, output: &mut dyn Write) -> io::Result<()>;

    /// All bytes in one block.
    fn to_bytes(&self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(to_usize(self.size()));
        self.write_to(&mut bytes)?;
        Ok(bytes)
    }
}

impl Content for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn write_to(&self, output: &mut dyn Write) -> io::Result<()> {
        output.write_all(self)
    }
}

/// Where a snapshot stands in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Description {
    /// The last entry in the snapshot.
    pub last: Position,
    /// The members after that entry.
    pub members: Vec<Member>,
    /// The index of the entry that has set the members.
    pub members_index: u64,
}

/// Turns the content of a snapshot into a state. The flag is true if a checksum covers the content;
/// some stored snapshots, and some of upstream, have none. An error counts as damage, unless
/// it comes from [`disk_failure`].
pub type Decode<'a, T> = &'a (dyn Fn(&mut dyn Read, bool) -> io::Result<T> + Sync);

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct DiskFailure(io::Error);

/// Marks an error of a decoder that does not lie in the snapshot, such as a full disk.
pub fn disk_failure(reason: io::Error) -> io::Error {
    io::Error::new(reason.kind(), DiskFailure(reason))
}

/// Writes a durable snapshot. `write_data` creates the data, usually with [`write_data()`].
pub fn write(
    directory: &dyn Directory,
    description: &Description,
    time_ms: u64,
    write_data: impl FnOnce(SnapshotName) -> io::Result<()>,
) -> io::Result<()> {
    let name = SnapshotName {
        last: description.last,
        time_ms,
    };

    make_room(directory)?;

    // The description comes first. A crash then leaves `snapshot-2-20-MS.meta` alone, which a start
    // removes. In the other order, the loader could not tell the crash from a lost description.
    let mut written = replace_file(directory, &name.meta(), &encode_meta(description));
    if written.is_ok() {
        written = write_data(name);
    }

    if written.is_err() {
        // The first error is reported. The next snapshot or start removes what is left.
        let _ = remove(directory, name);
    }
    written
}

/// Creates the durable data of a snapshot.
pub fn write_data(
    directory: &dyn Directory,
    name: SnapshotName,
    content: &dyn Content,
    compress: bool,
) -> io::Result<()> {
    if compress {
        data::write_frame(directory, name, content)
    } else {
        data::write_plain(directory, name, content)
    }
}

/// The size of the data with compression. This takes as long as the compression itself.
pub fn compressed_bytes(content: &dyn Content) -> io::Result<u64> {
    data::frame_bytes(content)
}

/// Keeps the two newest snapshots, and the segments with entries from `first_kept` on.
pub fn remove_old_files(
    directory: &dyn Directory,
    first_kept: u64,
    pace: &dyn Pace,
) -> io::Result<()> {
    let names = directory.list()?;
    let newest_first = names::snapshots(&names).into_iter().rev();
    let kept: Vec<SnapshotName> = newest_first.take(2).collect();

    // Without a snapshot that has them, the entries before `first_kept` would be lost.
    let is_covered = (kept.first()).is_some_and(|newest| newest.last.index >= first_kept);
    if !is_covered {
        let what = format!("no snapshot has entry {first_kept}");
        return Err(io::Error::other(what));
    }

    // The removals need no order and no sync. If a crash keeps `1-4` and loses `5-9`, or keeps half
    // of an old snapshot, the loader sees that the newest snapshot covers those files.
    let mut old = Vec::new();
    for name in &names {
        let is_old = if let Some(SegmentName::Closed(_, last)) = SegmentName::parse(name) {
            last < first_kept
        } else if let Some(snapshot) = SnapshotName::parse(name) {
            !kept.contains(&snapshot)
        } else {
            false
        };

        if is_old {
            old.push(name);
        }
    }
    removal::remove_all(directory, &old, pace)
}

/// Removes the snapshots and the segments that are only of use if the newest snapshot is damaged.
///
/// No snapshot may be written meanwhile. It could pass for the newest one, and then fail.
pub fn remove_fallback(directory: &dyn Directory) -> io::Result<()> {
    let names = directory.list()?;
    let mut older = names::snapshots(&names);
    let Some(newest) = older.pop_last() else {
        return Ok(());
    };

    // A segment that ends with the snapshot goes too, because one large entry in it could take the
    // room of the next snapshot. The log then begins after the snapshot, as after an installation.
    let mut covered = names::segments(&names);
    covered
        .retain(|name| matches!(name, SegmentName::Closed(_, last) if *last <= newest.last.index));
    if older.is_empty() && covered.is_empty() {
        return Ok(());
    }

    if let Err(damage) = read(directory, newest, &|_, _| Ok(()))? {
        return Err(io::Error::other(damage.to_string()));
    }
    // A process that was killed may have written the newest snapshot without making it durable.
    directory.sync()?;

    for name in older {
        remove(directory, name)?;
    }
    for name in covered {
        directory.remove(&name.to_string())?;
    }
    Ok(())
}

/// Reads and checks a snapshot. The outer error is one of the disk.
pub fn read<T>(
    directory: &dyn Directory,
    name: SnapshotName,
    decode: Decode<'_, T>,
) -> io::Result<Result<(Description, T), Damage>> {
    let meta = read_start(directory, &name.meta(), MAX_META_BYTES)?;
    let description = match decode_meta(name.last, &meta) {
        Ok(description) => description,
        Err(what) => return Ok(Err(Damage::new(name.meta(), what))),
    };

    let mut reader = Reader::open(directory, name)?;
    let has_checksum = reader.has_checksum();

    let decode_all = |input: &mut dyn Read| -> io::Result<T> {
        let state = decode(input, has_checksum)?;
        // The decoder may stop before the end, and only the last read compares the checksum.
        io::copy(input, &mut io::sink())?;
        Ok(state)
    };
    let decoded = if reader.file_bytes() < THREADED_BYTES {
        decode_all(&mut reader)
    } else {
        read_ahead::with(&mut reader, decode_all)?
    };

    let reason = match decoded {
        Ok(state) => return Ok(Ok((description, state))),
        Err(reason) => reason,
    };

    // A failure of the disk must not pass for damage, or a repair would set a good snapshot aside.
    // The decoder marks its own failures, and the reader remembers those of the snapshot's file.
    match reason.downcast::<DiskFailure>() {
        Ok(DiskFailure(failure)) => Err(failure),
        Err(reason) => {
            let what = reader.describe_damage(&reason)?;
            Ok(Err(Damage::new(name.data(), what)))
        }
    }
}

/// Removes a snapshot durably.
pub fn remove(directory: &dyn Directory, name: SnapshotName) -> io::Result<()> {
    // The data goes first, and each step is synced. Otherwise a crash could leave the data without
    // its description, which counts as damage, or without its checksum, which hides damage.
    for file in name.files() {
        directory.remove(&file)?;
        directory.sync()?;
    }
    Ok(())
}

/// Removes the older of two snapshots before a third is written, if three would exceed twice the
/// data. The older snapshot is only of use if the newest is damaged.
fn make_room(directory: &dyn Directory) -> io::Result<()> {
    let mut all = names::snapshots(&directory.list()?);
    let (Some(newest), Some(older)) = (all.pop_last(), all.pop_last()) else {
        return Ok(());
    };

    let file_bytes = directory.open(&newest.data())?.size()?;
    if file_bytes < LARGE_BYTES {
        return Ok(());
    }

    // This is `3 * file_bytes > 2 * content_bytes`. The size of the content comes from the disk,
    // so its product could overflow.
    let content_bytes = data::frame_content_bytes(directory, newest)?.unwrap_or(file_bytes);
    if file_bytes / 2 > content_bytes / 3 {
        remove(directory, older)?;
    }
    Ok(())
}

fn encode_meta(description: &Description) -> Vec<u8> {
    let members = members::encode(&description.members);
    let members_bytes = members.len() as u64;

    let mut covered = Vec::new();
    put_words(&mut covered, &[description.members_index, members_bytes]);
    covered.extend(members);

    let mut bytes = Vec::new();
    put_words(&mut bytes, &[FORMAT, checksum([&covered[..]]).into()]);
    bytes.extend(covered);
    bytes
}

/// `last` comes from the name of the file. The error describes the damage.
fn decode_meta(last: Position, bytes: &[u8]) -> Result<Description, String> {
    let mut rest = bytes;
    let Some([format, stored_checksum, members_index, _members_bytes]) = take_words(&mut rest)
    else {
        return Err(format!("cut off at byte {}", bytes.len()));
    };

    if format != FORMAT {
        return Err(format!("format {format} at byte 0, not {FORMAT}"));
    }
    if stored_checksum != u64::from(checksum([&bytes[2 * WORD..]])) {
        return Err("wrong sum at byte 8".to_owned());
    }
    if last.term == 0 || last.index == 0 {
        return Err("the name has an impossible term or index".to_owned());
    }

    let Some(members) = members::decode(rest) else {
        return Err("an invalid list of members at byte 32".to_owned());
    };
    Ok(Description {
        last,
        members,
        members_index,
    })
}
