//! How large a transaction a disk can take, and how a follower tells its leader. PURE.
//!
//! An entry that no majority can store stays in the leader's log, and no later entry commits, not
//! even the drop of a database. So the leader must know the room of its followers beforehand.

/// The room travels in these bits of an answer's features, as two sizes and a flag.
const CHANGE_SHIFT: u32 = 8;
const GROWTH_SHIFT: u32 = CHANGE_SHIFT + SIZE_BITS;
const IS_KNOWN: u64 = 1 << (GROWTH_SHIFT + SIZE_BITS);

/// A size is a number of KiB in floating point: an exponent of 5 bits above the mantissa.
const SIZE_BITS: u32 = 11;
const MANTISSA_BITS: u32 = 6;
const MAX_SIZE_CODE: u64 = (1 << SIZE_BITS) - 1;

/// The largest transactions whose entry and checkpoint fit on a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskRoom {
    /// For a transaction that makes no database larger.
    pub change_bytes: u64,
    /// For a transaction that makes a database larger.
    pub growth_bytes: u64,
}

impl DiskRoom {
    /// The room of a disk whose size is not known.
    pub const UNLIMITED: Self = Self {
        change_bytes: u64::MAX,
        growth_bytes: u64::MAX,
    };

    pub(crate) const NONE: Self = Self {
        change_bytes: 0,
        growth_bytes: 0,
    };

    /// The room for a transaction that grows, or that does not.
    pub const fn bytes(self, grows: bool) -> u64 {
        if grows {
            self.growth_bytes
        } else {
            self.change_bytes
        }
    }

    /// The bits for an answer. The sizes are rounded down.
    pub(crate) fn encode(self) -> u64 {
        let change = encode_size(self.change_bytes) << CHANGE_SHIFT;
        let growth = encode_size(self.growth_bytes) << GROWTH_SHIFT;
        IS_KNOWN | change | growth
    }

    /// The room in the features of an answer. Upstream nodes tell none.
    pub(crate) const fn decode(features: u64) -> Self {
        if features & IS_KNOWN == 0 {
            return Self::UNLIMITED;
        }

        Self {
            change_bytes: decode_size(features >> CHANGE_SHIFT & MAX_SIZE_CODE),
            growth_bytes: decode_size(features >> GROWTH_SHIFT & MAX_SIZE_CODE),
        }
    }

    /// The room that at least `needed` of these followers have; unlimited if there are fewer.
    pub(crate) fn of_majority(followers: &[Self], needed: usize) -> Self {
        let largest_common = |grows| {
            let mut sizes: Vec<u64> = followers.iter().map(|room| room.bytes(grows)).collect();
            sizes.sort_unstable();
            sizes.get(sizes.len().checked_sub(needed)?).copied()
        };

        Self {
            change_bytes: largest_common(false).unwrap_or(u64::MAX),
            growth_bytes: largest_common(true).unwrap_or(u64::MAX),
        }
    }
}

impl Default for DiskRoom {
    fn default() -> Self {
        Self::UNLIMITED
    }
}

fn encode_size(bytes: u64) -> u64 {
    let kibibytes = bytes >> 10;
    let significant_bits = kibibytes.bit_width();
    let exponent = significant_bits.saturating_sub(MANTISSA_BITS);

    let code = u64::from(exponent) << MANTISSA_BITS | kibibytes >> exponent;
    code.min(MAX_SIZE_CODE)
}

const fn decode_size(code: u64) -> u64 {
    let mantissa = code & ((1 << MANTISSA_BITS) - 1);
    mantissa << (code >> MANTISSA_BITS) << 10
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::followers::features;

    const fn room(change_bytes: u64, growth_bytes: u64) -> DiskRoom {
        DiskRoom {
            change_bytes,
            growth_bytes,
        }
    }

    #[test]
    fn room_is_rounded_down_by_at_most_three_percent() {
        for bytes in [0, 1023, 4096, 65 << 10, 250_000_000, 7 << 40] {
            let told = DiskRoom::decode(room(bytes, bytes / 3).encode());
            for (told, real) in [(told.change_bytes, bytes), (told.growth_bytes, bytes / 3)] {
                assert!(told <= real && real - told <= real / 32 + 1024, "{real}");
            }
        }
        assert_eq!(DiskRoom::decode(0), DiskRoom::UNLIMITED);
    }

    #[test]
    fn room_uses_no_bit_of_a_flag() {
        let bits = DiskRoom::UNLIMITED.encode();
        assert!(bits < features::PAUSED && bits.trailing_zeros() > features::LOG_FULL.ilog2());
    }

    #[test]
    fn one_small_disk_limits_nobody_unless_the_majority_needs_it() {
        let (small, large) = (room(5, 0), room(90, 70));
        assert_eq!(DiskRoom::of_majority(&[small, large], 1), large);
        assert_eq!(DiskRoom::of_majority(&[large, small], 2), small);
        assert_eq!(DiskRoom::of_majority(&[small], 1), small);
        assert_eq!(DiskRoom::of_majority(&[small], 2), DiskRoom::UNLIMITED);
        assert_eq!(DiskRoom::of_majority(&[small], 0), DiskRoom::UNLIMITED);
    }
}
