//! Damages the page files, and checks that the damage stays in its database until it is repaired.

use std::collections::BTreeMap;
use std::time::Duration;

use dqlite_log::BadBlock;
use dqlite_log::names::PAGES;
use dqlite_store::{BlockRequest, CheckPosition, PAGE_BYTES};

use super::bulk::BULK;
use crate::simulation::World;
use crate::simulation::history::DATABASES;
use crate::simulation::scenario::pick;

/// With the last number, the tree has two levels of inner nodes.
const ROWS: [u32; 4] = [3, 20, 20, 140];
const BAD_BLOCKS: [BadBlock; 4] = [
    BadBlock::WrongBytes,
    BadBlock::WrongBytes,
    BadBlock::Unreadable,
    BadBlock::Unrepairable,
];
/// So many checkpoints would take more than [`MAX_GROWTH_BYTES`] if no sweep freed their slots.
const CHECKPOINTS: u32 = 8;
/// The two roots and the state may differ by a few blocks of each small database.
const MAX_GROWTH_BYTES: u64 = 20 * PAGE_BYTES as u64;

/// What the node does when its disk goes bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    Running,
    /// It runs, and the cache of the system has the block.
    Caching,
    Down,
}

impl World {
    pub(super) fn suffer_damage(&mut self) {
        let rows = self.store_bulk();
        let ids: Vec<_> = self.servers.iter().map(|it| it.id).collect();

        let (level, index) = match self.random.u8(..4) {
            0 => (0, 0),
            1 => (0, self.random.u32(1..rows + 2)),
            _ if rows < 128 => (1, 0),
            _ => pick(&mut self.random, &[(1, 0), (1, 1), (2, 0)]),
        };
        let block = BlockRequest {
            database: BULK.into(),
            level,
            indexes: vec![index],
        };
        let replicas = self.replicas();
        let strikes_all = replicas.len() == 1 || self.random.u8(..3) == 0;
        let only = (!strikes_all).then(|| pick(&mut self.random, &replicas));

        self.maybe_keep_one_off(only);
        self.history.damaged.insert(BULK);
        for server in self.replicas() {
            if only.is_none_or(|only| only == server) {
                self.damage_block(server, &block);
            }
        }

        self.begin_faults();
        let statements = pick(&mut self.random, &[0, 0, 5]);
        self.change_bulk_at_random(statements);
        self.run_for(Duration::from_millis(500));
        self.end_faults();
        self.commit_elsewhere("damage stops another database");

        if strikes_all {
            self.outlast_damage();
        }
        self.await_repair();
        self.start_all();
        self.await_repair();
        let has_same_ids = self.servers.iter().map(|it| it.id).eq(ids);
        assert!(has_same_ids, "damage has cost a node its id");
    }

    pub(super) fn suffer_read_errors(&mut self) {
        self.store_bulk();
        self.maybe_keep_one_off(None);

        self.expect_damage_everywhere();
        self.fail_reads(true);
        self.begin_faults();
        self.change_bulk_at_random(6);
        let time = self.draw_time(Duration::from_secs(3));
        self.run_for(time);
        self.fail_reads(false);
        self.end_faults();

        // No byte has changed, so the nodes need no help of the member that is down.
        self.await_repair();
        self.start_all();
        self.await_repair();
    }

    pub(super) fn expect_damage_everywhere(&mut self) {
        self.history.damaged.extend(DATABASES);
        self.history.damaged.insert(BULK);
    }

    /// Creates the large database, and brings it into the page files. Returns the number of rows.
    fn store_bulk(&mut self) -> u32 {
        let rows = pick(&mut self.random, &ROWS);
        self.create_bulk();
        self.grow_bulk("a large disk refuses rows", rows);
        self.await_replicas();
        self.make_checkpoints(2);
        rows
    }

    pub(super) fn make_checkpoints(&mut self, count: u32) {
        for _ in 0..count {
            for _ in 0..self.scenario.config.snapshot_threshold {
                self.commit_elsewhere("damage stops another database");
            }
            self.insist("a checkpoint does not end", |world| {
                world.replicas().into_iter().all(|server| {
                    let raft = &world.servers[server].running().raft;
                    let has_failed = raft.disk_writes().failed_snapshot_bytes.is_some();
                    !raft.status().has_pending_snapshot && !has_failed
                })
            });
        }
    }

    /// Damages all copies of a block.
    fn damage_block(&mut self, server: usize, block: &BlockRequest) {
        let bad = pick(&mut self.random, &BAD_BLOCKS);
        let moments = [Moment::Running, Moment::Caching, Moment::Down, Moment::Down];
        let moment = pick(&mut self.random, &moments);

        // A member that has only just got its role may not have stored the block yet.
        let process = self.servers[server].running();
        let Ok(bytes) = process.machine.store.snapshot().read_blocks(block) else {
            return;
        };
        process.upkeep.request_check();
        if self.random.bool() {
            process.machine.store.page_file().clear_cache();
        }
        if moment == Moment::Down {
            let time = self.draw_time(Duration::from_millis(300));
            self.turn_off(server, time);
        }

        let disk = &mut self.servers[server].disk;
        disk.has_bad_old_roots = true;
        let is_cached = moment == Moment::Caching;
        let copies = disk.directory.damage(PAGES, &bytes, bad, is_cached);
        self.history.counts.faults += 1;
        self.trace(format_args!(
            "server {server}, {moment:?}: {copies} copies of {block:?} are {bad:?}"
        ));
    }

    /// Also empties the caches.
    pub(super) fn fail_reads(&mut self, fails: bool) {
        self.trace(format_args!("reads fail: {fails}"));
        self.history.counts.faults += u64::from(fails);
        for server in &mut self.servers {
            server.disk.has_bad_old_roots = true;
            server.disk.directory.fail_reads(PAGES, fails);
            if let Some(process) = &server.process {
                process.machine.store.page_file().clear_cache();
            }
        }
    }

    /// Lives with damage that no running member may be able to repair, and then drops the database.
    fn outlast_damage(&mut self) {
        // A member that returns now must catch up from a damaged leader.
        if self.random.bool() {
            self.start_all();
        }
        self.await_replicas();
        self.insist("a node does not name its damaged database", |world| {
            let mut replicas = world.replicas().into_iter();
            replicas.all(|it| world.damaged_databases(it) == [BULK] || world.read_bulk(it))
        });

        // A repair that succeeds meanwhile needs slots, too, but only once.
        let mut attempts = 0..4;
        while self.grows_by_checkpoints() {
            let may_repeat = attempts.next().is_some();
            assert!(may_repeat, "a page file grows without end beside damage");
        }

        self.drop_bulk();
        self.create_bulk();
        self.grow_bulk("a new database inherits damage", 2);
    }

    /// Returns true if small commits make a page file larger.
    fn grows_by_checkpoints(&mut self) -> bool {
        let before = self.swept_page_files();
        self.make_checkpoints(CHECKPOINTS);

        let mut after = self.swept_page_files().into_iter();
        after.any(|(server, bytes)| {
            let former = before.get(&server);
            former.is_some_and(|former| bytes > former + MAX_GROWTH_BYTES)
        })
    }

    /// The space of the used slots on each replica, after a sweep.
    fn swept_page_files(&mut self) -> BTreeMap<usize, u64> {
        let mut sizes = BTreeMap::new();
        for server in self.replicas() {
            // A sweep that meets damage fails after it has freed all else.
            let store = &self.servers[server].running().machine.store;
            let _ = store.sweep();

            let free = store.page_file().reusable_bytes();
            let bytes = self.servers[server].disk.file_sizes().get(PAGES).copied();
            sizes.extend(bytes.map(|bytes| (server, bytes - free)));
        }
        sizes
    }

    /// Waits until each running replica has all its rows, and knows of no damage.
    pub(super) fn await_repair(&mut self) {
        self.await_replicas();
        self.insist("damage is not repaired", |world| {
            let mut replicas = world.replicas().into_iter();
            replicas.all(|it| world.damaged_databases(it).is_empty() && world.is_intact(it))
        });

        self.commit_elsewhere("writes do not work after a repair");
        self.await_replicas();
        for server in self.replicas() {
            // A repair must have reached the disk, and not only one of the caches.
            self.servers[server].disk.directory.evict_cache();
            let store = &self.servers[server].running().machine.store;
            store.page_file().clear_cache();
            assert!(self.read_bulk(server), "server {server} has lost rows");
        }
        self.read_bulk_locally();
    }

    fn is_intact(&mut self, server: usize) -> bool {
        let snapshot = self.servers[server].running().machine.store.snapshot();
        let (damage, _) = snapshot.check(&CheckPosition::default(), u32::MAX);
        let mut states = snapshot.databases();
        damage.is_empty() && states.all(|(_, state)| state.page(1).is_ok())
    }

    fn damaged_databases(&mut self, server: usize) -> Vec<String> {
        self.servers[server].running().machine.host.damage.names()
    }
}
