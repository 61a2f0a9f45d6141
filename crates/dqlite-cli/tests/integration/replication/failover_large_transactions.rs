//! Commits large transactions while others write to another database: nothing fails. Prints the
//! times. `DQLITE_TRIALS` sets the number of commits of the slow test.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "helpers of tests fail by panicking and report what they measured, too"
)]

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dqlite::blocking::Connection;
use dqlite::{Config, Result};
use dqlite_proto::FailureKind;
use dqlite_testkit::Cluster;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
/// The sizes in mebibytes; each trial takes the next one.
const SIZES: [i64; 9] = [1, 4, 16, 40, 64, 100, 128, 200, 256];
const ROW_BYTES: usize = 1 << 20;
const WRITERS: usize = 4;
const PAUSE: Duration = Duration::from_millis(20);

fn open(cluster: &Cluster, database: &str, table: &str) -> Connection {
    let config = Config::parse(&cluster.addresses().join(",")).unwrap();
    let config = config.with_database(database);
    let mut connection = Connection::open(&config.with_timeout(Duration::from_mins(2))).unwrap();
    connection.execute(table, ()).unwrap();
    connection
}

/// Replaces this many rows of one mebibyte. Returns how long the commit took.
fn commit_large(connection: &mut Connection, rows: i64) -> Result<Duration> {
    let data = vec![7_u8; ROW_BYTES];
    let mut transaction = connection.transaction()?;
    for id in 0..rows {
        let sql = "INSERT OR REPLACE INTO large VALUES (?, ?)";
        transaction.execute(sql, (id, data.as_slice()))?;
    }
    let begun = Instant::now();
    transaction.commit()?;
    Ok(begun.elapsed())
}

/// Writes small rows until `over`. Returns how long each write took, with the repetitions of a
/// write that waited for the lock longer than `busy_timeout_ms`.
fn write_small(connection: &mut Connection, over: &AtomicBool) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    while !over.load(Ordering::Relaxed) {
        let begun = Instant::now();
        while let Err(error) = connection.execute("INSERT INTO small (n) VALUES (?)", (1,)) {
            if error.failure_kind() != Some(FailureKind::Busy) {
                return Err(error);
            }
        }
        times.push(begun.elapsed());
        thread::sleep(PAUSE);
    }
    Ok(times)
}

#[test]
fn long_tier_large_transactions_leave_other_databases_usable() {
    commit_beside_small_writes(3);
}

#[test]
#[ignore = "slow"]
fn very_slow_transactions_of_all_sizes_leave_other_databases_usable() {
    let wanted = std::env::var("DQLITE_TRIALS").ok();
    commit_beside_small_writes(wanted.map_or(SIZES.len(), |wanted| wanted.parse().unwrap()));
}

fn commit_beside_small_writes(trials: usize) {
    let cluster = Cluster::start(Path::new(EXECUTABLE), 3).unwrap();
    let table = "CREATE TABLE IF NOT EXISTS small (id INTEGER PRIMARY KEY, n)";
    let mut writers: Vec<_> = (0..WRITERS)
        .map(|_| open(&cluster, "small", table))
        .collect();
    let table = "CREATE TABLE large (id INTEGER PRIMARY KEY, data BLOB)";
    let mut large = open(&cluster, "large", table);
    let over = AtomicBool::new(false);
    let (committed, written) = thread::scope(|scope| {
        let writers = writers.iter_mut();
        let writing: Vec<_> = writers
            .map(|writer| scope.spawn(|| write_small(writer, &over)))
            .collect();
        let committed: Vec<Result<Duration>> = SIZES
            .into_iter()
            .cycle()
            .take(trials)
            .map(|mebibytes| {
                let committed = commit_large(&mut large, mebibytes);
                println!("{mebibytes} MiB: {committed:?}");
                committed
            })
            .collect();
        over.store(true, Ordering::Relaxed);
        let written: Vec<_> = writing.into_iter().map(|one| one.join().unwrap()).collect();
        (committed, written)
    });
    let failed = committed.iter().filter(|one| one.is_err()).count();
    assert_eq!(failed, 0, "of {} large transactions", committed.len());
    let written: Result<Vec<_>> = written.into_iter().collect();
    let mut times = written.unwrap().concat();
    times.sort_unstable();
    let (p50, p99) = (times[times.len() / 2], times[times.len() * 99 / 100]);
    let count = times.len();
    println!(
        "{count} small writes: p50 {p50:?}, p99 {p99:?}, max {:?}",
        times[count - 1]
    );
}
