//! Runs queries of any length that only this node can answer.

use std::ffi::{c_int, c_void};
use std::ptr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_proto::{Code, Failure, ParamsRef, outcome};
use libdqlite_sys::Stmt;
use libdqlite_sys::file_system::BUSY;
use libdqlite_sys::sqlite::{INTERRUPT, LIMIT_LENGTH, Sqlite};

use super::authorizer::authorize_reads;
use super::connection::Connection;
use super::pages::DatabasePages;
use super::rows;
use super::text::is_blank;
use super::view::DatabaseView;
use crate::engine::hooks::MAX_LENGTH;

/// Instructions of SQLite's machine between two looks at the control.
const INSTRUCTIONS: c_int = 10_000;
/// Pause before a database is tried again that cannot be read at the moment.
const PAUSE: Duration = Duration::from_millis(1);
/// How long it is tried.
const BUSY_LIMIT: Duration = Duration::from_secs(5);
/// How often a query begins anew whose state is gone.
const MAX_ATTEMPTS: u32 = 3;
/// `SQLITE_AUTH`.
const AUTH: c_int = 23;

/// The failure of statements that write.
pub(crate) const READ_ONLY: &str = "refused: this connection only reads, from the memory of its \
     own node (level `local`); write on a connection with the level `leader`";

/// Ends a running query from another thread.
#[derive(Debug)]
pub(crate) struct QueryControl {
    is_cancelled: AtomicBool,
    deadline: Instant,
    limit: Duration,
}

impl QueryControl {
    /// The query may run for as long as `limit`.
    pub(crate) fn new(limit: Duration) -> Self {
        Self {
            is_cancelled: AtomicBool::new(false),
            deadline: Instant::now() + limit,
            limit,
        }
    }

    pub(crate) fn cancel(&self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
    }

    fn is_over(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed) || Instant::now() > self.deadline
    }

    fn failure(&self) -> Failure {
        let message = if self.is_cancelled.load(Ordering::Relaxed) {
            "interrupted".to_owned()
        } else {
            let limit = self.limit.as_secs_f64();
            format!("interrupted: the query took longer than {limit} s, which is the limit here")
        };
        Failure {
            code: Code::INTERRUPT,
            message,
        }
    }
}

/// What PREPARE tells about a statement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PreparedQuery {
    pub(crate) parameters: u64,
    /// The length of the statement in the text.
    pub(crate) bytes: usize,
}

/// A connection for any query.
#[derive(Debug)]
pub(super) struct QueryConnection(Connection);

// SAFETY: one thread at a time uses it.
unsafe impl Send for QueryConnection {}

impl QueryConnection {
    pub(super) fn open(sqlite: &'static Sqlite, pages: &Arc<DatabasePages>) -> Option<Self> {
        let view = DatabaseView::new(Arc::clone(pages), u64::MAX);
        let connection = Connection::open(sqlite, view, authorize_reads)?;
        // SAFETY: an open connection.
        unsafe { (sqlite.limit)(connection.db(), LIMIT_LENGTH, MAX_LENGTH) };
        Some(Self(connection))
    }

    /// Checks a statement.
    pub(super) fn prepare(&self, sql: &[u8]) -> Result<PreparedQuery, Failure> {
        let (statement, bytes) = self.statement(sql)?;
        // SAFETY: a statement of this connection, which is deleted once.
        let parameters = unsafe {
            let parameters = (self.0.sqlite().bind_parameter_count)(statement);
            (self.0.sqlite().finalize)(statement);
            parameters
        };
        Ok(PreparedQuery {
            parameters: u64::try_from(parameters).unwrap_or(0),
            bytes,
        })
    }

    /// Runs a query and sends the messages of its result until `send` returns false.
    pub(super) fn run(
        &self,
        sql: &[u8],
        params: ParamsRef<'_>,
        control: &QueryControl,
        mut send: impl FnMut(Vec<u8>) -> bool,
    ) -> Result<(), Failure> {
        let (sqlite, db) = (self.0.sqlite(), self.0.db());
        let arg = ptr::from_ref(control).cast_mut().cast();
        // SAFETY: an open connection. The control lives longer than the handler.
        unsafe { (sqlite.progress_handler)(db, INSTRUCTIONS, Some(is_over), arg) };
        let mut has_sent = false;
        let mut attempt = 1;
        let result = loop {
            let result = self.run_once(sql, params, control, &mut |message| {
                has_sent = true;
                send(message)
            });
            if result.is_ok() || !self.0.has_lost_state() {
                break result;
            }
            if has_sent || attempt == MAX_ATTEMPTS {
                break Err(lost());
            }
            attempt += 1;
        };
        // SAFETY: as above.
        unsafe { (sqlite.progress_handler)(db, 0, None, ptr::null_mut()) };
        self.0.limit_cache();
        result
    }

    fn run_once(
        &self,
        sql: &[u8],
        params: ParamsRef<'_>,
        control: &QueryControl,
        send: &mut dyn FnMut(Vec<u8>) -> bool,
    ) -> Result<(), Failure> {
        let sqlite = self.0.sqlite();
        let (statement, bytes) = self.statement(sql)?;
        let is_single = sql.get(bytes..).is_none_or(is_blank);
        let result = if !is_single {
            Err(failure(Code::ERROR, outcome::TAIL))
        } else if !self.0.bind(statement, params) {
            Err(failure(Code::ERROR, "bind parameters"))
        } else {
            let given_up = Instant::now() + BUSY_LIMIT;
            loop {
                // SAFETY: a statement of this connection, which is reset before each attempt.
                let sent = unsafe { rows::send_all(sqlite, statement, &mut *send) };
                match sent {
                    Err(code) if code & 0xff == BUSY && Instant::now() < given_up => {
                        thread::sleep(PAUSE);
                        // SAFETY: as above.
                        unsafe { (sqlite.reset)(statement) };
                    }
                    sent => break sent.map_err(|code| self.explain(code, control)),
                }
            }
        };
        // SAFETY: a statement of this connection, which is deleted once.
        unsafe { (sqlite.finalize)(statement) };
        result
    }

    /// Prepares the first statement of a text.
    fn statement(&self, sql: &[u8]) -> Result<(*mut Stmt, usize), Failure> {
        let given_up = Instant::now() + BUSY_LIMIT;
        let (statement, bytes) = loop {
            match self.0.prepare(sql) {
                Err(code) if code & 0xff == BUSY && Instant::now() < given_up => {
                    thread::sleep(PAUSE);
                }
                Err(AUTH) => return Err(failure(Code::READONLY, READ_ONLY)),
                Err(code) => return Err(self.sqlite_failure(code)),
                Ok(prepared) => break prepared,
            }
        };
        if statement.is_null() {
            return Err(failure(Code::OK, "empty statement"));
        }
        // SAFETY: a new statement of this connection, which is deleted or returned.
        unsafe {
            if (self.0.sqlite().stmt_readonly)(statement) == 0 {
                (self.0.sqlite().finalize)(statement);
                return Err(failure(Code::READONLY, READ_ONLY));
            }
        }
        Ok((statement, bytes))
    }

    fn explain(&self, code: c_int, control: &QueryControl) -> Failure {
        if code & 0xff == INTERRUPT {
            control.failure()
        } else {
            self.sqlite_failure(code)
        }
    }

    fn sqlite_failure(&self, code: c_int) -> Failure {
        if code & 0xff == BUSY {
            return failure(
                Code::BUSY_STALE,
                "the node is replacing this database by a newer snapshot; try again, or ask \
                 another node",
            );
        }
        let code = Code(u64::from(code.unsigned_abs()));
        failure(code, &self.0.message())
    }
}

fn lost() -> Failure {
    failure(
        Code::BUSY_STALE,
        "the state that the query was reading is gone: the node has received a snapshot, or too \
         much has changed meanwhile; run it again",
    )
}

fn failure(code: Code, message: &str) -> Failure {
    Failure {
        code,
        message: message.to_owned(),
    }
}

/// Returns 1 if the running query must end.
unsafe extern "C" fn is_over(control: *mut c_void) -> c_int {
    // SAFETY: the control that `run` has passed.
    c_int::from(unsafe { &*control.cast::<QueryControl>() }.is_over())
}
