//! Fills disks, and checks that a full disk is no trap. No other program frees space.

use std::time::Duration;

use dqlite_log::names::RESERVE;
use dqlite_store::PAGE_BYTES;

use super::NO_PAGE_FILE;
use super::bulk::{Change, Outcome};
use crate::simulation::World;
use crate::simulation::scenario::pick;

/// Such a disk holds between 100 and 200 rows of the large database.
const CAPACITIES: [usize; 2] = [1700 << 10, 2000 << 10];
/// Such a disk holds few rows beside its log.
const SMALL_CAPACITY: usize = 800 << 10;
/// The pages and inner nodes of the small databases, and a root.
const CHANGES_BYTES: usize = 8 * PAGE_BYTES;
/// Each disk that was full has room for so many rows again after the drop.
const REGROWN_ROWS: u32 = 60;
/// Compressed snapshots of format 1 would let the data grow for a long time.
const MAX_ROWS: u32 = 280;
/// A node has its reserve file after this time.
const RESERVE_TIME: Duration = Duration::from_millis(600);
const MAX_STATEMENT_PAUSE: Duration = Duration::from_millis(150);

impl World {
    pub(super) fn outgrow_disks(&mut self) {
        let capacity = pick(&mut self.random, &CAPACITIES);
        for server in &self.servers {
            server.disk.directory.set_capacity(Some(capacity));
        }
        self.create_bulk();

        let has_small_disk = self.scenario.members >= 3 && self.random.u8(..3) == 0;
        let small_disk = has_small_disk.then(|| self.draw_member());
        if let Some(server) = small_disk {
            self.trace(format_args!("server {server} has a small disk"));
            let directory = &self.servers[server].disk.directory;
            directory.set_capacity(Some(SMALL_CAPACITY));
        }
        self.maybe_keep_one_off(None);

        self.begin_faults();
        self.change_bulk_at_random(10);
        self.end_faults();
        self.change_bulk_at_random(4);
        self.insert_until_refused();
        for _ in 0..self.random.u8(..4) {
            let rows = self.storage().bulk.last_id();
            self.change_bulk(Change::Update(rows));
        }

        if self.scenario.thresholds == NO_PAGE_FILE && !has_small_disk {
            self.upgrade_on_full_disks();
        }

        // Growth has left the room for these.
        self.expect_read();
        self.commit_elsewhere("a full disk refuses a small update");

        // A small transaction has 256 pages on a real disk, and four here. The delete of one row
        // changes five, so it counts as large, and the small disk need not have room for it.
        let delete = if has_small_disk {
            Change::Clear
        } else {
            Change::Delete(1)
        };
        self.insist("a full disk refuses a delete", |world| {
            world.change_bulk(delete) == Outcome::Committed
        });
        self.escape_by_drop(small_disk);

        // The small disk is smaller than the reserve, so no database grows while its node leads.
        if !has_small_disk {
            self.create_bulk();
            self.grow_bulk("a drop has not freed its space", REGROWN_ROWS);
            self.await_replicas();
            self.read_bulk_locally();
        }
    }

    pub(super) fn lose_free_space(&mut self) {
        // A node keeps no reserve on a disk whose size is unknown.
        for server in &self.servers {
            server.disk.directory.set_capacity(Some(1 << 30));
        }
        self.create_bulk();
        let rows = self.random.u32(30..90);
        self.grow_bulk("a large disk refuses rows", rows);
        self.await_replicas();
        self.run_for(RESERVE_TIME);

        let only = self.random.bool().then(|| self.draw_member());
        self.trace(format_args!("fills the disk of {only:?}, or all"));
        for server in (0..self.scenario.members).filter(|it| only.is_none_or(|only| only == *it)) {
            let directory = &self.servers[server].disk.directory;
            let left = usize::from(pick(&mut self.random, &[0_u16, 0, 9000, 60_000]));
            directory.set_capacity(Some(directory.used_bytes() + left));
        }
        self.maybe_keep_one_off(None);

        self.begin_faults();
        self.change_bulk_at_random(8);
        self.end_faults();

        self.expect_read();
        let are_all_on = self.servers.iter().all(|it| !it.is_kept_off);
        if only.is_some() && self.scenario.members >= 3 && are_all_on {
            self.commit_elsewhere("one full disk stops the majority");
        }
        self.escape_by_drop(None);
    }

    /// Any of the statements may be refused.
    pub(super) fn change_bulk_at_random(&mut self, statements: u32) {
        for _ in 0..statements {
            let rows = self.storage().bulk.last_id();
            let change = match self.random.u8(..8) {
                0..4 => Change::Insert(self.random.u32(1..40)),
                4 => Change::Update(rows),
                5 | 6 => Change::Update(self.random.u32(..=rows)),
                _ => Change::Delete(self.random.u32(..=rows / 2)),
            };
            self.change_bulk(change);

            if self.random.u8(..4) == 0 {
                self.read_bulk_locally();
            }
            let pause = self.draw_time(MAX_STATEMENT_PAUSE);
            self.run_for(pause);
        }
    }

    fn insert_until_refused(&mut self) {
        let mut step = 32;
        self.insist("inserts neither commit nor are refused", |world| {
            if world.change_bulk(Change::Insert(step)) == Outcome::Refused {
                step /= 2;
            }
            step == 0 || world.storage().bulk.last_id() >= MAX_ROWS
        });
    }

    /// Restarts the nodes with a threshold that their data exceeds. The page file may not fit.
    pub(super) fn upgrade_on_full_disks(&mut self) {
        self.scenario.thresholds = &[0];
        for server in 0..self.scenario.members {
            self.kill(server, Duration::ZERO);
        }

        // Without snapshots, so many entries would fill the log.
        let entries = 3 * self.scenario.pause_bytes / (2 * PAGE_BYTES as u64);
        for _ in 0..entries {
            self.insist("a migration without room ends all writes", |world| {
                world.change_bulk(Change::Update(2)) == Outcome::Committed
            });
        }
    }

    fn expect_read(&mut self) {
        self.insist("full disks elect no leader", |world| {
            world.leader().is_some()
        });
        let leader = self.leader().expect("it was just found");
        assert!(self.read_bulk(leader), "a full disk refuses a read");
    }

    /// After the drop, writes work, and each member has room for what is left.
    fn escape_by_drop(&mut self, small_disk: Option<usize>) {
        // A member that returns now begins to fetch the database that is dropped next.
        if self.random.bool() {
            self.start_all();
            let pause = self.draw_time(Duration::from_secs(1));
            self.run_for(pause);
        }

        self.drop_bulk();
        for _ in 0..3 {
            self.commit_elsewhere("writes do not work after a drop");
        }
        self.start_all();
        if let Some(server) = small_disk {
            self.leave_room_for_changes(server);
        }
        self.await_replicas();
    }

    /// A disk that is too small for a reserve can fill up with entries that the majority needs. The
    /// manual then asks for room for the changes beside the old data, which are a few pages here.
    fn leave_room_for_changes(&self, server: usize) {
        let disk = &self.servers[server].disk;
        if !disk.file_sizes().contains_key(RESERVE) {
            let needed_bytes = disk.directory.used_bytes() + CHANGES_BYTES;
            let capacity = SMALL_CAPACITY.max(needed_bytes);
            disk.directory.set_capacity(Some(capacity));
        }
    }
}
