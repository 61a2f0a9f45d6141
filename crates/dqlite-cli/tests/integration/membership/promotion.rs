//! A member that dies or hangs while it becomes a voter does not affect the others.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use dqlite::blocking::Connection;
use dqlite::{Config, Node, NodeBuilder};
use dqlite_client::admin::blocking::Admin;
use dqlite_proto::{NodeInfo, RequestKind, Role};
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::{Cluster, ports, raw_client};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
/// Shorter than the 50 s for which an upstream node would refuse every other change.
const TIMEOUT: Duration = Duration::from_secs(20);

/// A proxy in front of a node that reads the bytes of raft streams and drops them. It forwards all
/// other connections.
struct StuckWay {
    address: String,
    /// `None` once the way is free.
    stuck: Arc<Mutex<Option<Vec<TcpStream>>>>,
}

impl StuckWay {
    fn to(target: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let stuck = Arc::new(Mutex::new(Some(Vec::new())));
        let held = Arc::clone(&stuck);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (target, held) = (target.clone(), Arc::clone(&held));
                thread::spawn(move || {
                    if is_between_nodes(&client)
                        && let Some(held) = held.lock().unwrap().as_mut()
                    {
                        held.push(client);
                    } else if let Ok(server) = TcpStream::connect(&target) {
                        join(client, server);
                    }
                });
            }
        });
        Self { address, stuck }
    }

    /// Closes the stuck streams, and forwards all from now on.
    fn free(&self) {
        self.stuck.lock().unwrap().take();
    }
}

/// Returns true if the first message after the handshake opens a raft stream.
fn is_between_nodes(client: &TcpStream) -> bool {
    let mut begin = [0; 13];
    client.set_read_timeout(Some(TIMEOUT)).unwrap();
    loop {
        match client.peek(&mut begin) {
            Ok(13) => return begin[12] == RequestKind::CONNECT.0,
            Ok(0) | Err(_) => return false,
            Ok(_) => thread::yield_now(),
        }
    }
}

fn join(client: TcpStream, server: TcpStream) {
    let (mut from, mut to) = (client.try_clone().unwrap(), server.try_clone().unwrap());
    thread::spawn(move || {
        // Closes both sides, whichever ended first.
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Both);
    });
    let (mut from, mut to) = (server, client);
    let _ = io::copy(&mut from, &mut to);
    let _ = to.shutdown(Shutdown::Both);
}

fn options(builder: NodeBuilder) -> NodeBuilder {
    builder
        .option("network_latency_ms", 100)
        .option("offline_after", 4.0)
        .option("roles_interval", 1.0)
        .option("standbys", 0)
}

fn config(cluster: &Cluster) -> Config {
    let config = Config::parse(&cluster.addresses().join(",")).unwrap();
    let mut config = config
        .with_database("app")
        .with_timeout(Duration::from_secs(5));
    config.connect_timeout = TIMEOUT;
    config
}

/// Succeeds if the leader is promoting the member at `address`. The error contains the leader's
/// findings.
fn promotes(leader: &Node, address: &str) -> Result<(), String> {
    let grounds = leader.explain(TIMEOUT).map_err(|error| error.to_string())?;
    if grounds["now"]["promotion"]["address"] == address {
        Ok(())
    } else {
        Err(grounds.to_string())
    }
}

fn insert(client: &mut Connection, rows: usize) {
    for _ in 0..rows {
        client.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    }
}

/// Three voters, and a spare that raft's messages do not reach.
fn cluster_with_stuck_spare(options: fn(NodeBuilder) -> NodeBuilder) -> (Cluster, Node, StuckWay) {
    let cluster = Cluster::start_with(Path::new(EXECUTABLE), 3, options).unwrap();
    let target = ports::free_address().unwrap();
    let way = StuckWay::to(target.clone());
    let directory = cluster.directory().join("spare");
    let spare = Node::builder(&way.address, directory)
        .executable(EXECUTABLE)
        .bind_address(&target)
        .cluster(cluster.addresses())
        .restart(false);
    let spare = options(spare).start().unwrap();
    spare.wait_ready(TIMEOUT).unwrap();
    (cluster, spare, way)
}

#[test]
fn member_is_promoted_again_after_a_failed_promotion() {
    let (cluster, spare, way) = cluster_with_stuck_spare(options);
    let leader = cluster.wait_for_leader().unwrap();
    cluster.kill((leader + 1) % 3).unwrap();
    let promotes = || promotes(cluster.node(leader), &way.address);
    await_that("a promotion", promotes).unwrap();
    await_that("its end", || promotes().err().ok_or("it goes on")).unwrap();
    way.free();
    await_that("a new voter", || {
        let members = raw_client::members(&cluster.address(leader)).unwrap();
        let votes = |one: &NodeInfo| one.id == spare.id() && one.role == Role::Voter;
        members.iter().any(votes).then_some(()).ok_or(members)
    })
    .unwrap();
}

#[test]
fn leader_hands_over_although_the_promotion_of_its_successor_hangs() {
    // With this latency, the promotion hangs for longer than the whole handover may take.
    let slow = |builder| {
        options(builder)
            .option("network_latency_ms", 500)
            .option("offline_after", 60.0)
    };
    let (cluster, _spare, _way) = cluster_with_stuck_spare(slow);
    let leader = cluster.wait_for_leader().unwrap();

    let handed = cluster.node(leader).handover(Duration::from_secs(15), true);
    assert!(handed.unwrap().moved);
    assert_ne!(cluster.wait_for_leader().unwrap(), leader);
}

#[test]
fn death_during_promotion_does_not_block_others() {
    let (cluster, spare, way) = cluster_with_stuck_spare(options);
    let mut client = Connection::open(&config(&cluster)).unwrap();
    client.execute("CREATE TABLE t(v)", ()).unwrap();

    // A voter has ended, and the leader promotes the spare, which never receives any data.
    let leader = cluster.wait_for_leader().unwrap();
    let (lost, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill(lost).unwrap();
    await_that("a promotion", || {
        let leader = cluster.wait_for_leader().unwrap();
        promotes(cluster.node(leader), &way.address)
    })
    .unwrap();
    let begun = Instant::now();
    kill(
        Pid::from_raw(i32::try_from(spare.pid().unwrap()).unwrap()),
        Signal::SIGKILL,
    )
    .unwrap();

    // Clients are not affected.
    let mut client = Connection::open(&config(&cluster)).unwrap();
    insert(&mut client, 20);
    // The ended voter starts again and is still a voter.
    cluster.start_node(lost).unwrap();
    // The promotion ends by itself, and the members can be changed again.
    await_that("the end of the promotion", || {
        let leader = cluster.node(cluster.wait_for_leader().unwrap());
        promotes(leader, &way.address).err().ok_or("it goes on")
    })
    .unwrap();
    let mut admin = Admin::new(&config(&cluster));
    admin.remove(spare.id()).unwrap();
    let took = begun.elapsed();
    println!("the dead member was removed after {took:?}");
    // The removal is committed by a majority, which need not include this member.
    let members = await_that("the removal on a follower", || {
        let members = raw_client::members(&cluster.address(other)).unwrap();
        Some(members.clone())
            .filter(|it| it.len() == 3)
            .ok_or(members)
    })
    .unwrap();
    assert!(members.iter().all(|member| member.role == Role::Voter));
    let mut client = Connection::open(&config(&cluster)).unwrap();
    insert(&mut client, 1);
    let row = client.query_one("SELECT count(*) FROM t", ());
    assert_eq!(row.and_then(|row| row.get::<i64>(0)).unwrap(), 21);
}
