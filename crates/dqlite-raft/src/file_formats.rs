//! The formats of raft's files.
//!
//! ```text
//! metadata1, metadata2   u64 format 1, version, term, voted_for; the higher version counts
//! FIRST-LAST, open-N     u64 format 1, then batches: u32 crc of header, u32 crc of data,
//!                        header: u64 n, n × (u64 term, u8 type, 3 × 0, u32 size), data
//! snapshot-T-I-MS.meta   u64 format 1, u64 crc of the rest, ...
//! snapshot-T-I-MS        see `snapshot_file`
//! ```
//!
//! All numbers are little-endian. Checksums are CRC-32 with the highest bit first and without
//! inversion.

use std::io::Read;

use crate::replacements::checksum;

/// The first word of each file.
pub const FORMAT: u64 = 1;
/// The checksums and the number of entries.
const BATCH_START_BYTES: usize = 16;
const ENTRY_HEADER_BYTES: usize = 16;

/// All of a batch that comes before its data.
#[derive(Debug)]
pub struct BatchHeader(Vec<u8>);

/// The description of an entry in a [`BatchHeader`].
#[derive(Clone, Copy, Debug)]
pub struct EntryHeader {
    /// The term in which it was written.
    pub term: u64,
    /// 1 is a command, 2 a barrier, 3 a change of the configuration.
    pub kind: u8,
    /// The size of its data.
    pub bytes: u32,
}

/// The reason why there is no [`BatchHeader`].
#[derive(Clone, Copy, Debug)]
pub enum BadHeader {
    /// The input ends before the number of entries.
    CutOff,
    /// The input is too short for that number.
    TooLong,
    /// The header was changed.
    WrongChecksum,
}

impl BatchHeader {
    /// Reads and checks it.
    pub fn read(mut input: impl Read) -> Result<Self, BadHeader> {
        let mut bytes = vec![0; BATCH_START_BYTES];
        input.read_exact(&mut bytes).or(Err(BadHeader::CutOff))?;
        let count = word(&bytes, 8).ok_or(BadHeader::CutOff)?;
        let mut entries = input.take(count.saturating_mul(ENTRY_HEADER_BYTES as u64));
        if entries.read_to_end(&mut bytes).is_err() || entries.limit() > 0 {
            return Err(BadHeader::TooLong);
        }
        if bytes[..4] != checksum(&bytes[8..], 0).to_le_bytes() {
            return Err(BadHeader::WrongChecksum);
        }
        Ok(Self(bytes))
    }

    /// Its own size.
    pub const fn bytes(&self) -> usize {
        self.0.len()
    }

    /// The entries, whose data follows in this order.
    pub fn entries(&self) -> impl ExactSizeIterator<Item = EntryHeader> {
        let (entries, _) = self.0[BATCH_START_BYTES..].as_chunks::<ENTRY_HEADER_BYTES>();
        let parse = |&[term @ .., kind, _, _, _, a, b, c, d]: &[u8; 16]| EntryHeader {
            term: u64::from_le_bytes(term),
            kind,
            bytes: u32::from_le_bytes([a, b, c, d]),
        };
        entries.iter().map(parse)
    }

    /// The size of the data of all entries.
    pub fn data_bytes(&self) -> u64 {
        self.entries().map(|entry| u64::from(entry.bytes)).sum()
    }

    /// Returns true if `data` has the checksum that the header names.
    pub fn matches(&self, data: &[u8]) -> bool {
        self.0[4..8] == checksum(data, 0).to_le_bytes()
    }
}

/// Checks the description of a snapshot.
pub fn check_snapshot_meta(bytes: &[u8]) -> Result<(), String> {
    match (word(bytes, 0), word(bytes, 8)) {
        (Some(FORMAT), Some(wanted)) if u64::from(checksum(&bytes[16..], 0)) == wanted => Ok(()),
        (Some(FORMAT), Some(_)) => Err("wrong sum".to_owned()),
        (Some(FORMAT) | None, _) => Err("cut off".to_owned()),
        (Some(format), _) => Err(format!("format {format}, not {FORMAT}")),
    }
}

/// The number at this position, if the bytes reach so far.
pub fn word(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}
