//! Members without data, or with too old data, fetch a snapshot and keep their id and vote.
//!
//! `DQLITE_TRIALS` sets how often a member is killed during a snapshot.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::Receiver;
use std::thread;
use std::time::{Duration, Instant};

use dqlite::blocking::Connection;
use dqlite::{Consistency, Event, NodeBuilder};
use dqlite_control::FromNode;
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::{Cluster, ports};

use crate::fixtures::trio::{Program, TIMEOUT, Trio};

/// Rows of 100 kB.
const BALLAST: usize = 30;
/// Bytes per second, at which the ballast takes half a minute.
const CRAWL: u64 = 100_000;

/// Kills a follower, and writes until it needs a snapshot. Returns it, and what was written.
fn leave_behind(trio: &mut Trio) -> (usize, BTreeSet<i64>) {
    let [_, away, _] = trio.by_role();
    let writer = trio.writer();
    trio.kill(away);
    trio.await_new_log();
    (away, writer.finish())
}

/// Starts a node with a speed limit; 0 is none.
fn start_limited(trio: &mut Trio, index: usize, bytes_per_second: u64) -> Receiver<Event> {
    let node = trio.prepare(index, |it| {
        it.option("copy_bytes_per_second", bytes_per_second)
    });
    let events = node.events();
    node.start().unwrap();
    events
}

/// The number of snapshots that the node has begun to fetch since the last call.
fn fetches(events: &Receiver<Event>) -> usize {
    let texts = events.try_iter().map(|event| format!("{event:?}"));
    texts.filter(|it| it.contains("fetches a snapshot")).count()
}

/// Waits until the state of the node says that it fetches from this address.
fn await_copy(events: &Receiver<Event>, from: &str) {
    let text = format!("copies data from {from}: ");
    let says_so = |event| match event {
        Event::Control(FromNode::State { why, .. }) => why.starts_with(&text),
        _ => false,
    };
    await_that(&text, || {
        events.try_iter().any(says_so).then_some(()).ok_or(())
    })
    .unwrap();
}

#[test]
fn node_without_disk_fetches_a_snapshot() {
    let mut trio = Trio::new(Program::Ours, BALLAST);
    let (lost, written) = leave_behind(&mut trio);
    fs::remove_dir_all(trio.directory(lost)).unwrap();

    let events = start_limited(&mut trio, lost, 0);
    trio.node(lost).wait_ready(TIMEOUT).unwrap();
    let id = trio.node(lost).id();
    trio.assert_has(lost, BALLAST, &written);
    assert_eq!(trio.await_voters()[lost].id, id);
    assert!(fetches(&events) > 0);
}

#[test]
fn member_that_was_away_too_long_keeps_its_id_and_vote_while_another_is_dead() {
    let mut trio = Trio::new(Program::Ours, BALLAST);
    let (away, mut written) = leave_behind(&mut trio);
    let dead = 3 - away - trio.leader();
    trio.kill(dead);

    let events = start_limited(&mut trio, away, 0);
    let writer = trio.writer();
    writer.await_writes(10);
    written.extend(writer.finish());
    trio.assert_has(away, BALLAST, &written);
    trio.assert_same_members();
    assert!(fetches(&events) > 0);
}

#[test]
fn killed_leader_gets_the_missing_entries_and_keeps_its_id() {
    let mut trio = Trio::new(Program::Ours, BALLAST);
    let killed = trio.leader();
    trio.kill(killed);
    let mut client = trio.connect();
    let written = BTreeSet::from([1, 2, 3, 4, 5]);
    for number in &written {
        let insert = "INSERT INTO ledger VALUES (?)";
        client.execute(insert, (*number,)).unwrap();
    }
    // Libdqlite's sends begin to fail when a node has been away for a second.
    thread::sleep(Duration::from_millis(1500));

    let events = start_limited(&mut trio, killed, 0);
    trio.assert_has(killed, BALLAST, &written);
    trio.assert_same_members();
    assert_eq!(fetches(&events), 0);
}

#[test]
fn long_tier_status_shows_a_progress_within_the_speed_limit() {
    let mut trio = Trio::new(Program::Ours, BALLAST);
    let (away, written) = leave_behind(&mut trio);
    let begun = Instant::now();
    start_limited(&mut trio, away, CRAWL);
    let progress = |trio: &Trio| trio.node(away).status(TIMEOUT).unwrap()["node"]["copy"].take();
    let copy = await_that("progress", || {
        Some(progress(&trio)).filter(|it| !it.is_null()).ok_or(())
    });
    let (copy, seconds) = (copy.unwrap(), begun.elapsed().as_secs() + 1);
    let number = |name: &str| copy[name].as_u64().unwrap();
    assert!(trio.addresses.iter().any(|it| copy["source"] == **it));
    assert!((3_000_000..4_000_000).contains(&number("total_bytes")));
    // The member pauses after each piece of 256 KiB.
    let allowed = 1..=CRAWL * seconds + (256 << 10);
    assert!(allowed.contains(&number("received_bytes")), "{copy}");
    assert!(number("left_s") > 0, "{copy}");

    trio.stop(away);
    start_limited(&mut trio, away, 2 << 20);
    trio.assert_has(away, BALLAST, &written);
    trio.node(away).wait_ready(TIMEOUT).unwrap();
    assert!(progress(&trio).is_null());
}

#[test]
fn long_tier_member_votes_and_turns_to_the_new_leader_if_its_source_dies() {
    let mut trio = Trio::new(Program::Ours, BALLAST);
    let (away, written) = leave_behind(&mut trio);
    let leader = trio.leader();
    let events = start_limited(&mut trio, away, CRAWL * 3);
    await_copy(&events, &trio.addresses[leader]);
    trio.kill(leader);
    await_copy(&events, &trio.addresses[3 - away - leader]);

    trio.kill(away);
    trio.start(away, Program::Ours);
    trio.assert_has(away, BALLAST, &written);
    trio.assert_same_members();
}

#[test]
fn long_tier_member_catches_up_although_writes_outrun_the_log_during_its_fetch() {
    let mut trio = Trio::new(Program::Ours, BALLAST);
    let (away, mut written) = leave_behind(&mut trio);
    let writer = trio.writer();
    let events = start_limited(&mut trio, away, 1 << 20);
    // The log has 48 entries at most, and each fetch takes three seconds.
    trio.make_leader(away);
    writer.await_writes(10);
    written.extend(writer.finish());
    trio.assert_has(away, BALLAST, &written);
    trio.assert_same_members();
    assert!(fetches(&events) > 0);
}

/// Forwards connections. Each long answer is cut off after 1 MB, or has a wrong byte there, in
/// turns. Returns their number.
fn unreliable_proxy(listen: &str, target: String) -> Arc<AtomicUsize> {
    fn answer(mut server: &TcpStream, mut to: &TcpStream, count: &AtomicUsize) -> io::Result<()> {
        let mut byte = [0];
        io::copy(&mut server.take(1_000_000), &mut to)?;
        server.read_exact(&mut byte)?;
        if count.fetch_add(1, Ordering::Relaxed) % 2 == 1 {
            to.write_all(&[!byte[0]])?;
            io::copy(&mut server, &mut to)?;
        }
        Ok(())
    }
    let (listener, count) = (TcpListener::bind(listen).unwrap(), Arc::default());
    let counted = Arc::clone(&count);
    let serve = move |client: TcpStream| -> io::Result<()> {
        let server = TcpStream::connect(&target)?;
        let both = [&client, &server];
        both.iter().try_for_each(|it| it.set_nodelay(true))?;
        // When one direction ends, for whatever reason, the other does.
        let close = |_: io::Result<()>| both.map(|it| it.shutdown(Shutdown::Both));
        thread::scope(|scope| {
            scope.spawn(|| close(io::copy(&mut &client, &mut &server).map(drop)));
            drop(close(answer(&server, &client, &counted)));
        });
        Ok(())
    };
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let serve = serve.clone();
            thread::spawn(move || serve(client));
        }
    });
    count
}

#[test]
fn long_tier_fetch_continues_after_broken_connections_and_damaged_pieces() {
    let mut trio = Trio::new(Program::Ours, BALLAST);
    let [_, source, _] = trio.by_role();
    let hidden = ports::free_address().unwrap();
    trio.stop(source);
    let faults = unreliable_proxy(&trio.addresses[source], hidden.clone());
    let node = trio.prepare(source, |it| it.option("bind_address", hidden));
    node.start().unwrap();
    trio.make_leader(source);
    let (away, written) = leave_behind(&mut trio);
    trio.make_leader(source);

    let events = start_limited(&mut trio, away, 0);
    trio.assert_has(away, BALLAST, &written);
    assert_eq!(fetches(&events), 1);
    assert!(faults.load(Ordering::Relaxed) >= 3);
}

/// Waits for the data or the description of a new snapshot, without a pause: the moments between
/// the steps of an installation are short.
fn await_snapshot_file(trio: &Trio, index: usize, old: &BTreeSet<String>, is_meta: bool) {
    let deadline = Instant::now() + TIMEOUT;
    let is_it = |name: &String| name.starts_with("snapshot-") && name.contains("meta") == is_meta;
    while !trio.files(index).difference(old).any(is_it) {
        assert!(Instant::now() < deadline, "no snapshot arrives");
        thread::yield_now();
    }
}

#[test]
fn long_tier_member_killed_during_a_snapshot_starts_again_with_the_right_data() {
    let trials = std::env::var("DQLITE_TRIALS").map_or(3, |it| it.parse().unwrap());
    let mut trio = Trio::new(Program::Ours, BALLAST);
    let mut written = BTreeSet::new();
    for trial in 0..trials {
        let (away, more) = leave_behind(&mut trio);
        written.extend(more);
        let before = trio.files(away);
        // The fetch takes 0.3 s. Then come the description, the data, and the end of the old log.
        start_limited(&mut trio, away, 10_000_000);
        let (file, micros) = [(Some(false), 300), (Some(true), 30_000), (None, 500_000)][trial % 3];
        if let Some(is_meta) = file {
            await_snapshot_file(&trio, away, &before, is_meta);
        }
        thread::sleep(Duration::from_micros(fastrand::u64(..micros)));
        trio.kill(away);
        eprintln!("killed with {:?}", trio.files(away));

        trio.start(away, Program::Ours);
        trio.assert_has(away, BALLAST, &written);
    }
    trio.assert_same_members();
}

#[test]
fn node_without_data_leaves_local_reads_to_another() {
    let addresses = [(); 2].map(|()| ports::free_address().unwrap());
    let options = |builder: NodeBuilder| builder.option("two_node", "spare");
    let cluster =
        Cluster::describe_at(Path::new(env!("CARGO_BIN_EXE_dqlite")), &addresses, options).unwrap();
    cluster.start_node(0).unwrap();
    cluster.start_node(1).unwrap();
    cluster.node(1).wait_ready(TIMEOUT).unwrap();
    let mut client = cluster.node(0).connect_blocking("app").unwrap();
    let create = "CREATE TABLE one AS SELECT 7 AS n";
    client.execute(create, ()).unwrap();

    let config = cluster.node(1).client("app").unwrap();
    let mut local = Connection::open(&config.with_consistency(Consistency::Local)).unwrap();
    let row = local.query_one("SELECT n FROM one", ()).unwrap();
    assert_eq!(row.get::<i64>(0).unwrap(), 7);
}
