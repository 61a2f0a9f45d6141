//! Interrupts running statements. For this it maps each gateway connection to its SQLite
//! connection.
//!
//! libdqlite (up to 1.18.7) reads nothing while a statement runs, so it notices neither an
//! INTERRUPT nor a closed connection. SQLite can interrupt the statement, but needs its connection.
//! The gateway therefore sends a PREPARE of a comment after each OPEN, and [`prepare_v2`] learns
//! from the comment which SQLite connection belongs to the client. The order of `sqlite3_open_v2`
//! calls does not show this, because snapshots and DUMP open the same file on the same thread:
//!
//! ```text
//! gateway:  OPEN "app"   PREPARE "--dqlite 7f3a... 42"
//! engine:   sqlite3_open_v2 ─► c    sqlite3_prepare_v2(c, "--dqlite 7f3a... 42") ─► 42 is c
//! gateway:  Handle(42).end() ─► sqlite3_interrupt(c)
//! ```
//!
//! `sqlite3_interrupt` does not affect statements that start later, and a progress handler can
//! report an interruption after the commit. So [`before_step`] stops a new statement on an
//! interrupted connection before it has done anything, and interrupts a running one again.
//!
//! An EXEC that waits for the write lock has not started: the engine calls `sqlite3_step` only when
//! it has the lock. [`Handle::cancel_unstarted`] makes sure that it never starts, so that the
//! client can be told at once. `start` and it use the same lock: either the EXEC has started
//! before, or it never does.
//!
//! A connection is removed from the registry before SQLite closes it. Removal and interruption use
//! the same lock.

use std::collections::HashMap;
use std::collections::hash_map::RandomState;
use std::ffi::{c_char, c_int, c_void};
use std::hash::{BuildHasher as _, Hasher as _};
use std::marker::{PhantomData, PhantomPinned};
use std::ptr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, OnceLock, PoisonError};

use libdqlite_sys::{Library, Stmt, Version};

use super::client_session::{self, ClientSession};
use super::group_commit::queue::RequestQueue;
use super::original::sqlite;
use super::{partial_commit, refresh_schema};

/// A SQLite connection; only used behind a pointer.
#[repr(C)]
pub struct Connection {
    opaque: [u8; 0],
    not_ours: PhantomData<(*mut u8, PhantomPinned)>,
}

type Progress = unsafe extern "C" fn(*mut c_void) -> c_int;

/// SQLite's own functions behind our exports.
#[derive(Clone, Copy)]
struct SqliteFunctions {
    prepare_v2: unsafe extern "C" fn(
        *mut Connection,
        *const c_char,
        c_int,
        *mut *mut Stmt,
        *mut *const c_char,
    ) -> c_int,
    close: unsafe extern "C" fn(*mut Connection) -> c_int,
    close_v2: unsafe extern "C" fn(*mut Connection) -> c_int,
    interrupt: unsafe extern "C" fn(*mut Connection),
    db_handle: unsafe extern "C" fn(*mut Stmt) -> *mut Connection,
    stmt_busy: unsafe extern "C" fn(*mut Stmt) -> c_int,
    get_autocommit: unsafe extern "C" fn(*mut Connection) -> c_int,
    progress_handler: unsafe extern "C" fn(*mut Connection, c_int, Option<Progress>, *mut c_void),
    wal_autocheckpoint: unsafe extern "C" fn(*mut Connection, c_int) -> c_int,
}

static REAL: OnceLock<SqliteFunctions> = OnceLock::new();
static VERSION: OnceLock<Version> = OnceLock::new();
static NEXT: AtomicU64 = AtomicU64::new(1);
/// Number of connections that need a check at each step. It is mostly 0, and then a step costs one
/// load.
static WATCHED: AtomicUsize = AtomicUsize::new(0);
static REGISTRY: LazyLock<Mutex<Registry>> = LazyLock::new(Mutex::default);
/// Random prefix of the comment, so that clients cannot forge it.
static TAG_PREFIX: LazyLock<String> = LazyLock::new(|| {
    let random = || RandomState::new().build_hasher().finish();
    format!("--dqlite {:016x}{:016x} ", random(), random())
});

const SQLITE_MISUSE: c_int = 21;

#[derive(Default)]
pub(super) struct Registry {
    entries: HashMap<u64, ConnectionEntry>,
    numbers: HashMap<usize, u64>,
}

#[derive(Default)]
pub(super) struct ConnectionEntry {
    /// Address of the SQLite connection while it is open.
    pub(super) connection: Option<usize>,
    pub(super) session: ClientSession,
    /// The statements that an EXEC on this connection of the gateway runs.
    group: Option<Arc<RequestQueue>>,
    interrupted: bool,
    aborted: bool,
    /// Our progress handler is still installed.
    stopped: bool,
    exec: ExecState,
}

/// How an EXEC starts.
pub(super) enum ExecStart {
    Normal,
    /// It must not run.
    Cancelled,
    /// It runs the statements of clients.
    Group(Arc<RequestQueue>),
}

/// The EXEC requests since the engine was last idle.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum ExecState {
    /// None has started; one may wait for the write lock.
    #[default]
    Unstarted,
    Started,
    /// None may start until the engine is idle.
    Cancelled,
}

impl ConnectionEntry {
    fn is_watched(&self) -> bool {
        self.interrupted || self.aborted || self.stopped
    }

    /// Returns true if a transaction is open.
    pub(super) fn in_transaction(&self) -> bool {
        match (self.connection, REAL.get()) {
            // SAFETY: a connection is removed from its entry before it is closed, under the lock
            // that the caller holds.
            (Some(connection), Some(real)) => unsafe {
                (real.get_autocommit)(connection as *mut Connection) == 0
            },
            _ => false,
        }
    }
}

/// Looks up SQLite's functions in the loaded engine. Only the first call has an effect. The error
/// is the name of the missing function.
#[expect(
    clippy::missing_transmute_annotations,
    reason = "each field of the table has its type"
)]
pub fn install(library: &Library) -> Result<(), &'static str> {
    macro_rules! real {
        ($($field:ident = $name:literal,)*) => {
            SqliteFunctions { $($field: {
                let Some(address) = library.resolve($name) else {
                    return Err($name);
                };
                // SAFETY: an address of a documented SQLite function with this signature. The
                // library is never closed.
                unsafe { std::mem::transmute(address) }
            },)* }
        };
    }
    let real = real! {
        prepare_v2 = "sqlite3_prepare_v2",
        close = "sqlite3_close",
        close_v2 = "sqlite3_close_v2",
        interrupt = "sqlite3_interrupt",
        db_handle = "sqlite3_db_handle",
        stmt_busy = "sqlite3_stmt_busy",
        get_autocommit = "sqlite3_get_autocommit",
        progress_handler = "sqlite3_progress_handler",
        wal_autocheckpoint = "sqlite3_wal_autocheckpoint",
    };
    REAL.get_or_init(|| real);
    VERSION.get_or_init(|| library.version());
    Ok(())
}

/// The version of the loaded engine.
pub(crate) fn engine_version() -> Option<Version> {
    VERSION.get().copied()
}

/// Identifies one connection of the gateway to the engine.
#[derive(Debug)]
pub struct Handle(u64);

impl Handle {
    /// Creates a handle with a number that is unique in this process.
    #[expect(clippy::new_without_default, reason = "no two are equal")]
    pub fn new() -> Self {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        registry()
            .entries
            .insert(number, ConnectionEntry::default());
        Self(number)
    }

    /// The number.
    pub const fn number(&self) -> u64 {
        self.0
    }

    /// The text to PREPARE so that the hooks learn which SQLite connection this is.
    pub fn tag(&self) -> String {
        format!("{}{}", *TAG_PREFIX, self.0)
    }

    /// Returns true if the SQLite connection is known, that is, if a database is open.
    pub fn is_known(&self) -> bool {
        self.look(|entry| entry.connection.is_some())
    }

    /// Interrupts the running statement and all that start before [`resume`](Self::resume).
    pub fn interrupt(&self) {
        self.change(|entry| entry.interrupted = true);
        let registry = registry();
        let connection = registry
            .entries
            .get(&self.0)
            .and_then(|entry| entry.connection);
        if let (Some(connection), Some(real)) = (connection, REAL.get()) {
            // SAFETY: a connection is removed from the registry, under this lock, before it is
            // closed. `sqlite3_interrupt` may be called from any thread.
            unsafe { (real.interrupt)(connection as *mut Connection) }
        }
    }

    /// Prevents the requested EXEC from starting. Returns false if it may have started, or if a
    /// transaction is open, which an interruption would have to roll back.
    pub fn cancel_unstarted(&self) -> bool {
        let mut registry = registry();
        let Some(entry) = registry.entries.get_mut(&self.0) else {
            return false;
        };
        if entry.exec == ExecState::Started {
            return false;
        }
        let cancels = entry.connection.is_some() && !entry.in_transaction();
        entry.exec = if cancels {
            ExecState::Cancelled
        } else {
            ExecState::Unstarted
        };
        cancels
    }

    /// Call this when the engine has answered all requests: the next EXEC may start. Returns true
    /// if a transaction is open.
    pub fn finish_requests(&self) -> bool {
        let mut registry = registry();
        registry.entries.get_mut(&self.0).is_some_and(|entry| {
            entry.exec = ExecState::Unstarted;
            entry.in_transaction()
        })
    }

    /// Lets each EXEC on this connection run the statements of a queue.
    pub(crate) fn set_group(&self, queue: Arc<RequestQueue>) {
        self.change(|entry| entry.group = Some(queue));
    }

    /// Aborts a result that never calls `sqlite3_step`, because its column names alone fill a
    /// message.
    pub fn abort_result(&self) {
        self.change(|entry| entry.aborted = true);
    }

    /// Allows results again.
    pub fn resume_results(&self) {
        self.change(|entry| entry.aborted = false);
    }

    /// Allows statements again.
    pub fn resume(&self) {
        self.change(|entry| entry.interrupted = false);
    }

    /// Returns true while statements are interrupted.
    pub fn is_interrupted(&self) -> bool {
        self.look(|entry| entry.interrupted)
    }

    /// Returns true if a transaction is open. Only call this while no statement runs: SQLite may
    /// wait for the lock of the connection, which a statement holds until it ends.
    pub fn in_transaction(&self) -> bool {
        self.look(ConnectionEntry::in_transaction)
    }

    pub(super) fn look(&self, of: impl FnOnce(&ConnectionEntry) -> bool) -> bool {
        registry().entries.get(&self.0).is_some_and(of)
    }

    pub(super) fn change(&self, change: impl FnOnce(&mut ConnectionEntry)) {
        registry().change(self.0, change);
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        registry().remove(self.0);
    }
}

impl Registry {
    fn change(&mut self, number: u64, change: impl FnOnce(&mut ConnectionEntry)) {
        if let Some(entry) = self.entries.get_mut(&number) {
            let before = entry.is_watched();
            change(entry);
            match (before, entry.is_watched()) {
                (false, true) => WATCHED.fetch_add(1, Ordering::Relaxed),
                (true, false) => WATCHED.fetch_sub(1, Ordering::Relaxed),
                _ => return,
            };
        }
    }

    fn remove(&mut self, number: u64) {
        self.change(number, |entry| {
            (entry.interrupted, entry.aborted, entry.stopped) = (false, false, false);
        });
        if let Some(connection) = self
            .entries
            .remove(&number)
            .and_then(|entry| entry.connection)
        {
            self.numbers.remove(&connection);
        }
    }

    fn insert(&mut self, number: u64, connection: usize) {
        let Some(entry) = self.entries.get_mut(&number) else {
            return;
        };
        if let Some(former) = entry.connection.replace(connection) {
            self.numbers.remove(&former);
        }
        self.numbers.insert(connection, number);
    }

    /// Records that an EXEC starts on this connection.
    fn start(&mut self, connection: usize) -> ExecStart {
        let Some(entry) = self.entry_of(connection) else {
            return ExecStart::Normal;
        };
        if entry.exec == ExecState::Cancelled {
            return ExecStart::Cancelled;
        }
        entry.exec = ExecState::Started;
        entry
            .group
            .clone()
            .map_or(ExecStart::Normal, ExecStart::Group)
    }

    /// The entry of a client's connection.
    pub(super) fn entry(&self, number: u64) -> Option<&ConnectionEntry> {
        self.entries.get(&number)
    }

    /// The same by the address of the SQLite connection.
    pub(super) fn entry_of(&mut self, connection: usize) -> Option<&mut ConnectionEntry> {
        let number = self.numbers.get(&connection)?;
        self.entries.get_mut(number)
    }

    fn remove_connection(&mut self, connection: usize) {
        if let Some(number) = self.numbers.remove(&connection) {
            self.change(number, |entry| {
                (entry.connection, entry.stopped, entry.aborted) = (None, false, false);
            });
        }
    }
}

pub(super) fn registry() -> MutexGuard<'static, Registry> {
    REGISTRY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// `sqlite3_prepare_v2`: learns which client the connection belongs to.
///
/// # Safety
/// The same as for SQLite.
pub unsafe fn prepare_v2(
    connection: *mut Connection,
    sql: *const c_char,
    bytes: c_int,
    statement: *mut *mut Stmt,
    tail: *mut *const c_char,
) -> c_int {
    // SAFETY: the caller's text.
    if let Some(number) = unsafe { tagged_number(sql, bytes) } {
        registry().insert(number, connection as usize);
        // SAFETY: the caller's connection, which is open.
        unsafe {
            forbid_checkpoints(connection);
            if let Some(real) = sqlite() {
                partial_commit::forbid(real, connection.cast());
                client_session::define_counts(real, connection.cast());
            }
        }
    }
    // SAFETY: the caller's text. The connection is open and used by this thread.
    unsafe {
        if refresh_schema::has_star(sql, bytes)
            && registry().numbers.contains_key(&(connection as usize))
        {
            refresh_schema::refresh(connection.cast());
        }
    }
    let Some(real) = REAL.get() else {
        return SQLITE_MISUSE;
    };
    // SAFETY: all arguments are passed on unchanged.
    unsafe { (real.prepare_v2)(connection, sql, bytes, statement, tail) }
}

/// Turns off SQLite's automatic checkpoints.
///
/// libdqlite (1.18.7) does this while SQLite opens the connection, but then SQLite turns them on
/// again. The checkpoint after a COMMIT copies pages into the database before the cluster has
/// committed them. Other clients see them, and they stay if the transaction is lost.
///
/// # Safety
/// `connection` is open and used by this thread.
unsafe fn forbid_checkpoints(connection: *mut Connection) {
    if let Some(real) = REAL.get() {
        // SAFETY: the caller's connection.
        unsafe { (real.wal_autocheckpoint)(connection, 0) };
    }
}

/// The number after our prefix.
///
/// # Safety
/// `sql` is null, or a text of `bytes` bytes. If `bytes` is negative, the text ends with NUL.
unsafe fn tagged_number(sql: *const c_char, bytes: c_int) -> Option<u64> {
    let length = usize::try_from(bytes).unwrap_or(usize::MAX);
    if sql.is_null() || length < TAG_PREFIX.len() {
        return None;
    }
    let at = |at: usize| {
        // SAFETY: none of the bytes before is NUL, and the position is within the length.
        (at < length).then(|| unsafe { sql.cast::<u8>().add(at).read() })
    };
    if !TAG_PREFIX
        .bytes()
        .enumerate()
        .all(|(index, byte)| at(index) == Some(byte))
    {
        return None;
    }
    let digits = (TAG_PREFIX.len()..).map_while(|index| at(index).filter(u8::is_ascii_digit));
    digits.take(20).try_fold(0_u64, |number, digit| {
        number.checked_mul(10)?.checked_add(u64::from(digit - b'0'))
    })
}

/// `sqlite3_close`: removes the connection from the registry first.
///
/// # Safety
/// The same as for SQLite.
pub unsafe fn close(connection: *mut Connection) -> c_int {
    registry().remove_connection(connection as usize);
    match REAL.get() {
        // SAFETY: all arguments are passed on unchanged.
        Some(real) => unsafe { (real.close)(connection) },
        None => SQLITE_MISUSE,
    }
}

/// `sqlite3_close_v2`: removes the connection from the registry first.
///
/// # Safety
/// The same as for SQLite.
pub unsafe fn close_v2(connection: *mut Connection) -> c_int {
    registry().remove_connection(connection as usize);
    match REAL.get() {
        // SAFETY: all arguments are passed on unchanged.
        Some(real) => unsafe { (real.close_v2)(connection) },
        None => SQLITE_MISUSE,
    }
}

/// Call this before the first `sqlite3_step` of an EXEC.
///
/// # Safety
/// The same as for `sqlite3_step`: a live statement, used by this thread.
pub(super) unsafe fn start(statement: *mut Stmt) -> ExecStart {
    let Some(real) = REAL.get() else {
        return ExecStart::Normal;
    };
    // SAFETY: the caller's statement.
    let connection = unsafe { (real.db_handle)(statement) };
    registry().start(connection as usize)
}

/// The connection of a statement; null before the engine is loaded.
///
/// # Safety
/// The statement is live.
pub(super) unsafe fn connection_of(statement: *mut Stmt) -> *mut Connection {
    // SAFETY: the caller's statement.
    REAL.get().map_or(ptr::null_mut(), |real| unsafe {
        (real.db_handle)(statement)
    })
}

/// Call this before each `sqlite3_step`. It stops statements on interrupted connections.
///
/// # Safety
/// The same as for `sqlite3_step`: a live statement, used by this thread.
pub unsafe fn before_step(statement: *mut Stmt) {
    if WATCHED.load(Ordering::Relaxed) == 0 {
        return;
    }
    let Some(real) = REAL.get() else {
        return;
    };
    // SAFETY: the caller's statement.
    let connection = unsafe { (real.db_handle)(statement) };
    let Some(ending) = update_stopped(connection) else {
        return;
    };
    // SAFETY: the caller's statement and its connection, which this thread uses.
    unsafe {
        if !ending {
            (real.progress_handler)(connection, 0, None, ptr::null_mut());
        } else if (real.stmt_busy)(statement) != 0 {
            (real.interrupt)(connection);
        } else {
            (real.progress_handler)(connection, 1, Some(stop_at_once), ptr::null_mut());
        }
    }
}

/// Returns whether the statements of a watched connection must end; `None` for other connections.
fn update_stopped(connection: *mut Connection) -> Option<bool> {
    let mut registry = registry();
    let number = *registry.numbers.get(&(connection as usize))?;
    let mut before = (false, false);
    registry.change(number, |entry| {
        before = (entry.interrupted, entry.stopped);
        entry.stopped = entry.interrupted;
    });
    (before != (false, false)).then_some(before.0)
}

/// SQLite calls this at the first jump of a statement, before the statement has done anything.
unsafe extern "C" fn stop_at_once(_: *mut c_void) -> c_int {
    1
}

/// Returns true if the result of this statement must be aborted. The engine asks for the number of
/// columns before each message and fails the statement if it gets -1.
///
/// # Safety
/// The same as for `sqlite3_column_count`: a live statement, used by this thread.
pub unsafe fn is_aborted(statement: *mut Stmt) -> bool {
    if WATCHED.load(Ordering::Relaxed) == 0 {
        return false;
    }
    let Some(real) = REAL.get() else {
        return false;
    };
    // SAFETY: the caller's statement.
    let connection = unsafe { (real.db_handle)(statement) };
    let registry = registry();
    let number = registry.numbers.get(&(connection as usize));
    number
        .and_then(|number| registry.entries.get(number))
        .is_some_and(|entry| entry.aborted)
}

#[cfg(test)]
mod tests {
    use std::ffi::CString;

    use super::*;

    fn read(text: &str, bytes: Option<usize>) -> Option<u64> {
        let text = CString::new(text).unwrap();
        let bytes = bytes.map_or(-1, |bytes| c_int::try_from(bytes).unwrap());
        // SAFETY: a text that ends with NUL, and no more bytes than it has.
        unsafe { tagged_number(text.as_ptr(), bytes) }
    }

    #[test]
    fn only_complete_tag_is_recognised() {
        let handle = Handle::new();
        let tag = handle.tag();
        assert_eq!(read(&tag, None), Some(handle.0));
        assert_eq!(read(&tag, Some(tag.len())), Some(handle.0));
        assert_eq!(read(&tag, Some(TAG_PREFIX.len() - 1)), None);
        assert_eq!(read("--dqlite 42", None), None);
        assert_eq!(read("", None), None);
        assert_eq!(
            read(&format!("{}{}", *TAG_PREFIX, "9".repeat(40)), None),
            None
        );
        // SAFETY: null is no text.
        assert_eq!(unsafe { tagged_number(ptr::null(), -1) }, None);
    }

    #[test]
    fn connection_is_registered_until_closed() {
        let handle = Handle::new();
        assert!(!handle.is_known());
        registry().insert(handle.0, 0x1000);
        assert!(handle.is_known());
        registry().insert(handle.0, 0x2000);
        registry().remove_connection(0x1000);
        assert!(handle.is_known(), "another one was opened since");
        registry().remove_connection(0x2000);
        assert!(!handle.is_known());
        registry().insert(handle.0, 0x3000);
        drop(handle);
        assert!(!registry().numbers.contains_key(&0x3000));
    }

    #[test]
    fn cancelled_exec_never_starts() {
        let handle = Handle::new();
        assert!(!handle.cancel_unstarted(), "its connection is unknown");
        registry().insert(handle.0, 0x5000);
        assert!(handle.cancel_unstarted());
        let starts = || !matches!(registry().start(0x5000), ExecStart::Cancelled);
        assert!(!starts());
        assert!(handle.cancel_unstarted(), "it has not started since");
        handle.finish_requests();
        assert!(starts());
        assert!(!handle.cancel_unstarted(), "it has started");
        assert!(starts());
        handle.finish_requests();
        assert!(handle.cancel_unstarted());
    }

    #[test]
    fn interrupted_connection_resumes_at_next_step() {
        let handle = Handle::new();
        let connection = ptr::without_provenance_mut(0x4000);
        registry().insert(handle.0, 0x4000);
        assert_eq!(update_stopped(connection), None);
        handle.change(|entry| entry.interrupted = true);
        assert!(handle.is_interrupted());
        assert_eq!(update_stopped(connection), Some(true));
        assert_eq!(update_stopped(connection), Some(true));
        handle.resume();
        assert_eq!(update_stopped(connection), Some(false));
        assert_eq!(update_stopped(connection), None);
    }
}
