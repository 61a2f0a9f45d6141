//! How much data a segment or a snapshot holds.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

const LZ4_MAGIC: [u8; 4] = [0x04, 0x22, 0x4d, 0x18];

/// The size of an open segment without the zeros at its end.
pub(super) fn used(bytes: &[u8]) -> usize {
    // A killed node leaves 24 MiB that are mostly zeros. `memcmp` skips them by blocks.
    static ZEROS: [u8; 4096] = [0; 4096];
    let blocks = bytes.rchunks(ZEROS.len());
    let empty = blocks.take_while(|block| ZEROS.starts_with(block));
    let end = bytes.len() - empty.map(<[u8]>::len).sum::<usize>();
    let last = bytes[..end].iter().rposition(|byte| *byte != 0);
    last.map_or(0, |last| last + 1)
}

/// The size of the content that the header of an LZ4 frame announces; `None` for other files.
pub(crate) fn content_bytes(file: &File) -> io::Result<Option<u64>> {
    const HAS_SIZE: u8 = 0b1000;
    let mut head = [0; 14];
    if file.metadata()?.len() < head.len() as u64 {
        return Ok(None);
    }
    file.read_exact_at(&mut head, 0)?;
    let [_, _, _, _, flags, _, size @ ..] = head;
    let is_known = head.starts_with(&LZ4_MAGIC) && flags & HAS_SIZE != 0;
    Ok(is_known.then(|| u64::from_le_bytes(size)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn used_part_ends_with_the_last_byte_that_is_not_zero() {
        for size in [0, 1, 4095, 4096, 4097, 10_000] {
            let mut bytes = vec![0; size];
            assert_eq!(used(&bytes), 0);
            let ends = [1, 2, 1807, 1808, 1809, 4095, 4096, 4097, 5904, 5905, 10_000];
            for end in ends.into_iter().filter(|end| *end <= size) {
                bytes[end - 1] = 1;
                assert_eq!(used(&bytes), end, "of {size} bytes");
            }
        }
    }
}
