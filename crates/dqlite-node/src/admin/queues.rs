//! Counts the jobs in the queues of this node's databases, for the console and the metrics.
//!
//! A round counts only the databases that have changed, and those in which a job has become due.
//! The status then lists the worst queues of all databases, so that their alerts can fire.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_client::internal::coordination::queue::statistics;
use dqlite_store::{Store, Subscription, rusqlite};
use serde_json::Value;

use super::databases::is_visible;
use super::local_reader::{self, Reader};
use crate::server::status_document::MAX_NAMES;
use crate::time::unix_ms;

/// The number of queues in the status.
const MAX_QUEUES: usize = 500;
/// The number of those that are listed for their failures. The others have the oldest due jobs.
const MAX_FAILING_QUEUES: usize = MAX_QUEUES / 2;
/// The time after which a database that could not be read gets another attempt.
const RETRY_PAUSE_MS: u64 = 60_000;

/// Finds the tables of jobs and leases, among others of ours.
const OWN_TABLES: &str = "SELECT 1 FROM sqlite_schema WHERE name GLOB '_dqlite_*' LIMIT 1";

/// The last counts of all databases.
pub(super) struct Queues {
    store: Arc<Store>,
    changes: Subscription,
    /// The databases that were counted at least once.
    known: BTreeSet<String>,
    /// Those of them that have tables of ours, or could not be read.
    counts: BTreeMap<String, Count>,
}

/// The result of [`Queues::count`].
pub(super) struct Round {
    /// The worst queues, and the number of the others.
    pub(super) listed: Vec<Value>,
    pub(super) unlisted: usize,
    /// The databases of the listed queues, and the first others that may have jobs or leases.
    pub(super) coordinated_databases: Vec<String>,
    /// The time for the databases that were counted before. The first count of 10,000 databases
    /// takes seconds, but does not repeat, so no long pause must follow it.
    pub(super) recount_time: Duration,
}

/// The queues of one database. Times are milliseconds since 1970.
struct Count {
    queues: Vec<Queue>,
    counted_at: u64,
    /// Until this time, only a commit changes the numbers of jobs.
    steady_until: u64,
}

struct Queue {
    /// The row of the statistics.
    row: Value,
    /// `None` if no job is due.
    oldest_due_s: Option<u64>,
    last_dead_s: Option<u64>,
}

/// A queue at the time of a round.
struct Candidate<'a> {
    /// The place in the order of databases and names.
    place: usize,
    database: &'a str,
    queue: &'a Queue,
    oldest_due_s: Option<u64>,
}

impl Queues {
    pub(super) fn new(store: Arc<Store>) -> Self {
        Self {
            changes: store.subscribe(),
            store,
            known: BTreeSet::new(),
            counts: BTreeMap::new(),
        }
    }

    /// Makes one round. This reads the disk.
    pub(super) fn count(&mut self) -> Round {
        let mut recount_time = Duration::ZERO;
        for name in self.outdated(unix_ms()) {
            self.counts.remove(&name);
            if self.store.stored_state(&name).is_none() {
                self.known.remove(&name);
                continue;
            }

            let begun = Instant::now();
            if let Some(count) = Count::of(&self.store, &name) {
                self.counts.insert(name.clone(), count);
            }
            if !self.known.insert(name) {
                recount_time += begun.elapsed();
            }
        }

        let all = self.candidates(unix_ms());
        let unlisted = all.len().saturating_sub(MAX_QUEUES);
        let listed = worst(all);

        let first = self.counts.keys().take(MAX_NAMES).map(String::as_str);
        let databases: BTreeSet<_> = first.chain(listed.iter().map(|it| it.database)).collect();
        let rows = listed.iter().map(Candidate::describe).collect();
        Round {
            listed: rows,
            unlisted,
            coordinated_databases: databases.into_iter().map(str::to_owned).collect(),
            recount_time,
        }
    }

    /// The databases whose counts may no longer be right.
    fn outdated(&self, now: u64) -> BTreeSet<String> {
        let changed = self.changes.take().into_iter().filter(|it| is_visible(it));
        let mut names: BTreeSet<_> = changed.flat_map(String::from_utf8).collect();

        for (name, count) in &self.counts {
            // The clock may also have been set back.
            if !(count.counted_at..count.steady_until).contains(&now) {
                names.insert(name.clone());
            }
        }
        names
    }

    fn candidates(&self, now: u64) -> Vec<Candidate<'_>> {
        let mut all = Vec::new();
        for (database, count) in &self.counts {
            let passed_s = now.saturating_sub(count.counted_at) / 1000;
            for queue in &count.queues {
                all.push(Candidate {
                    place: all.len(),
                    database,
                    queue,
                    oldest_due_s: queue.oldest_due_s.map(|counted| counted + passed_s),
                });
            }
        }
        all
    }
}

impl Count {
    /// `None` for a database without tables of ours.
    fn of(store: &Store, database: &str) -> Option<Self> {
        let counted_at = unix_ms();
        let (rows, mut steady_ms) = match local_reader::read(store, database, read_statistics) {
            Some(rows) => (rows?, u64::MAX),
            None => (Vec::new(), RETRY_PAUSE_MS),
        };

        let mut queues = Vec::new();
        for mut row in rows {
            let steady = row.as_object_mut().and_then(|it| it.remove("steady_ms"));
            steady_ms = steady_ms.min(steady.and_then(|it| it.as_u64()).unwrap_or(u64::MAX));
            queues.push(Queue {
                oldest_due_s: row["oldest_due_s"].as_u64().filter(|_| row["due"] != 0),
                last_dead_s: row["last_dead_s"].as_u64(),
                row,
            });
        }
        Some(Self {
            queues,
            counted_at,
            steady_until: counted_at.saturating_add(steady_ms),
        })
    }
}

impl Candidate<'_> {
    fn describe(&self) -> Value {
        let mut row = self.queue.row.clone();
        row["oldest_due_s"] = self.oldest_due_s.unwrap_or(0).into();
        row
    }
}

/// A row for each queue; `None` for a database without tables of ours.
fn read_statistics(reader: &Reader<'_>) -> rusqlite::Result<Option<Vec<Value>>> {
    if reader.rows(&[OWN_TABLES])?.is_empty() {
        return Ok(None);
    }

    let (sql, params) = statistics::query(&reader.rows(&statistics::SCHEDULES)?);
    reader.objects(&[sql], params, usize::MAX).map(Some)
}

/// Keeps the queues with the latest failures, and those with the oldest due jobs. PURE.
///
/// Each of the two alerts has places of its own. Otherwise 500 stuck queues would hide a failure.
fn worst(mut queues: Vec<Candidate<'_>>) -> Vec<Candidate<'_>> {
    if queues.len() <= MAX_QUEUES {
        return queues;
    }

    let by_failure = |it: &Candidate<'_>| (Reverse(it.queue.last_dead_s), it.place);
    let failing = queues.iter().filter(|it| it.queue.last_dead_s.is_some());
    let failing = failing.count().min(MAX_FAILING_QUEUES);
    queues.select_nth_unstable_by_key(failing, by_failure);

    let by_wait = |it: &Candidate<'_>| (Reverse(it.oldest_due_s), by_failure(it));
    queues[failing..].select_nth_unstable_by_key(MAX_QUEUES - failing, by_wait);

    queues.truncate(MAX_QUEUES);
    queues.sort_unstable_by_key(|it| it.place);
    queues
}
