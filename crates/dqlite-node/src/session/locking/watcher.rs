//! Sees what a running statement changes, by the preupdate hook, and what it asks to lock.

use std::cell::Cell;
use std::mem;
use std::sync::Arc;

use dqlite_proto::sql::locking::{IS_LOCKED, LOCK, LOCK_NOWAIT};
use dqlite_store::rusqlite::functions::{Context, FunctionFlags};
use dqlite_store::rusqlite::types::ValueRef;
use dqlite_store::rusqlite::{Error, Result};
use dqlite_store::{Connection, Counted, HookUser, LockMode, Preupdate, RowLock, RowLocks};
use parking_lot::Mutex;

use super::changes::{Change, LOCK_BYTES};
use super::footprint::{Footprint, Unseen, is_derived};
use crate::status::counters::WholeLockReason;

pub(in crate::session) struct Watcher<'a> {
    connection: &'a Connection,
    watch: Arc<Mutex<Watch>>,
    /// With a hook, SQLite deletes all rows of a table one by one. So it is set at its first use.
    has_hook: Cell<bool>,
}

/// What a statement has done.
pub(in crate::session) struct Effects {
    footprint: Arc<Footprint>,
    pub(in crate::session) changes: Vec<Change>,
    /// The locks of its locking queries.
    pub(in crate::session) asked: Vec<RowLock>,
    /// False for `NOWAIT`.
    pub(in crate::session) may_wait: bool,
    /// The memory of the two lists, with that of their locks.
    pub(in crate::session) bytes: usize,
    max_bytes: usize,
    /// Why the lists are not complete.
    pub(in crate::session) gap: Option<WholeLockReason>,
}

#[derive(Default)]
enum Watch {
    #[default]
    Nothing,
    Collect(Effects),
    Compare {
        expected: Arc<[Change]>,
        /// How many have come. `None` after any other change.
        matched: Option<usize>,
    },
}

impl<'a> Watcher<'a> {
    /// Also defines the functions of [`dqlite_proto::sql::locking`], if the connection may write.
    pub(in crate::session) fn new(connection: &'a Connection) -> Self {
        let watch = Arc::default();
        if let Some(locks) = connection.row_locks() {
            add_functions(connection, &watch, locks).expect("the functions have valid names");
        }
        Self {
            connection,
            watch,
            has_hook: Cell::new(false),
        }
    }

    /// Call this before the first use. SQLite then prepares all statements again.
    pub(in crate::session) fn set_hook(&self) -> Result<()> {
        if !self.has_hook.get() {
            let watch = Arc::clone(&self.watch);
            let hook = Arc::new(move |change: &Preupdate<'_>| watch.lock().see(change));
            (self.connection).set_preupdate_hook(HookUser::RowLocks, Some(hook))?;
            self.has_hook.set(true);
        }
        Ok(())
    }

    /// Also returns what the statement of `step` has done, whether or not SQLite has undone that.
    pub(in crate::session) fn collect<T>(
        &self,
        footprint: &Arc<Footprint>,
        max_bytes: usize,
        step: impl FnOnce() -> T,
    ) -> (T, Effects) {
        let effects = Effects {
            footprint: Arc::clone(footprint),
            changes: Vec::new(),
            asked: Vec::new(),
            may_wait: true,
            bytes: 0,
            max_bytes,
            gap: None,
        };
        match self.during(Watch::Collect(effects), step) {
            (result, Watch::Collect(effects)) => (result, effects),
            _ => unreachable!("a watch keeps its kind"),
        }
    }

    /// Also returns true if `work` has made exactly these changes, from the same old rows.
    pub(in crate::session) fn compare<T>(
        &self,
        expected: &Arc<[Change]>,
        work: impl FnOnce() -> T,
    ) -> (T, bool) {
        let watch = Watch::Compare {
            expected: Arc::clone(expected),
            matched: Some(0),
        };
        match self.during(watch, work) {
            (result, Watch::Compare { matched, .. }) => (result, matched == Some(expected.len())),
            _ => unreachable!("a watch keeps its kind"),
        }
    }

    fn during<T>(&self, watch: Watch, work: impl FnOnce() -> T) -> (T, Watch) {
        assert!(self.has_hook.get(), "the hook would miss all changes");
        *self.watch.lock() = watch;
        let result = work();
        (result, mem::take(&mut *self.watch.lock()))
    }
}

impl Watch {
    fn see(&mut self, change: &Preupdate<'_>) {
        match self {
            Self::Nothing => {}
            _ if is_derived(change.table) => {}
            Self::Collect(effects) => effects.add_change(change),
            Self::Compare { expected, matched } => {
                let is_next = |place: &usize| expected.get(*place).is_some_and(|it| it.is(change));
                *matched = matched.filter(is_next).map(|place| place + 1);
            }
        }
    }
}

impl Effects {
    fn add_change(&mut self, change: &Preupdate<'_>) {
        let mut tables = self.footprint.written.iter();
        let Some(table) = tables.find(|it| it.name().as_bytes() == change.table) else {
            if self.footprint.unseen == Unseen::Nothing {
                self.gap = Some(WholeLockReason::Table);
            }
            return;
        };
        if self.bytes > self.max_bytes {
            return;
        }

        match Change::of(table, change) {
            Ok(change) => {
                self.count(change.bytes());
                self.changes.push(change);
            }
            // SQLite lacks the memory for a value.
            Err(_) => self.gap = Some(WholeLockReason::Size),
        }
    }

    fn add_lock(&mut self, lock: RowLock) {
        if self.bytes <= self.max_bytes {
            self.count(LOCK_BYTES);
            self.asked.push(lock);
        }
    }

    fn count(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes > self.max_bytes {
            self.gap = Some(WholeLockReason::Size);
        }
    }

    /// The lock that a call of one of the functions names, if any.
    fn lock_of(&mut self, call: &Context<'_>) -> Result<Option<RowLock>> {
        let (mode, table) = (mode_of(call)?, call.get_raw(1).as_str()?);
        let value_of = |column: &str| {
            let is_named = |place: &usize| {
                let name = call.get_raw(*place).as_str();
                name.is_ok_and(|it| it.eq_ignore_ascii_case(column))
            };
            let place = (2..call.len()).step_by(2).find(is_named)?;
            Some(call.get_raw(place + 1))
        };

        let mut tables = self.footprint.lockable.iter();
        if let Some(identity) = tables.find(|it| it.table.eq_ignore_ascii_case(table))
            && let Some(key) =
                (identity.key.iter().map(|it| value_of(&it.0))).collect::<Option<Vec<_>>>()
            && !key.is_empty()
        {
            // An outer join has found no row.
            if key.iter().all(|it| *it == ValueRef::Null) {
                return Ok(None);
            }
            if let Some(name) = identity.name_of_key(key) {
                return Ok(Some(RowLock { name, mode }));
            }
        }

        self.gap.get_or_insert(WholeLockReason::LockingQuery);
        Ok(None)
    }
}

fn add_functions(
    connection: &Connection,
    watch: &Arc<Mutex<Watch>>,
    locks: &Arc<RowLocks>,
) -> Result<()> {
    let sqlite = connection.sqlite();
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DIRECTONLY;

    for name in [LOCK, LOCK_NOWAIT, IS_LOCKED] {
        let (watch, locks) = (Arc::clone(watch), Arc::clone(locks));
        let probe = connection.lock_probe().expect("the connection may write");

        sqlite.create_scalar_function(name, -1, flags, move |call| {
            let Watch::Collect(effects) = &mut *watch.lock() else {
                // Nothing is collected if no other holder can exist.
                let is_alone = !locks.are_in_use() || probe.position() == Some(0);
                return is_alone
                    .then_some(name != IS_LOCKED)
                    .ok_or_else(not_recognized);
            };

            let lock = effects.lock_of(call)?;
            if name == IS_LOCKED {
                return Ok(locks
                    .first_conflict(lock.as_slice(), Counted::All)
                    .is_some());
            }
            if let Some(lock) = lock {
                effects.add_lock(lock);
                effects.may_wait &= name == LOCK;
            }
            Ok(true)
        })?;
    }
    Ok(())
}

/// The failure of a call in a statement that the session has taken for a plain query.
fn not_recognized() -> Error {
    let text = format!(
        "this query has locked no row; a locking query must call {LOCK}() or {LOCK_NOWAIT}(), in \
         lower case"
    );
    Error::UserFunctionError(text.into())
}

/// Also checks the number of arguments.
fn mode_of(call: &Context<'_>) -> Result<LockMode> {
    let has_pairs = call.len() >= 2 && call.len().is_multiple_of(2);
    match has_pairs.then(|| call.get_raw(0).as_str()) {
        Some(Ok("update")) => Ok(LockMode::Update),
        Some(Ok("no key update")) => Ok(LockMode::NoKeyUpdate),
        Some(Ok("share")) => Ok(LockMode::Share),
        Some(Ok("key share")) => Ok(LockMode::KeyShare),
        _ => {
            let text = "a row lock needs a mode, a table, and the names and values of its key";
            Err(Error::UserFunctionError(text.into()))
        }
    }
}
