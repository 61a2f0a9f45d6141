//! Answers queries from the engine's memory, without the engine.
//!
//! ```text
//! gateway ─► Reader (short queries), QueryConnection (all others)
//!              └─► SQLite ─► file system "node-reads" ─► DatabaseView ─► DatabasePages
//!                                                                         ├─► engine's files
//! engine: open, close, checkpoint ─► hooks ───────────────────────────────┘
//! ```
//!
//! A reader does not use SQLite's log: its connections change the log's index, and *Engine* a
//! follower that finds the index in use cannot apply a transaction. Instead, [`pages`] finds the
//! pages of one state, and [`view`] shows them as a database without a log.

mod authorizer;
mod connection;
mod engine_files;
mod file_system;
mod log_frames;
mod pages;
mod query;
mod reader;
mod rows;
mod text;
mod view;

use std::collections::HashMap;
use std::ffi::{CStr, c_char};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use dqlite_proto::{Code, Failure, ParamsRef};
use libdqlite_sys::sqlite::{Vfs, VfsOpen};

use self::engine_files::EngineFiles;
pub(super) use self::log_frames::{PAGE, PAGE_BYTES, frame_at, page_of};
pub(super) use self::pages::{DatabasePages, PageCounts};
use self::query::QueryConnection;
pub(crate) use self::query::{PreparedQuery, QueryControl, READ_ONLY};
use self::reader::Reader;
use super::hooks::original_sqlite;
use super::raft_memory;

pub(super) use self::rows::encode;
pub(crate) use self::text::may_leave_state;

/// Idle connections of a database that are kept, of each kind.
const MAX_IDLE: usize = 4;

/// True while there is an engine whose databases can be read.
static IS_OPEN: AtomicBool = AtomicBool::new(false);
static DATABASES: LazyLock<Mutex<Databases>> = LazyLock::new(Mutex::default);

/// The databases by their names. None is ever removed, because the files of the engine have
/// pointers to them.
type Databases = HashMap<Box<[u8]>, Arc<LocalDatabase>>;

/// Returns true if the databases of this engine can be read.
pub(crate) fn is_possible() -> bool {
    IS_OPEN.load(Ordering::Relaxed) && raft_memory::read().is_some()
}

/// The database of this name. It is empty if the engine has none.
pub(crate) fn database(name: &str) -> Arc<LocalDatabase> {
    Arc::clone(databases().entry(name.as_bytes().into()).or_default())
}

/// The size of the database of this name; 0 if the engine has none.
pub(crate) fn database_bytes(name: &[u8]) -> u64 {
    let database = databases().get(name).cloned();
    database.map_or(0, |database| u64::from(database.pages.size()) * PAGE as u64)
}

fn databases() -> MutexGuard<'static, Databases> {
    DATABASES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A database that may be read here.
#[derive(Debug, Default)]
pub(crate) struct LocalDatabase {
    pages: Arc<DatabasePages>,
    readers: Mutex<Vec<Reader>>,
    connections: Mutex<Vec<QueryConnection>>,
}

impl LocalDatabase {
    /// Answers a query with the same message as the engine. Returns `None` if the query fails,
    /// takes long, or has a long result. A call takes about a millisecond at most, or ten if it
    /// must read the schema.
    pub(crate) fn answer(&self, sql: &[u8], params: ParamsRef<'_>) -> Option<Vec<u8>> {
        self.with_reader(|reader| reader.answer(sql, params))
    }

    /// The number of parameters of a query that [`answer`](Self::answer) may answer.
    pub(crate) fn parameters(&self, sql: &[u8]) -> Option<u64> {
        self.with_reader(|reader| reader.parameters(sql))
    }

    /// Checks a statement. This may take long.
    pub(crate) fn prepare(&self, sql: &[u8]) -> Result<PreparedQuery, Failure> {
        self.with_connection(|connection| connection.prepare(sql))
    }

    /// Runs any query and sends the messages of its result until `send` returns false. This may
    /// take as long as the control permits.
    pub(crate) fn run(
        &self,
        sql: &[u8],
        params: ParamsRef<'_>,
        control: &QueryControl,
        send: impl FnMut(Vec<u8>) -> bool,
    ) -> Result<(), Failure> {
        self.with_connection(|connection| connection.run(sql, params, control, send))
    }

    fn with_reader<T>(&self, with: impl FnOnce(&mut Reader) -> Option<T>) -> Option<T> {
        let idle = take(&self.readers);
        let mut reader = match idle {
            Some(reader) => reader,
            None => Reader::open(original_sqlite()?, &self.pages)?,
        };
        let result = with(&mut reader);
        put_back(&self.readers, reader);
        result
    }

    fn with_connection<T>(
        &self,
        with: impl FnOnce(&QueryConnection) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let open = || QueryConnection::open(original_sqlite()?, &self.pages);
        let Some(connection) = take(&self.connections).or_else(open) else {
            return Err(Failure {
                code: Code::NOMEM,
                message: "the node cannot open its databases for reading".to_owned(),
            });
        };
        let result = with(&connection);
        put_back(&self.connections, connection);
        result
    }
}

fn take<T>(idle: &Mutex<Vec<T>>) -> Option<T> {
    idle.lock().unwrap_or_else(PoisonError::into_inner).pop()
}

fn put_back<T>(idle: &Mutex<Vec<T>>, connection: T) {
    let mut idle = idle.lock().unwrap_or_else(PoisonError::into_inner);
    if idle.len() < MAX_IDLE {
        idle.push(connection);
    }
}

/// Call this when the engine opens the main file of a database. Returns its pages.
///
/// # Safety
/// The arguments are those of the engine's `open`, which was successful. This is its loop thread.
pub(super) unsafe fn database_opened(
    vfs: *mut Vfs,
    open: VfsOpen,
    name: *const c_char,
) -> Option<&'static DatabasePages> {
    if name.is_null() || !IS_OPEN.load(Ordering::Relaxed) {
        return None;
    }
    // SAFETY: the caller's name.
    let name = unsafe { CStr::from_ptr(name) };
    let pages = Arc::clone(&database(&name.to_string_lossy()).pages);
    // SAFETY: the caller's file system, on the loop thread. The hook for closing files forgets them
    // when the engine deletes the database.
    pages.open_file(|| unsafe { EngineFiles::open(vfs, open, name) });
    // *Engine*: it replaces a database by that of a snapshot between opening and closing it, and
    // only then its log has no stored entry.
    if raft_memory::read().is_none_or(|raft| raft.stored == 0) {
        pages.lock_files();
    }
    // SAFETY: databases are never removed, so this one lives as long as the process.
    Some(unsafe { &*Arc::as_ptr(&pages) })
}

/// Call this when the engine opens the log of a database. Returns the pages of the database.
///
/// # Safety
/// `name` is a text or null.
pub(super) unsafe fn log_opened(name: *const c_char) -> Option<&'static DatabasePages> {
    if name.is_null() {
        return None;
    }
    // SAFETY: the caller's name.
    let name = unsafe { CStr::from_ptr(name) }.to_bytes();
    let databases = databases();
    let pages = &databases.get(name.strip_suffix(b"-wal")?)?.pages;
    // SAFETY: as above.
    Some(unsafe { &*Arc::as_ptr(pages) })
}

/// Call this when a new engine begins.
pub(super) fn open() {
    let possible = original_sqlite().is_some_and(file_system::register);
    IS_OPEN.store(possible, Ordering::Relaxed);
}

/// Call this before the engine frees its databases.
pub(super) fn close() {
    IS_OPEN.store(false, Ordering::Relaxed);
    for database in databases().values() {
        database.pages.forget_files();
    }
}
