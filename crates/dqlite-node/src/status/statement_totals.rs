//! Counts calls, time, rows and waits for each normalized statement, in bounded memory.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use dqlite_proto::activity::StatementInfo;
use parking_lot::Mutex;
use twox_hash::XxHash3_64;

use super::normalized_sql::normalized;

/// A full table forgets the tenth of its statements that has taken the least time.
const MAX_STATEMENTS: usize = 1000;
/// The number of statements that a session finds without the lexer and the table's lock.
const MAX_KNOWN: usize = 64;

/// A database and the text of a statement.
type Key = (Arc<str>, Arc<str>);

/// The statements of a node.
#[derive(Debug, Default)]
pub(crate) struct StatementTotals(Mutex<HashMap<Key, Arc<Totals>>>);

/// The statements that one session has run lately, by the hash of their own text.
#[derive(Debug, Default)]
pub(super) struct Known(HashMap<u64, Arc<Totals>>);

#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) text: Arc<str>,
    calls: AtomicU64,
    errors: AtomicU64,
    rows: AtomicU64,
    time_ns: AtomicU64,
    lock_wait_ns: AtomicU64,
    pub(super) conflicts: AtomicU64,
    pub(super) early_locks: AtomicU64,
    is_forgotten: AtomicBool,
}

/// The statistics of one request.
#[derive(Debug, Default)]
pub(crate) struct RequestStatistics {
    pub(crate) has_failed: bool,
    pub(crate) rows: u64,
    pub(crate) lock_wait: Duration,
    /// True if a concurrent transaction has taken the write lock before its COMMIT.
    pub(crate) took_lock_early: bool,
    pub(crate) conflict: Option<Conflict>,
}

/// The end of a concurrent transaction whose second run had another result.
#[derive(Debug)]
pub(crate) struct Conflict {
    /// The statement with that result, if the node knows it.
    pub(crate) sql: Option<Box<str>>,
}

impl StatementTotals {
    /// The statements that have run, those with the most time first.
    pub(crate) fn list(&self) -> Vec<StatementInfo> {
        let describe = |((database, _), totals): (&Key, &Arc<Totals>)| {
            let mut info = StatementInfo::default();
            (info.database, info.statement) = (database.to_string(), totals.text.to_string());
            [info.calls, info.errors, info.rows] =
                [&totals.calls, &totals.errors, &totals.rows].map(|it| it.load(Relaxed));
            [info.time, info.lock_wait] = [&totals.time_ns, &totals.lock_wait_ns]
                .map(|it| Duration::from_nanos(it.load(Relaxed)));
            [info.conflicts, info.early_locks] =
                [&totals.conflicts, &totals.early_locks].map(|it| it.load(Relaxed));
            info
        };

        let mut list: Vec<_> = self.0.lock().iter().map(describe).collect();
        list.retain(|it| it.calls + it.conflicts + it.early_locks > 0);
        list.sort_by_key(|it| std::cmp::Reverse(it.time));
        list
    }

    pub(super) fn find(&self, known: &mut Known, database: &Arc<str>, sql: &str) -> Arc<Totals> {
        let hash = XxHash3_64::oneshot(sql.as_bytes());
        if let Some(totals) = known
            .0
            .get(&hash)
            .filter(|it| !it.is_forgotten.load(Relaxed))
        {
            return Arc::clone(totals);
        }

        let totals = self.add(Arc::clone(database), normalized(sql).into());
        if known.0.len() >= MAX_KNOWN {
            known.0.clear();
        }
        known.0.insert(hash, Arc::clone(&totals));
        totals
    }

    fn add(&self, database: Arc<str>, text: Arc<str>) -> Arc<Totals> {
        let (mut table, key) = (self.0.lock(), (database, Arc::clone(&text)));
        if table.len() >= MAX_STATEMENTS && !table.contains_key(&key) {
            let cost =
                |(key, totals): (&Key, &Arc<Totals>)| (totals.time_ns.load(Relaxed), key.clone());
            let mut costs: Vec<_> = table.iter().map(cost).collect();
            let (cheapest, ..) = costs.select_nth_unstable_by_key(MAX_STATEMENTS / 10, |it| it.0);
            for totals in cheapest.iter().filter_map(|(_, key)| table.remove(key)) {
                totals.is_forgotten.store(true, Relaxed);
            }
        }

        let new = || {
            Arc::new(Totals {
                text,
                ..Totals::default()
            })
        };
        Arc::clone(table.entry(key).or_insert_with(new))
    }
}

impl Totals {
    pub(super) fn count(&self, call: &RequestStatistics, time: Duration) {
        let nanos = |time: Duration| time.as_nanos().try_into().unwrap_or(u64::MAX);
        let statistics = [
            (&self.calls, 1),
            (&self.errors, call.has_failed.into()),
            (&self.rows, call.rows),
            (&self.time_ns, nanos(time)),
            (&self.lock_wait_ns, nanos(call.lock_wait)),
        ];
        for (total, amount) in statistics.into_iter().filter(|it| it.1 > 0) {
            total.fetch_add(amount, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_table_keeps_the_statements_with_the_most_time() {
        let (table, mut known, database) =
            (StatementTotals::default(), Known::default(), "a".into());
        let call = RequestStatistics {
            rows: 2,
            ..RequestStatistics::default()
        };
        let mut run = |sql: &str, ms| {
            table
                .find(&mut known, &database, sql)
                .count(&call, Duration::from_millis(ms));
        };
        run("SELECT 1", 50);
        for number in 0..3 * MAX_STATEMENTS {
            run(&format!("SELECT c{number}"), 1);
        }
        run("SELECT 2", 50);
        let list = table.list();
        assert!(list.len() <= MAX_STATEMENTS);
        assert_eq!(
            (&*list[0].statement, list[0].calls, list[0].rows),
            ("SELECT ?", 2, 4)
        );
    }
}
