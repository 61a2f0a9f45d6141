//! Remembers what clients and replicas have seen, and panics if that breaks a promise.
//!
//! Each write appends a row with a value of its own. So the last row tells how new a read is.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::ErrorKind;

use dqlite_log::is_lack_of_space;
use dqlite_proto::{NodeInfo, Role};
use dqlite_raft::State;
use dqlite_store::Error;

use super::process::Process;
use crate::storage::raft_log::node_info;

pub(super) const DATABASES: [&str; 2] = ["first", "second"];

const READ_INTERVAL_ENTRIES: u64 = 7;

/// The number of a row, and its value.
pub(super) type Row = (i64, i64);

/// The checksum of all pages of each database; `None` if damage hides it.
type Checksums = BTreeMap<Vec<u8>, Option<u32>>;

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) tables: [Table; DATABASES.len()],
    /// The table of the [`yielding`](super::yielding) transactions.
    pub(super) yielding: Table,
    /// The newest position in the log that a client has got.
    pub(super) position: u64,
    /// The last entry that any node has known as committed.
    pub(super) committed: u64,
    /// The newest members that are known to be committed, and the index at which they were.
    pub(super) members: Vec<NodeInfo>,
    members_index: u64,
    /// A voter that has lost its disk, until a leader has taken its vote.
    pub(super) lost_voter: Option<u64>,
    /// The databases in which a fault may keep a node from reading a page.
    pub(super) damaged: BTreeSet<&'static str>,
    /// True once a disk may have failed a temporary file for another reason than lack of space.
    pub(super) has_failing_disk: bool,
    /// The databases after each entry, and the leader of each term.
    pages: BTreeMap<u64, Checksums>,
    leaders: BTreeMap<u64, u64>,
    /// What each node has last known as committed.
    commits: BTreeMap<u64, dqlite_log::CommitHistory>,
    pub(super) counts: Counts,
}

/// What is known about the table of one database.
#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) exists: bool,
    /// The rows that a client has written or read.
    rows: BTreeMap<i64, i64>,
    /// The values whose writes have certainly failed.
    refused: BTreeSet<i64>,
    /// The last row whose write was acknowledged.
    pub(super) acknowledged: i64,
    /// The number of views whose creation was acknowledged.
    pub(super) views: i64,
    /// Progress is a write beyond this row.
    expected_after: i64,
}

/// What a run has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Counts {
    pub(super) events: u64,
    pub(super) faults: u64,
    pub(super) lost_disks: u64,
    pub(super) terms: u64,
    pub(super) snapshots: u64,
    /// The snapshots that were fetched by hashes.
    pub(super) paged_snapshots: u64,
    pub(super) sweeps: u64,
    pub(super) repairs: u64,
    /// How often a leader has given uncommitted entries whole pages, for an upstream member.
    pub(super) substitutions: u64,
    /// The entries in which a leader has rewritten lost pages.
    pub(super) rewrites: u64,
    /// The transactions for which a disk had no room.
    pub(super) refusals: u64,
    /// The pauses of transactions that wait for room.
    pub(super) pauses_for_room: u64,
    /// The transactions whose spill has not returned its bytes.
    pub(super) bad_spills: u64,
    pub(super) drops: u64,
    pub(super) writes: u64,
    pub(super) reads: u64,
    pub(super) fresh_reads: u64,
    pub(super) fresh_refusals: u64,
    /// The fresh reads that a follower has answered without a question.
    pub(super) permitted_reads: u64,
    /// Those that were answered while entries of their database were in doubt.
    pub(super) tried_reads: u64,
    /// Those that have waited for such entries.
    pub(super) doubtful_reads: u64,
    /// The leases that were taken from a holder.
    pub(super) takeovers: u64,
    pub(super) jobs: u64,
    /// The completions that were refused, because the claim had ended.
    pub(super) lost_jobs: u64,
    /// The transactions that have yielded, and have then written on a newer state.
    pub(super) upgrades: u64,
    /// Those whose write has failed.
    pub(super) conflicts: u64,
}

impl History {
    /// Checks that a term has one leader, that a lost vote stays lost, and that all replicas have
    /// equal pages after an entry.
    pub(super) fn check_replica(&mut self, process: &mut Process) {
        let (status, id) = (process.raft.status(), process.own.id);
        self.check_commits(process);
        if status.is_elected() {
            let leader = *self.leaders.entry(status.term).or_insert(id);
            assert_eq!(leader, id, "term {} has two leaders", status.term);
        }
        if let Some(lost) = self.lost_voter {
            let mut members = process.raft.topology().members.into_iter().map(node_info);
            let votes = members.any(|it| it.id == lost && it.role == Role::Voter);
            assert!(
                !votes || id != lost,
                "node {id} votes again without its files"
            );
            self.lost_voter.take_if(|_| !votes && status.is_elected());
        }
        let index = status.applied;
        let is_idle = !process.simulation.is_writing() && index == status.stored;
        if status.state == State::Leader && is_idle && index > self.members_index {
            let members = process.raft.topology().members.into_iter();
            (self.members, self.members_index) = (members.map(node_info).collect(), index);
        }
        if std::mem::replace(&mut process.compared, index) == index {
            return;
        }

        // A difference tells the checksum of its page, so only a read proves it. Reads are rare,
        // because they resolve the differences, and chains of those must meet the faults, too.
        let snapshot = process.machine.store.snapshot();
        if index.is_multiple_of(READ_INTERVAL_ENTRIES) {
            self.check_differences(&snapshot);
        }

        let own = self.checksums(&snapshot);
        let known = self.pages.entry(index).or_insert_with(|| own.clone());
        assert!(
            known.keys().eq(own.keys()),
            "node {id} has other databases after entry {index}"
        );
        for (known, own) in known.values_mut().zip(own.into_values()) {
            let is_equal = own.is_none_or(|own| *known.get_or_insert(own) == own);
            assert!(is_equal, "node {id} has other pages after entry {index}");
        }
    }

    /// No machine is restored from an image, so no node may take another for a rival.
    fn check_commits(&mut self, process: &Process) {
        let (id, rivals) = (process.own.id, process.raft.rivals());
        assert!(rivals.is_empty(), "{rivals:?} lack commits of node {id}");

        let own = process.raft.history();
        if self.commits.get(&id) != Some(&own) {
            for theirs in self.commits.values() {
                assert!(!own.contradicts(theirs), "{own:?} contradicts {theirs:?}");
            }
            self.commits.insert(id, own);
        }
    }

    fn check_differences(&self, snapshot: &dqlite_store::Snapshot) {
        for (name, state) in snapshot.databases() {
            // A draft shares the damage of its database.
            let is_excused = match str::from_utf8(name) {
                Ok(name) => self.damaged.contains(name),
                Err(_) => !self.damaged.is_empty(),
            };
            if !is_excused {
                let wrong = state.unresolvable_pages();
                assert!(wrong.is_empty(), "pages {wrong:?} differ from the leader's");
            }
        }
    }

    fn checksums(&self, snapshot: &dqlite_store::Snapshot) -> Checksums {
        let mut checksums = Checksums::new();
        for (name, state) in snapshot.databases() {
            let mut checksum = crc32fast::Hasher::new();
            let add = |_, page: u64| checksum.update(&page.to_le_bytes());
            let first_page = state.page(1);
            let read = first_page
                .and_then(|_| state.visit_pages_not_in(&dqlite_store::State::default(), add));

            // A draft shares the damage of its database.
            let is_draft = str::from_utf8(name).is_err();
            if let Err(reason) = &read
                && (!is_draft || self.damaged.is_empty())
            {
                self.expect_damage(&String::from_utf8_lossy(name), reason);
            }
            checksums.insert(name.to_owned(), read.ok().map(|()| checksum.finalize()));
        }
        checksums
    }

    /// Checks that a fault explains a failed read in this database.
    pub(super) fn expect_damage(&self, database: &str, reason: &dyn fmt::Display) {
        let is_explained = self.damaged.contains(database);
        assert!(
            is_explained,
            "the sound database {database} fails: {reason}"
        );
    }

    /// Checks that a full disk or damage explains why a statement has failed.
    pub(super) fn expect_refusal(&mut self, database: &str, error: &Error) {
        match error {
            Error::LacksDiskSpace { .. } | Error::LacksRoomForDraft { .. } => {
                self.counts.refusals += 1;
            }
            Error::Spill(reason) if is_lack_of_space(reason) => self.counts.refusals += 1,
            Error::Spill(reason) if self.has_failing_disk => {
                self.counts.bad_spills += u64::from(reason.kind() == ErrorKind::InvalidData);
            }
            Error::Damaged(reason) => self.expect_damage(database, reason),
            _ => panic!("a statement in {database} has failed: {error}"),
        }
    }

    pub(super) fn voters(&self) -> usize {
        let voters = self.members.iter().filter(|it| it.role == Role::Voter);
        voters.count()
    }

    /// Only writes from now on count as progress.
    pub(super) fn expect_new_writes(&mut self) {
        for table in &mut self.tables {
            table.expected_after = table.acknowledged;
        }
    }

    pub(super) fn has_new_writes(&self) -> bool {
        self.tables
            .iter()
            .all(|it| it.acknowledged > it.expected_after)
    }

    pub(super) fn record_end(&mut self, events: u64) {
        (self.counts.events, self.counts.terms) = (events, self.leaders.len() as u64);
    }

    /// All that tells this run from another.
    pub(super) fn fingerprint(&self) -> (Counts, &BTreeMap<u64, Checksums>) {
        (self.counts, &self.pages)
    }
}

impl Table {
    pub(super) fn record_write(&mut self, row: Row) {
        self.record_row(row);
        self.acknowledged = self.acknowledged.max(row.0);
    }

    pub(super) fn record_refusal(&mut self, value: i64) {
        self.refused.insert(value);
    }

    /// A row that a client has seen must stay.
    pub(super) fn record_row(&mut self, (number, value): Row) {
        let first = *self.rows.entry(number).or_insert(value);
        assert_eq!(
            first, value,
            "row {number} was lost after a client had seen it"
        );
    }

    /// The last row that any client has seen.
    pub(super) fn newest(&self) -> i64 {
        self.rows.last_key_value().map_or(0, |(number, _)| *number)
    }

    /// Checks all rows of a replica at the end.
    pub(super) fn check(&self, stored: &BTreeMap<i64, i64>) {
        for (number, value) in &self.rows {
            assert_eq!(stored.get(number), Some(value), "row {number} was lost");
        }
        let values: BTreeSet<i64> = stored.values().copied().collect();
        assert_eq!(values.len(), stored.len(), "a write was applied twice");
        let applied = values.intersection(&self.refused).next();
        assert_eq!(applied, None, "a refused write was applied");
    }
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.events += other.events;
        self.faults += other.faults;
        self.lost_disks += other.lost_disks;
        self.terms += other.terms;
        self.snapshots += other.snapshots;
        self.paged_snapshots += other.paged_snapshots;
        self.sweeps += other.sweeps;
        self.repairs += other.repairs;
        self.substitutions += other.substitutions;
        self.rewrites += other.rewrites;
        self.refusals += other.refusals;
        self.pauses_for_room += other.pauses_for_room;
        self.bad_spills += other.bad_spills;
        self.drops += other.drops;
        self.writes += other.writes;
        self.reads += other.reads;
        self.fresh_reads += other.fresh_reads;
        self.fresh_refusals += other.fresh_refusals;
        self.permitted_reads += other.permitted_reads;
        self.tried_reads += other.tried_reads;
        self.doubtful_reads += other.doubtful_reads;
        self.takeovers += other.takeovers;
        self.jobs += other.jobs;
        self.lost_jobs += other.lost_jobs;
        self.upgrades += other.upgrades;
        self.conflicts += other.conflicts;
    }
}
