//! Which entries a node knows as committed. PURE.
//!
//! Raft never loses a committed entry, unless a voter forgets what it has stored. That happens if
//! its machine is restored from an image. The other voters can then commit other entries in the
//! same places. The histories of two nodes show that, even without the entries:
//!
//! ```text
//! term        1       2        3
//! one node    1-5     6-55
//! the other   1-5              6-9000      entry 6 cannot be of both terms
//! ```
//!
//! A restored voter has also forgotten its votes, so the two sides can use the same term. The first
//! write of that term tells them apart.
//!
//! ```text
//! history   u64 n, n terms, u64 checksum
//! term      u64 term, u64 first index, u64 last index, u64 index and u64 fingerprint of the write
//! ```

use crate::encoding::{MAX_NUMBER, WORD, checksum, put_words, take_word, take_words, to_usize};
use crate::entry::Position;

/// A history has only this many of the newest terms.
const MAX_TERMS: usize = 32;
const TERM_BYTES: usize = 5 * WORD;
/// The largest size of an encoded history.
pub(crate) const MAX_BYTES: usize = 2 * WORD + MAX_TERMS * TERM_BYTES;
/// Libdqlite's recovery gives its list of members this term, wherever the list lies in the log.
const RECOVERY_TERM: u64 = 1;
/// These stand in the place of the index of a first write.
const UNKNOWN: u64 = 0;
const AWAITED: u64 = u64::MAX;

/// The committed entries of the newest terms. It may have gaps, but all that it says is true.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CommitHistory {
    /// The oldest comes first.
    terms: Vec<Term>,
}

/// What a node has seen of a committed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen {
    /// The node has applied a command.
    Write,
    /// The entry is a barrier or a list of members.
    NoWrite,
    /// The entry has come within a snapshot.
    OnlyPosition,
}

/// The entries from `first` to `last` are committed, and have this term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Term {
    number: u64,
    first: u64,
    last: u64,
    first_write: FirstWrite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstWrite {
    /// The node has not seen each entry since the beginning of the term.
    Unknown,
    /// No entry of the term is a write so far.
    Awaited,
    /// Its index and its fingerprint.
    Known(u64, u64),
}

impl CommitHistory {
    /// The last entry that is known as committed; zeros without one.
    pub fn last(&self) -> Position {
        match self.terms.last() {
            Some(newest) => newest.at(newest.last),
            None => Position::default(),
        }
    }

    /// Adds a committed entry, unless a later one is known. `fingerprint` is called only for the
    /// first write of a term.
    pub fn push(&mut self, entry: Position, seen: Seen, fingerprint: impl FnOnce() -> u64) {
        let (Position { term, index }, before) = (entry, self.last());
        let is_next = index == before.index + 1;
        let may_be_of_recovery = term == RECOVERY_TERM && seen != Seen::Write && !is_next;
        if index <= before.index || term < before.term.max(1) || may_be_of_recovery {
            return;
        }

        if term > before.term {
            if self.terms.len() == MAX_TERMS {
                self.terms.remove(0);
            }
            self.terms.push(Term {
                number: term,
                first: index,
                last: index,
                first_write: FirstWrite::Awaited,
            });
        }

        let newest = self.terms.last_mut().expect("the entry has its term");
        newest.last = index;
        if newest.first_write == FirstWrite::Awaited {
            newest.first_write = match seen {
                Seen::Write if is_next => FirstWrite::Known(index, fingerprint()),
                Seen::NoWrite if is_next => FirstWrite::Awaited,
                _ => FirstWrite::Unknown,
            };
        }
    }

    /// Becomes the part of `other` up to this index, and keeps its own memory.
    pub fn copy_up_to(&mut self, other: &Self, index: u64) {
        self.terms.clone_from(&other.terms);
        self.terms.retain(|term| term.first <= index);

        if let Some(newest) = self.terms.last_mut() {
            newest.last = newest.last.min(index);
            if matches!(newest.first_write, FirstWrite::Known(write, _) if write > index) {
                newest.first_write = FirstWrite::Awaited;
            }
        }
    }

    /// Returns true if a log with this entry lacks a committed one. Terms never decrease in a log.
    pub fn excludes(&self, entry: Position) -> bool {
        entry.term > RECOVERY_TERM && self.terms.iter().any(|term| term.excludes(entry))
    }

    /// The fingerprint of this entry, if it is the first write of its term.
    pub fn fingerprint_of(&self, entry: Position) -> Option<u64> {
        let term = self.terms.iter().find(|term| term.number == entry.term)?;
        match term.first_write {
            FirstWrite::Known(index, fingerprint) if index == entry.index => Some(fingerprint),
            _ => None,
        }
    }

    /// Returns true if no log can have the committed entries of both histories.
    pub fn contradicts(&self, other: &Self) -> bool {
        let is_contradicted = |ours: &Term| other.terms.iter().any(|it| ours.contradicts(it));
        self.terms.iter().any(is_contradicted)
    }

    /// The bytes for a file or a message. Their number is a multiple of 8.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        put_words(&mut bytes, &[self.terms.len() as u64]);
        for term in &self.terms {
            let write = match term.first_write {
                FirstWrite::Unknown => [UNKNOWN, 0],
                FirstWrite::Awaited => [AWAITED, 0],
                FirstWrite::Known(index, fingerprint) => [index, fingerprint],
            };
            put_words(&mut bytes, &[term.number, term.first, term.last]);
            put_words(&mut bytes, &write);
        }

        let sum = checksum([&bytes[..]]);
        put_words(&mut bytes, &[sum.into()]);
        bytes
    }

    /// Returns `None` unless the bytes begin with an intact history.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes;
        let count = to_usize(take_word(&mut rest)?);
        if count > MAX_TERMS {
            return None;
        }

        let mut history = Self::default();
        for _ in 0..count {
            let [number, first, last, write, fingerprint] = take_words(&mut rest)?;
            let before = history.last();
            if number <= before.term || first <= before.index || last < first || last > MAX_NUMBER {
                return None;
            }

            let first_write = match write {
                UNKNOWN => FirstWrite::Unknown,
                AWAITED => FirstWrite::Awaited,
                index => FirstWrite::Known(index, fingerprint),
            };
            history.terms.push(Term {
                number,
                first,
                last,
                first_write,
            });
        }

        let sum = checksum([&bytes[..WORD + count * TERM_BYTES]]);
        (take_word(&mut rest)? == u64::from(sum)).then_some(history)
    }
}

impl Term {
    const fn at(&self, index: u64) -> Position {
        Position {
            term: self.number,
            index,
        }
    }

    const fn excludes(&self, entry: Position) -> bool {
        let is_too_early = entry.term > self.number && entry.index <= self.last;
        let is_too_late = entry.term < self.number && entry.index >= self.first;
        is_too_early || is_too_late
    }

    fn contradicts(&self, other: &Self) -> bool {
        if self.number != other.number {
            return self.excludes(other.at(other.first)) || self.excludes(other.at(other.last));
        }

        match (self.first_write, other.first_write) {
            (ours @ FirstWrite::Known(..), theirs @ FirstWrite::Known(..)) => ours != theirs,
            (FirstWrite::Known(index, _), FirstWrite::Awaited) => index <= other.last,
            (FirstWrite::Awaited, FirstWrite::Known(index, _)) => index <= self.last,
            _ => false,
        }
    }
}
