//! Pads the entries of the store, so that they end at every boundary of sector, block and segment.
//!
//! The store ignores the bytes behind an entry and its trailer.

use std::io::{self, Read};
use std::sync::Arc;

use dqlite_raft::{Compaction, Content, Differences, DiskRoom, Expansion, Snapshot, StateMachine};
use fastrand::Rng;
use parking_lot::Mutex;

use super::receipts::{EMPTY_TRAILER_BYTES, ProcessReceipts, without_trailer};
use super::scenario::{Scenario, Versions};
use crate::replica::machine::Machine;

const SECTOR_BYTES: usize = 512;

/// Entries are never delayed, because the store measures that delay with the real clock.
pub(super) struct PaddedMachine {
    machine: Arc<Machine>,
    random: Mutex<Rng>,
    knows_permits: bool,
    /// `None` in a run whose clients ask for no receipts.
    pub(super) receipts: Option<ProcessReceipts>,
}

impl PaddedMachine {
    pub(super) fn new(machine: &Arc<Machine>, scenario: &Scenario, mut random: Rng) -> Self {
        let knows_permits = match scenario.permit_versions {
            Versions::Older => false,
            Versions::Current => true,
            Versions::Mixed => random.u8(..4) > 0,
        };

        let draw = |fault| ProcessReceipts::draw(fault, &mut random);
        Self {
            machine: Arc::clone(machine),
            knows_permits,
            receipts: scenario.receipt_fault.map(draw),
            random: Mutex::new(random),
        }
    }
}

impl StateMachine for PaddedMachine {
    fn prepare_to_lead(&self, term: u64) {
        self.machine.prepare_to_lead(term);
        if let Some(receipts) = &self.receipts {
            receipts.lead(term);
        }
    }

    fn lead(&self) {
        self.machine.lead();
    }

    fn follow(&self) {
        self.machine.follow();
    }

    fn next_entry(&self, members: Differences) -> Option<Box<dyn Content>> {
        let mut entry = self
            .machine
            .next_entry(members)?
            .to_bytes()
            .expect("an entry is in memory");

        // An empty trailer is a part of the padding.
        let bytes = entry.len() - EMPTY_TRAILER_BYTES;
        if self.receipts.as_ref().is_some_and(|it| it.is_older) {
            entry.truncate(without_trailer(&entry).len());
        }

        let mut random = self.random.lock();
        let sectors = bytes.div_ceil(SECTOR_BYTES) + usize::from(random.u8(1..3));
        // The headers of a segment and a batch take five words.
        let size = sectors * SECTOR_BYTES - 8 * usize::from(random.u8(..10));
        entry.resize(size, random.u8(..2));
        Some(Box::new(entry))
    }

    fn check(&self, entry: &[u8]) -> io::Result<()> {
        // Upstream would stop at the message.
        let is_refused = self.machine.differences() == Differences::Refused;
        assert!(
            !is_refused || self.machine.expanded_bytes(entry).is_none(),
            "a member gets differences that it does not take"
        );
        self.machine.check(entry)
    }

    fn knows_permits(&self) -> bool {
        self.knows_permits
    }

    fn announce(&self, index: u64, command: Option<&[u8]>) {
        self.machine.announce(index, command);
    }

    fn announce_unknown(&self, log_end: u64) {
        self.machine.announce_unknown(log_end);
    }

    fn apply(&self, index: u64, entry: &[u8]) -> io::Result<Expansion> {
        self.machine.apply(index, entry)
    }

    fn record_entry(&self, index: u64, entry: &[u8]) {
        let entry = match &self.receipts {
            Some(receipts) => receipts.record_entry(index, entry, &mut self.random.lock()),
            None => entry,
        };
        self.machine.record_entry(index, entry);
    }

    fn fingerprint(&self, entry: &[u8]) -> u64 {
        self.machine.fingerprint(entry)
    }

    fn record_snapshot(&self, index: u64) {
        self.machine.record_snapshot(index);
        if let Some(receipts) = &self.receipts {
            receipts.record_snapshot(index);
        }
    }

    fn differences(&self) -> Differences {
        self.machine.differences()
    }

    fn expanded_bytes(&self, entry: &[u8]) -> Option<u64> {
        self.machine.expanded_bytes(entry)
    }

    fn snapshot(&self) -> Arc<dyn Snapshot> {
        self.machine.snapshot()
    }

    fn read_snapshot(&self, input: &mut dyn Read) -> io::Result<Arc<dyn Snapshot>> {
        self.machine.read_snapshot(input)
    }

    fn load_snapshot(&self, input: &mut dyn Read) -> io::Result<Arc<dyn Snapshot>> {
        self.machine.load_snapshot(input)
    }

    fn compaction(&self) -> Compaction {
        self.machine.compaction()
    }

    fn data_bytes(&self) -> u64 {
        self.machine.data_bytes()
    }

    fn disk_room(&self) -> DiskRoom {
        self.machine.disk_room()
    }
}
