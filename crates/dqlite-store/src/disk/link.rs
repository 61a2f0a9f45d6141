//! The blocks of a tree, their positions, and the links to them. PURE.
//!
//! ```text
//! inner node   up to 128 links, then zeros
//! link         u32 slot, u32 slot of a second copy or 0, u64 checksum, 16 bytes of hash
//! ```
//!
//! The shape of a tree follows from its number of pages alone. With 300 pages, level 0 has the
//! pages, level 1 has three inner nodes with 128, 128 and 44 links, and level 2 has the top.
//!
//! The *checksum* is XXH3 of the block, and finds damage. The *hash* is the first half of SHA-256,
//! of a page or of the hashes in an inner node. Hashes ignore slots, so members can compare them.
//!
//! Inner nodes and first pages are stored twice. The loss of one would cost more than its own
//! content, and no peer has the slots in an inner node. Messages call an inner node a "table of
//! pages".
//!
//! # Links to lost blocks
//!
//! A checkpoint cannot copy the links out of an inner node that it cannot read. It must not fail,
//! because it serves all databases. And it must not give up the pages below, because the error may
//! pass. So it writes *indirect* links, which say: "my link is in that former inner node", the
//! *anchor*. A later checkpoint that can read the anchor makes them direct again.
//!
//! ```text
//! indirect link   the anchor's slots, its inverted checksum, and in place of the hash:
//!                 8 bytes of the anchor's hash, u8 its level, 7 bytes of a mark
//! ```
//!
//! A link without slots stands for a block that this node has never had.

use std::fmt;

use ring::digest::{SHA256, digest};
use twox_hash::XxHash3_64;

use crate::page::pool::PAGE_BYTES;

/// The links in a full inner node.
const FAN_OUT: u32 = 128;
pub(super) const LINK_BYTES: usize = 32;

/// The upper half of the hash in an indirect link, except for its lowest byte.
/// The bytes are stored, so they keep a former word for the anchor.
const INDIRECT_MARK: u64 = u64::from_le_bytes(*b"\0holder!");
const LOWER_HALF: u128 = u64::MAX as u128;
/// The level of the top in the largest tree.
const MAX_LEVEL: u8 = 5;

type Bytes = [u8; PAGE_BYTES];

/// Where a block is, and what it contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Link {
    /// The second slot is 0 if the block has one copy.
    pub(super) slots: [u32; 2],
    pub(crate) checksum: u64,
    pub(crate) hash: u128,
}

/// A position in a tree. Level 0 has the pages; index 0 is the first block of a level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TreePosition {
    pub(crate) level: u8,
    pub(crate) index: u32,
}

/// A stored page or inner node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Block {
    pub(crate) position: TreePosition,
    pub(crate) link: Link,
}

/// The checksum of a page. Archives use the same, so an archiver needs only the inner nodes. The
/// number is the seed, so that a page with the right bytes at a wrong position counts as damaged.
pub(crate) fn page_checksum(number: u32, page: &Bytes) -> u64 {
    XxHash3_64::oneshot_with_seed(number.into(), page)
}

pub(crate) fn page_hash(page: &Bytes) -> u128 {
    hash(page)
}

pub(super) fn inner_node_hash(links: &[Link]) -> u128 {
    hash_of_hashes(links.iter().map(|link| link.hash))
}

/// The hash of an inner node whose children have these hashes.
pub(crate) fn hash_of_hashes(children: impl Iterator<Item = u128>) -> u128 {
    let hashes: Vec<_> = children.map(u128::to_le_bytes).collect();
    hash(hashes.as_flattened())
}

/// On a processor without instructions for SHA, `ring` takes about half the time of `sha2`.
fn hash(bytes: &[u8]) -> u128 {
    let sha256 = digest(&SHA256, bytes);
    u128::from_le_bytes(*sha256.as_ref().first_chunk().expect("32 bytes"))
}

impl Link {
    /// The link to a block of which nothing is known.
    pub(crate) const UNKNOWN: Self = Self {
        slots: [0, 0],
        checksum: 0,
        hash: 0,
    };

    /// The link to a page that is known only by the checksum of its difference. The checksum also
    /// stands for the hash, so that two versions of the page never count as equal.
    pub(crate) const fn of_checksum(checksum: u64) -> Self {
        Self {
            slots: [0, 0],
            checksum,
            hash: checksum as u128,
        }
    }

    pub(crate) fn has_only_checksum(self) -> bool {
        self == Self::of_checksum(self.checksum)
    }

    /// Returns true if this link has the page of which the `other` one knows only the checksum.
    pub(crate) fn has_page_of(self, other: Self) -> bool {
        self.has_slots() && other.has_only_checksum() && other.checksum == self.checksum
    }

    /// The link to a block that another node has lost, and could not send.
    pub(super) const fn without_slots(self) -> Self {
        Self {
            slots: [0, 0],
            ..self
        }
    }

    pub(crate) const fn has_slots(self) -> bool {
        self.slots[0] != 0
    }

    pub(super) fn decode(bytes: &[u8; LINK_BYTES]) -> Self {
        fn field<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
            *bytes[offset..].first_chunk().expect("a link has the field")
        }

        // A sweep decodes each link. The compiler does not always inline `map` on an array.
        let first_slot = u32::from_le_bytes(field(bytes, 0));
        let second_slot = u32::from_le_bytes(field(bytes, 4));
        Self {
            slots: [first_slot, second_slot],
            checksum: u64::from_le_bytes(field(bytes, 8)),
            hash: u128::from_le_bytes(field(bytes, 16)),
        }
    }

    pub(super) fn encode(self) -> [u8; LINK_BYTES] {
        let mut bytes = [0; LINK_BYTES];
        bytes[..8].copy_from_slice(self.slots.map(u32::to_le_bytes).as_flattened());
        bytes[8..16].copy_from_slice(&self.checksum.to_le_bytes());
        bytes[16..].copy_from_slice(&self.hash.to_le_bytes());
        bytes
    }

    /// The slots of the block's copies.
    pub(super) fn slots(self) -> impl Iterator<Item = u32> {
        self.slots.into_iter().filter(|slot| *slot != 0)
    }
}

impl Block {
    /// The former inner node that has the real link, if this link is indirect.
    pub(crate) fn anchor(&self) -> Option<Self> {
        let mark = (self.link.hash >> 64) as u64;
        let [level, ..] = mark.to_le_bytes();
        let is_indirect = mark & !0xff == INDIRECT_MARK;
        if !is_indirect || level <= self.position.level || level > MAX_LEVEL {
            return None;
        }

        Some(Self {
            position: self.position.ancestor(level),
            link: Link {
                checksum: !self.link.checksum,
                ..self.link
            },
        })
    }

    /// The link for each child of this inner node, if the node cannot be read.
    pub(super) fn indirect_link(&self) -> Link {
        if self.anchor().is_some() {
            return self.link;
        }

        let mark = INDIRECT_MARK | u64::from(self.position.level);
        Link {
            slots: self.link.slots,
            checksum: !self.link.checksum,
            hash: u128::from(mark) << 64 | self.link.hash & LOWER_HALF,
        }
    }

    /// Returns true if this inner node has the same pages below it as that anchor.
    pub(crate) fn equals_anchor(&self, anchor: &Self) -> bool {
        self.position == anchor.position && anchor.is_anchor_with(self.link.hash)
    }

    /// Returns true if this anchor had that hash, of which an indirect link keeps a half.
    pub(crate) const fn is_anchor_with(&self, hash: u128) -> bool {
        (self.link.hash ^ hash) & LOWER_HALF == 0
    }
}

impl TreePosition {
    pub(crate) const fn of_page(number: u32) -> Self {
        Self {
            level: 0,
            index: number - 1,
        }
    }

    /// The top of a tree with this many pages.
    pub(crate) fn top(page_count: u32) -> Self {
        let mut top = Self { level: 0, index: 0 };
        while top.span() < page_count.into() {
            top.level += 1;
        }
        top
    }

    /// The number of the first page at or below this position.
    pub(crate) fn first_page(self) -> u32 {
        u32::try_from(self.pages_before() + 1).unwrap_or(u32::MAX)
    }

    /// How many pages lie at or below this position, in a tree with `page_count` pages.
    pub(crate) fn pages_within(self, page_count: u32) -> u64 {
        let pages_from_here = u64::from(page_count).saturating_sub(self.pages_before());
        pages_from_here.min(self.span())
    }

    /// The numbers of the pages at or below this position, in a tree with `page_count` pages.
    pub(crate) fn pages(self, page_count: u32) -> impl Iterator<Item = u32> {
        let count = usize::try_from(self.pages_within(page_count)).unwrap_or(usize::MAX);
        (self.first_page()..=page_count).take(count)
    }

    /// This position, and each one that leads to it in the largest tree.
    pub(crate) fn with_ancestors(self) -> impl Iterator<Item = Self> {
        (self.level..=MAX_LEVEL).map(move |level| self.ancestor(level))
    }

    /// The position on this level that leads to `self`.
    pub(crate) fn ancestor(self, level: u8) -> Self {
        let levels_up = u32::from(level - self.level);
        let descendants = 1_u64 << (FAN_OUT.ilog2() * levels_up);

        let index = u64::from(self.index) / descendants;
        Self {
            level,
            index: u32::try_from(index).expect("a division"),
        }
    }

    /// Returns true if `other` is this position, or lies below it.
    pub(crate) fn covers(self, other: Self) -> bool {
        other.level <= self.level && other.ancestor(self.level) == self
    }

    /// The positions below this inner node, in a tree with `page_count` pages.
    pub(crate) fn children(self, page_count: u32) -> impl Iterator<Item = Self> {
        let level = self.level - 1;
        let first_index = self.index * FAN_OUT;

        let all = (0..FAN_OUT).map(move |nth| Self {
            level,
            index: first_index + nth,
        });
        all.take_while(move |child| child.pages_within(page_count) > 0)
    }

    /// Reads the blocks below this inner node from its bytes.
    pub(crate) fn parse_inner_node(self, node: &Bytes, page_count: u32) -> Vec<Block> {
        let (links, _) = node.as_chunks();

        let mut children = Vec::with_capacity(links.len());
        for (position, link) in self.children(page_count).zip(links) {
            let link = Link::decode(link);
            children.push(Block { position, link });
        }
        children
    }

    /// Reads the block in this position from the bytes of the inner node above.
    pub(super) fn find_in(self, node: &Bytes) -> Block {
        let (links, _) = node.as_chunks();
        let link = Link::decode(&links[(self.index % FAN_OUT) as usize]);
        Block {
            position: self,
            link,
        }
    }

    pub(crate) fn checksum(self, bytes: &Bytes) -> u64 {
        // No page has the number 0, so that seed is free for inner nodes.
        let seed = if self.level == 0 {
            self.first_page()
        } else {
            0
        };
        page_checksum(seed, bytes)
    }

    pub(crate) const fn is_stored_twice(self) -> bool {
        self.level > 0 || self.index == 0
    }

    /// How many pages lie at or below a position of this level in a full tree.
    const fn span(self) -> u64 {
        1 << (FAN_OUT.ilog2() * self.level as u32)
    }

    const fn pages_before(self) -> u64 {
        (self.index as u64).saturating_mul(self.span())
    }
}

impl fmt::Display for TreePosition {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.first_page();
        let last = self.pages_before() + self.span();
        match self.level {
            0 => write!(formatter, "page {first}"),
            _ => write!(formatter, "the table of pages {first} to {last}"),
        }
    }
}
