//! Answers short queries on one connection, and remembers its prepared statements.

use std::cell::Cell;
use std::collections::HashMap;
use std::ffi::{c_int, c_void};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_proto::ParamsRef;
use libdqlite_sys::Stmt;
use libdqlite_sys::sqlite::{LIMIT_LENGTH, LIMIT_PATTERN_LENGTH, Sqlite};

use super::authorizer::authorize;
use super::connection::Connection;
use super::pages::DatabasePages;
use super::rows::{self, Unanswered};
use super::text::is_query;
use super::view::DatabaseView;

/// A longer statement is left to the engine, which runs it on a thread of its own. *SQLite*: the
/// first number is instructions between two checks, the second one checks.
const INSTRUCTIONS: c_int = 500;
const MAX_CHECKS: u32 = 30;
/// Instructions may be slow.
const TIME_LIMIT: Duration = Duration::from_millis(1);
/// One instruction may read a whole table: that of `count(*)`.
const MAX_PAGES: u64 = 512;
/// Preparing a statement may take so many times as long, because the first one reads the schema.
const PREPARE_FACTOR: u32 = 10;
/// For this long the engine gets a text at once that only it can answer.
const REFUSAL: Duration = Duration::from_secs(10);
/// The same if the time was over, which may have been chance.
const SHORT_REFUSAL: Duration = Duration::from_secs(1);
/// Longer values are left to the engine, because a single function may search them for long.
const MAX_VALUE_BYTES: c_int = 64 << 10;
const MAX_PATTERN_BYTES: c_int = 64;
const MAX_TEXT_BYTES: usize = 16 << 10;
/// Texts that are remembered.
const MAX_TEXTS: usize = 256;

/// A connection for short queries.
#[derive(Debug)]
pub(super) struct Reader {
    /// What the running statement may still use. SQLite has a pointer to it.
    budget: Box<Budget>,
    texts: HashMap<Box<[u8]>, KnownText>,
    connection: Connection,
}

// SAFETY: one thread at a time uses the connection and all that belongs to it.
unsafe impl Send for Reader {}

#[derive(Clone, Copy, Debug)]
enum KnownText {
    Prepared(*mut Stmt),
    /// Only the engine can answer it, at least until then.
    Refused(Instant),
}

/// How long a statement may run.
#[derive(Debug)]
struct Budget {
    checks: Cell<u32>,
    deadline: Cell<Instant>,
}

impl Budget {
    fn renew(&self, now: Instant, factor: u32) {
        self.checks.set(MAX_CHECKS * factor);
        self.deadline.set(now + TIME_LIMIT * factor);
    }
}

impl Reader {
    /// Opens a connection to a database.
    pub(super) fn open(sqlite: &'static Sqlite, pages: &Arc<DatabasePages>) -> Option<Self> {
        let budget = Box::new(Budget {
            checks: Cell::new(MAX_CHECKS),
            deadline: Cell::new(Instant::now() + SHORT_REFUSAL),
        });
        let view = DatabaseView::new(Arc::clone(pages), MAX_PAGES);
        let connection = Connection::open(sqlite, view, authorize)?;
        let arg = (&raw const *budget).cast_mut().cast();
        // SAFETY: an open connection. The budget lives as long as it does.
        unsafe {
            (sqlite.limit)(connection.db(), LIMIT_LENGTH, MAX_VALUE_BYTES);
            (sqlite.limit)(connection.db(), LIMIT_PATTERN_LENGTH, MAX_PATTERN_BYTES);
            (sqlite.progress_handler)(connection.db(), INSTRUCTIONS, Some(is_over), arg);
        }
        Some(Self {
            budget,
            texts: HashMap::new(),
            connection,
        })
    }

    /// The number of parameters of a query that [`answer`](Self::answer) may answer.
    pub(super) fn parameters(&mut self, sql: &[u8]) -> Option<u64> {
        let statement = self.statement(sql, Instant::now())?;
        // SAFETY: a statement of this connection.
        let count = unsafe { (self.sqlite().bind_parameter_count)(statement) };
        u64::try_from(count).ok()
    }

    const fn sqlite(&self) -> &'static Sqlite {
        self.connection.sqlite()
    }

    /// Answers a query with the same message as the engine. Returns `None` if the engine must do
    /// it: the query is no simple one, fails, takes long, or has a long result.
    pub(super) fn answer(&mut self, sql: &[u8], params: ParamsRef<'_>) -> Option<Vec<u8>> {
        let started = Instant::now();
        let statement = self.statement(sql, started)?;
        self.budget.renew(Instant::now(), 1);
        let answer = if self.connection.bind(statement, params) {
            // SAFETY: a statement of this connection, which only this thread uses.
            unsafe { rows::encode(self.sqlite(), statement) }
        } else {
            Err(Unanswered::Now)
        };
        // SAFETY: as above. Then SQLite has no pointers to the parameters any more.
        unsafe {
            (self.sqlite().reset)(statement);
            (self.sqlite().clear_bindings)(statement);
        }
        self.connection.limit_cache();
        if answer.as_ref().is_err_and(|why| *why == Unanswered::Ever) {
            let late = self.budget.checks.get() > 0 && Instant::now() > self.budget.deadline.get();
            self.refuse(sql, started + if late { SHORT_REFUSAL } else { REFUSAL });
        }
        answer.ok()
    }

    /// The statement of a text, prepared before or now.
    fn statement(&mut self, sql: &[u8], now: Instant) -> Option<*mut Stmt> {
        match self.texts.get(sql) {
            Some(KnownText::Prepared(statement)) => return Some(*statement),
            Some(KnownText::Refused(until)) if now < *until => return None,
            _ => {}
        }
        self.budget.renew(now, PREPARE_FACTOR);
        let prepared = if sql.len() <= MAX_TEXT_BYTES && is_query(sql) {
            self.prepare(sql)
        } else {
            None
        };
        match prepared {
            Some(statement) => self.remember(sql, KnownText::Prepared(statement)),
            None => self.refuse(sql, now + REFUSAL),
        }
        prepared
    }

    fn prepare(&self, sql: &[u8]) -> Option<*mut Stmt> {
        let (statement, read) = self.connection.prepare(sql).ok()?;
        let rest = sql.get(read..)?;
        // SAFETY: a new statement or null, which both functions accept.
        unsafe {
            if rest.trim_ascii().is_empty() && (self.sqlite().stmt_readonly)(statement) != 0 {
                return Some(statement).filter(|statement| !statement.is_null());
            }
            (self.sqlite().finalize)(statement);
        }
        None
    }

    fn refuse(&mut self, sql: &[u8], until: Instant) {
        self.remember(sql, KnownText::Refused(until));
    }

    fn remember(&mut self, sql: &[u8], known: KnownText) {
        if self.texts.len() >= MAX_TEXTS {
            self.forget();
        }
        if let Some(KnownText::Prepared(statement)) = self.texts.insert(sql.into(), known) {
            // SAFETY: prepared once, and removed from the map.
            unsafe { (self.sqlite().finalize)(statement) };
        }
    }

    fn forget(&mut self) {
        let sqlite = self.sqlite();
        for (_, known) in self.texts.drain() {
            if let KnownText::Prepared(statement) = known {
                // SAFETY: prepared once, and removed from the map.
                unsafe { (sqlite.finalize)(statement) };
            }
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.forget();
    }
}

/// Returns 1 if the running statement must end.
unsafe extern "C" fn is_over(budget: *mut c_void) -> c_int {
    // SAFETY: the budget of the connection, whose thread this is.
    let budget = unsafe { &*budget.cast::<Budget>() };
    let checks = budget.checks.get().saturating_sub(1);
    budget.checks.set(checks);
    c_int::from(checks == 0 || Instant::now() > budget.deadline.get())
}
