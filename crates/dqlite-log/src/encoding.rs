//! What all formats share: little-endian words of 8 bytes, and the checksum. PURE.

use crc_fast::{CrcAlgorithm, Digest};

/// The first word of each file.
pub(crate) const FORMAT: u64 = 1;
pub(crate) const WORD: usize = 8;
/// The name of a segment has 16 digits for an index. Terms and versions get the same limit, so no
/// sum of such numbers overflows.
pub(crate) const MAX_NUMBER: u64 = 9_999_999_999_999_998;

/// CRC-32 with the highest bit first, and without inversion.
pub(crate) fn checksum<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Mpeg2, 0);
    for part in parts {
        digest.update(part);
    }
    u32::try_from(digest.finalize()).expect("the checksum has 32 bits")
}

/// Removes the first `N` words from the input, if it has this many.
pub(crate) fn take_words<const N: usize>(input: &mut &[u8]) -> Option<[u64; N]> {
    let (all_words, _) = input.as_chunks::<WORD>();
    let words = all_words.first_chunk::<N>()?;

    *input = &input[N * WORD..];
    Some(words.map(u64::from_le_bytes))
}

/// Removes the first word from the input, if it has one.
pub(crate) fn take_word(input: &mut &[u8]) -> Option<u64> {
    let [word] = take_words(input)?;
    Some(word)
}

pub(crate) fn put_words(output: &mut Vec<u8>, words: &[u64]) {
    for word in words {
        output.extend_from_slice(&word.to_le_bytes());
    }
}

pub(crate) fn is_zero(bytes: &[u8]) -> bool {
    // Slices are compared with `memcmp`, which is much faster than a loop.
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|it| ZEROS.starts_with(it))
}

/// A size or an offset as an index into memory.
pub(crate) fn to_usize(number: u64) -> usize {
    usize::try_from(number).expect("nodes run on 64-bit systems")
}
