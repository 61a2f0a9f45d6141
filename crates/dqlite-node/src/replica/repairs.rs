//! Mends the damage that reads have found, and remembers which databases stay damaged.
//!
//! | damage | mended by |
//! | --- | --- |
//! | one of two copies, or a block that is still in memory | this node, in place |
//! | a page | a peer's page with the right hash, in place |
//! | a lost inner node or first page, or a bad sector | an entry of the leader with the pages |
//!
//! The node keeps its vote and its other databases throughout. It never gives up a block, so an
//! error that passes leaves no trace, however long it has lasted.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use dqlite_store::{BlockRequest, Damage, MAX_REQUESTED_BLOCKS, Repair, Snapshot, Store};
use parking_lot::Mutex;

/// An error of the system counts as damage when so many rounds in a row have met it.
const PASSING_ROUNDS: u32 = 3;
/// After so many rounds without progress, the peers probably cannot help.
const LASTING_ROUNDS: u32 = 5;
/// From then on, a round asks the peers for so many single blocks.
const TRIAL_BLOCKS: usize = 8;
/// A round rewrites at most so many pages of each database.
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
    /// The rounds in a row that have met damage, and have mended none.
    failed_rounds: u32,
    /// The next round rewrites from this page on, so pages that nobody has hold up no others.
    next_page: u32,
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
    pub(crate) fn unmended(&self) -> Option<String> {
        let records = self.records.lock();
        let is_stuck = |record: &Record| record.text.is_some() && record.failed_rounds > 1;
        let (name, _) = records.iter().find(|(_, record)| is_stuck(record))?;
        Some(String::from_utf8_lossy(name).into_owned())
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
        let record = self.records.lock().get(&request.database).cloned();
        if record.is_some_and(|it| it.has_lost_pages && it.failed_rounds >= LASTING_ROUNDS) {
            offer.read_blocks_or_marks(request)
        } else {
            offer.read_blocks(request)
        }
    }

    /// Tries once to mend all known damage. Only one thread may call this.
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
            for (name, _) in store.snapshot().databases() {
                records.extend(former.remove_entry(name));
            }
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
    let counts_errors = record.failed_rounds + 1 >= PASSING_ROUNDS;
    let mut repaired = None;
    let mut first_loss = None;
    let mut wanted = BTreeSet::new();
    let mut is_pending = false;
    record.has_lost_pages = false;

    // Each block costs a request to each peer. If they have not helped for long, a few blocks tell
    // whether that has changed.
    let mut expects_help = record.failed_rounds < LASTING_ROUNDS;
    for (nth, damage) in all_damage.iter().enumerate() {
        let repair = store.repair(damage, |request| {
            let asks = expects_help || nth < TRIAL_BLOCKS;
            asks.then(|| members.ask(&request)).into_iter().flatten()
        });
        expects_help |= matches!(repair, Repair::Done);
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
    if record.text.is_none() {
        round.repaired.extend(repaired.map(ToString::to_string));
    }
    if !is_pending {
        return None;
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
        let obstacle = match rewritten {
            Ok(true) => "the node fetches the pages from the other members".to_owned(),
            Ok(false) => "no other member has supplied the pages".to_owned(),
            Err(obstacle) => format!("the leader has not supplied the pages: {obstacle}"),
        };
        round
            .damaged
            .push(format!("{damage} is damaged ({reason}); {obstacle}"));
    }
    Some(record)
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
