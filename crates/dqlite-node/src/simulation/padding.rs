//! Pads the entries of the store, so that they end at every boundary of sector, block and segment.
//!
//! The store ignores the bytes behind an entry.

use std::io::{self, Read};
use std::sync::Arc;

use dqlite_raft::{Compaction, Content, Differences, DiskRoom, Expansion, Snapshot, StateMachine};
use fastrand::Rng;
use parking_lot::Mutex;

use crate::replica::machine::Machine;

const SECTOR_BYTES: usize = 512;

/// Entries are never delayed, because the store measures that delay with the real clock.
pub(super) struct PaddedMachine(pub(super) Arc<Machine>, pub(super) Mutex<Rng>);

impl StateMachine for PaddedMachine {
    fn prepare_to_lead(&self, term: u64) {
        self.0.prepare_to_lead(term);
    }

    fn lead(&self) {
        self.0.lead();
    }

    fn follow(&self) {
        self.0.follow();
    }

    fn next_entry(&self, members: Differences) -> Option<Box<dyn Content>> {
        let mut entry = self
            .0
            .next_entry(members)?
            .to_bytes()
            .expect("an entry is in memory");
        let mut random = self.1.lock();
        let sectors = entry.len().div_ceil(SECTOR_BYTES) + usize::from(random.u8(1..3));
        // The headers of a segment and a batch take five words.
        let size = sectors * SECTOR_BYTES - 8 * usize::from(random.u8(..10));
        entry.resize(size, random.u8(..2));
        Some(Box::new(entry))
    }

    fn check(&self, entry: &[u8]) -> io::Result<()> {
        // An older version would refuse the message, and upstream would stop.
        let is_refused = self.0.differences() == Differences::Refused;
        assert!(
            !is_refused || self.0.expanded_bytes(entry).is_none(),
            "a member gets differences that it does not take"
        );
        self.0.check(entry)
    }

    fn apply(&self, entry: &[u8]) -> io::Result<Expansion> {
        self.0.apply(entry)
    }

    fn record_entry(&self, index: u64, entry: &[u8]) {
        self.0.record_entry(index, entry);
    }

    fn record_snapshot(&self, index: u64) {
        self.0.record_snapshot(index);
    }

    fn differences(&self) -> Differences {
        self.0.differences()
    }

    fn expanded_bytes(&self, entry: &[u8]) -> Option<u64> {
        self.0.expanded_bytes(entry)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        self.0.snapshot()
    }

    fn read_snapshot(&self, input: &mut dyn Read) -> io::Result<Arc<dyn Snapshot>> {
        self.0.read_snapshot(input)
    }

    fn load_snapshot(&self, input: &mut dyn Read) -> io::Result<Arc<dyn Snapshot>> {
        self.0.load_snapshot(input)
    }

    fn compaction(&self) -> Compaction {
        self.0.compaction()
    }

    fn data_bytes(&self) -> u64 {
        self.0.data_bytes()
    }

    fn disk_room(&self) -> DiskRoom {
        self.0.disk_room()
    }
}
