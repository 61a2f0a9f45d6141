//! Who has locked which row or key of one database, and who waits. PURE.
//!
//! A lock is *kept* once its statement has succeeded. The transaction's log then relies on it, and
//! its owner is a *holder*. A lock is *provisional* while its statement waits, or has yet to run
//! again. Such a lock only keeps the statement's place, and protects no data.
//!
//! | a wait for | ends when |
//! | --- | --- |
//! | a row | no other owner has a conflicting lock; the oldest waiter gets the lock |
//! | the [whole lock](super::whole_lock) | no other holder can go on before this owner ends |
//! | the first lock of a transaction | all older waits for the whole lock have ended |
//!
//! The last rule keeps a stream of transactions from starving the whole lock. It counts only older
//! waits, so a stream of immediate transactions cannot starve the others either. And it pauses
//! for *slow* holders. Else one import and one write to a virtual table would stop all writers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::mem;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::Thread;
use std::time::{Duration, Instant};

use crate::invariant::invariant;
use crate::value::StoredValue;

/// The capacity that an empty table keeps.
const KEPT_GRANTS: usize = 256;
/// A holder is slow once others have waited for it this long, also with several attempts.
const SLOW_HOLDER_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection, or an operation on a whole database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LockOwner(u64);

/// PostgreSQL's modes of row locks, the weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LockMode {
    /// Keeps others from deleting the row, and from changing its keys.
    KeyShare,
    /// Keeps others from changing the row.
    Share,
    /// Lets others only refer to the row.
    NoKeyUpdate,
    /// Excludes all others.
    Update,
    /// The same for the rowid of a new row, but never provisional. While its statement waits, each
    /// other insert into the table would get that id from SQLite, and wait for it.
    NewRowid,
}

/// The lock of a row or of a unique key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RowLock {
    /// A hash. Equal hashes of different rows only cause a needless wait.
    pub name: u64,
    /// What others may still do.
    pub mode: LockMode,
}

/// A row that a holder has updated or deleted.
#[derive(Clone, Debug)]
pub struct ChangedRow {
    /// The name of its table.
    pub table: Arc<str>,
    /// Its rowid, or its primary key in a table `WITHOUT ROWID`.
    pub key: Box<[StoredValue]>,
    /// The name of its lock.
    pub name: u64,
}

/// What an owner has kept at a savepoint. The default is nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct LockMark {
    locks: usize,
    changed_rows: usize,
}

/// Why a statement has failed without its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Obstacle {
    /// The other side.
    pub owner: LockOwner,
    /// What that side has done.
    pub kind: ObstacleKind,
}

/// What the other side of an [`Obstacle`] has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ObstacleKind {
    /// It has locked a row or a key that the statement needs.
    Row,
    /// The same, and it cannot go on before the statement's own transaction ends.
    Deadlock,
    /// It has locked some rows, and the statement needs the whole lock.
    Holder,
    /// It has begun to wait for the whole lock earlier.
    WholeLockRequest,
}

/// Which locks of others count.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Counted {
    /// Also the provisional ones, so that their statements keep their turn.
    All,
    /// Only those that protect data.
    Kept,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    Row(RowLock),
    WholeLock,
    /// The whole lock, for a transaction that goes on without it if it keeps others waiting.
    YieldingLock,
    FirstLock,
}

pub(crate) struct Wait {
    pub(crate) owner: LockOwner,
    pub(crate) goal: Goal,
    /// When its statement has begun.
    pub(crate) since: Instant,
    pub(crate) thread: Thread,
    /// New transactions pass a wait for the whole lock while one of these can go on. They are
    /// noted only once, or a stream of slow transactions would starve the wait.
    pub(crate) slow_holders: Option<Vec<LockOwner>>,
}

#[derive(Default)]
pub(crate) struct LockTable {
    grants: HashMap<u64, Vec<Grant>>,
    /// Only owners with a lock have an entry.
    owners: BTreeMap<LockOwner, Holdings>,
    /// At most one for each owner, in the order of their arrival.
    waits: Vec<Wait>,
    /// The threads that have got their row since the last [`Self::take_ready`].
    granted: Vec<Thread>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Grant {
    owner: LockOwner,
    mode: LockMode,
    is_kept: bool,
}

#[derive(Default)]
struct Holdings {
    /// The oldest first.
    kept: Vec<RowLock>,
    provisional: Vec<RowLock>,
    changed_rows: Vec<ChangedRow>,
    /// From the first to the last time at which another owner has waited for this one.
    blocked: Option<Range<Instant>>,
    /// The owner of the whole lock that has passed over these locks.
    overruled_by: Option<LockOwner>,
}

impl LockOwner {
    pub(crate) fn unique() -> Self {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        Self(NEXT.fetch_add(1, Ordering::Relaxed))
    }
}

impl LockMode {
    const fn conflicts_with(self, other: Self) -> bool {
        // This sum gives PostgreSQL's table "Conflicting Row-Level Locks".
        self as u8 + other as u8 >= Self::Update as u8
    }
}

impl Goal {
    const fn is_whole_lock(self) -> bool {
        matches!(self, Self::WholeLock | Self::YieldingLock)
    }
}

// Questions.
impl LockTable {
    pub(crate) fn holders(&self) -> impl Iterator<Item = LockOwner> {
        let holders = self.owners.iter().filter(|(_, it)| !it.kept.is_empty());
        holders.map(|(owner, _)| *owner)
    }

    /// Who has made the locks of this holder void.
    pub(crate) fn overruled_by(&self, owner: LockOwner) -> Option<LockOwner> {
        self.owners.get(&owner)?.overruled_by
    }

    pub(crate) fn is_holder(&self, owner: LockOwner) -> bool {
        let holdings = self.owners.get(&owner);
        holdings.is_some_and(|it| !it.kept.is_empty())
    }

    /// The place of the first of these locks that another owner has, and that owner.
    pub(crate) fn first_conflict(
        &self,
        owner: LockOwner,
        locks: &[RowLock],
        counted: Counted,
    ) -> Option<(usize, LockOwner)> {
        for (place, lock) in locks.iter().enumerate() {
            let mut grants = self.conflicts(owner, *lock);
            let protects = |it: &Grant| it.is_kept && self.overruled_by(it.owner).is_none();
            if let Some(grant) = grants.find(|it| counted == Counted::All || protects(it)) {
                return Some((place, grant.owner));
            }
        }
        None
    }

    /// The rows that other holders have updated or deleted.
    pub(crate) fn changed_by_others(&self, owner: LockOwner) -> impl Iterator<Item = &ChangedRow> {
        let others = self
            .owners
            .iter()
            .filter(move |(other, _)| **other != owner);
        others.flat_map(|(_, holdings)| &holdings.changed_rows)
    }

    pub(crate) fn mark(&self, owner: LockOwner) -> LockMark {
        self.owners.get(&owner).map_or_default(|it| LockMark {
            locks: it.kept.len(),
            changed_rows: it.changed_rows.len(),
        })
    }

    pub(crate) fn wait_of(&self, owner: LockOwner) -> Option<&Wait> {
        self.waits.iter().find(|it| it.owner == owner)
    }

    /// What keeps a statement that has begun at `since` from its goal.
    pub(crate) fn obstacle(
        &self,
        owner: LockOwner,
        goal: Goal,
        since: Instant,
    ) -> Option<Obstacle> {
        let (other, kind) = match goal {
            Goal::Row(lock) => (self.conflicts(owner, lock).next()?.owner, ObstacleKind::Row),
            Goal::WholeLock | Goal::YieldingLock => {
                // The status then names an import, and not a sale that passes by.
                let holders = self.holders_that_can_go_on(owner);
                let holder = holders.min_by_key(|it| Reverse(self.blocked_for(*it)))?;
                (holder, ObstacleKind::Holder)
            }
            // A provisional lock counts, too. A holder may wait for it, and the whole lock for
            // that holder.
            Goal::FirstLock if self.owners.contains_key(&owner) => return None,
            Goal::FirstLock => {
                let mut waits = self.waits.iter();
                let older = waits.find(|it| it.since < since && self.stops_new_holders(it))?;
                (older.owner, ObstacleKind::WholeLockRequest)
            }
        };
        Some(Obstacle { owner: other, kind })
    }

    /// What the owner is waiting for, if anything.
    pub(crate) fn obstacle_of(&self, owner: LockOwner) -> Option<Obstacle> {
        let wait = self.wait_of(owner)?;
        self.obstacle(owner, wait.goal, wait.since)
    }

    /// From the first to the last time at which another owner has waited for this one.
    pub(crate) fn blocked(&self, owner: LockOwner) -> Option<Range<Instant>> {
        self.owners.get(&owner)?.blocked.clone()
    }

    fn blocked_for(&self, owner: LockOwner) -> Duration {
        self.blocked(owner).map_or_default(|it| it.end - it.start)
    }

    fn conflicts(&self, owner: LockOwner, lock: RowLock) -> impl Iterator<Item = &Grant> {
        let grants = self.grants.get(&lock.name).into_iter().flatten();
        grants.filter(move |it| it.owner != owner && it.mode.conflicts_with(lock.mode))
    }

    /// An owner without locks waits for all holders, and so can never have a deadlock. A holder
    /// cannot do that: the others may be waiting for its rows, or for the whole lock as well.
    fn holders_that_can_go_on(&self, owner: LockOwner) -> impl Iterator<Item = LockOwner> {
        let wants_whole_lock = move |other| {
            other == owner || (self.wait_of(other)).is_some_and(|it| it.goal.is_whole_lock())
        };
        let is_holder = self.is_holder(owner);
        let is_stuck = move |other| is_holder && self.leads_to(other, wants_whole_lock);
        self.holders()
            .filter(move |it| *it != owner && !is_stuck(*it))
    }

    fn stops_new_holders(&self, wait: &Wait) -> bool {
        let Some(slow) = &wait.slow_holders else {
            return wait.goal.is_whole_lock();
        };
        let mut holders = self.holders_that_can_go_on(wait.owner);
        !holders.any(|it| slow.contains(&it))
    }

    /// Returns true if `start` is an end, or if a chain of waits for rows leads from it to one.
    fn leads_to(&self, start: LockOwner, is_end: impl Fn(LockOwner) -> bool) -> bool {
        let (mut reached, mut next) = (vec![start], 0);
        while let Some(&owner) = reached.get(next) {
            if is_end(owner) {
                return true;
            }
            next += 1;

            if let Some(Goal::Row(lock)) = self.wait_of(owner).map(|it| it.goal) {
                for grant in self.conflicts(owner, lock) {
                    if !reached.contains(&grant.owner) {
                        reached.push(grant.owner);
                    }
                }
            }
        }
        false
    }
}

// Changes.
impl LockTable {
    /// Keeps the locks of a statement that has succeeded, in place of its provisional ones.
    pub(crate) fn keep(&mut self, owner: LockOwner, locks: &[RowLock], rows: Vec<ChangedRow>) {
        invariant(
            self.first_conflict(owner, locks, Counted::Kept).is_none(),
            "two transactions keep no conflicting locks",
        );

        let holdings = self.owners.entry(owner).or_default();
        holdings.changed_rows.extend(rows);
        for lock in locks {
            let grants = self.grants.entry(lock.name).or_default();
            let covers = |it: &Grant| it.owner == owner && it.is_kept && it.mode >= lock.mode;
            if !grants.iter().any(covers) {
                grants.push(Grant::of(owner, *lock, true));
                holdings.kept.push(*lock);
            }
        }
        self.replace_provisional(owner, &[]);
    }

    /// Queues a statement for the first of its locks that another owner has. The locks before that
    /// one become provisional, so statements that lock in one order have no deadlock.
    ///
    /// Fails if the wait would close a circle. No wait begins if all locks are free by now.
    pub(crate) fn queue_for_row(
        &mut self,
        owner: LockOwner,
        locks: &[RowLock],
        since: Instant,
        thread: Thread,
    ) -> Result<(), Obstacle> {
        let Some((place, _)) = self.first_conflict(owner, locks, Counted::All) else {
            return Ok(());
        };
        // This comes before the search. It may end a wait for a lock that is no longer needed.
        let (mut earlier, mut seen) = (locks[..place].to_vec(), HashSet::new());
        earlier.retain(|it| it.mode != LockMode::NewRowid && seen.insert(*it));
        self.replace_provisional(owner, &earlier);

        let wanted = locks[place];
        for grant in self.conflicts(owner, wanted) {
            if self.leads_to(grant.owner, |it| it == owner) {
                let (owner, kind) = (grant.owner, ObstacleKind::Deadlock);
                return Err(Obstacle { owner, kind });
            }
        }

        self.begin_wait(Wait {
            owner,
            goal: Goal::Row(wanted),
            since,
            thread,
            slow_holders: None,
        });
        Ok(())
    }

    /// Makes the locks of all other holders void. Their transactions must roll back.
    pub(crate) fn overrule_others(&mut self, owner: LockOwner) {
        for (other, holdings) in &mut self.owners {
            if *other != owner && !holdings.kept.is_empty() {
                holdings.overruled_by.get_or_insert(owner);
            }
        }
    }

    pub(crate) fn begin_wait(&mut self, wait: Wait) {
        self.end_wait(wait.owner);
        self.waits.push(wait);
    }

    pub(crate) fn end_wait(&mut self, owner: LockOwner) -> Option<Wait> {
        let place = self.waits.iter().position(|it| it.owner == owner)?;
        Some(self.waits.remove(place))
    }

    /// Records that the owner is still waiting, with each holder that it waits for.
    pub(crate) fn note_wait(&mut self, owner: LockOwner, now: Instant) {
        let blockers: Vec<_> = match self.wait_of(owner).map(|it| it.goal) {
            Some(Goal::Row(lock)) => self.conflicts(owner, lock).map(|it| it.owner).collect(),
            Some(Goal::WholeLock | Goal::YieldingLock) => self.holders().collect(),
            Some(Goal::FirstLock) | None => return,
        };

        for blocker in blockers.into_iter().filter(|it| *it != owner) {
            // A holder that waits itself is not the cause. Its time begins when it can go on.
            let is_waiting = self.wait_of(blocker).is_some();
            match self.owners.get_mut(&blocker) {
                Some(holdings) if is_waiting => holdings.blocked = None,
                Some(holdings) => holdings.blocked.get_or_insert(now..now).end = now,
                None => {}
            }
        }
        self.note_slow_holders(owner);
    }

    fn note_slow_holders(&mut self, owner: LockOwner) {
        let is_unnoted = |it: &Wait| {
            it.owner == owner && it.goal == Goal::WholeLock && it.slow_holders.is_none()
        };
        let Some(place) = self.waits.iter().position(is_unnoted) else {
            return;
        };

        let mut slow: Vec<_> = self.holders_that_can_go_on(owner).collect();
        slow.retain(|it| self.blocked_for(*it) >= SLOW_HOLDER_TIMEOUT);
        if !slow.is_empty() {
            self.waits[place].slow_holders = Some(slow);
        }
    }

    /// Frees all locks that the owner has got after the mark, also the provisional ones.
    pub(crate) fn release_after(&mut self, owner: LockOwner, mark: LockMark) {
        let Some(holdings) = self.owners.get_mut(&owner) else {
            return;
        };
        holdings.changed_rows.truncate(mark.changed_rows);

        let kept = holdings.kept.split_off(mark.locks);
        let provisional = mem::take(&mut holdings.provisional);

        // The next transaction of this connection is a new holder.
        if holdings.kept.is_empty() {
            for slow in self.waits.iter_mut().flat_map(|it| &mut it.slow_holders) {
                slow.retain(|it| *it != owner);
            }
        }
        self.free(owner, &kept, &provisional);
    }

    pub(crate) fn replace_provisional(&mut self, owner: LockOwner, locks: &[RowLock]) {
        let holdings = self.owners.entry(owner).or_default();
        let former = mem::replace(&mut holdings.provisional, locks.to_vec());
        for lock in locks {
            let grants = self.grants.entry(lock.name).or_default();
            grants.push(Grant::of(owner, *lock, false));
        }

        // The new locks come first. Otherwise a waiter would get a lock that the owner still needs.
        self.free(owner, &[], &former);
    }

    /// The threads whose waits have ended.
    pub(crate) fn take_ready(&mut self) -> Vec<Thread> {
        let mut ready = mem::take(&mut self.granted);
        for wait in &self.waits {
            let is_for_row = matches!(wait.goal, Goal::Row(_));
            if !is_for_row && self.obstacle(wait.owner, wait.goal, wait.since).is_none() {
                ready.push(wait.thread.clone());
            }
        }
        ready
    }

    /// Removes the grants of locks that have left the owner's lists, and passes the locks on.
    fn free(&mut self, owner: LockOwner, kept: &[RowLock], provisional: &[RowLock]) {
        for (locks, is_kept) in [(kept, true), (provisional, false)] {
            for lock in locks {
                let grants = self.grants.get_mut(&lock.name).expect("a lock has a grant");
                let own = Grant::of(owner, *lock, is_kept);
                let place = grants.iter().position(|it| *it == own);
                grants.remove(place.expect("a lock has a grant"));
                if grants.is_empty() {
                    self.grants.remove(&lock.name);
                }
            }
        }

        let holdings = &self.owners[&owner];
        if holdings.kept.is_empty() && holdings.provisional.is_empty() {
            self.owners.remove(&owner);
        }
        // One large transaction must not leave its memory with the database.
        if self.grants.is_empty() {
            self.grants.shrink_to(KEPT_GRANTS);
        }
        if !kept.is_empty() || !provisional.is_empty() {
            self.grant_to_waiters();
        }
    }

    /// A freed lock goes to its oldest waiter, so that only one statement runs again.
    fn grant_to_waiters(&mut self) {
        for wait in mem::take(&mut self.waits) {
            match wait.goal {
                Goal::Row(lock) if self.conflicts(wait.owner, lock).next().is_none() => {
                    let grants = self.grants.entry(lock.name).or_default();
                    grants.push(Grant::of(wait.owner, lock, false));
                    let holdings = self.owners.entry(wait.owner).or_default();
                    holdings.provisional.push(lock);
                    self.granted.push(wait.thread);
                }
                _ => self.waits.push(wait),
            }
        }
    }
}

impl Grant {
    const fn of(owner: LockOwner, lock: RowLock, is_kept: bool) -> Self {
        Self {
            owner,
            mode: lock.mode,
            is_kept,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::LockMode::{KeyShare, NoKeyUpdate, Share, Update};
    use super::*;

    const A: LockOwner = LockOwner(1);
    const B: LockOwner = LockOwner(2);
    const C: LockOwner = LockOwner(3);

    const fn row(name: u64) -> RowLock {
        RowLock { name, mode: Update }
    }

    fn with_holders(holders: &[(LockOwner, u64)]) -> LockTable {
        let mut table = LockTable::default();
        for (owner, name) in holders {
            table.keep(*owner, &[row(*name)], Vec::new());
        }
        table
    }

    fn queue(table: &mut LockTable, owner: LockOwner, names: &[u64]) -> Result<(), Obstacle> {
        let locks: Vec<_> = names.iter().copied().map(row).collect();
        table.queue_for_row(owner, &locks, Instant::now(), thread::current())
    }

    fn ask_for_whole_lock(table: &mut LockTable, owner: LockOwner, since: Instant) {
        table.begin_wait(Wait {
            owner,
            goal: Goal::WholeLock,
            since,
            thread: thread::current(),
            slow_holders: None,
        });
    }

    fn wait_long(table: &mut LockTable, owner: LockOwner, since: Instant) {
        table.note_wait(owner, since);
        table.note_wait(owner, since + SLOW_HOLDER_TIMEOUT);
    }

    fn waits_for(table: &LockTable, owner: LockOwner) -> Option<LockOwner> {
        table.obstacle_of(owner).map(|it| it.owner)
    }

    #[test]
    fn modes_conflict_as_in_postgresql() {
        let conflicts = |mode: LockMode| {
            let mut others = vec![KeyShare, Share, NoKeyUpdate, Update];
            others.retain(|it| mode.conflicts_with(*it));
            others
        };
        assert_eq!(conflicts(KeyShare), [Update]);
        assert_eq!(conflicts(Share), [NoKeyUpdate, Update]);
        assert_eq!(conflicts(NoKeyUpdate), [Share, NoKeyUpdate, Update]);
        assert_eq!(conflicts(Update), [KeyShare, Share, NoKeyUpdate, Update]);
    }

    #[test]
    fn freed_lock_goes_to_its_oldest_waiter() {
        let mut table = with_holders(&[(A, 1)]);
        queue(&mut table, C, &[1]).unwrap();
        queue(&mut table, B, &[1]).unwrap();

        table.release_after(A, LockMark::default());
        assert_eq!(table.take_ready().len(), 1);
        assert_eq!(
            [waits_for(&table, C), waits_for(&table, B)],
            [None, Some(C)]
        );

        // The second run of the statement needs no lock.
        table.keep(C, &[], Vec::new());
        assert_eq!(waits_for(&table, B), None);
        table.release_after(B, LockMark::default());
        assert!(table.grants.is_empty() && table.owners.is_empty() && table.waits.is_empty());
    }

    #[test]
    fn request_that_closes_a_circle_fails() {
        let mut table = with_holders(&[(A, 1), (B, 2), (C, 3)]);
        queue(&mut table, A, &[2]).unwrap();
        queue(&mut table, B, &[3]).unwrap();

        let (owner, kind) = (A, ObstacleKind::Deadlock);
        assert_eq!(queue(&mut table, C, &[1]), Err(Obstacle { owner, kind }));
        assert!(table.wait_of(C).is_none());
    }

    #[test]
    fn waiting_statement_keeps_its_earlier_locks_and_is_no_holder() {
        let mut table = with_holders(&[(A, 2)]);
        queue(&mut table, B, &[1, 2, 3]).unwrap();

        let conflict = |name, counted| table.first_conflict(C, &[row(name)], counted);
        assert_eq!(conflict(1, Counted::All), Some((0, B)));
        assert_eq!(conflict(1, Counted::Kept), None);
        assert_eq!(conflict(3, Counted::All), None);
        assert_eq!(table.holders().collect::<Vec<_>>(), [A]);
    }

    #[test]
    fn waiting_insert_keeps_no_rowid() {
        let mut table = with_holders(&[(A, 2)]);
        let rowid = RowLock {
            name: 1,
            mode: LockMode::NewRowid,
        };
        let queued = table.queue_for_row(B, &[rowid, row(2)], Instant::now(), thread::current());
        assert_eq!(queued, Ok(()));
        assert_eq!(table.first_conflict(A, &[rowid], Counted::All), None);
    }

    #[test]
    fn rollback_to_a_mark_keeps_the_weaker_lock_of_a_row() {
        let mut table = LockTable::default();
        let shared = RowLock {
            name: 1,
            mode: Share,
        };
        table.keep(A, &[shared], Vec::new());
        let mark = table.mark(A);
        table.keep(A, &[row(1), shared], Vec::new());

        table.release_after(A, mark);
        assert_eq!(table.first_conflict(B, &[shared], Counted::All), None);
        assert!(table.first_conflict(B, &[row(1)], Counted::Kept).is_some());
    }

    #[test]
    fn holder_gets_the_whole_lock_once_no_other_holder_can_go_on() {
        let mut table = with_holders(&[(A, 1), (B, 2)]);
        ask_for_whole_lock(&mut table, C, Instant::now());
        ask_for_whole_lock(&mut table, A, Instant::now());
        assert_eq!(waits_for(&table, A), Some(B));

        queue(&mut table, B, &[1]).unwrap();
        assert_eq!(
            [waits_for(&table, A), waits_for(&table, C)],
            [None, Some(A)]
        );
    }

    #[test]
    fn first_lock_waits_only_for_older_requests_of_the_whole_lock() {
        let (mut table, now) = (with_holders(&[(A, 1)]), Instant::now());
        let later = now + Duration::from_secs(1);
        ask_for_whole_lock(&mut table, B, later);

        let waits = |owner, since| table.obstacle(owner, Goal::FirstLock, since).is_some();
        assert!(!waits(C, now));
        assert!(waits(C, later + Duration::from_secs(1)));
        assert!(!waits(A, later + Duration::from_secs(1)));
    }

    #[test]
    fn first_lock_passes_a_request_of_the_whole_lock_only_while_a_slow_holder_goes_on() {
        let (mut table, now) = (with_holders(&[(A, 1)]), Instant::now());
        let waits = |table: &LockTable| {
            let obstacle = table.obstacle(C, Goal::FirstLock, now + Duration::from_secs(1));
            obstacle.is_some()
        };
        ask_for_whole_lock(&mut table, B, now);
        wait_long(&mut table, B, now);
        assert!(!waits(&table));

        // Another attempt stops nobody again.
        ask_for_whole_lock(&mut table, B, now);
        table.note_wait(B, now + SLOW_HOLDER_TIMEOUT);
        assert!(!waits(&table));

        table.release_after(A, LockMark::default());
        table.keep(A, &[row(1)], Vec::new());
        wait_long(&mut table, B, now);
        assert!(waits(&table));
    }

    #[test]
    fn slow_holder_that_waits_for_the_requester_lets_nobody_pass() {
        let (mut table, now) = (with_holders(&[(A, 1), (B, 2)]), Instant::now());
        ask_for_whole_lock(&mut table, B, now);
        wait_long(&mut table, B, now);

        queue(&mut table, A, &[2]).unwrap();
        let obstacle = table.obstacle(C, Goal::FirstLock, now + Duration::from_secs(1));
        assert_eq!(obstacle.map(|it| it.owner), Some(B));
    }

    #[test]
    fn holder_that_waits_itself_is_not_the_cause_of_a_wait() {
        let (mut table, now) = (with_holders(&[(A, 1), (B, 2)]), Instant::now());
        queue(&mut table, B, &[1]).unwrap();
        ask_for_whole_lock(&mut table, C, now);
        wait_long(&mut table, C, now);

        assert_eq!(table.blocked(B), None);
        assert_eq!(waits_for(&table, C), Some(A));
    }
}
