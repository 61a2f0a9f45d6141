//! The trailer of an entry, which says whose requests the entry commits.
//!
//! ```text
//! u32 mark, u32 number of receipts
//! for each receipt:
//!     u64 session, u16 length of the reply, u48 number of the request
//!     the reply, and zeros up to a whole word
//! ```
//!
//! Upstream nodes ignore the bytes after an entry, so a trailer needs no new format. A
//! reader finds the trailer from the front, because the last bytes of a page belong to the user.

use super::WORD_BYTES;

/// A longer reply is left out of its receipt.
pub const MAX_RECEIPT_REPLY_BYTES: usize = 1024 + 64;

const MARK: [u8; 4] = *b"rcpt";
const LENGTH_BITS: u32 = 16;
/// The size of a receipt whose reply has only the counters.
const USUAL_RECEIPT_BYTES: usize = 6 * WORD_BYTES;

/// The proof that a request has committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The random id of the session.
    pub session: u64,
    /// The number of the request in that session.
    pub request: u64,
    /// What the client needs in place of the lost reply; empty if that is not known.
    pub reply: Box<[u8]>,
}

pub(crate) fn encode(receipts: &[Receipt]) -> Vec<u8> {
    let count = u32::try_from(receipts.len()).expect("each receipt has a session's thread");
    let mut output = Vec::with_capacity(WORD_BYTES + receipts.len() * USUAL_RECEIPT_BYTES);
    output.extend(MARK);
    output.extend(count.to_le_bytes());

    for receipt in receipts {
        let fits = receipt.reply.len() <= MAX_RECEIPT_REPLY_BYTES;
        let reply: &[u8] = if fits { &receipt.reply } else { &[] };

        output.extend(receipt.session.to_le_bytes());
        output.extend((receipt.request << LENGTH_BITS | reply.len() as u64).to_le_bytes());
        output.extend_from_slice(reply);
        output.resize(output.len().next_multiple_of(WORD_BYTES), 0);
    }
    output
}

/// Reads the bytes after an entry. Returns `None` unless they are a trailer.
pub(crate) fn decode(input: &[u8]) -> Option<Vec<Receipt>> {
    let (count, mut input) = input.strip_prefix(&MARK)?.split_first_chunk()?;

    // The count takes no memory by itself, because each receipt needs its bytes.
    let mut receipts = Vec::new();
    for _ in 0..u32::from_le_bytes(*count) {
        let (session, rest) = input.split_first_chunk()?;
        let (word, rest) = rest.split_first_chunk()?;
        let word = u64::from_le_bytes(*word);

        let length = usize::try_from(word % (1 << LENGTH_BITS)).ok()?;
        if length > MAX_RECEIPT_REPLY_BYTES {
            return None;
        }
        let (reply, rest) = rest.split_at_checked(length.next_multiple_of(WORD_BYTES))?;
        input = rest;

        receipts.push(Receipt {
            session: u64::from_le_bytes(*session),
            request: word >> LENGTH_BITS,
            reply: reply[..length].into(),
        });
    }
    Some(receipts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receipt(session: u64, reply_bytes: usize) -> Receipt {
        Receipt {
            session,
            request: 1 << 40,
            reply: vec![7; reply_bytes].into(),
        }
    }

    #[test]
    fn trailer_has_its_receipts_and_leaves_out_a_long_reply() {
        let limit = MAX_RECEIPT_REPLY_BYTES;
        let encoded = encode(&[receipt(1, 3), receipt(2, limit), receipt(3, limit + 1)]);

        let expected = vec![receipt(1, 3), receipt(2, limit), receipt(3, 0)];
        assert_eq!(decode(&encoded), Some(expected));
        assert_eq!(decode(&encode(&[])), Some(Vec::new()));
    }

    #[test]
    fn part_of_a_trailer_is_none() {
        let encoded = encode(&[receipt(1, 3), receipt(2, 16)]);
        for length in 0..encoded.len() {
            assert_eq!(decode(&encoded[..length]), None, "{length} bytes");
        }
        assert_eq!(decode(b"rcpt\xff\xff\xff\xff"), None);
        assert_eq!(decode(&[0; 64]), None);
    }
}
