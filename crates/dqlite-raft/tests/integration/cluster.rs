//! Nodes with the ids 1, 2 and so on. Elections begin only when a test lets a clock skip.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_raft::{
    Change, Compaction, Config, Done, Error, Host, Peer, Raft, Role, Snapshot, SnapshotTicket,
    State, StateMachine as _, Stream, Topology,
};
use parking_lot::{Mutex, MutexGuard};
use tempfile::TempDir;

use crate::machine::{List, Machine};
use crate::network::{Network, peer};

pub(crate) const ELECTION_TIMEOUT: Duration = Duration::from_hours(1);
const TIMEOUT: Duration = Duration::from_mins(1);

/// What a host has seen, and how a test wants it to behave.
#[derive(Default)]
pub(crate) struct Record {
    skipped: Duration,
    /// Only the clock of the lease has run for this time.
    pub(crate) suspended: Duration,
    pub(crate) fetches: usize,
    /// If this is `Some`, fetched snapshots wait in it.
    pub(crate) held: Option<Vec<Box<dyn FnOnce() + Send>>>,
    pub(crate) is_full: bool,
    pub(crate) stuck_members: Vec<u64>,
    /// Runs before each snapshot is written.
    pub(crate) before_writing: Option<Box<dyn Fn() + Send>>,
    pub(crate) failure: Option<Error>,
}

pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) raft: Raft,
    pub(crate) machine: Arc<Machine>,
    pub(crate) record: Mutex<Record>,
    /// No snapshot is completed while a test holds this.
    pub(crate) snapshot_lock: Mutex<()>,
    network: Arc<Network>,
    begun: Instant,
}

impl Node {
    pub(crate) fn list(&self) -> MutexGuard<'_, List> {
        self.machine.list.lock()
    }

    /// Lets the longest election timeout pass.
    pub(crate) fn skip_timeout(&self) {
        self.record.lock().skipped += ELECTION_TIMEOUT * 2;
    }

    pub(crate) fn propose(&self, entry: &[u64]) {
        self.list().waiting.push_back(entry.to_vec());
        self.raft.wake();
    }

    /// Commits one entry for each number, one after the other.
    pub(crate) fn write(&self, numbers: impl IntoIterator<Item = u64>) {
        for number in numbers {
            self.propose(&[number]);
            until("commit", || self.list().numbers.last() == Some(&number));
        }
    }

    pub(crate) fn await_numbers(&self, numbers: impl IntoIterator<Item = u64>) {
        let numbers = Vec::from_iter(numbers);
        until("numbers", || self.list().numbers.len() >= numbers.len());
        assert_eq!(self.list().numbers, numbers);
    }

    pub(crate) fn await_state(&self, state: State) {
        until("state", || self.raft.status().state == state);
    }

    pub(crate) fn barrier(&self) -> Pending {
        Pending::of(|done| self.raft.barrier(done))
    }

    pub(crate) fn change(&self, change: Change) -> Pending {
        Pending::of(|done| self.raft.change(change, done))
    }

    pub(crate) fn roles(&self) -> Vec<(u64, Role)> {
        let members = self.raft.topology().members.into_iter();
        members.map(|member| (member.id, member.role)).collect()
    }
}

impl Host for Node {
    fn now(&self) -> Duration {
        ELECTION_TIMEOUT + self.begun.elapsed() + self.record.lock().skipped
    }

    fn boot_time(&self) -> Duration {
        let record = self.record.lock();
        dqlite_raft::boot_time() + record.skipped + record.suspended
    }

    fn connect(&self, recipient: &Peer, done: Done<io::Result<Box<dyn Stream>>>) {
        done(self.network.connect(self.id, recipient.id));
    }

    fn fetch(
        &self,
        leader: &Peer,
        ticket: SnapshotTicket,
        done: Done<io::Result<Arc<dyn Snapshot>>>,
    ) {
        let leader = self.network.nodes.lock().get(&leader.id).cloned();
        let offered = leader.and_then(|leader| leader.offered(self.id, ticket));
        let offered = offered.ok_or_else(|| io::Error::other("not offered"));
        let read = offered.and_then(|snapshot| {
            let bytes = snapshot.to_bytes()?;
            assert_eq!(bytes.len() as u64, ticket.bytes);
            self.machine.read_snapshot(&mut &bytes[..])
        });
        let mut record = self.record.lock();
        record.fetches += 1;
        match &mut record.held {
            Some(held) => held.push(Box::new(move || done(read))),
            None => done(read),
        }
    }

    fn has_room(&self, _: u64) -> bool {
        !self.record.lock().is_full
    }

    fn topology_changed(&self, topology: &Topology) {
        assert_eq!(*topology, self.raft.topology());
    }

    fn heard_from(&self, _: u64) {}

    fn sending_large_message(&self, _: u64, _: bool) {}

    fn cannot_catch_up(&self, member: &Peer, _: u64) {
        self.record.lock().stuck_members.push(member.id);
    }

    fn writing_snapshot(&self) {
        drop(self.snapshot_lock.lock());
        if let Some(call) = &self.record.lock().before_writing {
            call();
        }
    }

    fn failed(&self, reason: Error) {
        self.record.lock().failure = Some(reason);
    }
}

/// A request that is on its way.
pub(crate) struct Pending(mpsc::Receiver<Result<(), Error>>);

impl Pending {
    fn of(request: impl FnOnce(Done<Result<(), Error>>)) -> Self {
        let (done, result) = mpsc::channel();
        request(Box::new(move |it| drop(done.send(it))));
        Self(result)
    }

    pub(crate) fn wait(self) -> Result<(), Error> {
        self.0.recv_timeout(TIMEOUT).unwrap()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.0.try_recv() == Err(mpsc::TryRecvError::Empty)
    }
}

pub(crate) struct Cluster {
    pub(crate) network: Arc<Network>,
    pub(crate) compress_snapshots: bool,
    heartbeat: Duration,
    limits: Compaction,
    running: BTreeMap<u64, Arc<Node>>,
    root: TempDir,
}

impl Cluster {
    /// Starts this many voters. Node 1 leads.
    pub(crate) fn new(voters: u64, limits: Compaction) -> Self {
        Self::with_heartbeat(voters, limits, Duration::from_millis(20))
    }

    pub(crate) fn with_heartbeat(voters: u64, limits: Compaction, heartbeat: Duration) -> Self {
        let mut cluster = Self {
            network: Arc::default(),
            compress_snapshots: true,
            heartbeat,
            limits,
            running: BTreeMap::new(),
            root: tempfile::tempdir().unwrap(),
        };
        for id in 1..=voters {
            cluster.start(id);
            match id {
                1 => cluster.node(1).await_state(State::Leader),
                _ => cluster.add(id, Role::Voter),
            }
        }
        let is_complete = |node: &Arc<Node>| node.roles() == cluster.node(1).roles();
        until("members", || cluster.running.values().all(is_complete));
        cluster
    }

    /// Lets node 1 add a member.
    pub(crate) fn add(&self, id: u64, role: Role) {
        for change in [Change::Add(peer(id)), Change::Assign(id, role)] {
            self.node(1).change(change).wait().unwrap();
        }
    }

    pub(crate) fn node(&self, id: u64) -> Arc<Node> {
        Arc::clone(&self.running[&id])
    }

    pub(crate) fn directory(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    /// The names of a node's files that begin like this, in order.
    pub(crate) fn files(&self, id: u64, prefix: &str) -> Vec<String> {
        let entries = fs::read_dir(self.directory(id)).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.filter(|name| name.starts_with(prefix)).collect();
        names.sort();
        names
    }

    /// A node that has not started, and its settings.
    pub(crate) fn prepare(&self, id: u64) -> (Arc<Node>, Config) {
        fs::create_dir_all(self.directory(id)).unwrap();

        let node = Node {
            id,
            raft: Raft::default(),
            machine: Arc::new(Machine {
                list: Arc::default(),
                limits: self.limits,
            }),
            record: Mutex::default(),
            snapshot_lock: Mutex::default(),
            network: Arc::clone(&self.network),
            begun: Instant::now(),
        };

        let config = Config {
            own: peer(id),
            directory: self.directory(id),
            bootstrap: id == 1,
            heartbeat: self.heartbeat,
            election_timeout: ELECTION_TIMEOUT,
            compress_snapshots: self.compress_snapshots,
            segment_bytes: 256 << 10,
            message_bytes: dqlite_raft::PART_BYTES,
        };
        (Arc::new(node), config)
    }

    /// Starts a node after `change` has seen it.
    pub(crate) fn start_with(
        &mut self,
        id: u64,
        change: impl FnOnce(&Node, &mut Config),
    ) -> Result<Arc<Node>, Error> {
        let (node, mut config) = self.prepare(id);
        change(&node, &mut config);
        let (machine, host) = (Arc::clone(&node.machine), Arc::clone(&node));
        node.raft.start(config, machine, host)?;
        self.network.nodes.lock().insert(id, node.raft.clone());
        assert!(self.running.insert(id, Arc::clone(&node)).is_none());
        Ok(node)
    }

    pub(crate) fn start(&mut self, id: u64) -> Arc<Node> {
        self.start_with(id, |_, _| ()).unwrap()
    }

    pub(crate) fn stop(&mut self, id: u64) {
        self.network.nodes.lock().remove(&id);
        self.running.remove(&id).unwrap().raft.stop();
    }

    /// Lets these nodes time out in turns, until one of them leads.
    pub(crate) fn elect(&self, ids: &[u64]) -> Arc<Node> {
        // A clock that has skipped during the election can make the winner step down again.
        for _ in 0..10 {
            let winner = self.win(ids);
            let state = || winner.raft.status().state;
            until("first commit", || state() != State::Elected);
            if state() == State::Leader {
                return winner;
            }
        }
        panic!("none of {ids:?} stays leader");
    }

    /// The same, without waiting until the winner has committed an entry.
    pub(crate) fn win(&self, ids: &[u64]) -> Arc<Node> {
        let nodes = || ids.iter().map(|id| self.node(*id));
        let winner = || nodes().find(|node| node.raft.status().is_elected());
        // Each attempt gets more time than the one before, for slow machines.
        for (node, attempt) in nodes().cycle().zip(1..=30) {
            node.skip_timeout();
            let end = Instant::now() + Duration::from_millis(100) * attempt;
            until("election", || winner().is_some() || Instant::now() >= end);
            if let Some(winner) = winner() {
                return winner;
            }
        }
        panic!("none of {ids:?} is elected");
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.running.values().for_each(|node| node.raft.stop());
        self.network.heal();
    }
}

#[track_caller]
pub(crate) fn until(what: &str, mut is_met: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !is_met() {
        assert!(Instant::now() < deadline, "no {what} in {TIMEOUT:?}");
        thread::sleep(Duration::from_millis(2));
    }
}
