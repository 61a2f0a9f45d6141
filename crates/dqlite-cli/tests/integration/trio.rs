//! Three voters, each of which can be started with another program or other options, and a client
//! that remembers which of its writes were acknowledged.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use dqlite::blocking::Connection;
use dqlite::{Config, Node, NodeBuilder};
use dqlite_proto::{NodeInfo, Request, Role};
use dqlite_testkit::cluster::{await_that, build_logged};
use dqlite_testkit::stock_cluster::{StockNode, StockOptions};
use dqlite_testkit::{ports, raw_client};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);
const ROW_BYTES: i64 = 100_000;
/// Entries between two snapshots, and behind one.
const SNAPSHOTS: (u32, u32) = (16, 32);
/// Upstream nodes have no failure detector, and need more patience on a busy machine.
const LATENCY_MS: u32 = 60;

/// What runs a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Ours,
    /// Ours, with all data in the page file.
    Paged,
    /// The last released commit, which `make test-upgrade` builds.
    Released,
    /// That commit, with all data in the page file.
    ReleasedPaged,
    Unmodified,
}

pub(crate) fn released(builder: NodeBuilder) -> NodeBuilder {
    let path = |name| std::env::var(name).expect("`make test-upgrade` runs this test");
    let builder = builder.executable(path("DQLITE_RELEASED_EXECUTABLE"));
    builder.env("DQLITE_ENGINE", &path("DQLITE_RELEASED_ENGINE"))
}

enum Process {
    Supervised(Box<Node>),
    Unmodified(Box<StockNode>),
}

pub(crate) struct Trio {
    // Dropped before the directory they live in.
    processes: [Option<Process>; 3],
    pub(crate) addresses: [String; 3],
    /// The members as they were at first, by index.
    founders: Vec<NodeInfo>,
    root: TempDir,
}

impl Trio {
    /// Starts a cluster with so many rows of ballast.
    pub(crate) fn new(program: Program, rows: usize) -> Self {
        let mut trio = Self {
            processes: [None, None, None],
            addresses: [(); 3].map(|()| ports::free_address().unwrap()),
            founders: Vec::new(),
            root: tempfile::tempdir().unwrap(),
        };
        (0..3).for_each(|index| trio.start(index, program));
        trio.founders = trio.await_voters();
        let mut client = trio.connect();
        for table in ["ballast (data BLOB)", "ledger (n INTEGER)"] {
            let create = format!("CREATE TABLE {table}");
            client.execute(&create, ()).unwrap();
        }
        for _ in 0..rows {
            let insert = "INSERT INTO ballast VALUES (randomblob(?))";
            client.execute(insert, (ROW_BYTES,)).unwrap();
        }
        trio
    }

    pub(crate) fn directory(&self, index: usize) -> PathBuf {
        self.root.path().join(index.to_string())
    }

    pub(crate) fn files(&self, index: usize) -> BTreeSet<String> {
        let entries = fs::read_dir(self.directory(index)).unwrap();
        let name = |entry: fs::DirEntry| entry.file_name().into_string().unwrap();
        entries.map(|entry| name(entry.unwrap())).collect()
    }

    pub(crate) fn node(&self, index: usize) -> &Node {
        match &self.processes[index] {
            Some(Process::Supervised(node)) => node,
            _ => panic!("node {index} has no supervisor"),
        }
    }

    /// Replaces a stopped node by one of ours that has not started.
    pub(crate) fn prepare(
        &mut self,
        index: usize,
        options: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) -> &Node {
        let builder = Node::builder(&self.addresses[index], self.directory(index))
            .executable(env!("CARGO_BIN_EXE_dqlite"))
            .cluster(&self.addresses)
            .restart(false)
            .ready_grace(Duration::ZERO)
            .option("network_latency_ms", LATENCY_MS)
            .option("snapshot_threshold", SNAPSHOTS.0)
            .option("snapshot_trailing", SNAPSHOTS.1);
        let node = Process::Supervised(build_logged(options(builder)).unwrap().into());
        assert!(self.processes[index].replace(node).is_none());
        self.node(index)
    }

    pub(crate) fn start(&mut self, index: usize, program: Program) {
        let paged = |builder: NodeBuilder| builder.page_file_threshold_bytes(0);
        match program {
            Program::Ours => self.prepare(index, |same| same).start().unwrap(),
            Program::Paged => self.prepare(index, paged).start().unwrap(),
            Program::Released => self.prepare(index, released).start().unwrap(),
            Program::ReleasedPaged => {
                let options = |builder| paged(released(builder));
                self.prepare(index, options).start().unwrap();
            }
            Program::Unmodified => {
                let node = StockNode::start(&StockOptions {
                    id: Some(self.founders[index].id),
                    address: Some(self.addresses[index].clone()),
                    data_dir: Some(self.directory(index)),
                    snapshots: Some(SNAPSHOTS),
                    network_latency_ms: Some(LATENCY_MS),
                    busy_timeout_ms: 10_000,
                    ..StockOptions::default()
                });
                self.processes[index] = Some(Process::Unmodified(node.unwrap().into()));
            }
        }
    }

    /// Stops a node as its operator would. An upstream one has no handover, and is killed.
    pub(crate) fn stop(&mut self, index: usize) {
        match self.processes[index].take().unwrap() {
            Process::Supervised(node) => drop(node.stop().unwrap()),
            Process::Unmodified(node) => assert!(node.is_alive(), "{}", node.words()),
        }
    }

    pub(crate) fn kill(&mut self, index: usize) {
        let pid = self.node(index).pid().unwrap();
        kill(Pid::from_raw(pid.try_into().unwrap()), Signal::SIGKILL).unwrap();
        await_that("end", || self.node(index).pid().map_or(Ok(()), Err)).unwrap();
        self.processes[index] = None;
    }

    pub(crate) fn leader(&self) -> usize {
        let leads = |address: &String| {
            raw_client::leader(address).is_ok_and(|leader| leader.as_ref() == Some(address))
        };
        await_that("leader", || self.addresses.iter().position(leads).ok_or(())).unwrap()
    }

    /// The indexes of the leader and of the two others.
    pub(crate) fn by_role(&self) -> [usize; 3] {
        let leader = self.leader();
        [0, 1, 2].map(|next| (leader + next) % 3)
    }

    /// Only a voter with the whole log can become leader.
    pub(crate) fn make_leader(&self, index: usize) {
        let id = self.await_voters()[index].id;
        await_that("transfer", || match self.leader() {
            leader if leader == index => Ok(()),
            other => Err(raw_client::ask(
                &self.addresses[other],
                &Request::Transfer { id },
            )),
        })
        .unwrap();
    }

    /// The three members by index, once all are voters.
    pub(crate) fn await_voters(&self) -> Vec<NodeInfo> {
        await_that("three voters", || {
            let members = raw_client::members(&self.addresses[self.leader()]).unwrap_or_default();
            let voter = |address: &String| {
                let is_it = |it: &&NodeInfo| it.address == *address && it.role == Role::Voter;
                members.iter().find(is_it).cloned()
            };
            let voters: Option<Vec<_>> = self.addresses.iter().map(voter).collect();
            voters.filter(|_| members.len() == 3).ok_or(members)
        })
        .unwrap()
    }

    pub(crate) fn assert_same_members(&self) {
        assert_eq!(self.await_voters(), self.founders);
    }

    pub(crate) fn connect(&self) -> Connection {
        Connection::open(&self.client_config()).unwrap()
    }

    pub(crate) fn client_config(&self) -> Config {
        let mut config = Config::parse(&self.addresses.join(",")).unwrap();
        config.connect_timeout = TIMEOUT;
        config.with_database("app")
    }

    /// The index of the newest complete snapshot of a node.
    pub(crate) fn snapshot_index(&self, index: usize) -> u64 {
        let last_entry = |name: &String| {
            let numbers = name.strip_prefix("snapshot-")?;
            let [_, index, time] = numbers.split('-').collect::<Vec<_>>()[..] else {
                return None;
            };
            time.parse::<u64>().and(index.parse()).ok()
        };
        let files = self.files(index);
        files.iter().filter_map(last_entry).max().unwrap_or(0)
    }

    /// Waits, while somebody writes, until the running nodes have dropped all entries of now.
    pub(crate) fn await_new_log(&self) {
        let running = || (0..3).filter(|index| self.processes[*index].is_some());
        let oldest = || running().map(|it| self.snapshot_index(it)).min().unwrap();
        let newest = || running().map(|it| self.snapshot_index(it)).max().unwrap();
        // The first snapshot may have begun earlier. The log shrinks only after the third.
        for entries in [0, 0, SNAPSHOTS.1, 0] {
            let goal = newest() + u64::from(entries);
            await_that("snapshot", || (oldest() > goal).then_some(()).ok_or(goal)).unwrap();
        }
    }

    /// Makes a node the leader, and checks its data.
    pub(crate) fn assert_has(&self, index: usize, ballast: usize, acknowledged: &BTreeSet<i64>) {
        let read = || -> Result<_, dqlite::Error> {
            self.make_leader(index);
            let mut client = self.connect();
            let whole = "SELECT count(*) FROM ballast WHERE length(data) = ?";
            let rows: i64 = client.query_one(whole, (ROW_BYTES,))?.get(0)?;
            let check: String = client.query_one("PRAGMA integrity_check", ())?.get(0)?;
            let ledger = "SELECT coalesce(group_concat(n), '') FROM ledger";
            let ledger: String = client.query_one(ledger, ())?.get(0)?;
            Ok((rows, check, ledger))
        };
        let (rows, check, ledger) = await_that("answer of this node", || match read() {
            Ok(answer) if self.leader() == index => Ok(answer),
            other => Err(other.map(drop)),
        })
        .unwrap();
        assert_eq!((usize::try_from(rows), &*check), (Ok(ballast), "ok"));
        let numbers = ledger.split_terminator(',').map(|it| it.parse().unwrap());
        let stored: BTreeSet<i64> = numbers.clone().collect();
        assert_eq!(stored.len(), numbers.count(), "a write is doubled");
        let lost: Vec<_> = acknowledged.difference(&stored).collect();
        assert!(lost.is_empty(), "node {index} has lost {lost:?}");
    }

    /// Starts a client that inserts one number after the other.
    pub(crate) fn writer(&self) -> Writer {
        let (config, shared) = (self.client_config(), Arc::<WriterState>::default());
        let state = Arc::clone(&shared);
        let thread = thread::spawn(move || {
            let (mut client, mut acknowledged) = (None, BTreeSet::new());
            while !state.stops.load(Ordering::Relaxed) {
                let number = fastrand::i64(..);
                client = client.or_else(|| Connection::open(&config).ok());
                let insert = "INSERT INTO ledger VALUES (?)";
                if let Some(Ok(_)) = client.as_mut().map(|it| it.execute(insert, (number,))) {
                    acknowledged.insert(number);
                    state.writes.fetch_add(1, Ordering::Relaxed);
                } else {
                    client = None;
                }
                // Other tests need the processors, too.
                thread::sleep(Duration::from_millis(2));
            }
            acknowledged
        });
        let thread = Some(thread);
        Writer { shared, thread }
    }
}

impl Drop for Trio {
    #[expect(clippy::print_stdout, reason = "explains a failed test")]
    fn drop(&mut self) {
        for index in (0..3).filter(|it| thread::panicking() && self.directory(*it).exists()) {
            println!("{} has {:?}", self.addresses[index], self.files(index));
            if let Some(Process::Unmodified(node)) = &self.processes[index] {
                println!("alive: {}; {}", node.is_alive(), node.words());
            }
        }
    }
}

pub(crate) struct Writer {
    shared: Arc<WriterState>,
    thread: Option<JoinHandle<BTreeSet<i64>>>,
}

#[derive(Default)]
struct WriterState {
    stops: AtomicBool,
    writes: AtomicUsize,
}

impl Writer {
    /// Waits for so many more acknowledged writes.
    pub(crate) fn await_writes(&self, count: usize) {
        let writes = || self.shared.writes.load(Ordering::Relaxed);
        let goal = writes() + count;
        await_that("writes", || (writes() >= goal).then_some(()).ok_or(goal)).unwrap();
    }

    /// Returns the numbers that were acknowledged.
    pub(crate) fn finish(mut self) -> BTreeSet<i64> {
        self.shared.stops.store(true, Ordering::Relaxed);
        self.thread.take().unwrap().join().unwrap()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.stops.store(true, Ordering::Relaxed);
    }
}
