//! No acknowledged write is lost when the leader of three nodes ends. Prints how long writes are
//! blocked, in two trials or in `DQLITE_TRIALS`.
//!
//! If `DQLITE_PYTHON` names an interpreter with the packages
//! `dqlite`, `SQLAlchemy` and Django, clients in Python are measured, too.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "helpers of tests fail by panicking and report what they measured, too"
)]

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dqlite::blocking::Connection;
use dqlite::{Config, NodeBuilder, Outcome};
use dqlite_testkit::chaos::clients::ClientKind;
use dqlite_testkit::chaos::network::Network;
use dqlite_testkit::chaos::report;
use dqlite_testkit::chaos::workloads::{self, Journal, PythonClient, Shared};
use dqlite_testkit::cluster::{CLUSTER_TIMEOUT, ClusterError};
use dqlite_testkit::{Cluster, needs};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const DATABASE: &str = "app";
const NODES: usize = 3;
const WRITERS: usize = 4;
/// Raft's election timeout is 15 times this: longer than the cluster is given to find a leader.
const SLOW_NETWORK_MS: u32 = 2100;
const _: () = assert!(15 * SLOW_NETWORK_MS as u128 > CLUSTER_TIMEOUT.as_millis());
const SETTLED: Duration = Duration::from_millis(300);
/// The time between two writes of a client in Python.
const PYTHON_PAUSE: Duration = Duration::from_millis(5);

fn trials() -> usize {
    let wanted = std::env::var("DQLITE_TRIALS").ok();
    wanted.map_or(2, |wanted| wanted.parse().unwrap())
}

fn config(cluster: &Cluster) -> Config {
    let config = Config::parse(&cluster.addresses().join(",")).unwrap();
    let config = config.with_database(DATABASE);
    let mut config = config.with_timeout(Duration::from_secs(5));
    config.connect_timeout = Duration::from_secs(10);
    config
}

/// Threads that write numbers until they are stopped.
struct Load {
    config: Config,
    next: AtomicI64,
    over: AtomicBool,
}

/// The outcomes of one writer's numbers, with times.
#[derive(Default)]
struct WriteOutcomes {
    acknowledged: Vec<(Instant, i64)>,
    refused: Vec<i64>,
    unknown: Vec<i64>,
}

impl Load {
    fn new(cluster: &Cluster) -> Self {
        let config = config(cluster);
        let mut connection = Connection::open(&config).unwrap();
        connection
            .execute("CREATE TABLE numbers (n INTEGER PRIMARY KEY)", ())
            .unwrap();
        Self {
            config,
            next: AtomicI64::new(0),
            over: AtomicBool::new(false),
        }
    }

    /// Writes before, during and after `trial`. Returns the outcomes.
    fn around(&self, trial: impl FnOnce()) -> Vec<WriteOutcomes> {
        self.over.store(false, Ordering::SeqCst);
        thread::scope(|scope| {
            let writers: Vec<_> = (0..WRITERS).map(|_| scope.spawn(|| self.write())).collect();
            thread::sleep(SETTLED);
            trial();
            thread::sleep(SETTLED);
            self.over.store(true, Ordering::SeqCst);
            writers
                .into_iter()
                .map(|writer| writer.join().unwrap())
                .collect()
        })
    }

    /// Writes without retries, until a last write is acknowledged.
    fn write(&self) -> WriteOutcomes {
        let mut outcomes = WriteOutcomes::default();
        let mut connection = None;
        let mut done = false;
        while !(done && self.over.load(Ordering::SeqCst)) {
            let n = self.next.fetch_add(1, Ordering::SeqCst);
            let written = match connection.take() {
                Some(connection) => Ok(connection),
                None => Connection::open(&self.config),
            };
            let written = written.and_then(|mut open| {
                open.execute("INSERT INTO numbers (n) VALUES (?)", (n,))?;
                Ok(open)
            });
            done = written.is_ok();
            match written {
                Ok(open) => {
                    connection = Some(open);
                    outcomes.acknowledged.push((Instant::now(), n));
                }
                Err(error) if error.outcome() == Outcome::Unknown => outcomes.unknown.push(n),
                Err(_) => outcomes.refused.push(n),
            }
        }
        outcomes
    }

    /// Checks that all acknowledged numbers are stored and no refused one.
    fn check(&self, outcomes: &[WriteOutcomes]) {
        let mut connection = Connection::open(&self.config).unwrap();
        let rows = connection.query("SELECT n FROM numbers", ()).unwrap();
        let found: BTreeSet<i64> = rows.iter().map(|row| row.get(0).unwrap()).collect();
        for one in outcomes {
            let missing = one.acknowledged.iter().find(|(_, n)| !found.contains(n));
            assert_eq!(missing, None, "acknowledged and missing");
            let ghost = one.refused.iter().find(|n| found.contains(n));
            assert_eq!(ghost, None, "refused and there");
        }
    }
}

/// Starts a client of each kind, if there is an interpreter for them.
fn start_python_clients(cluster: &Cluster, shared: &Arc<Shared>) -> Vec<JoinHandle<Journal>> {
    let Some(python) = std::env::var_os("DQLITE_PYTHON") else {
        return Vec::new();
    };
    workloads::prepare(&config(cluster).with_database(workloads::DATABASE)).unwrap();
    let start = |kind| {
        let client = PythonClient::start(kind, python.as_ref(), &cluster.addresses(), PYTHON_PAUSE);
        let (mut client, shared) = (client.unwrap(), Arc::clone(shared));
        client.wait_ready().unwrap();
        thread::spawn(move || client.run(&shared).unwrap())
    };
    ClientKind::PYTHON.map(start).into()
}

/// Returns the longest time without any acknowledged write.
fn outage(outcomes: &[WriteOutcomes]) -> Duration {
    let mut times: Vec<Instant> = outcomes
        .iter()
        .flat_map(|one| one.acknowledged.iter().map(|(at, _)| *at))
        .collect();
    times.sort_unstable();
    let gaps = times.windows(2).map(|pair| pair[1] - pair[0]);
    gaps.max().unwrap()
}

/// Returns the longest time between two acknowledged writes of one writer.
fn stall(outcomes: &[WriteOutcomes]) -> Duration {
    let of = |one: &WriteOutcomes| {
        let gaps = one.acknowledged.windows(2);
        gaps.map(|pair| pair[1].0 - pair[0].0).max()
    };
    outcomes.iter().filter_map(of).max().unwrap()
}

fn report(what: &str, mut measured: Vec<Duration>) {
    measured.sort_unstable();
    let at = |share: f64| {
        let last = measured.len() - 1;
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            clippy::cast_precision_loss,
            reason = "an index of a short list"
        )]
        let index = (share * last as f64).round() as usize;
        measured[index]
    };
    println!(
        "{what}, {} trials: p50 {:?}, p90 {:?}, max {:?}",
        measured.len(),
        at(0.5),
        at(0.9),
        at(1.0),
    );
}

/// Takes the leader away in each trial, and gives it back.
fn measure(
    what: &str,
    cluster: &Cluster,
    take_away: impl Fn(&Cluster, usize),
    give_back: impl Fn(&Cluster, usize) -> Result<(), ClusterError>,
) {
    let load = Load::new(cluster);
    let shared = Arc::new(Shared::new());
    let python_clients = start_python_clients(cluster, &shared);
    let (mut outages, mut stalls, mut spans) = (Vec::new(), Vec::new(), Vec::new());
    let (mut refused, mut unknown) = (0, 0);
    for _ in 0..trials() {
        cluster.wait_for_voters(NODES).unwrap();
        cluster.wait_until_caught_up(DATABASE).unwrap();
        let leader = cluster.wait_for_leader().unwrap();
        let outcomes = load.around(|| {
            let from = shared.now();
            take_away(cluster, leader);
            spans.push((from, shared.now()));
        });
        outages.push(outage(&outcomes));
        stalls.push(stall(&outcomes));
        refused += outcomes.iter().map(|one| one.refused.len()).sum::<usize>();
        unknown += outcomes.iter().map(|one| one.unknown.len()).sum::<usize>();
        println!(
            "{what}: {:?}, one writer {:?}",
            outages.last(),
            stalls.last()
        );
        load.check(&outcomes);
        give_back(cluster, leader).unwrap();
    }
    report(&format!("{what}, writes blocked"), outages);
    report(
        &format!("{what}, longest wait of one of {WRITERS} writers"),
        stalls,
    );
    println!("{what}: {refused} refused, {unknown} with unknown outcome");
    shared.end();
    for client in python_clients {
        let journal = client.join().unwrap();
        let outage = |&(from, until)| report::outage(&journal.acknowledged, from, until);
        let what = format!("{what}, {}", journal.client);
        report(&what, spans.iter().map(outage).collect());
    }
}

fn start() -> Cluster {
    Cluster::start(Path::new(EXECUTABLE), NODES).unwrap()
}

/// Starts each node in a network of its own.
fn start_within(network: &Network) -> Cluster {
    let addresses: Vec<String> = (0..NODES).map(|index| network.address(index)).collect();
    let cluster =
        Cluster::describe_at(Path::new(EXECUTABLE), &addresses, Network::trust_clients).unwrap();
    for index in 0..NODES {
        let started = network.within(index, || cluster.start_node(index));
        started.unwrap().unwrap();
    }
    cluster.wait_for_voters(NODES).unwrap();
    cluster
}

#[test]
fn planned_stop_loses_no_write() {
    let stop = |cluster: &Cluster, leader| {
        let stopped = cluster.stop_node(leader).unwrap();
        assert!(stopped.handed_over && !stopped.killed, "{stopped:?}");
    };
    measure("planned stop", &start(), stop, Cluster::start_node);
}

#[test]
fn killed_leader_loses_no_write() {
    let kill = |cluster: &Cluster, leader| {
        cluster.kill(leader).unwrap();
        cluster.wait_for_leader_but(Some(leader)).unwrap();
    };
    measure("killed leader", &start(), kill, Cluster::start_node);
}

#[test]
fn killed_leader_is_replaced_without_an_election_timeout() {
    let slow = |node: NodeBuilder| node.option("network_latency_ms", SLOW_NETWORK_MS);
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), NODES, slow).unwrap();
    let load = Load::new(&cluster);
    let leader = cluster.wait_for_leader().unwrap();
    let outcomes = load.around(|| {
        cluster.kill(leader).unwrap();
        cluster.wait_for_leader_but(Some(leader)).unwrap();
    });
    load.check(&outcomes);
}

#[test]
fn frozen_leader_loses_no_write() {
    let freeze = |cluster: &Cluster, leader| {
        cluster.pause(leader).unwrap();
        cluster.wait_for_leader_but(Some(leader)).unwrap();
    };
    measure("frozen leader", &start(), freeze, Cluster::resume);
}

#[test]
#[ignore = "needs root, for network namespaces"]
fn as_root_unplugged_leader_loses_no_write() {
    needs::root();
    let network = Network::create(NODES).unwrap();
    let unplug = |cluster: &Cluster, leader| {
        network.unplug(leader).unwrap();
        cluster.wait_for_leader_but(Some(leader)).unwrap();
    };
    let plug = |_: &Cluster, leader| Ok(network.plug(leader)?);
    measure("unplugged leader", &start_within(&network), unplug, plug);
}

#[test]
#[ignore = "needs root, for network namespaces"]
fn as_root_leader_without_power_loses_no_write() {
    needs::root();
    let network = Network::create(NODES).unwrap();
    let switch_off = |cluster: &Cluster, leader| {
        network.unplug(leader).unwrap();
        cluster.kill(leader).unwrap();
        cluster.wait_for_leader_but(Some(leader)).unwrap();
    };
    let switch_on = |cluster: &Cluster, leader| {
        network.plug(leader)?;
        network.within(leader, || cluster.start_node(leader))?
    };
    measure(
        "leader without power",
        &start_within(&network),
        switch_off,
        switch_on,
    );
}
