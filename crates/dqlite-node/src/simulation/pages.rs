//! Sweeps, checks and repairs the page files.

use std::sync::Arc;

use dqlite_archive::page_hash;
use dqlite_log::{Directory, names, snapshot};
use dqlite_raft::Raft;
use dqlite_store::{BlockRequest, CheckPosition, Repair, Snapshot, State};

use super::World;
use super::disk::Disk;
use super::scenario::Versions;
use crate::replica::machine::Machine;
use crate::storage::convert::{convert, remove_differences};
use crate::storage::format_mark::{self, Mark};
use crate::storage::raft_log;

impl World {
    /// Sweeps now and then. No sweep or checkpoint may have harmed a state that a reader holds.
    pub(super) fn maintain_pages(&mut self, server: usize) {
        let (is_due, ends_read) = (self.random.u8(..4) == 0, self.random.u8(..8) == 0);
        let server = &mut self.servers[server];
        let may_fail = server.disk.is_faulty || server.disk.has_bad_old_roots;
        let process = server.running();
        let store = &process.machine.store;
        if is_due
            && store
                .page_file()
                .has_garbage()
                .expect("the disk is in memory")
        {
            let swept = store.sweep();
            assert!(swept.is_ok() || may_fail, "a sweep has failed: {swept:?}");
            if ends_read {
                assert_intact(&process.long_read, "a reader's state");
                process.long_read = store.snapshot();
            }
            self.history.counts.sweeps += 1;
        }
    }

    /// Does at once what a started node does for a flipped bit. Returns false if damage remains.
    pub(super) fn repair_pages(&mut self, server: usize) -> bool {
        let directory = self.servers[server].disk.directory.clone();
        directory.heal();
        let sizes = self.scenario.sizes(u64::MAX);
        let machine = Machine::new(
            sizes,
            Raft::default(),
            Arc::default(),
            Arc::new(directory.clone()),
        );
        let store = &machine.store;
        let loaded = dqlite_log::load(&directory, &|input, _| store.load_snapshot(input));
        let Some(newest) = loaded.expect("the disk is in memory").snapshot else {
            return true;
        };
        store.restore(&newest.state);
        newest
            .state
            .databases()
            .for_each(|(_, state)| assert_no_damage_is_served(state));
        newest.state.check(&CheckPosition::default(), u32::MAX);
        let ask_peers = |request: BlockRequest| {
            let peers = self.servers.iter().flat_map(|it| &it.process);
            peers.flat_map(move |it| it.machine.store.snapshot().read_blocks(&request))
        };
        let damage = store.take_damage();
        let is_repaired = damage
            .iter()
            .all(|it| matches!(store.repair(it, ask_peers), Repair::Done));
        if is_repaired {
            assert_intact(&newest.state, "a repaired root");
            self.history.counts.repairs += damage.len() as u64;
        }
        is_repaired
    }

    /// Stops a server and converts its directory. The power can fail at any call.
    pub(super) fn convert_directory(&mut self, server: usize, time: std::time::Duration) {
        self.turn_off(server, time);
        let disk = &self.servers[server].disk.directory;
        let directory: Arc<dyn Directory> = Arc::new(disk.clone());
        let loaded = raft_log::load(&directory).expect("the disk is in memory");
        disk.fail_changes(self.random.u64(..60), u64::MAX);
        let converted = remove_differences(&directory, loaded, self.scenario.segment_bytes)
            .and_then(|loaded| convert(&*directory, loaded.snapshot));
        disk.heal();
        disk.lose_power();
        if self.scenario.versions != Versions::Older && self.random.bool() {
            self.complete_conversion(server, &directory);
        }
        if converted.is_ok() {
            assert!(!disk.files().contains_key(names::PAGES));
            // An older copy has roots of another page file.
            self.servers[server].disk.old_copy = None;
        }
    }

    /// Removes the differences once more. No segment may remain beside its rewritten successor.
    fn complete_conversion(&self, server: usize, directory: &Arc<dyn Directory>) {
        let disk = &self.servers[server].disk;
        let is_marked = format_mark::is_set(&**directory, Mark::Differences);
        if disk.has_bad_old_roots || !is_marked.expect("the disk is in memory") {
            return;
        }

        let loaded = raft_log::load(directory).expect("the disk is in memory");
        remove_differences(directory, loaded, self.scenario.segment_bytes)
            .expect("a second run completes the conversion");

        let mut end = 0;
        for name in names::segments(&directory.list().expect("the disk is in memory")) {
            if let names::SegmentName::Closed(first, last) = name {
                assert!(first > end, "{name} overlaps another segment");
                end = last;
            }
        }
    }
}

/// Checks that the two newest roots have all their blocks.
pub(super) fn check_roots(disk: &Disk) {
    let directory: Arc<dyn Directory> = Arc::new(disk.directory.clone());
    let snapshots = names::snapshots(&directory.list().expect("the disk is in memory"));
    let count = if disk.has_bad_old_roots { 0 } else { 2 };
    for name in snapshots.into_iter().rev().take(count) {
        let read = snapshot::read(&*directory, name, &raft_log::snapshot_checker(&directory));
        let (_, checked) = read
            .expect("the disk is in memory")
            .expect("an intact snapshot");
        assert_intact(&checked.stored.unwrap_or_default(), &name.data());
    }
}

pub(super) fn assert_intact(snapshot: &Snapshot, what: &str) {
    let (damage, _) = snapshot.check(&CheckPosition::default(), u32::MAX);
    assert!(damage.is_empty(), "{what} has lost a block: {}", damage[0]);
}

fn assert_no_damage_is_served(state: &State) {
    let checksums = state
        .pages_not_in(&State::default())
        .expect("tables have two copies");
    for ((number, checksum), page) in checksums.into_iter().zip(state.pages()) {
        let is_wrong = page.is_ok_and(|page| page_hash(number, page.as_slice()) != checksum);
        assert!(!is_wrong, "the damaged page {number} is served");
    }
}
