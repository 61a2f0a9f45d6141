//! What a simulated server does for the level `fresh`. Its evidence is the last row of the reader.
//!
//! [`fresh`](crate::simulation::fresh) has the reads under a permit.

use dqlite_proto::Request;
use dqlite_proto::fresh::Moved;

use super::program::LAST_ROW;

/// What a transaction has read before it moves to the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reads {
    Nothing,
    LastRow(i64),
    /// The near node has given no evidence.
    Unknown,
}

impl Reads {
    /// Returns `None` unless the request is a MOVE or a REPEAT.
    pub(super) fn of(request: &Request<'_>) -> Option<Self> {
        let moved = Moved::of(request)?;
        let has_read = !moved.has_queries || moved.steps.iter().any(|it| it.sql == LAST_ROW);

        Some(match moved.evidence.map(<[u8; 8]>::try_from) {
            Some(Ok(row)) => Self::LastRow(i64::from_le_bytes(row)),
            _ if has_read => Self::Unknown,
            _ => Self::Nothing,
        })
    }

    /// Returns true if the transaction could have begun on a state with this last row.
    pub(super) const fn fit(self, last_row: i64) -> bool {
        match self {
            Self::Nothing => true,
            Self::LastRow(row) => row == last_row,
            Self::Unknown => false,
        }
    }
}

pub(super) fn evidence(seen_row: Option<i64>) -> Vec<u8> {
    seen_row.map_or_else(Vec::new, |row| row.to_le_bytes().to_vec())
}
