//! Pads the entries of the store, so that they end at every boundary of sector, block and segment.
//!
//! The last two bytes of a padded entry are the size of the padding.

use std::io::{self, Read};
use std::sync::Arc;

use dqlite_raft::{Compaction, Content, DiskRoom, Snapshot, StateMachine};
use fastrand::Rng;
use parking_lot::Mutex;

use crate::replica::machine::Machine;

const SECTOR_BYTES: usize = 512;

/// Entries are never delayed, because the store measures that delay with the real clock.
pub(super) struct PaddedMachine(pub(super) Arc<Machine>, pub(super) Mutex<Rng>);

fn without_padding(entry: &[u8]) -> &[u8] {
    let padding = u16::from_le_bytes(*entry.last_chunk().expect("an entry is not empty"));
    &entry[..entry.len() - usize::from(padding)]
}

impl StateMachine for PaddedMachine {
    fn lead(&self) {
        self.0.lead();
    }

    fn follow(&self) {
        self.0.follow();
    }

    fn next_entry(&self) -> Option<Box<dyn Content>> {
        let mut entry = self
            .0
            .next_entry()?
            .to_bytes()
            .expect("an entry is in memory");
        let mut random = self.1.lock();
        let sectors = entry.len().div_ceil(SECTOR_BYTES) + usize::from(random.u8(1..3));
        // The headers of a segment and a batch take five words.
        let size = sectors * SECTOR_BYTES - 8 * usize::from(random.u8(..10));
        let padding = u16::try_from(size - entry.len()).expect("a few sectors");
        entry.append(&mut vec![random.u8(..2); usize::from(padding) - 2]);
        entry.extend(padding.to_le_bytes());
        Some(Box::new(entry))
    }

    fn check(&self, entry: &[u8]) -> io::Result<()> {
        self.0.check(without_padding(entry))
    }

    fn apply(&self, entry: &[u8]) -> io::Result<()> {
        self.0.apply(without_padding(entry))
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

    fn disk_room(&self) -> DiskRoom {
        self.0.disk_room()
    }
}
