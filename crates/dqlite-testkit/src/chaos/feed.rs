//! Follows the change feed of the workloads' tables, and replays it.
//!
//! Each old row must be in the copy, no transaction may change the sum of the accounts, and in the
//! end the copy equals the tables. So a gap, a double and a part of a transaction all show.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use dqlite::blocking::{ChangeFeed, Connection};
use dqlite::changes::ChangeSet;
use dqlite::{Config, ErrorKind, Result, Row};

use super::workloads::{PAUSE, Shared};

/// All their values are integers.
const TABLES: [&str; 4] = ["accounts", "counter", "items", "registers"];
const WAIT_TIMEOUT: Duration = Duration::from_millis(500);

/// How often each row is in each table.
type Rows = BTreeMap<(String, Vec<i64>), usize>;

pub(super) struct Follower {
    feed: ChangeFeed,
    copy: Rows,
    /// The first one; the copy is wrong from then on.
    violation: Option<String>,
}

impl Follower {
    /// Call this before the clients work.
    pub(super) fn start(config: &Config) -> Result<Self> {
        let mut connection = Connection::open(config)?;
        for table in TABLES {
            connection.track_changes(table)?;
        }
        connection.set_change_retention(u64::MAX)?;
        Ok(Self {
            copy: stored(&mut connection)?,
            feed: connection.changes(None)?,
            violation: None,
        })
    }

    /// Follows until the run is over.
    pub(super) fn run(&mut self, shared: &Shared) {
        while !shared.is_over() {
            match self.feed.recv_timeout(WAIT_TIMEOUT) {
                Ok(set) => set.iter().for_each(|set| self.replay(set)),
                Err(error) if error.kind() == ErrorKind::ChangeCursor => {
                    self.violation.get_or_insert(error.to_string());
                    return;
                }
                // The cluster is out of order.
                Err(_) => thread::sleep(PAUSE),
            }
        }
    }

    /// Replays the rest, and returns what is wrong.
    pub(super) fn check(mut self, config: &Config) -> Result<Option<String>> {
        let stored = stored(&mut Connection::open(config)?)?;
        while self.violation.is_none()
            && let Some(set) = self.feed.recv_timeout(WAIT_TIMEOUT)?
        {
            self.replay(&set);
        }
        let differs = |(row, _): &(&_, _)| stored.get(*row) != self.copy.get(*row);
        let wrong = stored.iter().chain(&self.copy).find(differs);
        let wrong = wrong.map(|(row, _)| format!("the replay and the tables differ in {row:?}"));
        Ok(self.violation.or(wrong).map(|it| format!("feed: {it}")))
    }

    fn replay(&mut self, set: &ChangeSet) {
        if let Err(why) = replay(&mut self.copy, set) {
            let violation = format!("the transaction {} {why}", set.cursor);
            self.violation.get_or_insert(violation);
        }
    }
}

fn replay(copy: &mut Rows, set: &ChangeSet) -> Result<(), String> {
    let mut gained = 0;
    for change in &set.changes {
        let key = |row| (change.table.to_string(), values(row));
        let balance = |row: &Row| row.get::<i64>("balance").unwrap_or_default();
        if let Some(old) = &change.old {
            // These tables have a key, or are only inserted into.
            let missing = || format!("changes {old:?}, which the replay lacks");
            copy.remove(&key(old)).ok_or_else(missing)?;
            gained -= balance(old);
        }
        if let Some(new) = &change.new {
            *copy.entry(key(new)).or_default() += 1;
            gained += balance(new);
        }
    }
    match gained {
        0 => Ok(()),
        _ => Err(format!("is not whole: the accounts gain {gained}")),
    }
}

fn stored(connection: &mut Connection) -> Result<Rows> {
    let mut rows = Rows::new();
    for table in TABLES {
        for row in connection.query_linearizable(&format!("SELECT * FROM {table}"), ())? {
            *rows.entry((table.to_owned(), values(&row))).or_default() += 1;
        }
    }
    Ok(rows)
}

fn values(row: &Row) -> Vec<i64> {
    (0..row.len()).filter_map(|at| row.get(at).ok()).collect()
}
