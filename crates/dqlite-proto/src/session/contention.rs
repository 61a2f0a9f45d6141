//! Learns which concurrent transactions should not read on the near node. No I/O.
//!
//! The leader gives transactions with many conflicts the write lock before their first query. That
//! cannot protect reads on another node. So such transactions move before that query.
//!
//! ```text
//!       three conflicts, with few successes between them
//! Near ─────────────────────────────────────────────────► Leader
//!      ◄─────────────────────────────────────────────────
//!       256 transactions that write, or 16 that only read
//! ```
//!
//! The process learns as a whole, because a server may open a connection for each request. A wrong
//! record only costs time or a conflict.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::sql::{TokenKind, Tokens};

/// A conflict adds this to the score, and a move without one subtracts 1.
const CONFLICT_SCORE: u16 = 16;
const LEAVING_SCORE: u16 = 3 * CONFLICT_SCORE;
/// The number of writing transactions after which a group tries the near node again.
const STAY: u16 = 256;
/// A transaction that has gone to the leader only to read counts as this many.
const READ_WEIGHT: u16 = 16;

/// Each slot has a group in its upper bits, and that group's record in the lower ones. A mutex
/// could be locked for ever in the child of a fork.
static SLOTS: [AtomicU64; 256] = [const { AtomicU64::new(0) }; 256];
const RECORD_BITS: u64 = 0xffff;

/// The transactions of a database whose first queries differ only in their values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Group(u64);

/// What has become of a transaction on the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    OnlyRead,
    Wrote,
    Conflict,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Record {
    Near { score: u16 },
    Leader { left: u16 },
}

impl Group {
    pub(super) fn of(database: &str, first_query: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        database.hash(&mut hasher);
        for token in Tokens::new(first_query.as_bytes()) {
            if matches!(token.kind, TokenKind::Word | TokenKind::Quoted) {
                token.text.hash(&mut hasher);
            }
        }
        Self(hasher.finish() & !RECORD_BITS)
    }

    pub(super) fn is_contended(self) -> bool {
        matches!(self.record(), Some(Record::Leader { .. }))
    }

    /// Of two threads that learn at the same moment, one may have no effect.
    pub(super) fn learn(self, fate: Fate) {
        let record = match self.record() {
            Some(record) => record,
            // Only a conflict takes the slot from another group.
            None if fate == Fate::Conflict => Record::Near { score: 0 },
            None => return,
        };
        let number = record.after(fate).to_number();
        self.slot().store(self.0 | u64::from(number), Relaxed);
    }

    fn record(self) -> Option<Record> {
        // The upper bits cancel out only for the same group.
        let number = u16::try_from(self.slot().load(Relaxed) ^ self.0).ok()?;
        Some(Record::of_number(number))
    }

    #[expect(clippy::indexing_slicing, reason = "each value of a byte has a slot")]
    fn slot(self) -> &'static AtomicU64 {
        let [.., highest] = self.0.to_le_bytes();
        &SLOTS[usize::from(highest)]
    }
}

impl Record {
    const fn after(self, fate: Fate) -> Self {
        match (self, fate) {
            (Self::Near { score }, Fate::Conflict) => match score.saturating_add(CONFLICT_SCORE) {
                LEAVING_SCORE.. => Self::Leader { left: STAY },
                score => Self::Near { score },
            },
            (Self::Near { score }, _) => Self::Near {
                score: score.saturating_sub(1),
            },
            (Self::Leader { left }, Fate::OnlyRead) => {
                Self::staying(left.saturating_sub(READ_WEIGHT))
            }
            (Self::Leader { left }, _) => Self::staying(left.saturating_sub(1)),
        }
    }

    const fn staying(left: u16) -> Self {
        match left {
            // If the row is still popular, one conflict shows that.
            0 => Self::Near {
                score: LEAVING_SCORE - 1,
            },
            _ => Self::Leader { left },
        }
    }

    const fn to_number(self) -> u16 {
        match self {
            Self::Near { score } => score,
            Self::Leader { left } => LEAVING_SCORE.saturating_add(left),
        }
    }

    const fn of_number(number: u16) -> Self {
        match number.checked_sub(LEAVING_SCORE) {
            Some(left) => Self::Leader { left },
            None => Self::Near { score: number },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_leaves_after_frequent_conflicts_and_returns() {
        let group = Group::of("shop", "SELECT a FROM t WHERE id = 1");
        let learn = |fate, times| (0..times).for_each(|_| group.learn(fate));

        for _ in 0..10 {
            learn(Fate::Conflict, 1);
            learn(Fate::Wrote, 20);
            assert!(!group.is_contended());
        }

        learn(Fate::Conflict, 3);
        assert!(Group::of("shop", "SELECT a FROM t WHERE id = 2").is_contended());
        assert!(!Group::of("shop", "SELECT b FROM t WHERE id = 1").is_contended());
        assert!(!Group::of("blog", "SELECT a FROM t WHERE id = 1").is_contended());

        for (fate, stay) in [(Fate::Wrote, 256), (Fate::OnlyRead, 16)] {
            learn(fate, stay - 1);
            assert!(group.is_contended());
            learn(fate, 1);
            assert!(!group.is_contended());
            learn(Fate::Conflict, 1);
        }
    }
}
