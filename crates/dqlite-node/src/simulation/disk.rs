//! The disk of a server, and the faults that change its files.

use std::collections::BTreeMap;
use std::sync::Arc;

use dqlite_log::names::{self, SegmentName};
use dqlite_log::{BadBlock, BadWrite, Directory, SimulatedDirectory};
use dqlite_raft::Peer;
use fastrand::Rng;

use super::scenario::pick;
use crate::storage::format_mark::{self, Mark};
use crate::storage::info_yaml::StoredIdentity;
use crate::storage::{raft_log, whole_pages};

const BAD_WRITES: [BadWrite; 3] = [
    BadWrite::Lost,
    BadWrite::Damaged(BadBlock::WrongBytes),
    BadWrite::Damaged(BadBlock::Unreadable),
];

pub(super) struct Disk {
    pub(super) directory: SimulatedDirectory,
    /// The last process has reported these entries as stored, so the next one must load them.
    pub(super) stored: u64,
    /// True if a call of the running process may have failed. Only then may raft stop.
    pub(super) is_faulty: bool,
    /// True if a fault has damaged a root or its pages, or has brought back a deleted root.
    pub(super) has_bad_old_roots: bool,
    /// The files at an earlier time.
    pub(super) old_copy: Option<BTreeMap<String, Vec<u8>>>,
}

impl Disk {
    pub(super) fn new(random: &mut Rng) -> Self {
        Self {
            directory: SimulatedDirectory::new(random.u64(..)),
            stored: 0,
            is_faulty: false,
            has_bad_old_roots: false,
            old_copy: None,
        }
    }

    /// Checks that upstream refuses the directory if its log has differences. A new directory
    /// gets the file for that mark.
    pub(super) fn check_mark(&self, own: &Peer) {
        let files = self.directory.list().expect("the disk is in memory");
        if !files.contains("info.yaml") {
            let (id, address) = (own.id, own.address.clone());
            let identity = StoredIdentity { id, address }.render();
            self.directory.put("info.yaml", identity.as_bytes());
        }

        // An old copy brings back segments that a conversion has removed.
        let is_marked = format_mark::is_set(&self.directory, Mark::Differences);
        if !is_marked.expect("the disk is in memory") && !self.has_bad_old_roots {
            let loaded = dqlite_log::load(&self.directory, &|_, _| Ok(()));
            let has_differences = whole_pages::has_differences(&loaded.expect("a readable disk"));
            assert!(!has_differences, "an unmarked log has differences");
        }
    }

    /// A node that forgot its vote in a crash could vote again in the same term.
    pub(super) fn check_vote(&self, (term, candidate): (u64, u64)) {
        let synced = self.directory.synced_copy(&names::METADATA);
        let loaded = dqlite_log::load(&synced, &|_, _| Ok(()));
        let stored = loaded.expect("the disk is in memory").metadata;

        let is_synced = (stored.term(), stored.vote()) == (term, candidate);
        assert!(
            is_synced || stored.term() > term,
            "a vote of term {term} is sent before its sync"
        );
    }

    /// The space that each file takes.
    pub(super) fn file_sizes(&self) -> BTreeMap<String, u64> {
        let mut sizes = BTreeMap::new();
        for name in self.directory.list().expect("the disk is in memory") {
            let bytes = self.directory.open(&name).and_then(|it| it.used_bytes());
            sizes.insert(name, bytes.expect("the disk is in memory"));
        }
        sizes
    }

    pub(super) fn fail_some_calls(&mut self, random: &mut Rng) {
        self.is_faulty = true;
        self.directory
            .fail_changes(random.u64(..30), random.u64(1..4));
    }

    /// Raft does not notice this fault, and must go on.
    pub(super) fn spoil_temporary_file(&self, random: &mut Rng) {
        let bad = pick(random, &BAD_WRITES);
        self.directory.spoil_unnamed_write(random.u64(..8), bad);
    }

    pub(super) fn fill(&mut self, random: &mut Rng) {
        self.is_faulty = true;
        self.directory.fill(random.u16(..20_000).into());
    }

    /// Brings deleted files back, as a copy over the old copy does.
    pub(super) fn merge_old_copy(&mut self) {
        self.has_bad_old_roots = true;
        let present = self.directory.list().expect("the disk is in memory");
        for (name, bytes) in self.old_copy.take().unwrap_or_default() {
            if !present.contains(&name) {
                self.directory.put(&name, &bytes);
            }
        }
    }

    /// Flips a bit in a segment, a snapshot or the page file. Returns true if the loader refuses
    /// the result.
    pub(super) fn flip_bit(&mut self, random: &mut Rng) -> bool {
        self.has_bad_old_roots = true;
        let files = self.directory.files();
        // The format has no room for a checksum of the metadata.
        let has_checksum = |name| names::is_of_raft(name) && !names::METADATA.contains(&name);
        let choices: Vec<_> = files
            .iter()
            .filter(|(name, bytes)| has_checksum(name) && !bytes.is_empty())
            .collect();
        if choices.is_empty() {
            return false;
        }
        let (name, bytes) = pick(random, &choices);
        let (mut bytes, size) = (
            bytes.clone(),
            u32::try_from(bytes.len()).expect("a small file"),
        );
        bytes[random.u32(..size) as usize] ^= 1 << random.u8(..8);
        self.directory.put(name, &bytes);

        let loaded = raft_log::load(&(Arc::new(self.directory.clone()) as Arc<dyn Directory>));
        let loaded = loaded.expect("the disk is in memory");
        let covered = loaded.snapshot.map_or(0, |it| it.name.last.index);
        if matches!(SegmentName::parse(name), Some(SegmentName::Closed(_, last)) if last <= covered)
        {
            assert_eq!(loaded.damage, [], "the snapshot has all entries of {name}");
        }
        !loaded.damage.is_empty()
    }
}
