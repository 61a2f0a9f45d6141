//! Nodes whose disk is full or stalls. Each node has a disk of its own, in its own mount namespace.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::fs::{self, File};
use std::io::{self, Read, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use dqlite::blocking::Connection;
use dqlite::{Config, Error, Event, NodeBuilder, Outcome};
use dqlite_client::ErrorKind;
use dqlite_client::admin::IfExists;
use dqlite_client::admin::blocking::Admin;
use dqlite_control::FromNode;
use dqlite_log::names::SnapshotName;
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::{Cluster, needs};
use serde_json::Value;
use tempfile::TempDir;

use crate::fixtures::checkpoint::force_checkpoint;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TIMEOUT: Duration = Duration::from_mins(1);
const SMALL_WRITE: &str = "INSERT INTO t (data) VALUES (1)";
const LARGE_WRITE: &str = "REPLACE INTO t VALUES (0, randomblob(4000000))";

struct OnOwnDisks {
    cluster: Cluster,
    _script: TempDir,
}

impl OnOwnDisks {
    fn in_memory(size: usize) -> Self {
        Self::start(size, "-rm", "mount -t tmpfs -o size=96m none DIR", |it| it)
    }

    fn on_loop_devices(size: usize) -> Self {
        let mount = "truncate -s 128m DIR.$$ && mkfs.ext4 -q DIR.$$ && mount -o loop DIR.$$ DIR";
        Self::start(size, "-m", mount, |it| it)
    }

    /// Node 0 leads.
    fn start(
        size: usize,
        namespaces: &str,
        mount: &str,
        options: fn(NodeBuilder) -> NodeBuilder,
    ) -> Self {
        needs::user_namespaces();
        let folder = tempfile::tempdir().unwrap();
        let script = folder.path().join("dqlite-on-its-own-disk");
        let cluster = Cluster::describe(&script, size, |it| options(it.no_unix_socket()));
        let cluster = cluster.unwrap();
        for index in 0..size {
            let directory = cluster.directory().join(format!("n{index}"));
            fs::create_dir(&directory).unwrap();
            let mount = mount.replace("DIR", directory.to_str().unwrap());
            let run = format!("'{mount} && exec {EXECUTABLE} \"$@\"' sh \"$@\"");
            fs::write(
                &script,
                format!("#!/bin/sh\nexec unshare {namespaces} sh -c {run}\n"),
            )
            .unwrap();
            fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
            cluster.start_node(index).unwrap();
        }
        cluster.wait_for_voters(size).unwrap();
        let started = Self {
            cluster,
            _script: folder,
        };
        let mut admin = Admin::new(&started.config());
        await_that("the first node as the leader", || {
            let moved = admin.transfer(Some(started.cluster.node(0).id()));
            (started.leader() == 0).then_some(()).ok_or(moved)
        })
        .unwrap();
        let create = "CREATE TABLE t (id INTEGER PRIMARY KEY, data)";
        started.connect().execute(create, ()).unwrap();
        started
    }

    fn config(&self) -> Config {
        let config = Config::parse(&self.cluster.addresses().join(",")).unwrap();
        let mut config = config.with_database("app");
        config.connect_timeout = TIMEOUT;
        config
    }

    fn connect(&self) -> Connection {
        Connection::open(&self.config()).unwrap()
    }

    fn leader(&self) -> usize {
        self.cluster.wait_for_leader().unwrap()
    }

    /// The data directory, as the node sees it.
    fn directory(&self, index: usize) -> PathBuf {
        let pid = self.cluster.node(index).pid().unwrap();
        format!(
            "/proc/{pid}/root{}/n{index}",
            self.cluster.directory().display()
        )
        .into()
    }

    /// Leaves the disk full, whatever the node frees at first.
    fn fill(&self, index: usize) {
        await_that("a full disk", || {
            self.take_all_space(index);
            let disk = self.status(index)["disk"].take();
            (disk["state"] == "full").then_some(()).ok_or(disk)
        })
        .unwrap();
    }

    fn take_all_space(&self, index: usize) {
        let path = self.directory(index).join("filler");
        let mut filler = File::options()
            .append(true)
            .create(true)
            .open(path)
            .unwrap();
        let device = |path: &Path| fs::metadata(path).unwrap().dev();
        assert_ne!(
            device(&self.directory(index)),
            device(self.cluster.directory())
        );
        let zeros = vec![0; 1 << 20];
        let error = (0..1024)
            .find_map(|_| filler.write_all(&zeros).err())
            .unwrap();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }

    fn free_bytes(&self, index: usize) -> u64 {
        let disk = nix::sys::statvfs::statvfs(&self.directory(index)).unwrap();
        disk.blocks_available() * disk.fragment_size()
    }

    /// The size of the reserve file and of the spare segments.
    fn reserved_bytes(&self, index: usize) -> u64 {
        let mut bytes = 0;
        for file in fs::read_dir(self.directory(index)).unwrap().flatten() {
            let name = file.file_name().into_string().unwrap();
            if name == "tmp-reserve" || name.starts_with("tmp-segment-") {
                bytes += file.metadata().map_or(0, |it| it.len());
            }
        }
        bytes
    }

    fn entries_since_snapshot(&self, index: usize) -> u64 {
        let mut snapshot_index = 0;
        for file in fs::read_dir(self.directory(index)).unwrap().flatten() {
            if let Some(name) = SnapshotName::parse(file.file_name().to_str().unwrap()) {
                snapshot_index = snapshot_index.max(name.last.index);
            }
        }
        let stored_index = self.status(index)["raft"]["stored"].as_u64().unwrap();
        stored_index.saturating_sub(snapshot_index)
    }

    fn free(&self, index: usize) {
        fs::remove_file(self.directory(index).join("filler")).unwrap();
    }

    fn status(&self, index: usize) -> Value {
        let address = self.cluster.address(index);
        let json = Admin::new(&self.config()).status(&address);
        serde_json::from_str(&json.unwrap().unwrap()).unwrap()
    }

    fn wait_for_disk(&self, index: usize, text: &str) {
        await_that(&format!("a disk with {text:?}"), || {
            let disk = self.status(index)["disk"].take();
            let says = |name: &str| disk[name].as_str().is_some_and(|it| it.contains(text));
            (says("state") || says("detail")).then_some(()).ok_or(disk)
        })
        .unwrap();
    }

    fn term(&self) -> u64 {
        self.status(self.leader())["raft"]["term"].as_u64().unwrap()
    }
}

/// Writes more than the log has reserved. Returns the first error.
fn use_up_reserve(connection: &mut Connection) -> Option<Error> {
    (0..8).find_map(|_| connection.execute(LARGE_WRITE, ()).err())
}

fn count(connection: &mut Connection) -> i64 {
    connection
        .query_scalar("SELECT count(*) FROM t", ())
        .unwrap()
}

fn write_eventually(nodes: &OnOwnDisks) {
    await_that("a write", || nodes.connect().execute(SMALL_WRITE, ())).unwrap();
}

#[test]
fn long_tier_leader_with_full_disk_hands_over_and_catches_up_later() {
    let nodes = OnOwnDisks::in_memory(3);
    let events = nodes.cluster.node(0).events();
    nodes.fill(1);
    nodes.fill(0);
    assert_eq!(nodes.cluster.wait_for_leader_but(Some(0)).unwrap(), 2);
    nodes.free(1);
    assert!(use_up_reserve(&mut nodes.connect()).is_none());
    nodes.wait_for_disk(0, "full");
    let is_warning =
        |event| matches!(event, Event::Control(FromNode::Warn { code, .. }) if code == "disk_full");
    assert!(events.try_iter().any(is_warning));
    let check = ["healthcheck", &nodes.cluster.address(0)];
    let checked = Command::new(EXECUTABLE).args(check).output().unwrap();
    let said = String::from_utf8(checked.stderr).unwrap();
    assert!(
        !checked.status.success() && said.contains("disk full"),
        "{said}"
    );

    nodes.free(0);
    nodes.cluster.wait_until_caught_up("app").unwrap();
    nodes.wait_for_disk(0, "ok");
}

/// Gives the database "old" this many rows of 1 MB that cannot be compressed.
fn load_old_database(nodes: &OnOwnDisks, rows: usize) {
    let mut old = Connection::open(&nodes.config().with_database("old")).unwrap();
    old.execute("CREATE TABLE t (data)", ()).unwrap();
    for _ in 0..rows {
        old.execute("INSERT INTO t VALUES (randomblob(1000000))", ())
            .unwrap();
    }
}

/// The bytes that the sockets of this machine have not delivered to an address yet.
fn unsent_bytes(address: &str) -> u64 {
    let port: u16 = address.rsplit(':').next().unwrap().parse().unwrap();
    let suffix = format!(":{port:04X}");

    let mut sum = 0;
    for socket in fs::read_to_string("/proc/net/tcp").unwrap().lines() {
        let columns: Vec<&str> = socket.split_whitespace().collect();
        if columns[2].ends_with(&suffix) {
            let (unsent, _unread) = columns[4].split_once(':').unwrap();
            sum += u64::from_str_radix(unsent, 16).unwrap();
        }
    }
    sum
}

#[track_caller]
fn assert_refused(connection: &mut Connection, sql: &str, text: &str) {
    let error = connection.execute(sql, ()).unwrap_err();
    assert!(error.to_string().contains(text), "{error}");
    assert_eq!(error.outcome(), Outcome::Refused);
}

#[test]
fn long_tier_deletes_and_a_drop_work_in_format_1_after_another_program_has_filled_all_disks() {
    delete_and_drop_on_filled_disks(|node| node);
}

#[test]
fn long_tier_deletes_and_a_drop_work_in_the_page_file_after_another_program_has_filled_all_disks() {
    delete_and_drop_on_filled_disks(|node| {
        node.page_file_threshold_bytes(0)
            .memory_limit_bytes(128 << 20)
    });
}

fn delete_and_drop_on_filled_disks(options: fn(NodeBuilder) -> NodeBuilder) {
    let nodes = OnOwnDisks::start(3, "-rm", "mount -t tmpfs -o size=320m none DIR", options);
    let mut connection = nodes.connect();
    load_old_database(&nodes, 40);
    let large = "INSERT INTO t VALUES (0, randomblob(250000))";
    connection.execute(large, ()).unwrap();
    nodes.cluster.wait_until_caught_up("app").unwrap();
    for index in [2, 1, 0] {
        nodes.take_all_space(index);
    }

    // These need more log than the disks have room for, so the nodes must reuse their space.
    for _ in 0..120 {
        let update = "UPDATE t SET data = randomblob(250000)";
        await_that("an update", || nodes.connect().execute(update, ())).unwrap();
    }
    let too_large = "INSERT INTO t VALUES (1, zeroblob(60000000))";
    // Leadership may move meanwhile, to a node that has freed more space.
    await_that("a refusal", || {
        let error = nodes.connect().execute(too_large, ()).unwrap_err();
        let is_refusal = error.to_string().contains("refused: the disk of");
        is_refusal.then_some(()).ok_or(error)
    })
    .unwrap();
    await_that("a delete", || nodes.connect().execute("DELETE FROM t", ())).unwrap();

    // The nodes first use the freed space to renew their reserves.
    let free_bytes = |index| nodes.free_bytes(index) + nodes.reserved_bytes(index);
    let before = [0, 1, 2].map(free_bytes);
    await_that("the drop", || {
        Admin::new(&nodes.config()).drop_database("old")
    })
    .unwrap();
    for (index, before) in before.into_iter().enumerate() {
        let is_back = |free: &u64| *free > before + 20_000_000;
        let space = || Some(free_bytes(index)).filter(is_back).ok_or(index);
        await_that("the space of the database", space).unwrap();
    }
    assert_eq!(count(&mut nodes.connect()), 0);
}

#[test]
fn long_tier_leader_stays_and_answers_reads_while_all_disks_are_full() {
    let nodes = OnOwnDisks::in_memory(3);
    let (term, mut connection) = (nodes.term(), nodes.connect());
    connection.execute(SMALL_WRITE, ()).unwrap();
    for index in [2, 1, 0] {
        nodes.fill(index);
    }

    assert_refused(&mut connection, LARGE_WRITE, "is almost full");
    assert_eq!(count(&mut connection), 1);
    assert_eq!((nodes.leader(), nodes.term()), (0, term));
}

#[test]
fn long_tier_large_write_is_refused_while_the_disks_of_a_majority_are_full() {
    let nodes = OnOwnDisks::in_memory(3);
    nodes.fill(1);
    nodes.fill(2);
    let mut connection = nodes.connect();
    connection.execute(SMALL_WRITE, ()).unwrap();
    assert_refused(&mut connection, LARGE_WRITE, "the disk of a follower");
    connection.execute("DELETE FROM t", ()).unwrap();

    nodes.free(1);
    await_that("room", || nodes.connect().execute(LARGE_WRITE, ())).unwrap();
}

#[test]
fn long_tier_follower_without_room_for_a_database_catches_up_after_its_drop() {
    let nodes = OnOwnDisks::start(3, "-rm", "mount -t tmpfs -o size=320m none DIR", |node| {
        node.page_file_threshold_bytes(0)
            .memory_limit_bytes(128 << 20)
    });
    nodes.fill(2);
    load_old_database(&nodes, 60);
    Admin::new(&nodes.config()).drop_database("old").unwrap();

    nodes.connect().execute(SMALL_WRITE, ()).unwrap();
    nodes.cluster.wait_until_caught_up("app").unwrap();
}

#[test]
fn long_tier_follower_that_cannot_catch_up_is_not_ready_until_it_has_room() {
    let nodes = OnOwnDisks::start(3, "-rm", "mount -t tmpfs -o size=320m none DIR", |node| {
        node.page_file_threshold_bytes(0)
            .snapshot_threshold(8)
            .snapshot_trailing(8)
    });
    let filler = usize::try_from(nodes.free_bytes(2)).unwrap() - (30 << 20);
    fs::write(nodes.directory(2).join("filler"), vec![0; filler]).unwrap();

    // The follower must get none of the rows as entries. Those would fill its disk, and its status
    // would name that problem instead. So the leader's log must not reach back to the follower.
    nodes.cluster.pause(2).unwrap();
    force_checkpoint(&nodes.cluster.nodes()[..2]);
    load_old_database(&nodes, 90);
    force_checkpoint(&nodes.cluster.nodes()[..2]);

    // The leader has also queued the rows for its stream, until Linux gives that stream up.
    await_that("the end of the stream", || {
        let bytes = unsent_bytes(&nodes.cluster.address(2));
        (bytes < 100_000).then_some(()).ok_or(bytes)
    })
    .unwrap();
    nodes.cluster.resume(2).unwrap();

    nodes.wait_for_disk(2, "cannot catch up");
    let disk = nodes.status(2)["disk"].take();
    assert!(disk["state"] == "full" && disk["ready"] == false, "{disk}");

    nodes.free(2);
    nodes.cluster.wait_until_caught_up("old").unwrap();
    nodes.wait_for_disk(2, "ok");
}

#[test]
fn long_tier_drop_frees_a_full_leader_while_a_member_fetches_the_database() {
    let nodes = OnOwnDisks::start(3, "-rm", "mount -t tmpfs -o size=320m none DIR", |node| {
        let node = node.copy_bytes_per_second(100_000);
        node.page_file_threshold_bytes(0)
            .memory_limit_bytes(128 << 20)
    });
    nodes.cluster.pause(2).unwrap();
    load_old_database(&nodes, 60);
    nodes.cluster.resume(2).unwrap();
    await_that("the transfer", || {
        let status = nodes.status(2).to_string();
        status.contains("copies data").then_some(()).ok_or(status)
    })
    .unwrap();

    // With a full follower, the leader cannot end the offer by a handover.
    nodes.take_all_space(1);
    nodes.take_all_space(0);
    Admin::new(&nodes.config()).drop_database("old").unwrap();

    await_that("the space of the database", || {
        let pages = fs::metadata(nodes.directory(0).join("pages")).unwrap();
        let bytes = pages.blocks() * 512;
        (bytes < 20_000_000).then_some(()).ok_or(bytes)
    })
    .unwrap();
    assert_eq!(nodes.leader(), 0);
}

#[test]
fn long_tier_follower_with_a_small_disk_keeps_the_room_for_the_snapshot_after_a_drop() {
    let nodes = OnOwnDisks::start(3, "-rm", "mount -t tmpfs -o size=320m none DIR", |it| it);
    fs::write(nodes.directory(2).join("filler"), vec![0; 240 << 20]).unwrap();
    load_old_database(&nodes, 70);
    for _ in 0..10 {
        let insert = "INSERT INTO t (data) VALUES (randomblob(1000000))";
        nodes.connect().execute(insert, ()).unwrap();
    }

    Admin::new(&nodes.config()).drop_database("old").unwrap();
    nodes.cluster.wait_until_caught_up("app").unwrap();
}

#[test]
fn single_node_names_its_full_disk_and_continues_later() {
    let nodes = OnOwnDisks::in_memory(1);
    let term = nodes.term();
    nodes.fill(0);
    let too_large = "INSERT INTO t VALUES (0, zeroblob(20000000))";
    assert_refused(&mut nodes.connect(), too_large, "refused: the disk of");
    assert_eq!((count(&mut nodes.connect()), nodes.term()), (0, term));

    nodes.free(0);
    await_that("room", || nodes.connect().execute(too_large, ())).unwrap();
}

#[test]
fn long_tier_deletes_go_on_after_another_program_has_filled_the_disk_of_data_in_format_1() {
    // The first node has no snapshot yet. The second one has grown until it was refused.
    for (mebibytes, most_rows) in [(220, 48), (128, 200)] {
        let mount = format!("mount -t tmpfs -o size={mebibytes}m none DIR");
        let nodes = OnOwnDisks::start(1, "-rm", &mount, |it| it);
        let mut connection = nodes.connect();
        let insert = "INSERT INTO t (data) VALUES (randomblob(500000))";
        let refusal = (0..most_rows).find_map(|_| connection.execute(insert, ()).err());
        assert_eq!(refusal.is_some(), most_rows == 200, "{refusal:?}");

        await_that("a reserve for all data", || {
            let reserve = fs::metadata(nodes.directory(0).join("tmp-reserve"));
            let needed_bytes = count(&mut connection).unsigned_abs() * 500_000 + (8 << 20);
            let bytes = reserve.map_or(0, |it| it.len());
            (bytes >= needed_bytes).then_some(()).ok_or(bytes)
        })
        .unwrap();
        nodes.take_all_space(0);

        // Together these need more log than the disk has room for, and so several snapshots.
        let replace = "UPDATE t SET data = randomblob(500000) WHERE id = 1";
        for _ in 0..60 {
            await_that("an update", || nodes.connect().execute(replace, ())).unwrap();
        }
        let delete = "DELETE FROM t WHERE id = 1";
        await_that("a delete", || nodes.connect().execute(delete, ())).unwrap();
    }
}

#[test]
fn long_tier_small_updates_wait_for_room_although_inserts_are_refused() {
    let nodes = OnOwnDisks::start(1, "-rm", "mount -t tmpfs -o size=128m none DIR", |it| it);
    let mut connection = nodes.connect();
    let insert = "INSERT INTO t (data) VALUES (randomblob(500000))";
    let refusal = (0..200).find_map(|_| connection.execute(insert, ()).err());
    assert!(refusal.is_some());

    // These updates outrun the snapshots, so some find no room at first.
    let too_large = "INSERT INTO t (data) VALUES (zeroblob(30000000))";
    let update = "UPDATE t SET data = randomblob(500000) WHERE id = 1";
    for _ in 0..6 {
        assert_refused(&mut connection, too_large, "refused: the disk of");
        for _ in 0..20 {
            connection.execute(update, ()).unwrap();
        }
    }
}

#[test]
fn long_tier_leader_that_refuses_a_large_row_hands_over_to_a_voter_with_room_for_it() {
    let nodes = OnOwnDisks::start(3, "-rm", "mount -t tmpfs -o size=320m none DIR", |it| it);
    fs::write(nodes.directory(0).join("filler"), vec![0; 250 << 20]).unwrap();
    let large = "INSERT INTO t VALUES (0, zeroblob(30000000))";
    assert_refused(&mut nodes.connect(), large, "refused: the disk of");

    nodes.cluster.wait_for_leader_but(Some(0)).unwrap();
    await_that("the row", || nodes.connect().execute(large, ())).unwrap();
}

#[test]
fn long_tier_filled_leader_uses_its_reserve_for_a_member_that_the_majority_needs() {
    let nodes = OnOwnDisks::start(3, "-rm", "mount -t tmpfs -o size=320m none DIR", |node| {
        let node = node
            .page_file_threshold_bytes(0)
            .memory_limit_bytes(512 << 20);
        node.snapshot_threshold(64).snapshot_trailing(64)
    });
    nodes.cluster.wait_until_caught_up("app").unwrap();
    nodes.cluster.pause(2).unwrap();

    // The small rows move the log beyond the paused member.
    let mut connection = nodes.connect();
    let insert = "INSERT INTO t (data) VALUES (zeroblob(?))";
    for _ in 0..320 {
        connection.execute(insert, (50_000,)).unwrap();
    }

    // No checkpoint may have the large row, so none may be due when that row arrives.
    await_that("a recent checkpoint", || {
        connection.execute(SMALL_WRITE, ()).unwrap();
        let entries = nodes.entries_since_snapshot(0);
        (entries < 48).then_some(()).ok_or(entries)
    })
    .unwrap();
    connection.execute(insert, (12_000_000,)).unwrap();
    await_that("a reserve for the large row", || {
        let bytes = nodes.reserved_bytes(0);
        (bytes >= 44 << 20).then_some(()).ok_or(bytes)
    })
    .unwrap();

    nodes.cluster.pause(1).unwrap();
    nodes.take_all_space(0);
    nodes.cluster.resume(2).unwrap();
    let delete = "DELETE FROM t WHERE id = 1";
    await_that("a delete", || nodes.connect().execute(delete, ())).unwrap();
    nodes.cluster.resume(1).unwrap();
}

#[test]
fn long_tier_small_delete_works_on_a_filled_disk_although_auto_vacuum_has_pages_to_move() {
    let nodes = OnOwnDisks::start(1, "-rm", "mount -t tmpfs -o size=320m none DIR", |it| it);
    let mut connection = Connection::open(&nodes.config().with_database("vacuumed")).unwrap();
    for statement in [
        "PRAGMA auto_vacuum = FULL",
        "CREATE TABLE early AS SELECT randomblob(12000000)",
        "CREATE TABLE late AS SELECT randomblob(12000000)",
        "CREATE TABLE tiny AS SELECT 1",
        "DELETE FROM early",
    ] {
        connection.execute(statement, ()).unwrap();
    }

    nodes.fill(0);
    connection.execute("DELETE FROM tiny", ()).unwrap();
}

#[test]
fn long_tier_large_updates_follow_each_other_and_one_that_cannot_fit_is_refused() {
    let nodes = OnOwnDisks::start(1, "-rm", "mount -t tmpfs -o size=220m none DIR", |node| {
        node.page_file_threshold_bytes(0)
            .memory_limit_bytes(512 << 20)
    });
    load_old_database(&nodes, 48);
    let mut old = Connection::open(&nodes.config().with_database("old")).unwrap();
    let update = "UPDATE t SET data = randomblob(1000000)";
    for _ in 0..3 {
        await_that("an update", || old.execute(update, ())).unwrap();
    }

    let mut filler = File::create(nodes.directory(0).join("filler")).unwrap();
    await_that("the space of the old pages", || {
        Some(nodes.free_bytes(0))
            .filter(|it| *it > 100 << 20)
            .ok_or(())
    })
    .unwrap();

    // The reserve file may take a part of that space first. The disk is then full.
    if let Err(reason) = filler.write_all(&vec![0; 80 << 20]) {
        assert_eq!(reason.kind(), io::ErrorKind::StorageFull);
    }
    assert_refused(&mut old, update, "room for a transaction of");
    nodes.connect().execute(SMALL_WRITE, ()).unwrap();
}

/// A file that calls a function when it is read, and then fails.
struct FailingFile<F>(F);

impl<F: FnMut()> Read for FailingFile<F> {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0();
        Err(io::Error::other("the restore has begun"))
    }
}

#[test]
fn long_tier_restore_keeps_its_room_from_others_until_its_client_is_gone() {
    let nodes = OnOwnDisks::start(1, "-rm", "mount -t tmpfs -o size=320m none DIR", |node| {
        node.page_file_threshold_bytes(0)
            .memory_limit_bytes(512 << 20)
    });
    let restore = |name: &str, file: &mut (dyn Read + Send)| {
        let mut admin = Admin::new(&nodes.config());
        let restored = admin.restore_database(name, file, 100 << 20, IfExists::Fail);
        restored.unwrap_err().to_string()
    };

    // The disk has room for one of these restores, and not for two.
    let mut second = String::new();
    let meanwhile = || {
        second = restore("second", &mut FailingFile(|| ()));
        nodes.connect().execute(SMALL_WRITE, ()).unwrap();
    };
    let first = restore("first", &mut FailingFile(meanwhile));
    assert!(first.contains("the restore has begun"), "{first}");
    assert!(second.contains("lacks the space for 100 MiB"), "{second}");

    await_that("the room of the first restore", || {
        let error = restore("second", &mut FailingFile(|| ()));
        let has_begun = error.contains("the restore has begun");
        has_begun.then_some(()).ok_or(error)
    })
    .unwrap();
}

#[test]
fn long_tier_refusal_beside_a_restore_names_it_and_is_not_recorded() {
    let nodes = OnOwnDisks::start(1, "-rm", "mount -t tmpfs -o size=320m none DIR", |node| {
        node.page_file_threshold_bytes(0)
            .memory_limit_bytes(512 << 20)
    });

    // The page file's reserve, which makes the room tight, counts from the first checkpoint on.
    await_that("a checkpoint", || {
        let entries = nodes.entries_since_snapshot(0);
        (entries == 0).then_some(()).ok_or(entries)
    })
    .unwrap();

    let mut seen = None;
    let meanwhile = || {
        // The restore has allocated all room that this file leaves.
        fs::write(nodes.directory(0).join("filler"), vec![0; 90 << 20]).unwrap();
        let refusal = nodes.connect().execute(LARGE_WRITE, ()).unwrap_err();
        let mut config = nodes.config();
        config.timeout = Duration::from_secs(1);
        let next = Connection::open(&config).unwrap().execute(LARGE_WRITE, ());
        seen = Some((refusal.to_string(), next.unwrap_err()));
    };
    let mut admin = Admin::new(&nodes.config());
    let mut file = FailingFile(meanwhile);
    let restored = admin.restore_database("first", &mut file, 100 << 20, IfExists::Fail);
    let error = restored.unwrap_err().to_string();
    assert!(error.contains("the restore has begun"), "{error}");

    // After a recorded refusal, the next insert would not wait, and a leader would hand over.
    let (refusal, next) = seen.unwrap();
    assert!(refusal.contains("A running restore"), "{refusal}");
    assert_eq!(next.kind(), ErrorKind::Timeout, "{next}");
    await_that("the room of the restore", || {
        nodes.connect().execute(LARGE_WRITE, ())
    })
    .unwrap();
}

#[test]
fn long_tier_data_stays_in_format_1_while_the_page_file_would_not_fit() {
    let nodes = OnOwnDisks::start(1, "-rm", "mount -t tmpfs -o size=96m none DIR", |node| {
        node.page_file_threshold_bytes(1 << 20)
    });
    let mut connection = nodes.connect();
    for _ in 0..120 {
        let insert = "INSERT INTO t (data) VALUES (zeroblob(1000000))";
        await_that("an insert", || connection.execute(insert, ())).unwrap();
    }
    assert!(!nodes.directory(0).join("pages").exists());
}

#[test]
fn long_tier_page_file_stops_growing_before_the_disk_is_full_and_a_delete_makes_room() {
    let nodes = OnOwnDisks::start(1, "-rm", "mount -t tmpfs -o size=192m none DIR", |node| {
        node.memory_limit_bytes(128 << 20)
    });
    let mut connection = nodes.connect();
    let insert = "INSERT INTO t (data) VALUES (zeroblob(500000))";
    let refusal = (0..400).find_map(|_| connection.execute(insert, ()).err());
    let refusal = refusal.unwrap();
    assert!(refusal.to_string().contains("disk"), "{refusal}");
    assert_eq!(refusal.outcome(), Outcome::Refused);
    assert!(count(&mut connection) > 80);

    for statement in ["UPDATE t SET data = 0 WHERE id = 1", "DELETE FROM t"] {
        connection.execute(statement, ()).unwrap();
    }
    Admin::new(&nodes.config()).drop_database("app").unwrap();
    let large = "CREATE TABLE t AS SELECT zeroblob(8000000)";
    await_that("room", || nodes.connect().execute(large, ())).unwrap();
}

/// Lets each allocation of a process take a while and then fail, until the returned one is killed.
/// A disk that is really full would not do: its node reports that, and gets no large entry.
fn fail_allocations(pid: u32) -> Child {
    let arguments =
        "-f -qq -o /dev/null -e trace=fallocate -e inject=fallocate:error=ENOSPC:delay_exit=3s -p";
    let mut strace = Command::new("strace");
    let strace = strace
        .args(arguments.split(' '))
        .arg(pid.to_string())
        .spawn()
        .unwrap();
    await_that("a tracer", || {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        (!status.contains("TracerPid:\t0"))
            .then_some(())
            .ok_or(status)
    })
    .unwrap();
    strace
}

#[test]
#[ignore = "needs root, to trace a node"]
fn as_root_follower_survives_a_failed_write_while_the_next_one_waits_for_a_segment() {
    needs::root();
    let nodes = OnOwnDisks::in_memory(3);
    let (mut connection, follower) = (nodes.connect(), nodes.cluster.node(2));
    nodes.cluster.wait_until_caught_up("app").unwrap();
    let mut strace = fail_allocations(follower.pid().unwrap());

    // The second entry is larger than a spare segment, and fails. The third waits behind it.
    for mebibytes in [0, 10, 0] {
        let write = "INSERT INTO t (data) VALUES (zeroblob(? << 20))";
        connection.execute(write, (mebibytes,)).unwrap();
    }
    nodes.wait_for_disk(2, "no space is left");

    strace.kill().unwrap();
    strace.wait().unwrap();
    nodes.cluster.wait_until_caught_up("app").unwrap();
    assert_eq!(follower.last_crash(), None);
}

/// A file system that completes no write until this is dropped.
struct Frozen(PathBuf);

impl Frozen {
    fn new(directory: PathBuf) -> Self {
        const LOOP_DEVICES: u64 = 7;
        let device = fs::metadata(&directory).unwrap().dev();
        assert_eq!(nix::sys::stat::major(device), LOOP_DEVICES);
        let frozen = Self(directory);
        frozen.run("--freeze");
        frozen
    }

    fn run(&self, action: &str) {
        let status = Command::new("fsfreeze").arg(action).arg(&self.0).status();
        assert!(status.unwrap().success());
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.run("--unfreeze");
    }
}

#[test]
#[ignore = "needs root, for loop devices"]
fn as_root_leader_with_stalling_disk_hands_over() {
    needs::root();
    let nodes = OnOwnDisks::on_loop_devices(3);
    let mut connection = nodes.connect();
    let frozen = Frozen::new(nodes.directory(0));
    let begun = Instant::now();
    // The other two voters commit the write.
    connection.execute(SMALL_WRITE, ()).unwrap();
    await_that("successor", || (nodes.leader() != 0).then_some(()).ok_or(0)).unwrap();
    write_eventually(&nodes);
    println!("writes resumed after {:?}", begun.elapsed());
    nodes.wait_for_disk(0, "stalled");
    drop(frozen);
    nodes.cluster.wait_until_caught_up("app").unwrap();
    nodes.wait_for_disk(0, "ok");
}

#[test]
#[ignore = "needs root, for loop devices"]
fn as_root_leader_stays_while_all_disks_stall() {
    needs::root();
    let nodes = OnOwnDisks::on_loop_devices(3);
    let (term, mut connection) = (nodes.term(), nodes.connect());
    let frozen = [0, 1, 2].map(|index| Frozen::new(nodes.directory(index)));
    let waiting = std::thread::spawn(move || connection.execute(SMALL_WRITE, ()));
    for index in 0..3 {
        nodes.wait_for_disk(index, "stalled");
    }
    drop(frozen);
    waiting.join().unwrap().unwrap();
    nodes.wait_for_disk(0, "ok");
    assert_eq!((nodes.leader(), nodes.term()), (0, term));
}
