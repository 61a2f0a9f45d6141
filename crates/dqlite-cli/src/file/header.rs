//! The size of a database, as the header of its file states it. Nothing has checked the file yet.

use std::fs::File;
use std::io::{self, Read as _};

use lz4_flex::frame::FrameDecoder;

use super::input::{Content, Input};

const HEADER_BYTES: usize = 100;
const PAGE_SIZE_AT: usize = 16;
const PAGES_AT: usize = 28;
const FREE_PAGES_AT: usize = 36;
/// LZ4 shrinks no data to less than this part.
const MAX_COMPRESSION: u64 = 255;

/// The size of a database without compression. It lacks what is still in a write-ahead log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) bytes: u64,
    /// The same without the free pages.
    pub(crate) used_bytes: u64,
}

impl Size {
    /// Returns zeros for a file without a readable header. Its check gives the better error.
    pub(crate) fn of(input: &Input) -> Self {
        let (header, max_bytes) = match input.content() {
            Content::Sqlite => (input.start.first_chunk().copied(), input.bytes),
            Content::Lz4 => (
                decompress_header(input).ok(),
                input.bytes.saturating_mul(MAX_COMPRESSION),
            ),
            Content::Other => (None, 0),
        };
        header.map_or_else(Self::default, |header| Self::parse(&header, max_bytes))
    }

    #[expect(clippy::big_endian_bytes, reason = "SQLite's file format")]
    fn parse(header: &[u8; HEADER_BYTES], max_bytes: u64) -> Self {
        let page_bytes = match u16::from_be_bytes([header[PAGE_SIZE_AT], header[PAGE_SIZE_AT + 1]])
        {
            1 => 65536,
            bytes => u64::from(bytes),
        };
        let bytes_at = |at: usize| {
            let pages = u32::from_be_bytes(std::array::from_fn(|index| header[at + index]));
            u64::from(pages) * page_bytes
        };

        // A damaged header must not pass for a lack of space.
        let bytes = bytes_at(PAGES_AT);
        if bytes > max_bytes {
            return Self::default();
        }
        let used_bytes = bytes.saturating_sub(bytes_at(FREE_PAGES_AT));
        Self { bytes, used_bytes }
    }
}

fn decompress_header(input: &Input) -> io::Result<[u8; HEADER_BYTES]> {
    let mut header = [0; HEADER_BYTES];
    FrameDecoder::new(File::open(&input.path)?).read_exact(&mut header)?;
    Ok(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_counts_only_if_the_file_can_have_it() {
        let mut header = [0; HEADER_BYTES];
        header[PAGE_SIZE_AT + 1] = 1;
        (header[PAGES_AT + 3], header[FREE_PAGES_AT + 3]) = (10, 4);

        let (bytes, used_bytes) = (10 << 16, 6 << 16);
        assert_eq!(Size::parse(&header, bytes), Size { bytes, used_bytes });
        assert_eq!(Size::parse(&header, bytes - 1), Size::default());
    }
}
