//! Repairs the damage that reads have found, and remembers which databases stay damaged.
//!
//! | damage | repaired by |
//! | --- | --- |
//! | one of two copies, or a block that is still in memory | this node, in place |
//! | a page | a peer's page with the right hash, in place |
//! | the old page of a difference | a peer's page from which the difference gets its checksum |
//! | a lost inner node or first page, or a bad sector | an entry of the leader with the pages |
//!
//! The node keeps its vote and its other databases throughout. A repair never gives up a block, so
//! an error that passes leaves no trace. Only a checkpoint does, for a difference whose old page
//! stays damaged.
//!
//! A draft is repaired only in place, and is never reported: nobody can restore or drop it, and its
//! damage shows in the database that gets its pages. It has a record for the sake of offers.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use dqlite_store::{
    BlockRequest, CheckPosition, Damage, MAX_MISSES, MAX_REQUESTED_BLOCKS, Repair, Snapshot, Store,
    in_database, is_draft,
};
use parking_lot::Mutex;

/// The number of rounds in a row that must meet an error of the system before it counts as damage.
const PASSING_ROUNDS: u32 = 3;
/// The number of rounds without progress after which the peers probably cannot help.
const LASTING_ROUNDS: u32 = 5;
/// The number of rounds without progress after which only one in a few asks the peers. They take a
/// minute.
const EAGER_ROUNDS: u32 = 30;
const ROUNDS_PER_REQUEST: u32 = 8;
/// The maximum number of pages that a round rewrites in each database.
const MAX_ROUND_PAGES: usize = 4096;

/// The other members, as far as a repair needs them.
pub(crate) trait Members {
    /// The answers of the peers that have these pages, in whichever version.
    fn ask(&mut self, request: &BlockRequest) -> Vec<Vec<u8>>;
    /// Lets the leader rewrite these pages. Returns false if no member has any of them.
    fn rewrite(&mut self, request: &BlockRequest) -> io::Result<bool>;
}

/// The damaged databases of this node.
#[derive(Default)]
pub(crate) struct DamagedDatabases {
    records: Mutex<BTreeMap<Vec<u8>, Record>>,
    knowledge: Mutex<Knowledge>,
    /// Where a transfer has last failed to read a page.
    suspected: Mutex<Option<CheckPosition>>,
}

/// Whether the store remembers all damage that reads have found.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Knowledge {
    #[default]
    Complete,
    /// There were too many damaged blocks.
    Partial,
    /// A check of all pages has begun since, and will find the forgotten blocks again.
    Rechecking,
}

/// What the rounds so far have found in one database.
#[derive(Clone, Default)]
struct Record {
    /// The rounds in a row that have met damage, and have repaired none.
    failed_rounds: u32,
    /// The next round rewrites from this page on, so pages that nobody has hold up no others.
    next_page: u32,
    /// The same for single blocks: the next round begins at this index of the known damage.
    next_block: usize,
    /// The damage, once it counts as such.
    text: Option<String>,
    /// True if pages are lost, and not only out of reach with the whole file.
    has_lost_pages: bool,
}

/// What a round has done.
#[derive(Debug, Default)]
pub(crate) struct Round {
    /// The damage that has ended in this round, and the damage that has begun.
    pub(crate) repaired: Vec<String>,
    pub(crate) damaged: Vec<String>,
    /// True if damage remains that this round could do nothing about. The next round should wait.
    pub(crate) is_stuck: bool,
}

impl Record {
    const fn has_lasting_loss(&self) -> bool {
        self.has_lost_pages && self.failed_rounds >= LASTING_ROUNDS
    }

    /// Returns true if the present round may ask the other members for pages.
    const fn asks_peers(&self) -> bool {
        self.failed_rounds < EAGER_ROUNDS || self.failed_rounds.is_multiple_of(ROUNDS_PER_REQUEST)
    }
}

impl DamagedDatabases {
    /// The names of the databases in which statements can fail.
    pub(crate) fn names(&self) -> Vec<String> {
        let records = self.records.lock();
        let damaged = records.iter().filter(|(_, record)| record.text.is_some());
        damaged
            .map(|(name, _)| String::from_utf8_lossy(name).into_owned())
            .collect()
    }

    /// The name of a database whose damage the repairs have not got on with.
    pub(crate) fn unrepaired(&self) -> Option<String> {
        let records = self.records.lock();
        let is_stuck = |record: &Record| record.text.is_some() && record.failed_rounds > 1;
        let (name, _) = records.iter().find(|(_, record)| is_stuck(record))?;
        Some(String::from_utf8_lossy(name).into_owned())
    }

    /// Call this when a transfer could not read a page. Without a check, each attempt of the member
    /// would find only the next bad sector, and wait for its repair.
    pub(crate) fn request_check(&self, from: CheckPosition) {
        *self.suspected.lock() = Some(from);
    }

    pub(crate) fn take_check_request(&self) -> Option<CheckPosition> {
        self.suspected.lock().take()
    }

    /// Returns true if only another check of all pages can tell which damage remains.
    pub(crate) fn needs_check(&self) -> bool {
        *self.knowledge.lock() == Knowledge::Partial
    }

    /// Call this before a check reads its first page.
    pub(crate) fn begin_check(&self) {
        self.advance(Knowledge::Partial, Knowledge::Rechecking);
    }

    /// Call this when a check has read its last page.
    pub(crate) fn end_check(&self) {
        self.advance(Knowledge::Rechecking, Knowledge::Complete);
    }

    fn advance(&self, from: Knowledge, to: Knowledge) {
        let mut knowledge = self.knowledge.lock();
        if *knowledge == from {
            *knowledge = to;
        }
    }

    /// Reads blocks for a member that catches up. The member gives up its own version of a block
    /// that is marked as lost, so only lasting damage is marked. Other errors end the transfer.
    pub(crate) fn read_offered_blocks(
        &self,
        offer: &Snapshot,
        request: &BlockRequest,
    ) -> io::Result<Vec<u8>> {
        if self.has_lasting_loss(&request.database) {
            return offer.read_blocks_or_marks(request);
        }

        let read = offer.read_blocks(request);
        if read.is_err() {
            // Only on level 0 are the indexes those of pages.
            let first_page = request.indexes.first().filter(|_| request.level == 0);
            self.request_check(CheckPosition {
                database: request.database.clone(),
                checked_pages: first_page.copied().unwrap_or(0),
            });
        }
        read
    }

    /// Fails if a difference of the offer cannot be applied, unless that damage has lasted. Storing
    /// the offer gives such a page up, and the error may still pass.
    pub(crate) fn check_offer(&self, offer: &Snapshot) -> io::Result<()> {
        for (name, state) in offer.databases() {
            if !self.has_lasting_loss(name) {
                state
                    .check_differences()
                    .map_err(|it| in_database(name, &it))?;
            }
        }
        Ok(())
    }

    /// Returns true if an offer would mark pages as lost, also those of a draft.
    pub(crate) fn has_any_lasting_loss(&self) -> bool {
        self.records.lock().values().any(Record::has_lasting_loss)
    }

    fn has_lasting_loss(&self, database: &[u8]) -> bool {
        let records = self.records.lock();
        records.get(database).is_some_and(Record::has_lasting_loss)
    }

    /// Tries once to repair all known damage. Only one thread may call this.
    pub(crate) fn repair(&self, store: &Store, members: &mut dyn Members) -> Round {
        let all_damage = store.take_damage();
        let mut former = self.records.lock().clone();
        let mut records = BTreeMap::new();
        let mut round = Round::default();

        for damage in all_damage.chunk_by(|one, next| one.database() == next.database()) {
            let name = damage[0].database();
            let before = former.get(name).cloned().unwrap_or_default();
            if let Some(record) = repair_database(store, damage, before, members, &mut round) {
                former.remove(name);
                records.insert(name.to_owned(), record);
            }
        }

        // A database without known damage may still have forgotten blocks, so it keeps its record.
        if store.page_file().make_room_for_damage() {
            *self.knowledge.lock() = Knowledge::Partial;
        }
        if *self.knowledge.lock() != Knowledge::Complete {
            let exists = |name: &Vec<u8>, _: &mut Record| store.stored_state(name).is_some();
            records.extend(former.extract_if(.., exists));
        }

        // A rewrite, a drop or a restore has ended the damage of the remaining databases. The roots
        // still have it, and `doctor` and `convert` read those.
        if former.values().any(|record| record.text.is_some()) {
            store.want_checkpoint();
        }
        round
            .repaired
            .extend(former.into_values().filter_map(|record| record.text));
        *self.records.lock() = records;
        round
    }
}

/// Returns the new record of a database, unless all its damage has ended.
fn repair_database(
    store: &Store,
    all_damage: &[Damage],
    mut record: Record,
    members: &mut dyn Members,
    round: &mut Round,
) -> Option<Record> {
    let is_visible = !is_draft(all_damage[0].database());
    let counts_errors = record.failed_rounds + 1 >= PASSING_ROUNDS;
    let mut repaired = None;
    let mut first_loss = None;
    let mut wanted = BTreeSet::new();
    let mut is_pending = false;
    record.has_lost_pages = false;

    let outcomes = repair_blocks(store, all_damage, &mut record, members);
    for (damage, repair) in outcomes {
        is_pending |= !matches!(repair, Repair::Needless | Repair::Done);
        let is_lost = match &repair {
            Repair::Lost(_) => true,
            Repair::Unreadable(_) => counts_errors,
            _ => false,
        };

        if is_lost {
            let missing = damage.missing_pages();
            let unasked = missing.skip_while(|number| *number < record.next_page);
            wanted.extend(unasked.take(MAX_ROUND_PAGES + 1));
            record.has_lost_pages = true;
        }
        match repair {
            Repair::Done => repaired = repaired.or(Some(damage)),
            Repair::Move => drop(wanted.insert(damage.first_page())),
            Repair::Lost(reason) => first_loss = first_loss.or(Some((damage, reason))),
            Repair::Unreadable(reason) | Repair::FileUnreadable(reason) if counts_errors => {
                first_loss = first_loss.or(Some((damage, reason)));
            }
            _ => {}
        }
    }

    // Damage that was reported before gets its own message when it ends.
    if is_visible && record.text.is_none() {
        round.repaired.extend(repaired.map(ToString::to_string));
    }
    if !is_pending {
        return None;
    }

    // A round that leaves the peers alone keeps its place among the pages.
    let rests = !record.asks_peers() && (record.text.is_some() || first_loss.is_none());
    if rests || !is_visible {
        record.failed_rounds += 1;
        round.is_stuck = true;
        return Some(record);
    }

    let wanted: Vec<u32> = wanted.into_iter().collect();
    let (now, later) = wanted.split_at(wanted.len().min(MAX_ROUND_PAGES));
    let rewritten = rewrite(all_damage[0].database(), now, members);
    record.next_page = later.first().copied().unwrap_or(0);

    let has_progress = matches!(rewritten, Ok(true));
    if has_progress {
        record.failed_rounds = 0;
    } else {
        record.failed_rounds += 1;
        round.is_stuck = true;
    }

    if record.text.is_none()
        && let Some((damage, reason)) = first_loss
    {
        record.text = Some(damage.to_string());
        let obstacle = describe_rewrite(&rewritten);
        round
            .damaged
            .push(format!("{damage} is damaged ({reason}); {obstacle}"));
    }
    Some(record)
}

fn describe_rewrite(rewritten: &io::Result<bool>) -> String {
    match rewritten {
        Ok(true) => "the node fetches the pages from the other members".to_owned(),
        Ok(false) => "no other member has supplied the pages".to_owned(),
        Err(obstacle) => format!("the leader has not supplied the pages: {obstacle}"),
    }
}

/// Tries to write each block again in its place. Returns the results in the order of the damage.
fn repair_blocks<'a>(
    store: &Store,
    all_damage: &'a [Damage],
    record: &mut Record,
    members: &mut dyn Members,
) -> Vec<(&'a Damage, Repair)> {
    let first = record.next_block % all_damage.len();
    let mut misses = 0;

    let mut outcomes = Vec::new();
    for index in (first..all_damage.len()).chain(0..first) {
        let damage = &all_damage[index];
        let may_ask = record.asks_peers() && misses < MAX_MISSES;
        let mut has_asked = false;
        let repair = store.repair(damage, |request| {
            has_asked = may_ask;
            may_ask.then(|| members.ask(&request)).into_iter().flatten()
        });

        if has_asked {
            let is_miss = matches!(repair, Repair::Lost(_) | Repair::Unreadable(_));
            misses = if is_miss { misses + 1 } else { 0 };
            record.next_block = index + 1;
        }
        outcomes.push((damage, repair));
    }

    outcomes.rotate_right(first);
    outcomes
}

/// Returns true if the leader has rewritten any of these pages.
fn rewrite(database: &[u8], numbers: &[u32], members: &mut dyn Members) -> io::Result<bool> {
    let mut has_progress = false;
    for numbers in numbers.chunks(MAX_REQUESTED_BLOCKS) {
        let request = BlockRequest {
            database: database.to_owned(),
            level: 0,
            indexes: numbers.iter().map(|number| number - 1).collect(),
        };
        has_progress |= members.rewrite(&request)?;
    }
    Ok(has_progress)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dqlite_log::names::PAGES;
    use dqlite_log::{BadBlock, SimulatedDirectory};
    use dqlite_raft::Content as _;
    use dqlite_store::{Host, PAGE_BYTES, PageFile, Settings};

    use super::*;

    const DAMAGED_PAGES: u8 = 100;

    struct IdleHost;

    impl Host for IdleHost {
        fn entry_ready(&self) {}

        fn may_grow(&self) -> bool {
            true
        }

        fn has_room(&self, _: u64, _: bool) -> bool {
            true
        }
    }

    /// Members that send single pages and rewrite none.
    #[derive(Default)]
    struct SinglePageMembers {
        indexes: Vec<u8>,
        requests: u32,
    }

    impl Members for SinglePageMembers {
        fn ask(&mut self, request: &BlockRequest) -> Vec<Vec<u8>> {
            self.requests += 1;
            let index = u8::try_from(request.indexes[0]).unwrap();
            Vec::from_iter(self.indexes.contains(&index).then(|| page(index)))
        }

        fn rewrite(&mut self, _: &BlockRequest) -> io::Result<bool> {
            self.requests += 1;
            Err(io::ErrorKind::Unsupported.into())
        }
    }

    fn page(index: u8) -> Vec<u8> {
        let mut page = vec![index; PAGE_BYTES];
        // The size of a page, in the place where a first page has it.
        page[16..18].copy_from_slice(&[0x10, 0]);
        page
    }

    fn damaged_pages(store: &Store) -> usize {
        let (damage, _) = store.snapshot().check(&CheckPosition::default(), u32::MAX);
        damage.len()
    }

    /// A store with one database, in which all pages but the first are damaged.
    fn unchecked_damaged_store(name: &[u8]) -> Store {
        let directory = SimulatedDirectory::new(0);
        let page_file = Arc::new(PageFile::new(Arc::new(directory.clone()), 0));
        let settings = Settings {
            group_commit: true,
            page_file_threshold_bytes: 0,
            spill_bytes: u64::MAX,
            draft_window_bytes: 0,
            pragmas: crate::pragmas::kind,
        };
        let store = Store::new(settings, Arc::new(IdleHost), page_file);

        let bytes = u64::from(DAMAGED_PAGES + 1) * PAGE_BYTES as u64;
        let mut snapshot = [1, 1].map(u64::to_le_bytes).concat();
        snapshot.extend(name);
        snapshot.resize((snapshot.len() + 1).next_multiple_of(8), 0);
        snapshot.extend([bytes, 0].map(u64::to_le_bytes).concat());
        snapshot.extend((0..=DAMAGED_PAGES).flat_map(page));
        store.restore(&store.read_snapshot(&mut &snapshot[..]).unwrap());

        store.page_file().clear_cache();
        for index in 1..=DAMAGED_PAGES {
            directory.damage(PAGES, &page(index), BadBlock::WrongBytes, false);
        }
        store
    }

    /// The same, after a check has found the damage.
    fn damaged_store(name: &[u8]) -> Store {
        let store = unchecked_damaged_store(name);
        assert_eq!(damaged_pages(&store), usize::from(DAMAGED_PAGES));
        store
    }

    #[test]
    fn lasting_damage_costs_few_requests_and_is_repaired_when_a_peer_returns() {
        let (store, damaged) = (damaged_store(b"a"), DamagedDatabases::default());
        let requests_in = |rounds, members: &mut SinglePageMembers| {
            members.requests = 0;
            for _ in 0..rounds {
                damaged.repair(&store, members);
            }
            members.requests
        };

        let mut members = SinglePageMembers::default();
        assert_eq!(requests_in(1, &mut members), MAX_MISSES + 1);
        requests_in(EAGER_ROUNDS, &mut members);
        assert_eq!(
            requests_in(ROUNDS_PER_REQUEST, &mut members),
            MAX_MISSES + 1
        );
        assert_eq!(damaged.names(), ["a"]);

        members.indexes.extend(1..=DAMAGED_PAGES);
        requests_in(ROUNDS_PER_REQUEST, &mut members);
        assert_eq!(damaged_pages(&store), 0);
        assert!(damaged.names().is_empty());
    }

    #[test]
    fn damage_of_a_draft_has_no_name_but_counts_for_an_offer() {
        let store = damaged_store(b"\xffdqlite-restore");
        let damaged = DamagedDatabases::default();

        for _ in 0..LASTING_ROUNDS {
            assert!(!damaged.has_any_lasting_loss());
            damaged.repair(&store, &mut SinglePageMembers::default());
        }
        assert!(damaged.has_any_lasting_loss());
        assert!(damaged.names().is_empty());
    }

    #[test]
    fn failed_request_notes_all_its_damaged_pages_and_starts_a_check() {
        let (store, damaged) = (unchecked_damaged_store(b"a"), DamagedDatabases::default());
        let request = BlockRequest {
            database: b"a".to_vec(),
            level: 0,
            indexes: (0..=DAMAGED_PAGES.into()).collect(),
        };

        let read = damaged.read_offered_blocks(&store.snapshot(), &request);
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(store.take_damage().len(), usize::from(DAMAGED_PAGES));
        assert_eq!(damaged.take_check_request().unwrap().database, b"a");
    }

    #[test]
    fn failed_transfer_in_format_1_notes_all_damaged_pages() {
        let store = unchecked_damaged_store(b"a");
        store.snapshot().to_bytes().unwrap_err();
        assert_eq!(store.take_damage().len(), usize::from(DAMAGED_PAGES));
    }

    #[test]
    fn transfer_continues_at_any_offset_without_the_pages_before_it() {
        let snapshot = damaged_store(b"a").snapshot();
        let last_page = snapshot.size() - PAGE_BYTES as u64;
        snapshot.write_from(last_page, &mut Vec::new()).unwrap_err();
        snapshot
            .write_from(snapshot.size(), &mut Vec::new())
            .unwrap();

        // The heads and the first page are intact.
        let mut whole = Vec::new();
        snapshot.write_from(0, &mut whole).unwrap_err();
        assert!(whole.ends_with(&page(0)));
        assert_eq!(snapshot.page_at(whole.len() as u64), Some((&b"a"[..], 1)));
        for offset in [1, 16, 17, 40, 41, whole.len() - 1, whole.len()] {
            let mut rest = Vec::new();
            snapshot.write_from(offset as u64, &mut rest).unwrap_err();
            assert_eq!(rest, whole[offset..]);
        }
    }

    #[test]
    fn pages_that_nobody_has_hold_up_no_later_page() {
        let (store, damaged) = (damaged_store(b"a"), DamagedDatabases::default());
        let mut members = SinglePageMembers::default();
        members.indexes.push(DAMAGED_PAGES);

        for _ in 0..u32::from(DAMAGED_PAGES).div_ceil(MAX_MISSES) {
            damaged.repair(&store, &mut members);
        }
        assert_eq!(damaged_pages(&store), usize::from(DAMAGED_PAGES) - 1);
    }
}
