//! Lists the sessions of a node, finds those that block writers, and ends them for an operator.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Shutdown;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use dqlite_proto::activity::SessionInfo;
use dqlite_proto::outcome::KILL_REASON;
use dqlite_store::{LockOwner, LockProbe, ProgressProbe};
use parking_lot::{Condvar, Mutex};

use super::line::LineHandle;
use super::statement_totals::{Known, RequestStatistics, StatementTotals, Totals};

/// Nodes open a database of this name to ask each other for their positions.
pub(crate) const PROBE_DATABASE: &str = "position";

/// Ids are random, so that they differ between nodes and restarts, and fit a number of JSON.
const IDS: Range<u64> = 100_000_000_000..1_000_000_000_000;
/// A holder blocks writers once they have waited for this time. By default they give up after 5 s.
const LONG_WAIT: Duration = Duration::from_secs(3);
/// A node that stops waits for a transaction whose client pauses for less than this.
const READER_PAUSE: Duration = Duration::from_secs(1);
/// A killed session has this time to tell its client why.
const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// The same for one that runs a statement. If it waits for a slow reader, it looks every 2 s.
const STATEMENT_KILL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    all: Mutex<BTreeMap<u64, Arc<Session>>>,
    ended: Condvar,
    pub(crate) statements: StatementTotals,
}

/// What an operator has asked of a session. The thread of the session looks at it.
#[derive(Debug, Default)]
pub(crate) struct Orders {
    pub(crate) cancel: AtomicBool,
    /// The reason for the client.
    pub(crate) kill: OnceLock<&'static str>,
}

/// The parts of a session that other threads may use.
#[derive(Debug)]
pub(crate) struct Handles {
    pub(crate) orders: Arc<Orders>,
    pub(crate) line: LineHandle,
    /// `None` if the session only reads.
    pub(crate) lock: Option<LockProbe>,
    pub(crate) progress: ProgressProbe,
}

/// A session that keeps writers waiting.
#[derive(Debug)]
pub(crate) struct Blocker {
    pub(crate) holder: SessionInfo,
    pub(crate) waited: Duration,
}

/// A session that holds a write lock.
#[derive(Debug)]
pub(crate) struct LockHolder {
    pub(crate) session: SessionInfo,
    /// Its transaction can be much older, if it has read or waited before.
    pub(crate) held_for: Duration,
}

/// Keeps a session in the list until it is dropped.
#[derive(Debug)]
pub(crate) struct Listed<'a> {
    sessions: &'a Sessions,
    session: Arc<Session>,
    database: Arc<str>,
    known: Known,
}

#[derive(Debug)]
struct Session {
    /// The fields that never change. Only a session that copies databases has a statement here.
    identity: SessionInfo,
    begun: Instant,
    handles: Handles,
    work: Mutex<Work>,
}

#[derive(Clone, Debug)]
struct Work {
    statement: Option<Arc<Totals>>,
    is_active: bool,
    since: Instant,
    transaction_since: Option<Instant>,
}

impl Sessions {
    pub(crate) fn add(&self, mut identity: SessionInfo, handles: Handles) -> Listed<'_> {
        let (mut all, now) = (self.all.lock(), Instant::now());
        while identity.id == 0 || all.contains_key(&identity.id) {
            identity.id = fastrand::u64(IDS);
        }

        let work = Work {
            statement: None,
            is_active: false,
            since: now,
            transaction_since: None,
        };
        let session = Arc::new(Session {
            identity,
            begun: now,
            handles,
            work: work.into(),
        });
        all.insert(session.identity.id, Arc::clone(&session));

        Listed {
            sessions: self,
            database: session.identity.database.as_str().into(),
            session,
            known: Known::default(),
        }
    }

    /// The sessions at which waits end come first, and then those that have been busy longest.
    pub(crate) fn list(&self) -> Vec<SessionInfo> {
        let mut sessions = self.snapshot();
        sessions.retain(|session| !session.is_probe());
        let mut list: Vec<_> = sessions.iter().map(|it| it.describe()).collect();

        let holders = list.iter().filter(|it| it.holds_lock);
        let holders: BTreeMap<_, _> = holders.map(|it| (it.database.clone(), it.id)).collect();
        for info in &mut list {
            info.waits_for = info
                .waits_for
                .map(|none| *holders.get(&info.database).unwrap_or(&none));
        }
        for (info, session) in list.iter_mut().zip(&sessions) {
            info.waits_for = session.row_blocker(&sessions).or(info.waits_for);
        }

        let awaited: BTreeSet<u64> = list.iter().filter_map(|it| it.waits_for).collect();
        list.sort_by_key(|it| {
            let is_cause = it.holds_lock || (it.waits_for.is_none() && awaited.contains(&it.id));
            std::cmp::Reverse((is_cause, it.state != "idle", it.state_age))
        });
        list
    }

    pub(crate) fn blockers(&self) -> Vec<Blocker> {
        let blocker = |session: &Arc<Session>| {
            let waited = session
                .handles
                .lock
                .as_ref()?
                .blocked_for()
                .filter(|it| *it >= LONG_WAIT)?;
            Some(Blocker {
                holder: session.describe(),
                waited,
            })
        };
        self.snapshot().iter().filter_map(blocker).collect()
    }

    /// Returns true while a statement or a transaction goes on that has begun before `time`. A
    /// transaction does not count once its client has been silent for a moment.
    ///
    /// A result also goes on while its end is in the socket. After the close, Linux would answer
    /// the client's next statement with a reset, and discard those rows.
    pub(crate) fn has_readers_from(&self, time: Instant) -> bool {
        self.snapshot().iter().any(|session| {
            let work = session.work.lock();
            let begun = work.transaction_since.unwrap_or(work.since);
            let may_go_on = work.transaction_since.is_some() && work.since.elapsed() < READER_PAUSE;
            let has_rows_left = !work.is_active && session.handles.line.has_unsent_bytes();
            has_rows_left || (begun <= time && (work.is_active || may_go_on))
        })
    }

    /// Ends the running statement of a session. Returns false if the session runs none, and `None`
    /// if there is no such session.
    pub(crate) fn cancel(&self, id: u64) -> Option<bool> {
        let session = Arc::clone(self.all.lock().get(&id)?);
        // The lock keeps the order from reaching a later statement.
        let work = session.work.lock();
        let runs_statement = work.runs_statement();
        session
            .handles
            .orders
            .cancel
            .store(runs_statement, Ordering::Relaxed);
        Some(runs_statement)
    }

    /// Ends a session, and waits a moment for that. Returns false if the session still runs then.
    pub(crate) fn kill(&self, id: u64) -> Option<bool> {
        let session = Arc::clone(self.all.lock().get(&id)?);
        let Handles { orders, line, .. } = &session.handles;
        if let LineHandle::Http(control) = line {
            control.note_kill();
        }
        orders.kill(KILL_REASON);

        // The end of the input wakes an idle session.
        line.shut_down(Shutdown::Read);
        let runs_statement = session.work.lock().runs_statement();
        let timeout = if runs_statement {
            STATEMENT_KILL_TIMEOUT
        } else {
            KILL_TIMEOUT
        };
        if self.wait_for_end(id, timeout) {
            return Some(true);
        }

        // A slow statement or commit keeps its way to the client. Without the reply, the client
        // would send a query again, and would not know the outcome of a commit.
        if runs_statement && line.has_room() {
            return Some(false);
        }
        line.shut_down(Shutdown::Both);
        Some(self.wait_for_end(id, KILL_TIMEOUT))
    }

    fn wait_for_end(&self, id: u64, timeout: Duration) -> bool {
        let mut all = self.all.lock();
        self.ended
            .wait_while_for(&mut all, |all| all.contains_key(&id), timeout);
        !all.contains_key(&id)
    }

    fn snapshot(&self) -> Vec<Arc<Session>> {
        self.all.lock().values().cloned().collect()
    }
}

impl Orders {
    /// The caller must wake the thread of the session.
    pub(crate) fn kill(&self, reason: &'static str) {
        self.kill.get_or_init(|| reason);
    }

    /// Returns true if an administrator has ended the session.
    pub(crate) fn is_killed(&self) -> bool {
        self.kill.get() == Some(&KILL_REASON)
    }
}

impl Work {
    /// A copy is active without a statement, and only `kill` ends it.
    const fn runs_statement(&self) -> bool {
        self.is_active && self.statement.is_some()
    }
}

impl Session {
    /// Returns true for another node that asks for positions. A client whose database has the same
    /// name is listed from its first statement on, so no reader can hide behind the name.
    fn is_probe(&self) -> bool {
        self.identity.database == PROBE_DATABASE
            && self.identity.statement.is_none()
            && self.handles.lock.is_none()
            && self.work.lock().statement.is_none()
    }

    fn is(&self, owner: LockOwner) -> bool {
        (self.handles.lock.as_ref()).is_some_and(|it| it.owner() == owner)
    }

    /// The id of the session that this one waits for because of row locks; 0 if that is no session.
    fn row_blocker(&self, all: &[Arc<Self>]) -> Option<u64> {
        let owner = self.handles.lock.as_ref()?.waits_for()?;
        let blocker = all.iter().find(|it| it.is(owner));
        Some(blocker.map_or(0, |it| it.identity.id))
    }

    fn describe(&self) -> SessionInfo {
        let (work, mut info) = (self.work.lock().clone(), self.identity.clone());
        let state = match (work.is_active, work.transaction_since) {
            (true, _) => "active",
            (false, Some(_)) => "idle in transaction",
            (false, None) => "idle",
        };
        state.clone_into(&mut info.state);
        if let LineHandle::Http(control) = &self.handles.line {
            info.peer = control.client_address();
        }
        if let Some(statement) = work.statement {
            info.statement = Some(statement.text.to_string());
        }
        (info.age, info.state_age) = (self.begun.elapsed(), work.since.elapsed());
        info.transaction_age = work.transaction_since.map(|it| it.elapsed());
        let lock = self.handles.lock.as_ref();
        info.holds_lock = lock.and_then(LockProbe::position) == Some(0);
        info.waits_for = lock.is_some_and(LockProbe::is_blocked).then_some(0);

        let progress = self.handles.progress.get();
        info.written_bytes = progress.written_bytes;
        info.replicated_bytes = progress.replicated_bytes;
        info
    }
}

impl Listed<'_> {
    pub(crate) fn database(&self) -> &str {
        &self.database
    }

    pub(crate) fn id(&self) -> u64 {
        self.session.identity.id
    }

    /// The session that row locks know as this owner, unless it has ended.
    pub(crate) fn session_of(&self, owner: LockOwner) -> Option<SessionInfo> {
        let all = self.sessions.snapshot();
        let session = all.iter().find(|it| it.is(owner))?;
        let mut info = session.describe();
        info.waits_for = session.row_blocker(&all);
        Some(info)
    }

    /// The other session that holds the write lock of this session's database.
    pub(crate) fn lock_holder(&self) -> Option<LockHolder> {
        for other in self.sessions.snapshot() {
            if other.identity.database == *self.database
                && !Arc::ptr_eq(&other, &self.session)
                && let Some(held_for) = other.handles.lock.as_ref().and_then(LockProbe::held_for)
            {
                let session = other.describe();
                return Some(LockHolder { session, held_for });
            }
        }
        None
    }

    /// For a session that copies databases, at the start and at the end of a request.
    pub(crate) fn set_active(&self, is_active: bool) {
        let mut work = self.session.work.lock();
        (work.is_active, work.since) = (is_active, Instant::now());
    }

    pub(crate) fn begin_statement(&mut self, sql: &str, now: Instant) {
        let totals = self
            .sessions
            .statements
            .find(&mut self.known, &self.database, sql);
        let mut work = self.session.work.lock();
        (work.statement, work.is_active, work.since) = (Some(totals), true, now);
    }

    /// `has_run` is false if the request has only prepared its statement.
    pub(crate) fn end_statement(
        &mut self,
        statistics: &RequestStatistics,
        has_run: bool,
        in_transaction: bool,
        now: Instant,
    ) {
        let find = |sql| (self.sessions.statements).find(&mut self.known, &self.database, sql);
        let changed = (statistics.conflict.as_ref()).map(|it| it.sql.as_deref().map(find));

        let mut work = self.session.work.lock();
        if let Some(totals) = &work.statement {
            if has_run {
                totals.count(statistics, now - work.since);
            }
            if statistics.took_lock_early {
                totals.early_locks.fetch_add(1, Ordering::Relaxed);
            }
            if let Some(changed) = changed {
                let changed = changed.as_ref().unwrap_or(totals);
                changed.conflicts.fetch_add(1, Ordering::Relaxed);
            }
        }

        work.transaction_since =
            in_transaction.then(|| work.transaction_since.unwrap_or(work.since));
        (work.is_active, work.since) = (false, now);
        self.session
            .handles
            .orders
            .cancel
            .store(false, Ordering::Relaxed);
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.sessions.all.lock().remove(&self.session.identity.id);
        self.sessions.ended.notify_all();
    }
}
