//! Applies the write-ahead log, which servers before 1.18.2 send with a database.
//!
//! The log is valid up to the last commit before the first incomplete frame, as in SQLite's own
//! recovery.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};

use crate::platform::FileExt as _;

const HEADER_BYTES: usize = 32;
const FRAME_BYTES: usize = 24;
/// The last bit tells the byte order of the checksums.
const MAGIC: u32 = 0x377f_0682;

/// Writes every committed page of `log` to `database`.
pub(super) fn apply(log: &mut File, database: &File) -> io::Result<()> {
    let Some((frames, page_bytes)) = committed(log)? else {
        return Ok(());
    };
    let mut reader = after_header(log)?;
    let mut frame = vec![0; FRAME_BYTES + page_bytes];
    let mut pages = 0;
    for _ in 0..frames {
        reader.read_exact(&mut frame)?;
        let number = u64::from(read_u32(&frame, 0));
        let after_commit = u64::from(read_u32(&frame, 4));
        if after_commit > 0 {
            pages = after_commit;
        }
        let page = number.checked_sub(1).ok_or(io::ErrorKind::InvalidData)?;
        database.write_all_at(&frame[FRAME_BYTES..], page * page_bytes as u64)?;
    }
    database.set_len(pages * page_bytes as u64)
}

/// The number of frames up to the last commit, and the page size.
fn committed(log: &mut File) -> io::Result<Option<(u64, usize)>> {
    let mut header = [0; HEADER_BYTES];
    log.rewind()?;
    if read(log, &mut header)? < HEADER_BYTES || read_u32(&header, 0) & !1 != MAGIC {
        return Ok(None);
    }
    let page_bytes = read_u32(&header, 8) as usize;
    if !page_bytes.is_power_of_two() || !(512..=65536).contains(&page_bytes) {
        return Ok(None);
    }

    let mut sum = Checksum {
        is_big_endian: read_u32(&header, 0) & 1 == 1,
        words: [0, 0],
    };
    sum.add(&header[..24]);
    if sum.words != [read_u32(&header, 24), read_u32(&header, 28)] {
        return Ok(None);
    }

    let mut reader = after_header(log)?;
    let mut frame = vec![0; FRAME_BYTES + page_bytes];
    let (mut frames, mut last_node) = (0, None);
    while read(&mut reader, &mut frame)? == frame.len() {
        sum.add(&frame[..8]);
        sum.add(&frame[FRAME_BYTES..]);
        // Bytes 8 to 16 are the salts. Frames from before the last restart of the WAL have others.
        let is_whole = sum.words == [read_u32(&frame, 16), read_u32(&frame, 20)]
            && frame[8..16] == header[16..24]
            && read_u32(&frame, 0) > 0;
        if !is_whole {
            break;
        }

        frames += 1;
        // Only the last frame of a transaction has the size of the database.
        if read_u32(&frame, 4) > 0 {
            last_node = Some((frames, page_bytes));
        }
    }
    Ok(last_node)
}

fn after_header(log: &mut File) -> io::Result<BufReader<&mut File>> {
    log.seek(SeekFrom::Start(HEADER_BYTES as u64))?;
    Ok(BufReader::new(log))
}

/// Reads until `into` is full or the file ends.
fn read(from: &mut impl Read, into: &mut [u8]) -> io::Result<usize> {
    let mut filled = 0;
    while filled < into.len() {
        match from.read(&mut into[filled..])? {
            0 => break,
            bytes => filled += bytes,
        }
    }
    Ok(filled)
}

struct Checksum {
    is_big_endian: bool,
    words: [u32; 2],
}

impl Checksum {
    fn add(&mut self, bytes: &[u8]) {
        let [mut first, mut second] = self.words;
        for pair in bytes.as_chunks::<8>().0 {
            let mut words = [read_u32(pair, 0), read_u32(pair, 4)];
            if !self.is_big_endian {
                words = words.map(u32::swap_bytes);
            }
            first = first.wrapping_add(words[0]).wrapping_add(second);
            second = second.wrapping_add(words[1]).wrapping_add(first);
        }
        self.words = [first, second];
    }
}

/// Reads a big-endian integer from an SQLite file; 0 beyond its end.
#[expect(clippy::big_endian_bytes, reason = "SQLite defines its files")]
pub(super) fn read_u32(bytes: &[u8], at: usize) -> u32 {
    let word = bytes.get(at..).and_then(|bytes| bytes.first_chunk());
    word.copied().map_or(0, u32::from_be_bytes)
}
