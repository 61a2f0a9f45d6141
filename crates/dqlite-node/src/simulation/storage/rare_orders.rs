//! Orders of lasting faults that random runs seldom reach.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use dqlite_log::names::PAGES;
use dqlite_log::{BadBlock, BadWrite, Directory};
use dqlite_raft::{Differences, StateMachine as _};
use dqlite_store::{Access, BlockRequest, Connection, Error, Host as _, PendingCommit};

use super::bulk::{BULK, Bulk, Change, Outcome};
use super::{NO_PAGE_FILE, Storage, Trouble};
use crate::simulation::World;
use crate::simulation::clients::{open, query};
use crate::simulation::scenario::Versions;
use crate::storage::whole_pages;

const FOLLOWER: usize = 2;
/// The member of a cluster of one.
const ONLY: usize = 0;
const LARGE_BYTES: usize = 4 << 20;

/// Idle clusters of three with different timing. Each has so many rows in its page files.
fn clusters_with_rows(trouble: Trouble, rows: u32) -> impl Iterator<Item = World> {
    (0..6).map(move |seed| {
        let mut world = World::new(8 * seed, Versions::Current, false);
        world.adapt_scenario(trouble);
        world.scenario.members = 3;
        world.scenario.thresholds = &[0];
        world.storage = Some(Storage {
            request_share: 1.0,
            bulk: Bulk::default(),
        });
        for server in &world.servers {
            server.disk.directory.set_capacity(Some(1 << 30));
        }

        world.form_cluster();
        world.storage().request_share = 0.0;
        world.create_bulk();
        world.grow_bulk("a large disk refuses rows", rows);
        world.await_replicas();
        world.run_for(Duration::from_secs(2));
        world
    })
}

fn fill_disk(world: &World, follower: usize, left_bytes: usize) {
    assert_ne!(world.leader(), Some(follower));
    let directory = &world.servers[follower].disk.directory;
    directory.set_capacity(Some(directory.used_bytes() + left_bytes));
}

/// An idle cluster of one, whose page file begins at one of these sizes of the data.
fn single_node(thresholds: &'static [u64]) -> World {
    let mut world = World::new(0, Versions::Current, false);
    world.adapt_scenario(Trouble::SmallDisks);
    world.scenario.members = 1;
    world.scenario.thresholds = thresholds;
    world.scenario.spill_pages = Some(6);
    world.scenario.write_time = Duration::from_millis(1);
    world.storage = Some(Storage {
        request_share: 1.0,
        bulk: Bulk::default(),
    });

    world.form_cluster();
    world.storage().request_share = 0.0;
    world.run_for(Duration::from_secs(1));
    world
}

/// A node whose disk has room for the spills of two large transactions, and for one draft.
fn node_with_room_for_one_draft() -> World {
    let mut world = single_node(&[0]);

    let reserve_bytes = usize::try_from(world.scenario.sizes(0).disk_reserve_bytes).unwrap();
    let directory = &world.servers[ONLY].disk.directory;
    let room_bytes = reserve_bytes + 3 * LARGE_BYTES + LARGE_BYTES / 2;
    directory.set_capacity(Some(directory.used_bytes() + room_bytes));
    world.run_for(Duration::from_secs(1));
    world
}

/// Opens a transaction that has spilled.
fn begin_large(world: &mut World, database: &str) -> Connection {
    let store = &world.servers[ONLY].running().machine.store;
    let connection = open(store, (database, Access::ReadWrite)).unwrap();
    let create = format!("CREATE TABLE t AS SELECT zeroblob({LARGE_BYTES})");
    for sql in ["BEGIN", &create] {
        query(&connection, |sqlite| sqlite.execute_batch(sql)).unwrap();
    }
    connection
}

/// Runs a commit up to the first entry of its draft. It goes on only when it is polled.
fn begin_commit(connection: &Connection) -> PendingCommit {
    let executed = connection.sqlite().execute_batch("COMMIT");
    let mut commit = connection.end_statement(executed.is_ok());
    commit.poll();
    commit
}

fn commit(world: &mut World, connection: &Connection) -> Result<(), Error> {
    let mut commit = begin_commit(connection);
    world.insist("a commit does not end", |world| {
        world.settle(ONLY);
        commit.poll()
    });
    connection.wait(commit)
}

#[test]
fn long_tier_second_large_transaction_is_refused_before_its_draft_takes_the_room_of_the_first() {
    let mut world = node_with_room_for_one_draft();
    let [first, second] = ["first", "second"].map(|name| begin_large(&mut world, name));

    let mut commits = [begin_commit(&first), begin_commit(&second)];
    world.insist("the commits do not end", |world| {
        world.settle(ONLY);
        commits.each_mut().map(PendingCommit::poll) == [true, true]
    });
    let [first_commit, second_commit] = commits;
    let results = (first.wait(first_commit), second.wait(second_commit));
    assert!(
        matches!(results, (Ok(()), Err(Error::LacksRoomForDraft { .. }))),
        "{results:?}"
    );

    // The spill of the first one is gone, so the second one fits now.
    let second = begin_large(&mut world, "second");
    commit(&mut world, &second).unwrap();
}

#[test]
fn long_tier_second_large_transaction_waits_for_a_slow_draft_and_then_commits() {
    let mut world = node_with_room_for_one_draft();
    let [first, second] = ["first", "second"].map(|name| begin_large(&mut world, name));
    let host = Arc::clone(&world.servers[ONLY].running().machine.host);

    // The first draft stands still for longer than a wait for snapshots lasts.
    let mut first_commit = Some(begin_commit(&first));
    let resumes_at = world.now + Duration::from_secs(4);
    let room = world.wait_for_room(ONLY, |world| {
        if let Some(commit) = first_commit.take_if(|it| world.now >= resumes_at && it.poll()) {
            first.wait(commit).unwrap();
        }
        world.settle(ONLY);
        host.check_room_for_draft(LARGE_BYTES as u64, true).ok()
    });
    assert!(room.is_some(), "a transaction that fits is refused");
    assert!(first_commit.is_none(), "two drafts have the same room");

    commit(&mut world, &second).unwrap();
}

#[test]
fn long_tier_abandoned_draft_leaves_its_room_to_the_next_one() {
    let mut world = node_with_room_for_one_draft();
    let [first, second] = ["first", "second"].map(|name| begin_large(&mut world, name));

    // The session panics after its first pieces.
    let mut first_commit = begin_commit(&first);
    world.settle(ONLY);
    world.run_for(Duration::from_millis(100));
    assert!(!first_commit.poll());
    drop(first_commit);

    // The disk is as full as before, so no allocation of the first one may be left.
    let third = begin_large(&mut world, "third");
    commit(&mut world, &second).unwrap();
    commit(&mut world, &third).unwrap();
}

#[test]
fn long_tier_transaction_fails_if_its_spill_has_other_bytes() {
    for bad in [BadWrite::Lost, BadWrite::Damaged(BadBlock::WrongBytes)] {
        let mut world = node_with_room_for_one_draft();
        let directory = &world.servers[ONLY].disk.directory;
        directory.spoil_unnamed_write(100, bad);
        let spoiled = begin_large(&mut world, "first");
        assert!(!world.servers[ONLY].disk.directory.awaits_unnamed_write());

        // The page belongs to the middle of the blob, so SQLite itself never reads it again.
        let result = commit(&mut world, &spoiled);
        assert!(
            matches!(&result, Err(Error::Spill(it)) if it.kind() == ErrorKind::InvalidData),
            "a transaction with a wrong page gives {result:?}"
        );
    }
}

#[test]
fn long_tier_migration_waits_until_the_page_file_leaves_the_reserve() {
    let machine = |world: &mut World| Arc::clone(&world.servers[ONLY].running().machine);
    let mut world = single_node(NO_PAGE_FILE);
    world.create_bulk();
    world.grow_bulk("a large disk refuses rows", 100);

    // The pages would fit, but half of them would take the space of the reserve.
    let half_bytes = machine(&mut world).store.bytes() / 2;
    let mut capacity = world.servers[ONLY].disk.directory.used_bytes() + LARGE_BYTES;
    world.insist("the page file always fits", |world| {
        capacity -= 32 << 10;
        let directory = &world.servers[ONLY].disk.directory;
        directory.set_capacity(Some(capacity));
        let space = &machine(world).host.space;
        space.measure();
        !space.fits_page_file(half_bytes)
    });

    world.upgrade_on_full_disks();
    let has_begun = machine(&mut world).store.page_file().is_used();
    assert!(!has_begun, "a migration takes the reserve");

    let directory = &world.servers[ONLY].disk.directory;
    directory.set_capacity(Some(1 << 30));
    world.insist("a migration does not begin on a large disk", |world| {
        world.change_bulk(Change::Update(2));
        machine(world).store.page_file().is_used()
    });
    assert!(world.read_bulk(ONLY));
}

#[test]
fn long_tier_full_follower_frees_a_dropped_database_although_no_later_entry_fits() {
    for mut world in clusters_with_rows(Trouble::OtherProgram, 300) {
        fill_disk(&world, FOLLOWER, 64 << 10);
        world.run_for(Duration::from_secs(1));

        // The follower applies the drop. The insert arrives before its next look at the disk.
        world.drop_bulk();
        world.create_bulk();
        assert_eq!(world.change_bulk(Change::Insert(150)), Outcome::Committed);

        world.await_replicas();
        assert!(world.read_bulk(FOLLOWER));
    }
}

#[test]
fn long_tier_checkpoint_waits_for_old_pages_that_cannot_be_read() {
    for mut world in clusters_with_rows(Trouble::ReadErrors, 20) {
        world.make_checkpoints(2);

        // Without its cache, a follower keeps the differences as they are.
        world.fail_reads(false);
        assert_eq!(world.change_bulk(Change::Update(20)), Outcome::Committed);
        world.await_replicas();

        world.expect_damage_everywhere();
        world.fail_reads(true);
        for _ in 0..world.scenario.config.snapshot_threshold {
            world.commit_elsewhere("read errors stop a database that is in memory");
        }
        world.run_for(Duration::from_millis(500));
        world.fail_reads(false);

        world.await_repair();
    }
}

#[test]
fn long_tier_follower_without_free_space_gets_the_state_between_a_drop_and_new_data() {
    for (mut world, lags) in
        clusters_with_rows(Trouble::OtherProgram, 300).zip([false, true].repeat(3))
    {
        // The other program also takes what the node frees at first.
        for _ in 0..3 {
            fill_disk(&world, FOLLOWER, 0);
            world.run_for(Duration::from_secs(1));
        }
        if lags {
            assert_eq!(world.change_bulk(Change::Update(100)), Outcome::Committed);
            world.run_for(Duration::from_secs(1));
        }

        fill_disk(&world, FOLLOWER, 0);
        world.drop_bulk();
        world.run_for(Duration::from_millis(200));
        world.create_bulk();
        assert_eq!(world.change_bulk(Change::Insert(200)), Outcome::Committed);

        world.await_replicas();
        assert!(world.read_bulk(FOLLOWER));
    }
}

#[test]
fn long_tier_follower_whose_attempt_has_failed_gets_the_newest_state() {
    let fetched_index = |world: &mut World| {
        let ticket = world.servers[FOLLOWER].running().ticket;
        ticket.map(|ticket| ticket.index)
    };

    for mut world in clusters_with_rows(Trouble::OtherProgram, 30) {
        // The follower needs a snapshot, and has no room for the new rows.
        world.servers[FOLLOWER].is_kept_off = true;
        world.kill(FOLLOWER, Duration::ZERO);
        world.grow_bulk("a large disk refuses rows", 300);
        world.make_checkpoints(4);
        fill_disk(&world, FOLLOWER, 0);
        world.start_all();
        world.insist("no snapshot is offered", |it| fetched_index(it).is_some());
        let first = fetched_index(&mut world);

        // No data is dropped, so only the failure ends the offer. While an offer lasts, the leader
        // keeps all of its log after the offer.
        world.commit_elsewhere("a full follower stops the others");
        world.run_for(Duration::from_secs(10));
        assert!(
            fetched_index(&mut world) > first,
            "a failed offer is never renewed"
        );
    }
}

#[test]
fn long_tier_follower_that_starts_on_a_full_disk_takes_differences() {
    for mut world in clusters_with_rows(Trouble::OtherProgram, 30) {
        world.servers[FOLLOWER].is_kept_off = true;
        world.kill(FOLLOWER, Duration::ZERO);

        // A conversion removes the mark.
        let directory: Arc<dyn Directory> =
            Arc::new(world.servers[FOLLOWER].disk.directory.clone());
        whole_pages::rewrite_log(&directory, world.scenario.segment_bytes).unwrap();
        fill_disk(&world, FOLLOWER, 0);

        world.start_all();
        let machine = &world.servers[FOLLOWER].running().machine;
        assert_eq!(machine.differences(), Differences::Wanted);
    }
}

#[test]
fn long_tier_member_that_has_the_last_copy_only_in_its_log_keeps_it_through_a_snapshot() {
    let (page, inner_node) = ((0, 10), (1, 0));
    let blocks = [page, inner_node].into_iter().cycle();
    for (mut world, (level, index)) in clusters_with_rows(Trouble::Damage, 20).zip(blocks) {
        world.make_checkpoints(2);
        assert_eq!(world.change_bulk(Change::Update(20)), Outcome::Committed);
        world.await_replicas();
        world.servers[FOLLOWER].is_kept_off = true;
        world.kill(FOLLOWER, Duration::ZERO);
        world.make_checkpoints(4);

        let block = BlockRequest {
            database: BULK.into(),
            level,
            indexes: vec![index],
        };
        world.history.damaged.insert(BULK);
        for server in world.replicas() {
            let store = &world.servers[server].running().machine.store;
            let bytes = store.snapshot().read_blocks(&block).unwrap();
            world.kill(server, Duration::ZERO);

            let disk = &mut world.servers[server].disk;
            disk.has_bad_old_roots = true;
            let copies = disk
                .directory
                .damage(PAGES, &bytes, BadBlock::WrongBytes, false);
            assert!(copies > 0);
        }

        world.start_all();
        world.await_repair();
    }
}
