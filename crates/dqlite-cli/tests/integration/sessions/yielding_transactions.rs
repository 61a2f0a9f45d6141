//! The yielding clients of `make chaos`, without faults. The Python tests have the single cases.

use std::path::Path;
use std::thread;

use dqlite::Config;
use dqlite_testkit::chaos::deferred::{self, Mode};
use dqlite_testkit::chaos::workloads::Shared;
use dqlite_testkit::cluster::Cluster;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TRANSACTIONS_PER_CLIENT: usize = 50;

#[test]
fn long_tier_random_yielding_transactions_are_serializable() {
    let cluster = Cluster::start(Path::new(EXECUTABLE), 1).unwrap();
    cluster.wait_for_leader().unwrap();
    let config = Config::parse(&cluster.address(0)).unwrap();
    deferred::prepare(&config).unwrap();

    let shared = Shared::new();
    let client = || {
        let mut client = deferred::Client::open(&config, Mode::Yielding).unwrap();
        [(); TRANSACTIONS_PER_CLIENT].map(|()| client.attempt(&shared))
    };
    let attempts: Vec<_> = thread::scope(|scope| {
        let clients = [(); deferred::CLIENTS].map(|()| scope.spawn(client));
        let attempts = clients.into_iter().flat_map(|it| it.join().unwrap());
        attempts.collect()
    });

    let (summary, violation) = deferred::check(&config, &attempts).unwrap();
    assert_eq!(violation, None);
    assert!(summary.overtaken > 0 && summary.conflicts > 0, "{summary}");
}
