//! Turns rows of the log into transactions, and checks that none is missing. No I/O.

use std::time::{Duration, UNIX_EPOCH};

use super::sql::{LOG, PAGE_BYTES, unknown_cursor, unrecorded_rows};
use super::{ChangeSet, Cursor, format};
use crate::error::{Error, Result};

/// A row of [`PAGE`](super::sql::PAGE): its id, its tag, its time in milliseconds and its data.
pub type LogRow = (i64, i64, i64, Vec<u8>);

/// Consecutive transactions of the feed.
#[derive(Debug, Default)]
pub struct Page {
    /// The transactions.
    pub sets: Vec<ChangeSet>,
    /// Where the next page begins.
    pub end: Option<Cursor>,
    /// True if the log had more after this page.
    pub has_more: bool,
}

impl Page {
    /// Decodes the result of [`PAGE`](super::sql::PAGE) for this cursor.
    pub fn decode(after: Option<Cursor>, rows: &[LogRow]) -> Result<Self> {
        let cursor = |row: &LogRow| Cursor::new(row.0, row.1);
        let (start, end) = (rows.first().map(cursor), rows.last().map(cursor));
        let seen = match after {
            Some(after) if start != Some(after) => return Err(unknown_cursor(after)),
            Some(_) => 1,
            // The oldest transaction may have lost its beginning.
            None => transactions(rows).next().map_or(0, <[_]>::len),
        };
        let span = start.zip(end).map(|(a, b)| b.id.saturating_sub(a.id));
        Ok(Self {
            sets: transactions(&rows[seen..])
                .map(set)
                .collect::<Result<_>>()?,
            end,
            has_more: span > Some(PAGE_BYTES),
        })
    }

    /// Ends the page before the first transaction that lacks rows, and fails if that is the next
    /// one. So a reader gets all earlier transactions, and never passes this one.
    pub fn until_missing_rows(mut self) -> Result<Self> {
        let Some(at) = self.sets.iter().position(|it| !it.unrecorded.is_empty()) else {
            return Ok(self);
        };
        if at == 0 {
            let set = &self.sets[0];
            return Err(unrecorded_rows(set.cursor, &set.unrecorded));
        }

        self.sets.truncate(at);
        self.end = self.sets.last().map(|it| it.cursor);
        self.has_more = true;
        Ok(self)
    }
}

fn transactions(rows: &[LogRow]) -> impl Iterator<Item = &[LogRow]> {
    rows.chunk_by(|one, next| one.1 == next.1)
}

fn set(rows: &[LogRow]) -> Result<ChangeSet> {
    let (id, tag, time_ms) = rows.last().map_or_default(|it| (it.0, it.1, it.2));
    let time = UNIX_EPOCH.checked_add(Duration::from_millis(time_ms.unsigned_abs()));
    let mut set = ChangeSet {
        cursor: Cursor::new(id, tag),
        time: time.unwrap_or(UNIX_EPOCH),
        changes: Vec::new(),
        altered: Vec::new(),
        unrecorded: Vec::new(),
    };

    let data = rows
        .iter()
        .map(|row| &row.3[..])
        .collect::<Vec<_>>()
        .concat();
    format::decode(&data.into(), &mut set).ok_or_else(|| {
        let text = format!("the row {id} of {LOG} is damaged, or written by a newer node");
        Error::convert(text)
    })?;
    Ok(set)
}
