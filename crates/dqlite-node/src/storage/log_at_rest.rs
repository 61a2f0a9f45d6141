//! Frees the memory that a burst of writes has left behind.
//!
//! What is written during a snapshot stays in memory twice: in the raft log, and in SQLite's log of
//! the database. Only the next snapshot frees it, so one is taken when the burst is over.
//!
//! *Engine*: it begins a snapshot only when it applies an entry. If the clients write nothing, the
//! leader writes to a database of its own. It goes on for a while, because its followers end their
//! snapshots at other times.

use std::path::Path;
use std::time::Duration;

use dqlite_proto::{ParamsRef, Request};

use crate::engine::raft_memory::RaftState;
use crate::peer::client::{PeerClient, PeerError};

/// It has no tables. A write to a user's database could make a transaction there fail.
const DATABASE: &str = "dqlite-internal";
const WRITE_TIMEOUT: Duration = Duration::from_secs(2);
/// A burst is over if no segment of the log was filled for so many looks.
const CALM_LOOKS: u32 = 4;
/// The leader writes an entry after so many looks without one.
const QUIET_LOOKS: u32 = 10;
/// It does so for this many looks after it has kept too much itself.
const WRITING_LOOKS: u32 = 1200;

/// What the node sees twice a second.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Look {
    pub(super) raft: RaftState,
    /// The last entry in a closed segment.
    pub(super) closed: u64,
    /// A snapshot would free much memory.
    pub(super) keeps_too_much: bool,
    /// The engine writes a snapshot, or deletes the files that it has replaced.
    pub(super) is_busy: bool,
}

/// The looks so far.
#[derive(Debug, Default)]
pub(super) struct Rest {
    last: Look,
    calm_looks: u32,
    quiet_looks: u32,
    writing_looks: u32,
}

impl Rest {
    pub(super) const fn update(&mut self, look: Look) {
        let is_calm = look.closed == self.last.closed && !look.is_busy;
        self.calm_looks = count(self.calm_looks, is_calm);
        self.quiet_looks = count(
            self.quiet_looks,
            look.raft.applied == self.last.raft.applied,
        );
        self.writing_looks = if look.keeps_too_much {
            WRITING_LOOKS
        } else {
            self.writing_looks.saturating_sub(1)
        };
        self.last = look;
    }

    /// Returns true if the next entry should cause a snapshot.
    pub(super) const fn wants_snapshot(&self) -> bool {
        self.last.keeps_too_much && self.calm_looks >= CALM_LOOKS
    }

    /// Returns true if this node should [write an entry](write_entry).
    pub(super) const fn wants_entry(&self) -> bool {
        self.last.raft.leads && self.writing_looks > 0 && self.quiet_looks >= QUIET_LOOKS
    }
}

/// Lets the engine of this node, which leads, commit an entry that changes nothing.
pub(super) async fn write_entry(engine: &Path) -> Result<(), PeerError> {
    let mut client = PeerClient::connect_to_engine(engine, WRITE_TIMEOUT).await?;
    client.call(&Request::open(DATABASE)).await?;
    let (sql, params) = ("PRAGMA user_version = 1", ParamsRef::NONE);
    client.call(&Request::ExecSql { sql, params }).await?;
    Ok(())
}

const fn count(looks: u32, goes_on: bool) -> u32 {
    if goes_on { looks.saturating_add(1) } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(rest: &mut Rest, looks: u32, look: Look) -> (bool, bool) {
        for _ in 0..looks {
            rest.update(look);
        }
        (rest.wants_snapshot(), rest.wants_entry())
    }

    #[test]
    fn snapshot_follows_a_burst_and_entries_end_later() {
        let (mut rest, mut look) = (Rest::default(), Look::default());
        look.raft.leads = true;
        assert_eq!(after(&mut rest, 100, look), (false, false));
        (look.closed, look.raft.applied, look.keeps_too_much) = (50, 50, true);
        assert_eq!(after(&mut rest, 1, look), (false, false));
        assert_eq!(after(&mut rest, CALM_LOOKS, look), (true, false));
        assert_eq!(after(&mut rest, QUIET_LOOKS, look), (true, true));
        look.is_busy = true;
        assert_eq!(after(&mut rest, 100, look), (false, true));
        (look.is_busy, look.keeps_too_much) = (false, false);
        assert_eq!(after(&mut rest, WRITING_LOOKS - 1, look), (false, true));
        assert_eq!(after(&mut rest, 1, look), (false, false));
        (look.raft.leads, look.keeps_too_much) = (false, true);
        assert_eq!(after(&mut rest, 1, look), (true, false));
    }
}
