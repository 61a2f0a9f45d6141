//! An entry of the log, and its header in segments and messages. PURE.
//!
//! ```text
//! u64 term, u8 kind, 3 bytes that libdqlite ignores, u32 size of the data
//! ```

use crate::encoding::{MAX_NUMBER, WORD, put_words, take_words};
use crate::members;

pub(crate) const HEADER_BYTES: usize = 16;

/// A place in the log. A later term is more advanced, then a higher index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The term of the entry.
    pub term: u64,
    /// The index of the entry.
    pub index: u64,
}

/// What an entry is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EntryKind {
    /// A change of the state machine.
    Command = 1,
    /// An entry without effect.
    Barrier = 2,
    /// A new list of [`members`].
    Members = 3,
}

/// An entry that owns or borrows its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Entry<D = Vec<u8>> {
    /// The term of the leader that has created the entry.
    pub term: u64,
    /// What the entry is for.
    pub kind: EntryKind,
    /// The size of the data is a multiple of 8, and not 0.
    pub data: D,
}

impl EntryKind {
    /// Returns `None` for an unknown number.
    pub fn from_number(number: u16) -> Option<Self> {
        let all = [Self::Command, Self::Barrier, Self::Members];
        all.into_iter().find(|kind| *kind as u16 == number)
    }
}

impl Entry {
    /// Returns true for equal entries, and for two that may be forms of the same command. A command
    /// begins with its format and its type, and one that was
    /// [rewritten](crate::Loaded::rewrite_from) has another type.
    pub(crate) fn may_equal(&self, other: &Self) -> bool {
        let are_commands = [self.kind, other.kind] == [EntryKind::Command; 2];
        let have_other_types = self.data[0] == other.data[0] && self.data[1] != other.data[1];
        self == other || (self.term == other.term && are_commands && have_other_types)
    }

    /// The same entry, with borrowed data.
    pub fn borrowed(&self) -> Entry<&[u8]> {
        Entry {
            term: self.term,
            kind: self.kind,
            data: &self.data,
        }
    }

    /// Returns true if this entry can follow an entry of `term`. Terms never decrease, but
    /// libdqlite's recovery writes its list of members with the term 1.
    pub(crate) fn may_follow(&self, term: u64) -> bool {
        let is_from_recovery = self.term == 1 && self.kind == EntryKind::Members;
        self.term >= term || is_from_recovery
    }
}

impl Entry<&[u8]> {
    /// Appends the header. A segment later puts its mark into the three unused bytes.
    pub(crate) fn put_header(&self, output: &mut Vec<u8>) {
        let size = u32::try_from(self.data.len()).expect("the size of an entry is limited");
        assert!(
            is_possible(self.term, self.data.len()),
            "no loader accepts an entry of term {} with {size} bytes",
            self.term
        );

        let kind_and_size = self.kind as u64 | u64::from(size) << 32;
        put_words(output, &[self.term, kind_and_size]);
    }
}

/// A valid header of an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EntryHeader {
    term: u64,
    kind: EntryKind,
    pub(crate) size: usize,
}

impl EntryHeader {
    /// Returns `None` for numbers on which raft would abort.
    pub(crate) fn decode(bytes: &[u8; HEADER_BYTES]) -> Option<Self> {
        let [term, kind_and_size] = take_words(&mut &bytes[..])?;
        let [kind, ..] = kind_and_size.to_le_bytes();

        let kind = EntryKind::from_number(kind.into())?;
        let size = Self::size_in(bytes);
        if !is_possible(term, size) {
            return None;
        }

        Some(Self { term, kind, size })
    }

    /// The size of the data, also in an invalid header.
    pub(crate) const fn size_in(bytes: &[u8; HEADER_BYTES]) -> usize {
        let [.., a, b, c, d] = *bytes;
        u32::from_le_bytes([a, b, c, d]) as usize
    }

    /// Returns `None` for an invalid list of members.
    pub(crate) fn with_data<D: AsRef<[u8]>>(self, data: D) -> Option<Entry<D>> {
        let Self { term, kind, size } = self;
        debug_assert_eq!(data.as_ref().len(), size, "the data has another header");

        if kind == EntryKind::Members && members::decode(data.as_ref()).is_none() {
            return None;
        }

        Some(Entry { term, kind, data })
    }
}

/// The rule for terms and sizes, which the writer and the loader share.
fn is_possible(term: u64, size: usize) -> bool {
    (1..=MAX_NUMBER).contains(&term) && size > 0 && size.is_multiple_of(WORD)
}
