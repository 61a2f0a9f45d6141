//! What a session calls to lock rows, and to share the write lock with those that do.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Instant;

use super::Connection;
use crate::commit::row_locks::{ChangedRow, Counted, LockMark, LockOwner, Obstacle, RowLock};
use crate::commit::whole_lock::Turn;
use crate::commit::write_lock::WriteLock;
use crate::error::Error;
use crate::sqlite::vfs;
use crate::sync::lock;

/// The row locks of one connection. They end with it.
pub struct RowLocks {
    pub(super) write_lock: Arc<WriteLock>,
    pub(super) owner: LockOwner,
}

impl RowLocks {
    /// Returns true once any transaction of this database and leadership has begun to park. Until
    /// then, the whole lock costs nothing, and nobody needs a turn.
    pub fn are_in_use(&self) -> bool {
        self.write_lock.has_had_row_locks.load(Relaxed)
    }

    /// Returns true if another transaction keeps locks that are not void. While the connection has
    /// the write lock, the answer cannot become true.
    pub fn has_other_holders(&self) -> bool {
        if !self.write_lock.has_row_holders() {
            return false;
        }
        let rows = lock(&self.write_lock.rows);
        let mut holders = rows.holders();
        holders.any(|it| it != self.owner && rows.overruled_by(it).is_none())
    }

    /// Makes the locks of all other holders void. The connection has the whole lock, and has done
    /// what cannot be compared with their locks.
    pub fn overrule_others(&self) {
        (self.write_lock).change_rows(|rows| rows.overrule_others(self.owner));
    }

    /// Who has made the locks of this connection void. Its transaction must then roll back.
    pub fn overruled_by(&self) -> Option<LockOwner> {
        lock(&self.write_lock.rows).overruled_by(self.owner)
    }

    /// Returns true if the connection keeps locks.
    pub fn is_holder(&self) -> bool {
        self.write_lock.has_row_holders() && lock(&self.write_lock.rows).is_holder(self.owner)
    }

    /// The place of the first of these locks that another connection has, and that connection.
    pub fn first_conflict(
        &self,
        locks: &[RowLock],
        counted: Counted,
    ) -> Option<(usize, LockOwner)> {
        lock(&self.write_lock.rows).first_conflict(self.owner, locks, counted)
    }

    /// At most `limit` rows that other transactions have updated or deleted in these tables.
    pub fn changed_by_others(&self, tables: &[&str], limit: usize) -> Vec<ChangedRow> {
        let rows = lock(&self.write_lock.rows);
        let changed = rows.changed_by_others(self.owner);
        let of_tables = changed.filter(|it| tables.contains(&&*it.table));
        of_tables.take(limit).cloned().collect()
    }

    /// Keeps the locks of a statement that has succeeded. The connection has had the write lock
    /// since it has found them free.
    pub fn keep(&self, locks: &[RowLock], changed: Vec<ChangedRow>) {
        (self.write_lock).change_rows(|rows| rows.keep(self.owner, locks, changed));
    }

    /// Queues for the first of these locks that another connection has. Fails if that would be a
    /// deadlock. Otherwise call [`Connection::wait_for_row`] next.
    pub fn queue(&self, locks: &[RowLock], since: Instant) -> Result<(), Obstacle> {
        let (owner, thread) = (self.owner, thread::current());
        (self.write_lock).change_rows(|rows| rows.queue_for_row(owner, locks, since, thread))
    }

    /// Frees the locks that a statement has got while it waited.
    pub fn release_provisional(&self) {
        (self.write_lock).change_rows(|rows| rows.replace_provisional(self.owner, &[]));
    }

    /// What the connection keeps now.
    pub fn mark(&self) -> LockMark {
        lock(&self.write_lock.rows).mark(self.owner)
    }

    /// Frees all locks that the connection has got after the mark.
    pub fn release_after(&self, mark: LockMark) {
        (self.write_lock).change_rows(|rows| rows.release_after(self.owner, mark));
    }
}

impl Drop for RowLocks {
    fn drop(&mut self) {
        self.write_lock.change_rows(|rows| {
            rows.end_wait(self.owner);
            rows.release_after(self.owner, LockMark::default());
        });
    }
}

// Each wait fails with `Error::Busy`. The view reports any other reason at the end of the
// statement. `since` is the start of that statement: `busy_timeout` bounds all its waits together.
impl Connection {
    /// `None` if the connection only reads.
    pub const fn row_locks(&self) -> Option<&Arc<RowLocks>> {
        self.row_locks.as_ref()
    }

    /// Waits for the write lock, but not for the holders of rows. The caller must compare its
    /// changes with their locks, and must not keep the write lock beyond its request.
    pub fn take_turn(&self, turn: Turn, since: Instant) -> Result<(), Error> {
        let taken = lock(&self.view).take_turn(turn, since);
        taken.map_err(|_| Error::Busy)
    }

    /// Waits for the write lock, and until no other holder of rows can go on.
    pub fn take_whole_lock(&self, since: Instant) -> Result<(), Error> {
        let taken = lock(&self.view).take_whole_lock(since);
        taken.map_err(|_| Error::Busy)
    }

    /// Passes the write lock on, and waits for the row of [`RowLocks::queue`].
    pub fn wait_for_row(&self, since: Instant) -> Result<(), Error> {
        let waited = lock(&self.view).wait_for_row(since);
        waited.map_err(|_| Error::Busy)
    }

    /// Tells once why the last wait has failed, unless that was a wait for the write lock itself.
    pub fn take_obstacle(&self) -> Option<Obstacle> {
        lock(&self.view).obstacle.take()
    }

    /// Records why a statement fails without a wait.
    pub fn set_obstacle(&self, obstacle: Obstacle) {
        lock(&self.view).obstacle = Some(obstacle);
    }

    /// Lets the open transaction pass the write lock on at the end of each statement, although it
    /// has written.
    pub fn begin_parking(&self) {
        let locks = self.row_locks.as_ref().expect("the connection may write");
        locks.write_lock.has_had_row_locks.store(true, Relaxed);
        lock(&self.view).is_parking = true;
    }

    /// Lets the transaction keep the write lock. Call this after [`Self::take_whole_lock`].
    pub fn end_parking(&self) {
        let mut view = lock(&self.view);
        assert!(view.continues_tip(), "parked pages would keep the lock");
        view.is_parking = false;
    }

    /// Returns true from [`Self::begin_parking`] until the transaction ends or keeps the lock.
    pub fn is_parking(&self) -> bool {
        lock(&self.view).is_parking
    }

    /// Passes the write lock on before the end of the statement.
    pub fn park(&self) {
        lock(&self.view).park();
    }

    /// Returns true if the connection has the write lock, and its open write continues the tip.
    pub fn continues_tip(&self) -> bool {
        lock(&self.view).continues_tip()
    }

    /// Returns true if a query of the open transaction would see all commits.
    pub fn has_all_commits(&self) -> bool {
        lock(&self.view).has_all_commits()
    }

    /// Undoes a change of rows that SQLite has committed during the present statement.
    pub fn discard_rows(&self) {
        lock(&self.view).discard_rows();
    }

    /// Returns true if a commit would fail now, because of a deferred foreign key.
    pub fn has_deferred_violation(&self) -> bool {
        vfs::has_deferred_violation(&self.sqlite)
    }
}
