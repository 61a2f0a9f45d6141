//! `BEGIN CONCURRENT` in Rust, and random histories. The Python tests have the single cases.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::path::Path;
use std::time::Duration;

use dqlite::blocking::Connection;
use dqlite::{Config, Outcome, Policy, Retry, Token};
use dqlite_proto::Code;
use dqlite_testkit::chaos::concurrent::{self, Client, Summary};
use dqlite_testkit::cluster::Cluster;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const STEPS: i64 = 3000;

/// A node that refuses a second writer at once, so that one thread can drive all clients.
fn start() -> Cluster {
    let no_wait = |node: dqlite::NodeBuilder| node.busy_timeout(Duration::ZERO);
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 1, no_wait).unwrap();
    cluster.wait_for_leader().unwrap();
    cluster
}

fn config(cluster: &Cluster, database: &str) -> Config {
    let config = Config::parse(&cluster.address(0)).unwrap();
    config.with_database(database)
}

/// Interleaves the statements of this many clients, and compares the result with SQLite.
fn checked_history(cluster: &Cluster, seed: u64, clients: u64) -> Summary {
    let config = config(cluster, &format!("seed{seed}"));
    concurrent::prepare(&config).unwrap();
    let open = |number| Client::open(&config, seed * clients + number).unwrap();
    let mut clients: Vec<_> = (0..clients).map(open).collect();
    let (mut rng, mut attempts) = (fastrand::Rng::with_seed(seed), Vec::new());
    for step in 1.. {
        clients.retain(|client| step < STEPS || client.is_in_transaction());
        let Some(client) = rng.choice(&mut clients) else {
            break;
        };
        attempts.extend(client.step(step));
    }
    assert_eq!(concurrent::check(&config, &attempts).unwrap(), None);
    Summary::of(&attempts)
}

#[test]
fn long_tier_random_transactions_give_the_replies_and_tables_of_sqlite() {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let seeds = number("DQLITE_SIM_SEED").map_or_else(
        || 0..number("DQLITE_SIM_SEEDS").unwrap_or(6),
        |it| it..it + 1,
    );
    let cluster = start();
    for seed in seeds {
        println!("DQLITE_SIM_SEED={seed}");
        let summary = checked_history(&cluster, seed, 3 + seed % 4);
        print!("{summary}");
        assert_eq!(summary.commits + summary.conflicts, summary.total);
        assert!(summary.commits > summary.conflicts && summary.conflicts > 0);
    }
}

#[test]
fn long_tier_lone_client_commits_every_random_transaction() {
    let summary = checked_history(&start(), 0, 1);
    assert_eq!(summary.commits, summary.total);
}

fn two_clients(cluster: &Cluster) -> [Connection; 2] {
    let mut both = [(); 2].map(|()| Connection::open(&config(cluster, "app")).unwrap());
    let schema = "CREATE TABLE t (n); INSERT INTO t VALUES (0)";
    both[0].execute_batch(schema).unwrap();
    both
}

#[test]
fn conflict_is_refused_and_names_its_statement() {
    let cluster = start();
    let [mut mine, mut other] = two_clients(&cluster);
    let mut open = mine.concurrent_transaction().unwrap();
    open.query("UPDATE t SET n = n + 1 RETURNING n", ())
        .unwrap();
    other.execute("UPDATE t SET n = 10", ()).unwrap();
    let error = open.commit().unwrap_err();
    assert_eq!(
        (error.code(), error.outcome(), error.retry()),
        (
            Some(Code::BUSY_SNAPSHOT),
            Outcome::Refused,
            Retry::Transaction
        )
    );
    assert!(
        error
            .to_string()
            .contains("`UPDATE t SET n = n + 1 RETURNING n`"),
        "{error}"
    );
    assert_eq!(mine.query_scalar::<i64>("SELECT n FROM t", ()).unwrap(), 10);
}

#[test]
fn retry_after_a_conflict_holds_the_lock_and_stores_its_token_once() {
    let cluster = start();
    let [mut mine, mut other] = two_clients(&cluster);
    let earlier = mine.with_transaction_once(&Token::random(), |_| Ok::<_, dqlite::Error>(()));
    earlier.unwrap();
    let mut others = Vec::new();
    let mut add = |open: &mut dqlite::blocking::Transaction<'_>| {
        let n: i64 = open.query_scalar("SELECT n FROM t", ())?;
        open.execute("UPDATE t SET n = ?", (n + 1,))?;
        others.push(
            other
                .execute("UPDATE t SET n = n + 10", ())
                .err()
                .and_then(|it| it.code()),
        );
        Ok::<_, dqlite::Error>(n + 1)
    };
    let (policy, token) = (Policy::concurrent(), Token::random());
    assert_eq!(
        mine.with_transaction_as(&policy, Some(&token), &mut add)
            .unwrap(),
        11
    );
    let again = mine.with_transaction_as(&policy, Some(&token), &mut add);
    assert_eq!(again.unwrap_err().kind(), dqlite::ErrorKind::AlreadyApplied);
    assert_eq!(others, [None, Some(Code::BUSY)]);
}
