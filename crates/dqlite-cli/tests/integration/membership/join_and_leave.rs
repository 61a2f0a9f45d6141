//! Nodes that join, leave, lose their disk and are removed while a client writes.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "helpers of tests fail by panicking and report what they measured, too"
)]

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dqlite::blocking::Connection;
use dqlite::{Config, Node, NodeBuilder, NodeError, Outcome};
use dqlite_client::admin::blocking::Admin;
use dqlite_control::{Stage, State};
use dqlite_proto::{Header, NodeInfo, Request, RequestKind, Response, Role};
use dqlite_testkit::cluster::{await_that, build_logged, pause};
use dqlite_testkit::fake_server::{Act, FakeServer};
use dqlite_testkit::{ports, raw_client};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const BOOTSTRAP_ID: u64 = 3_297_041_220_608_546_238;
const TIMEOUT: Duration = Duration::from_mins(1);
/// How long the test watches a node that must not act.
const WATCHED: Duration = Duration::from_secs(3);

/// The nodes of one test by number, each with a fixed address and directory.
struct Fleet {
    nodes: Vec<Node>,
    directory: TempDir,
}

impl Fleet {
    /// Starts nodes that know all addresses, and waits until all are voters.
    fn start(size: usize) -> Self {
        Self::start_with(size, |builder| builder)
    }

    fn start_with(size: usize, options: impl Fn(NodeBuilder) -> NodeBuilder) -> Self {
        let addresses = addresses(size);
        let mut fleet = Self::empty();
        for address in &addresses {
            fleet.add(address, |builder| options(builder.cluster(&addresses)));
        }
        for node in &fleet.nodes {
            node.start().unwrap();
        }
        fleet.wait_for_roles(&vec![Role::Voter; size]);
        fleet
    }

    fn empty() -> Self {
        Self {
            nodes: Vec::new(),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    /// Adds a node that is not started yet, and returns its number.
    fn add(&mut self, address: &str, options: impl Fn(NodeBuilder) -> NodeBuilder) -> usize {
        let index = self.nodes.len();
        let builder = Node::builder(address, self.path(index))
            .executable(EXECUTABLE)
            .restart(false)
            .option("offline_after", 2.0)
            .option("roles_interval", 1.0)
            .ready_grace(Duration::ZERO);
        self.nodes.push(build_logged(options(builder)).unwrap());
        index
    }

    fn path(&self, index: usize) -> PathBuf {
        self.directory.path().join(format!("n{index}"))
    }

    fn addresses(&self) -> Vec<String> {
        let running = self.nodes.iter().filter(|node| node.is_running());
        running.map(|node| node.address().to_owned()).collect()
    }

    fn config(&self) -> Config {
        let mut config = Config::parse(&self.addresses().join(",")).unwrap();
        config = config
            .with_database("app")
            .with_timeout(Duration::from_secs(5));
        config.connect_timeout = Duration::from_secs(20);
        config
    }

    fn admin(&self) -> Admin {
        Admin::new(&self.config())
    }

    fn signal(&self, index: usize, signal: Signal) {
        let pid = i32::try_from(self.nodes[index].pid().unwrap()).unwrap();
        kill(Pid::from_raw(pid), signal).unwrap();
    }

    fn kill(&self, index: usize) {
        self.signal(index, Signal::SIGKILL);
        self.wait_for_end(index);
    }

    fn wipe(&self, index: usize) {
        fs::remove_dir_all(self.path(index)).unwrap();
    }

    fn wait_for_end(&self, index: usize) {
        let node = &self.nodes[index];
        wait("the end of a node", || {
            if node.is_running() {
                Err(node.state())
            } else {
                Ok(())
            }
        });
    }

    /// Returns the members, as the leader reports them.
    fn members(&self) -> Result<Vec<NodeInfo>, String> {
        let mut seen = Vec::new();
        for address in self.addresses() {
            match raw_client::leader(&address) {
                Ok(Some(leader)) if leader == address => {
                    return raw_client::members(&address).map_err(|error| error.to_string());
                }
                answer => seen.push(format!("{address}: {answer:?}")),
            }
        }
        Err(seen.join(", "))
    }

    /// Waits until the leader reports members with exactly these roles, in any order, and all
    /// running nodes are ready.
    fn wait_for_roles(&self, wanted: &[Role]) -> Vec<NodeInfo> {
        let mut wanted: Vec<u64> = wanted.iter().map(|role| role.to_wire()).collect();
        wanted.sort_unstable();
        let members = wait("settled roles", || {
            let members = self.members()?;
            let mut roles: Vec<u64> = members.iter().map(|one| one.role.to_wire()).collect();
            roles.sort_unstable();
            // The leader's membership loop sees the list a moment later.
            let has_seen = |node: &Node| node.is_leader() && node.members() == members;
            if roles == wanted && self.nodes.iter().any(has_seen) {
                Ok(members)
            } else {
                Err(format!("{members:?}"))
            }
        });
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            node.wait_ready(TIMEOUT).unwrap();
        }
        members
    }

    fn execute(&self, sql: &str) {
        let mut connection = Connection::open(&self.config()).unwrap();
        connection.execute(sql, ()).unwrap();
    }

    fn count(&self) -> i64 {
        let mut connection = Connection::open(&self.config()).unwrap();
        let row = connection.query_one("SELECT count(*) FROM numbers", ());
        row.and_then(|row| row.get(0)).unwrap()
    }

    /// Creates a table with some rows.
    fn fill(&self) {
        self.execute("CREATE TABLE numbers (n INTEGER PRIMARY KEY)");
        self.execute(
            "INSERT INTO numbers WITH RECURSIVE c(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM c \
             WHERE n < 1000) SELECT n FROM c",
        );
    }

    fn wait_until_equal(&self) {
        wait("equal copies", || {
            let dump = |address: &String| raw_client::dump(address, "app").ok();
            let dumps: Vec<_> = self.addresses().iter().map(dump).collect();
            let equal = dumps.windows(2).all(|pair| pair[0] == pair[1]);
            if equal && dumps.iter().all(Option::is_some) {
                Ok(())
            } else {
                Err(dumps.iter().map(Option::is_some).collect::<Vec<_>>())
            }
        });
    }
}

fn wait<T, E: std::fmt::Debug>(what: &str, look: impl FnMut() -> Result<T, E>) -> T {
    await_that(what, look).unwrap()
}

/// Keeps the leader on a busy machine. Another one would not know whether a removed member ran.
fn without_elections(builder: NodeBuilder) -> NodeBuilder {
    builder
        .option("network_latency_ms", 100)
        .option("offline_after", 3.0)
}

fn addresses(count: usize) -> Vec<String> {
    (0..count).map(|_| ports::free_address().unwrap()).collect()
}

fn wait_for_state(node: &Node, wanted: State) {
    wait(wanted.name(), || {
        let state = node.state();
        if state == wanted { Ok(()) } else { Err(state) }
    });
}

fn stage(error: &NodeError) -> Stage {
    match error {
        NodeError::Start { stage, .. } => *stage,
        other => panic!("{other:?}"),
    }
}

/// A client that writes numbers until it is stopped.
struct Load {
    ends: Arc<AtomicBool>,
    thread: JoinHandle<(BTreeSet<i64>, BTreeSet<i64>)>,
}

impl Load {
    /// Writes through the leader. `config` has nodes that are not removed.
    fn start(config: Config) -> Self {
        let ends = Arc::new(AtomicBool::new(false));
        let must_end = Arc::clone(&ends);
        let thread = thread::spawn(move || {
            let (mut acknowledged, mut unknown) = (BTreeSet::new(), BTreeSet::new());
            let mut connection = None;
            let mut n = 1_000_000;
            while !must_end.load(Ordering::Relaxed) {
                n += 1;
                let open = connection.take();
                let open = open.map_or_else(|| Connection::open(&config), Ok);
                let written = open.and_then(|mut open| {
                    open.execute("INSERT INTO numbers (n) VALUES (?)", (n,))?;
                    Ok(open)
                });
                match written {
                    Ok(open) => {
                        connection = Some(open);
                        acknowledged.insert(n);
                    }
                    Err(error) if error.outcome() == Outcome::Unknown => {
                        unknown.insert(n);
                    }
                    Err(_) => {}
                }
            }
            (acknowledged, unknown)
        });
        Self { ends, thread }
    }

    /// Checks that all acknowledged numbers are stored and no refused one.
    fn check(self, fleet: &Fleet) {
        self.ends.store(true, Ordering::Relaxed);
        let (acknowledged, unknown) = self.thread.join().unwrap();
        let mut connection = Connection::open(&fleet.config()).unwrap();
        let rows = connection.query("SELECT n FROM numbers WHERE n > 1000000", ());
        let found: BTreeSet<i64> = rows
            .unwrap()
            .iter()
            .map(|row| row.get(0).unwrap())
            .collect();
        assert!(!acknowledged.is_empty(), "nothing was written");
        let missing: Vec<_> = acknowledged.difference(&found).collect();
        assert!(missing.is_empty(), "acknowledged and missing: {missing:?}");
        let ghosts: Vec<_> = found.difference(&acknowledged).collect();
        assert!(ghosts.iter().all(|n| unknown.contains(n)), "{ghosts:?}");
        let (written, unknown) = (acknowledged.len(), unknown.len());
        println!("{written} acknowledged, {unknown} unknown, none missing");
    }
}

#[test]
fn long_tier_cluster_grows_and_shrinks_under_load() {
    let mut fleet = Fleet::empty();
    let five = |builder| without_elections(builder).option("voters", 5);
    let places = addresses(5);
    fleet.add(&places[0], five);
    fleet.nodes[0].start().unwrap();
    fleet.wait_for_roles(&[Role::Voter]);
    fleet.fill();
    let load = Load::start(fleet.config());
    for size in [3, 5] {
        for index in size - 2..size {
            let first = &places[..1];
            fleet.add(&places[index], |builder| five(builder.cluster(first)));
            fleet.nodes[index].start().unwrap();
        }
        let members = fleet.wait_for_roles(&vec![Role::Voter; size]);
        let drawn = members.iter().filter(|member| member.id != BOOTSTRAP_ID);
        assert_eq!(drawn.count(), size - 1, "{members:?}");
    }
    fleet.wait_until_equal_but_for_load();
    for (index, left) in [
        (
            4,
            vec![Role::Voter, Role::Voter, Role::Voter, Role::StandBy],
        ),
        (3, vec![Role::Voter; 3]),
        (2, vec![Role::Voter, Role::StandBy]),
        (1, vec![Role::Voter]),
    ] {
        fleet.admin().remove(fleet.nodes[index].id()).unwrap();
        fleet.wait_for_end(index);
        assert!(fleet.path(index).join("left").exists());
        fleet.wait_for_roles(&left);
    }
    load.check(&fleet);
}

impl Fleet {
    /// Checks that every member has the table. Their content differs under load.
    fn wait_until_equal_but_for_load(&self) {
        for address in self.addresses() {
            wait("a copy", || {
                let dump = raw_client::dump(&address, "app").map_err(|error| error.to_string())?;
                let bytes: usize = dump.iter().map(|(_, bytes)| bytes.len()).sum();
                if bytes >= 8192 {
                    Ok(())
                } else {
                    Err(bytes.to_string())
                }
            });
        }
    }
}

#[test]
fn node_with_lost_disk_rejoins_with_new_id() {
    let fleet = Fleet::start(3);
    fleet.fill();
    // The same with the first node: it must not create a second cluster.
    for index in [2, 0] {
        let before = fleet.nodes[index].id();
        fleet.kill(index);
        fleet.wipe(index);
        fleet.nodes[index].start().unwrap();
        let begun = Instant::now();
        let members = wait("the replaced member", || {
            let members = fleet.members()?;
            let stale = members.iter().any(|member| member.id == before);
            let voters = members.iter().filter(|one| one.role == Role::Voter).count();
            if stale || voters != 3 {
                return Err(format!("{members:?}"));
            }
            Ok(members)
        });
        println!("a voter again after {:?}", begun.elapsed());
        assert_eq!(members.len(), 3, "{members:?}");
        fleet.wait_for_roles(&[Role::Voter; 3]);
        let id = fleet.nodes[index].id();
        assert!(id != before && id != BOOTSTRAP_ID && id > 1, "{id}");
        fleet.wait_until_equal();
        assert_eq!(fleet.count(), 1000);
    }
}

#[test]
fn voter_without_a_list_never_votes_again_under_its_lost_id() {
    let mut fleet = Fleet::empty();
    for (place, id) in addresses(3).iter().zip(1..) {
        let index = fleet.add(place, |builder| {
            builder.node_id(id).option("two_node", "voters")
        });
        fleet.nodes[index].start().unwrap();
        if id > 1 {
            fleet.admin().add(id, place, Role::Voter).unwrap();
        }
    }
    let members = fleet.wait_for_roles(&[Role::Voter; 3]);
    assert!(members.iter().map(|one| one.id).eq(1..=3), "{members:?}");
    fleet.fill();
    // Node 3 misses a write, node 2 loses it, and only the stopped node 1 still has it.
    fleet.kill(2);
    fleet.execute("INSERT INTO numbers VALUES (1001)");
    fleet.kill(0);
    fleet.kill(1);
    fleet.wipe(1);
    fleet.nodes[1].start().unwrap();
    fleet.nodes[2].start().unwrap();
    let lost = &fleet.nodes[1];
    wait("a new id", || {
        Some(lost.id()).filter(|id| *id != 2).ok_or(lost.why())
    });
    fleet.nodes[0].start().unwrap();
    let members = fleet.wait_for_new_voter(2);
    assert!(members.iter().any(|one| one.id == lost.id()), "{members:?}");
    assert_eq!(fleet.count(), 1001);
    // The option does not prevent its next start.
    let id = lost.id();
    lost.stop().unwrap();
    lost.start().unwrap();
    lost.wait_ready(TIMEOUT).unwrap();
    assert_eq!(lost.id(), id);
}

#[test]
fn stand_by_without_a_list_keeps_its_id_only_if_it_is_added_again() {
    let mut fleet = Fleet::start(1);
    fleet.fill();
    let place = ports::free_address().unwrap();
    fleet.add(&place, |builder| builder.node_id(2));
    let node = &fleet.nodes[1];
    for is_removed in [true, false] {
        node.start().unwrap();
        fleet.admin().add(2, &place, Role::StandBy).unwrap();
        fleet.wait_until_equal();
        assert_eq!(node.id(), 2);
        fleet.kill(1);
        fleet.wipe(1);
        if is_removed {
            fleet.admin().remove(2).unwrap();
        }
    }
    node.start().unwrap();
    fleet.wait_until_equal();
    let members = fleet.wait_for_roles(&[Role::Voter, Role::StandBy]);
    assert!(members.iter().all(|one| one.id != 2), "{members:?}");
}

#[test]
fn leader_does_not_tell_the_successor_of_a_removed_member_that_it_has_answered() {
    let mut fleet = Fleet::start_with(1, |builder| builder.option("offline_after", 60.0));
    let place = ports::free_address().unwrap();
    fleet.add(&place, |builder| builder.node_id(2));
    fleet.nodes[1].start().unwrap();
    fleet.admin().add(2, &place, Role::StandBy).unwrap();
    fleet.fill();
    fleet.wait_until_equal();
    fleet.kill(1);

    // Raft dials while a message waits for the member, and does not stop for a removal. A member
    // whose stream has ended gets only heartbeats, so the removal must come after one of them.
    wait("heartbeats that the member has missed", || {
        let now = fleet.nodes[0].explain(TIMEOUT).unwrap()["now"].clone();
        let mut members = now["members"].as_array().into_iter().flatten();
        let is_silent = members.any(|one| one["silent_ms"].as_u64() >= Some(1000));
        if is_silent { Ok(()) } else { Err(now) }
    });
    fleet.admin().remove(2).unwrap();

    let listener = TcpListener::bind(&place).unwrap();
    let words = next_introduction(&listener);
    let address_words = fleet.addresses()[0].len() / 8 + 1;
    let [recipient, _cluster, has_answered, ..] = words[1 + address_words..] else {
        panic!("the introduction is too short: {words:?}");
    };
    assert_eq!((recipient, has_answered), (2, 0));
}

/// The words of the next CONNECT, which begin with the id and the address of the sender.
fn next_introduction(listener: &TcpListener) -> Vec<u64> {
    listener.set_nonblocking(true).unwrap();
    wait("a stream of raft", || -> io::Result<_> {
        let (mut stream, _) = listener.accept()?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut word = || {
            let mut bytes = [0; 8];
            stream
                .read_exact(&mut bytes)
                .map(|()| u64::from_le_bytes(bytes))
        };
        let (_, header) = (word()?, Header::decode(word()?.to_le_bytes()));
        if (header.kind, header.schema) != (RequestKind::CONNECT.0, 0) {
            return Err(io::Error::other("another request"));
        }
        (0..header.words).map(|_| word()).collect()
    })
}

#[test]
fn node_that_was_added_before_its_start_keeps_its_id() {
    let mut fleet = Fleet::start(1);
    let (first, place) = (fleet.addresses(), ports::free_address().unwrap());
    fleet.admin().add(7, &place, Role::Spare).unwrap();
    let index = fleet.add(&place, |builder| builder.node_id(7).cluster(&first));
    fleet.nodes[index].start().unwrap();
    fleet.wait_for_roles(&[Role::Voter, Role::StandBy]);
    assert_eq!(fleet.nodes[index].id(), 7);
}

#[test]
fn node_with_bootstrap_id_joins_through_any_list() {
    let mut fleet = Fleet::start(1);
    let (first, place) = (fleet.addresses(), ports::free_address().unwrap());
    let index = fleet.add(&place, |builder| builder.node_id(1).cluster(&first));
    fleet.nodes[index].start().unwrap();
    fleet.wait_for_roles(&[Role::Voter, Role::StandBy]);
    assert_ne!(fleet.nodes[index].id(), 1);
}

#[test]
fn voters_stay_until_a_removed_member_is_replaced() {
    let fleet = Fleet::start(3);
    fleet.fill();
    let remove_third = || {
        let id = fleet.nodes[2].id();
        fleet.kill(2);
        fleet.wipe(2);
        fleet.admin().remove(id).unwrap();
        wait("the decision of the leader", || {
            let leader = fleet.nodes.iter().find(|node| node.is_leader());
            let leader = leader.ok_or("no leader")?;
            let now = leader.explain(TIMEOUT).unwrap()["now"].to_string();
            let waits = now.contains("the removed member may be replaced");
            if waits { Ok(()) } else { Err(now) }
        });
        fleet.wait_for_roles(&[Role::Voter; 2]);
        id
    };
    let removed = remove_third();
    fleet.nodes[2].start().unwrap();
    fleet.wait_for_new_voter(removed);
    // A planned stop of one of the two leaves a cluster that works.
    remove_third();
    fleet.nodes[1].stop().unwrap();
    fleet.wait_for_roles(&[Role::Voter, Role::Spare]);
    assert_eq!(fleet.count(), 1000);
}

/// A former leader names none for a moment, and so does a member that has just become a voter.
#[test]
fn removed_voter_that_names_no_leader_counts_as_running() {
    let fleet = Fleet::start_with(3, without_elections);
    let (id, address) = (fleet.nodes[2].id(), fleet.nodes[2].address());
    let members = fleet.members().unwrap().into_iter();
    let members = Response::Addresses(members.map(|it| (it.id, it.address)).collect());
    fleet.kill(2);
    let _voter = FakeServer::start_at(address, move |call| match call.request {
        Request::Leader => Act::reply(&Response::Server {
            id: 0,
            address: String::new(),
        }),
        Request::Cluster { format: 0 } => Act::reply(&members),
        _ => Act::close(),
    })
    .unwrap();
    fleet.admin().remove(id).unwrap();
    fleet.wait_for_roles(&[Role::Voter, Role::StandBy]);
}

impl Fleet {
    /// Waits for three voters, of which none has this id.
    fn wait_for_new_voter(&self, former: u64) -> Vec<NodeInfo> {
        wait("the end of the former member", || match self.members()? {
            members if members.iter().all(|one| one.id != former) => Ok(()),
            members => Err(format!("{members:?}")),
        });
        self.wait_for_roles(&[Role::Voter; 3])
    }
}

#[test]
fn first_node_with_lost_disk_rejoins() {
    let fleet = Fleet::start(3);
    fleet.fill();
    for index in 0..3 {
        fleet.kill(index);
    }
    fleet.wipe(0);
    let founder = &fleet.nodes[0];
    founder.start().unwrap();
    wait_for_state(founder, State::Forming);
    let end = Instant::now() + WATCHED;
    while Instant::now() < end {
        assert_eq!(founder.state(), State::Forming, "{}", founder.why());
        assert_eq!(raw_client::members(founder.address()).unwrap(), []);
        assert_eq!(raw_client::leader(founder.address()).unwrap(), None);
        thread::sleep(Duration::from_millis(100));
    }
    let missing = founder.wait_ready(Duration::from_millis(100)).unwrap_err();
    let text = missing.to_string();
    for other in &fleet.nodes[1..] {
        assert!(text.contains(other.address()), "{text}");
        other.start().unwrap();
    }
    fleet.wait_for_roles(&[Role::Voter; 3]);
    assert_ne!(founder.id(), BOOTSTRAP_ID);
    fleet.wait_until_equal();
    assert_eq!(fleet.count(), 1000);
}

#[test]
fn lost_single_copy_creates_no_new_cluster() {
    // The spare knows the cluster, but its raft does not.
    let spare = |builder: NodeBuilder| builder.option("two_node", "spare");
    let places = addresses(2);
    let mut fleet = Fleet::empty();
    for place in &places {
        fleet.add(place, |builder| spare(builder.cluster(&places)));
    }
    for node in &fleet.nodes {
        node.start().unwrap();
    }
    let before = fleet.wait_for_roles(&[Role::Voter, Role::Spare]);
    let listed = || match raw_client::members(&places[1]) {
        Ok(members) if members.len() == 2 => Ok(()),
        other => Err(format!("{other:?}")),
    };
    wait("both members in the reply of the spare", listed);
    fleet.kill(0);
    fleet.wipe(0);
    fleet.nodes[0].start().unwrap();
    wait_for_state(&fleet.nodes[0], State::Joining);
    let begun = Instant::now();
    while begun.elapsed() < WATCHED {
        assert_eq!(fleet.nodes[0].state(), State::Joining);
        thread::sleep(Duration::from_millis(50));
    }
    assert!(before.iter().all(|member| member.id != fleet.nodes[0].id()));
    // The same after a restart of the spare.
    fleet.nodes[1].stop().unwrap();
    fleet.nodes[1].start().unwrap();
    wait(
        "both members in the reply of a spare without a leader",
        listed,
    );
}

#[test]
fn removed_node_stops_permanently() {
    let fleet = Fleet::start(3);
    fleet.fill();
    // One node is removed while it runs, the other one while it is stopped.
    let id = fleet.nodes[2].id();
    fleet.admin().remove(id).unwrap();
    fleet.wait_for_end(2);
    fleet.wait_for_roles(&[Role::Voter, Role::StandBy]);
    let away = (0..2)
        .find(|index| !fleet.nodes[*index].is_leader())
        .unwrap();
    let id = fleet.nodes[away].id();
    fleet.kill(away);
    fleet.admin().remove(id).unwrap();
    fleet.nodes[away].start().ok();
    fleet.wait_for_end(away);
    for index in [2, away] {
        let mark = fs::read_to_string(fleet.path(index).join("left")).unwrap();
        assert!(mark.contains("\"cause\":\"removed\""), "{mark}");
        let error = fleet.nodes[index].start().unwrap_err();
        assert_eq!(stage(&error), Stage::Removed, "{error}");
        assert!(
            error.to_string().contains("move the directory aside"),
            "{error}"
        );
        assert_eq!(exit_status(&fleet.nodes[index], &fleet.path(index)), 16);
    }
    fleet.wait_for_roles(&[Role::Voter]);
    // Without its old directory it joins as a new node.
    fs::rename(fleet.path(2), fleet.directory.path().join("aside")).unwrap();
    fleet.nodes[2].start().unwrap();
    fleet.wait_for_roles(&[Role::Voter, Role::StandBy]);
    assert_eq!(fleet.count(), 1000);
}

#[test]
fn long_tier_two_of_three_voters_leave_at_once() {
    // The order of the two removals differs from round to round.
    for round in 0..6 {
        let fleet = Fleet::start(3);
        let leader = fleet.nodes.iter().position(Node::is_leader).unwrap();
        let follower = (leader + 1) % 3;

        thread::scope(|threads| {
            threads.spawn(|| fleet.nodes[leader].leave(Duration::from_secs(20)).unwrap());
            thread::sleep(Duration::from_millis(5 * round));
            fleet.nodes[follower]
                .leave(Duration::from_secs(20))
                .unwrap();
        });
        fleet.wait_for_end(leader);
        fleet.wait_for_end(follower);
        fleet.wait_for_roles(&[Role::Voter]);
    }
}

#[test]
fn leave_needs_enough_other_voters() {
    let fleet = Fleet::start(3);
    fleet.fill();
    let leader = (0..3)
        .find(|index| fleet.nodes[*index].is_leader())
        .unwrap();
    let load = Load::start(fleet.config());
    fleet.nodes[leader].leave(Duration::from_secs(20)).unwrap();
    fleet.wait_for_end(leader);
    let mark = fs::read_to_string(fleet.path(leader).join("left")).unwrap();
    assert!(mark.contains("\"cause\":\"left\""), "{mark}");
    let error = fleet.nodes[leader].start().unwrap_err();
    assert_eq!(stage(&error), Stage::Removed, "{error}");
    fleet.wait_for_roles(&[Role::Voter, Role::StandBy]);
    load.check(&fleet);
    // The stand-by can leave, because it is no voter. The last voter cannot.
    let rest = (0..3).filter(|index| *index != leader);
    let (last, standby): (Vec<usize>, Vec<usize>) =
        rest.partition(|index| fleet.nodes[*index].is_leader());
    fleet.nodes[standby[0]]
        .leave(Duration::from_secs(20))
        .unwrap();
    fleet.wait_for_end(standby[0]);
    fleet.wait_for_roles(&[Role::Voter]);
    let error = fleet.nodes[last[0]]
        .leave(Duration::from_secs(5))
        .unwrap_err();
    assert!(error.to_string().contains("the only member"), "{error}");
    assert!(fleet.count() >= 1000);
}

/// Starts the executable on this directory and returns how it ends.
fn exit_status(node: &Node, path: &Path) -> i32 {
    use std::io::Write as _;
    use std::process::{Command, Stdio};
    let mut child = Command::new(EXECUTABLE)
        .args(["node", "--control", "stdio"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let options = serde_json::json!({
        "type": "config", "v": 1, "app": {"pid": std::process::id(), "name": "t", "version": "0"},
        "options": {"address": node.address(), "data_dir": path},
    });
    let mut stdin = child.stdin.take().unwrap();
    writeln!(stdin, "{options}").unwrap();
    child.wait().unwrap().code().unwrap()
}

#[test]
fn interrupted_join_continues_after_restart() {
    let fleet = Fleet::start(3);
    let id = fleet.nodes[2].id();
    fleet.kill(2);
    // The state after a crash between the leader's ADD and the end of the join.
    let mark = fleet.path(2).join("join");
    fs::write(&mark, "").unwrap();
    fleet.nodes[2].start().unwrap();
    fleet.wait_for_roles(&[Role::Voter; 3]);
    assert_eq!(fleet.nodes[2].id(), id);
    wait("the end of the mark", || {
        if mark.exists() { Err(()) } else { Ok(()) }
    });
}

#[test]
fn dead_member_is_replaced_by_new_node() {
    let mut fleet = Fleet::start(3);
    fleet.fill();
    let dead = fleet.nodes[2].id();
    fleet.kill(2);
    let others = fleet.addresses();
    let place = ports::free_address().unwrap();
    let new = fleet.add(&place, |builder| builder.cluster(&others));
    fleet.nodes[new].start().unwrap();
    // The new node becomes a voter when the dead one counts as offline. The dead one becomes a
    // spare.
    fleet.wait_for_roles(&[Role::Voter, Role::Voter, Role::Voter, Role::Spare]);
    fleet.admin().remove(dead).unwrap();
    let members = fleet.wait_for_roles(&[Role::Voter; 3]);
    assert!(members.iter().any(|member| member.address == place));
    fleet.wait_until_equal();
    // The old directory with another address is rejected, and the error says what to do.
    let moved = Node::builder(ports::free_address().unwrap(), fleet.path(2)).executable(EXECUTABLE);
    let error = moved.build().unwrap().start().unwrap_err();
    assert_eq!(stage(&error), Stage::Identity, "{error}");
    assert!(
        error.to_string().contains("keep the old address"),
        "{error}"
    );
}

#[test]
fn initial_state_is_respected() {
    let places = addresses(2);
    let mut fleet = Fleet::empty();
    let with = |state: &'static str| {
        let places = places.clone();
        move |builder: NodeBuilder| builder.cluster(&places).option("initial_state", state)
    };
    fleet.add(&places[0], with("new"));
    fleet.add(&places[1], with("existing"));
    let (new, existing) = (&fleet.nodes[0], &fleet.nodes[1]);
    existing.start().unwrap();
    wait_for_state(existing, State::Joining);
    let end = Instant::now() + WATCHED / 3;
    while Instant::now() < end {
        assert_eq!(existing.state(), State::Joining, "{}", existing.why());
        thread::sleep(Duration::from_millis(50));
    }
    existing.stop().unwrap();
    // The node creates the cluster although no other node runs.
    new.start().unwrap();
    fleet.wait_for_roles(&[Role::Voter]);
    assert_eq!(new.id(), BOOTSTRAP_ID);
    existing.start().unwrap();
    fleet.wait_for_roles(&[Role::Voter, Role::StandBy]);
    // The option has no effect if there is data.
    new.stop().unwrap();
    new.start().unwrap();
    fleet.wait_for_roles(&[Role::Voter, Role::StandBy]);
}

#[test]
fn only_voter_hands_over_when_it_stops() {
    for (two_node, role) in [("standby", Role::StandBy), ("spare", Role::Spare)] {
        let (mut fleet, places) = (Fleet::empty(), addresses(2));
        let options = |builder| {
            without_elections(builder)
                .cluster(&places)
                .option("two_node", two_node)
        };
        for place in &places {
            let index = fleet.add(place, options);
            fleet.nodes[index].start().unwrap();
        }
        fleet.wait_for_roles(&[Role::Voter, role]);
        fleet.fill();
        for (voter, rows) in fleet.nodes.iter().zip(1001..) {
            assert!(voter.stop().unwrap().handed_over);
            fleet.execute("INSERT INTO numbers DEFAULT VALUES");
            assert_eq!(fleet.count(), rows);
            voter.start().unwrap();
            fleet.wait_for_roles(&[Role::Voter, role]);
        }
    }
}

#[test]
fn unresponsive_member_does_not_block_cluster() {
    let spares = |builder: NodeBuilder| builder.option("standbys", 0);
    let mut fleet = Fleet::start_with(3, spares);
    fleet.fill();
    let others = fleet.addresses();
    let place = ports::free_address().unwrap();
    let spare = fleet.add(&place, |builder| spares(builder.cluster(&others)));
    fleet.nodes[spare].start().unwrap();
    fleet.wait_for_roles(&[Role::Voter, Role::Voter, Role::Voter, Role::Spare]);
    let id = fleet.nodes[spare].id();
    let leader = (0..3)
        .find(|index| fleet.nodes[*index].is_leader())
        .unwrap();
    // It accepts connections and sends nothing. An upstream node would wait 50 s for it and
    // refuse all other changes meanwhile.
    pause(&fleet.nodes[spare]).unwrap();
    let (at, begun) = (fleet.nodes[leader].address(), Instant::now());
    let role = Role::Voter;
    let promoted = raw_client::ask(at, &Request::Assign { id, role });
    let error = promoted.expect_err("a frozen member was promoted");
    assert!(error.to_string().contains("is unreachable"), "{error}");
    println!("refused after {:?}: {error}", begun.elapsed());
    fleet.admin().remove(id).unwrap();
    assert_eq!(fleet.count(), 1000);
    fleet.wait_for_roles(&[Role::Voter; 3]);
    fleet.signal(spare, Signal::SIGCONT);
    fleet.wait_for_end(spare);
}

#[test]
fn offline_voter_is_replaced() {
    let mut fleet = Fleet::start(3);
    let others = fleet.addresses();
    let place = ports::free_address().unwrap();
    let fourth = fleet.add(&place, |builder| builder.cluster(&others));
    fleet.nodes[fourth].start().unwrap();
    fleet.wait_for_roles(&[Role::Voter, Role::Voter, Role::Voter, Role::StandBy]);
    let lost = (0..3)
        .find(|index| !fleet.nodes[*index].is_leader())
        .unwrap();
    let begun = Instant::now();
    pause(&fleet.nodes[lost]).unwrap();
    let id = fleet.nodes[lost].id();
    wait("the replaced voter", || {
        let members = fleet.members()?;
        let role = |id| members.iter().find(|one| one.id == id).map(|one| one.role);
        let seated = role(fleet.nodes[fourth].id()) == Some(Role::Voter);
        if seated && role(id) == Some(Role::Spare) {
            Ok(())
        } else {
            Err(format!("{members:?}"))
        }
    });
    println!(
        "replaced after {:?}, of which 2 s are offline_after",
        begun.elapsed()
    );
    fleet.signal(lost, Signal::SIGCONT);
    let members = fleet.wait_for_roles(&[Role::Voter, Role::Voter, Role::Voter, Role::StandBy]);
    let role = members.iter().find(|one| one.id == id).map(|one| one.role);
    assert_eq!(role, Some(Role::StandBy));
}

#[test]
fn duplicate_address_or_id_is_rejected() {
    let mut fleet = Fleet::start(3);
    let places = fleet.addresses();
    let before = fleet.members().unwrap();
    // The address belongs to another node, which responds.
    let elsewhere = ports::free_address().unwrap();
    let twin = fleet.add(&places[2], |builder| {
        builder.bind_address(&elsewhere).cluster(&places)
    });
    fleet.nodes[twin].start().unwrap();
    let node = &fleet.nodes[twin];
    wait("the refusal of the twin", || {
        let why = node.why();
        if why.contains("it is not this node") {
            Ok(())
        } else {
            Err(why)
        }
    });
    assert_eq!(fleet.members().unwrap(), before);
    node.stop().unwrap();
    // The id belongs to another node.
    let id = fleet.nodes[1].id();
    let place = ports::free_address().unwrap();
    let double = fleet.add(&place, |builder| builder.node_id(id).cluster(&places));
    fleet.nodes[double].start().unwrap();
    let node = &fleet.nodes[double];
    wait("the refusal of the double", || {
        let why = node.why();
        if why.contains(&places[1]) && why.contains(&id.to_string()) {
            Ok(())
        } else {
            Err(why)
        }
    });
    node.stop().unwrap();
    assert_eq!(fleet.members().unwrap(), before);
}
