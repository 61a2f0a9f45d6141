//! Holders of a lease and workers of a queue that freeze and die, and their checks.
//!
//! Each has a runtime with one thread. Blocking that thread also stops its renewals, as freezing a
//! process does, and dropping the runtime ends it without a release.

use std::thread;
use std::time::{Duration, Instant};

use dqlite::{Config, Connection, QueueOptions, blocking, connect};

use super::Error;
use super::workloads::Shared;

/// A database of its own, so that the other workloads do not wait for its write lock.
const DATABASE: &str = "coordination";
const SCHEMA: &str = "CREATE TABLE terms (token, holder);
    CREATE TABLE produced (item); CREATE TABLE consumed (item)";
const TTL: Duration = Duration::from_millis(400);
const PAUSE: Duration = Duration::from_millis(50);
/// The number of transactions or jobs before a client ends.
const TURNS: u32 = 10;
/// The time for the jobs that are left after the last fault.
const DRAIN_TIMEOUT: Duration = Duration::from_mins(1);

/// What a client does.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    /// Records its token under the lease.
    Holder,
    /// Puts a job, and records its item in the same transaction.
    Producer,
    /// Records the item of a job in the job's transaction.
    Worker,
}

impl Role {
    pub(super) const ALL: [Self; 5] = [
        Self::Holder,
        Self::Holder,
        Self::Producer,
        Self::Worker,
        Self::Worker,
    ];

    /// Starts one client after the other, until the run is over.
    pub(super) fn run(self, config: &Config, shared: &Shared) -> Result<(), Error> {
        let config = config.clone().with_database(DATABASE);
        while !shared.is_over() {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            // The tables show what has happened, whatever the client was told.
            let _ = runtime.enable_all().build()?.block_on(async {
                let connection = &mut connect(&config).await?;
                match self {
                    Self::Holder => hold(connection).await,
                    Self::Producer => produce(connection).await,
                    Self::Worker => work(connection).await,
                }
            });
            thread::sleep(PAUSE);
        }
        Ok(())
    }
}

/// Creates the tables.
pub(super) fn prepare(config: &Config) -> dqlite::Result<()> {
    blocking::Connection::open(&config.clone().with_database(DATABASE))?.execute_batch(SCHEMA)
}

/// Runs the remaining jobs, and returns what is wrong with the tables.
pub(super) fn check(config: &Config) -> Result<Vec<String>, Error> {
    let config = config.clone().with_database(DATABASE);
    let pool = blocking::Pool::new(&config, dqlite::pool::Options::default())?;
    let mut queue = pool.queue("items").with_options(options());
    let numbers = |sql| pool.retrying().query_as::<(i64, i64)>(sql, ());
    let deadline = Instant::now() + DRAIN_TIMEOUT;
    let pending = "SELECT id, 0 FROM _dqlite_jobs WHERE ended_at IS NULL LIMIT 1";
    while !numbers(pending)?.is_empty() && Instant::now() < deadline {
        if let Some(job) = queue.get(TTL)? {
            let (item, mut connection) = (job.payload::<i64>()?, pool.get()?);
            // After an error the job runs again.
            let _ = job
                .transaction(&mut connection)
                .and_then(|mut transaction| {
                    transaction.execute("INSERT INTO consumed VALUES (?)", (item,))?;
                    transaction.commit()
                });
        }
    }
    let terms = numbers("SELECT token, holder FROM terms ORDER BY rowid")?;
    let surplus = numbers(
        "SELECT item, sum(n) FROM (SELECT item, -1 AS n FROM produced \
         UNION ALL SELECT item, 1 FROM consumed) GROUP BY item",
    )?;
    let violations = [check_terms(&terms), check_items(&surplus)];
    Ok(violations.into_iter().flatten().collect())
}

/// In the order of the commits, tokens never fall, and each has one holder.
fn check_terms(terms: &[(i64, i64)]) -> Option<String> {
    if terms.is_empty() {
        return Some("lease: nobody committed under it".to_owned());
    }
    let mut pairs = terms.iter().zip(&terms[1..]);
    let (first, second) = pairs.find(|(first, second)| first != second && first.0 >= second.0)?;
    Some(format!(
        "lease: token and holder {second:?} committed after {first:?}"
    ))
}

/// Each item is consumed as often as it was produced.
fn check_items(surplus: &[(i64, i64)]) -> Option<String> {
    if surplus.is_empty() {
        return Some("queue: no job was put".to_owned());
    }
    let (item, more) = surplus.iter().find(|(_, more)| *more != 0)?;
    Some(format!(
        "queue: item {item} was consumed {more:+} times more than it was produced"
    ))
}

fn options() -> QueueOptions {
    let options = QueueOptions::default().with_ttl(TTL);
    options.with_attempts(u32::MAX).with_backoff(Duration::ZERO)
}

/// Sometimes blocks the runtime until others can take over.
fn maybe_freeze() {
    if fastrand::u32(..2 * TURNS) == 0 {
        thread::sleep(2 * TTL);
    }
}

async fn hold(connection: &mut Connection) -> dqlite::Result<()> {
    let Some(lease) = connection.try_lease("terms", TTL, 3 * TTL).await? else {
        return Ok(());
    };
    let holder = fastrand::i64(..);
    for _ in 0..TURNS {
        tokio::time::sleep(PAUSE).await;
        maybe_freeze();
        let mut transaction = lease.transaction(connection).await?;
        let insert = "INSERT INTO terms VALUES (?, ?)";
        transaction.execute(insert, (lease.token(), holder)).await?;
        transaction.commit().await?;
    }
    if fastrand::bool() {
        lease.release().await?;
    }
    Ok(())
}

async fn produce(connection: &mut Connection) -> dqlite::Result<()> {
    let queue = connection.queue("items");
    for _ in 0..TURNS {
        let (item, mut transaction) = (fastrand::i64(..), connection.transaction().await?);
        queue.put(&mut transaction, item).await?;
        let insert = "INSERT INTO produced VALUES (?)";
        transaction.execute(insert, (item,)).await?;
        transaction.commit().await?;
        tokio::time::sleep(2 * PAUSE).await;
    }
    Ok(())
}

async fn work(connection: &mut Connection) -> dqlite::Result<()> {
    let mut queue = connection.queue("items").with_options(options());
    for turn in 1.. {
        // It dies with its last job.
        let Some(job) = queue.get(TTL).await?.filter(|_| turn <= TURNS) else {
            break;
        };
        maybe_freeze();
        let item: i64 = job.payload()?;
        let mut transaction = job.transaction(connection).await?;
        let insert = "INSERT INTO consumed VALUES (?)";
        transaction.execute(insert, (item,)).await?;
        transaction.commit().await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn former_holder_and_shared_token_are_found() {
        assert_eq!(check_terms(&[(1, 7), (1, 7), (3, 8)]), None);
        assert!(check_terms(&[(1, 7), (2, 8), (1, 7)]).is_some());
        assert!(check_terms(&[(1, 7), (1, 8)]).is_some());
    }

    #[test]
    fn lost_and_doubled_jobs_are_found() {
        assert_eq!(check_items(&[(5, 0)]), None);
        assert!(check_items(&[(5, 0), (6, -1)]).is_some());
        assert!(check_items(&[(5, 1)]).is_some());
    }
}
