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
mod read_ahead;

use std::io::{self, Read, Write};

use self::data::Reader;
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
        self.write_to(&mut bytes).map(|()| bytes)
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
/// some snapshots of upstream and of earlier versions have none. An error counts as damage, unless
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
    let meta = encode_meta(description);
    let written = replace_file(directory, &name.meta(), &meta).and_then(|()| write_data(name));
    // The first error is reported. The next snapshot or start removes what is left.
    written.inspect_err(|_| drop(remove(directory, name)))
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

/// Keeps the two newest snapshots, and the segments with entries from `first_kept` on.
pub fn remove_old_files(directory: &dyn Directory, first_kept: u64) -> io::Result<()> {
    let names = directory.list()?;
    let kept: Vec<_> = names::snapshots(&names).into_iter().rev().take(2).collect();
    if kept
        .first()
        .is_none_or(|newest| newest.last.index < first_kept)
    {
        return Err(io::Error::other(format!(
            "no snapshot has entry {first_kept}"
        )));
    }
    let is_old = |name: &&String| match SegmentName::parse(name) {
        Some(SegmentName::Closed(_, last)) => last < first_kept,
        _ => SnapshotName::parse(name).is_some_and(|it| !kept.contains(&it)),
    };
    // The loader accepts any of these files, so their removal needs no order and no sync.
    names
        .iter()
        .filter(is_old)
        .try_for_each(|name| directory.remove(name))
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
    let decode_all = |input: &mut dyn Read| {
        let state = decode(input, has_checksum)?;
        // Only the last read compares the checksum.
        io::copy(input, &mut io::sink()).map(|_| state)
    };
    let state = if reader.file_bytes() < THREADED_BYTES {
        decode_all(&mut reader)
    } else {
        read_ahead::with(&mut reader, decode_all)?
    };
    Ok(match state.map_err(io::Error::downcast) {
        Ok(state) => Ok((description, state)),
        Err(Ok(DiskFailure(reason))) => return Err(reason),
        Err(Err(reason)) => Err(Damage::new(name.data(), reader.explain(&reason)?)),
    })
}

/// Removes a snapshot durably. The data goes first, because data without its description counts as
/// damage.
pub fn remove(directory: &dyn Directory, name: SnapshotName) -> io::Result<()> {
    let remove = |file: &String| directory.remove(file).and_then(|()| directory.sync());
    name.files().iter().try_for_each(remove)
}

/// Removes the older of two snapshots before a third is written, if three would exceed twice the
/// data. The older snapshot is only of use if the newest is damaged.
fn make_room(directory: &dyn Directory) -> io::Result<()> {
    let mut all = names::snapshots(&directory.list()?);
    let (Some(newest), Some(older)) = (all.pop_last(), all.pop_last()) else {
        return Ok(());
    };
    let stored = directory.open(&newest.data())?.size()?;
    if stored >= LARGE_BYTES
        && stored / 2 > data::frame_content_bytes(directory, newest)?.unwrap_or(stored) / 3
    {
        remove(directory, older)?;
    }
    Ok(())
}

fn encode_meta(description: &Description) -> Vec<u8> {
    let (members, mut rest) = (members::encode(&description.members), Vec::new());
    put_words(
        &mut rest,
        &[description.members_index, members.len() as u64],
    );
    rest.extend(members);
    let mut bytes = Vec::new();
    put_words(&mut bytes, &[FORMAT, checksum([&rest[..]]).into()]);
    [bytes, rest].concat()
}

fn decode_meta(last: Position, bytes: &[u8]) -> Result<Description, String> {
    let mut rest = bytes;
    let [format, sum, members_index, _] =
        take_words(&mut rest).ok_or_else(|| format!("cut off at byte {}", bytes.len()))?;
    if format != FORMAT {
        return Err(format!("format {format} at byte 0, not {FORMAT}"));
    }
    if sum != u64::from(checksum([&bytes[2 * WORD..]])) {
        return Err("wrong sum at byte 8".to_owned());
    }
    if last.term == 0 || last.index == 0 {
        return Err("the name has an impossible term or index".to_owned());
    }
    let members = members::decode(rest).ok_or("an invalid list of members at byte 32")?;
    Ok(Description {
        last,
        members,
        members_index,
    })
}
