//! Limits what one statement may use: stack, memory, temporary files and time.
//!
//! SQLite's allocator and file system are not told which connection calls them. But each client has
//! its own thread, so the thread keeps the account, and knows its running statement. The node's own
//! statements, such as a ROLLBACK, are counted and never refused.
//!
//! This file has the running statement, its stack and its time. [`memory`] and `temporary_file`
//! keep the other two accounts. A refusal reaches SQLite only as a failed allocation or write, so
//! each also records a [`Violation`], which explains the statement's error afterwards.

#[cfg(target_os = "linux")]
mod buffered_file;
pub(crate) mod memory;
#[cfg(target_os = "linux")]
pub(crate) mod overflow_file;
#[cfg(target_os = "linux")]
pub(crate) mod temporary_file;

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::commit::write_lock::WriteLock;
use crate::host::{Host, Interrupt};
use crate::sync::lock;

/// An allocation fails if the statement uses more stack. SQLite allocates at each level of a view,
/// trigger, subquery or common table that it expands.
const MAX_STACK_BYTES: usize = 2 << 20;
/// The stack of a thread that runs statements. Some passes over an expanded statement allocate
/// nothing, and have larger frames. Only the used part of a stack takes memory.
pub const THREAD_STACK_BYTES: usize = 8 * MAX_STACK_BYTES;
/// SQLite checks for an interrupt only between rows, and seldom while it compiles. If a cancelled
/// statement still runs after this time, its next allocation fails.
const INTERRUPT_TIMEOUT: Duration = Duration::from_millis(50);

thread_local! {
    /// Unlike `RUNNING`, this has no destructor, so a signal handler may read it on any thread.
    static IS_RUNNING: Cell<bool> = const { Cell::new(false) };
    static RUNNING: RefCell<Option<Running>> = const { RefCell::new(None) };
    static DEADLINE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// What a statement was refused. SQLite's own error does not tell the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Violation {
    /// The statement is nested too deeply.
    Stack,
    /// The session has asked for this many bytes of memory in all.
    Memory(u64),
    /// The session has asked for this many bytes of temporary files in all.
    TemporaryFiles(u64),
    /// The disk has failed to write a temporary file, or to return its bytes.
    BadTemporaryFile,
    /// The statement was cancelled.
    Time,
    /// The authorizer has denied an action, for this reason.
    Forbidden(&'static str),
}

/// What the limits need to know of a connection.
pub(crate) struct Client {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) interrupt: Arc<dyn Interrupt>,
    /// `None` if the connection only reads.
    pub(crate) write_lock: Option<Arc<WriteLock>>,
    /// True while the running statement may write. A reader outlasts the leadership.
    pub(crate) is_writing: AtomicBool,
    /// The built-in functions that writes may not call.
    pub(crate) disabled_functions: Mutex<Vec<String>>,
}

struct Running {
    client: Arc<Client>,
    may_write: bool,
    stack_start: usize,
    cancelled_at: Cell<Option<Instant>>,
    violation: Cell<Option<Violation>>,
}

impl Client {
    /// Returns true if the leadership has ended in which the connection was opened.
    pub(crate) fn has_lost_leadership(&self) -> bool {
        self.write_lock.as_deref().is_some_and(WriteLock::is_closed)
    }

    #[inline]
    pub(crate) fn must_end(&self) -> bool {
        let cannot_commit = self.has_lost_leadership() && self.is_writing.load(Relaxed);
        cannot_commit || self.interrupt.is_requested() || is_past_deadline()
    }

    /// See [`Connection::limit`](crate::Connection::limit).
    pub(crate) fn limit<T, E>(
        self: &Arc<Self>,
        may_write: bool,
        work: impl FnOnce() -> Result<T, E>,
        explain: impl FnOnce(Violation, Option<E>) -> E,
    ) -> Result<T, E> {
        RUNNING.set(Some(Running {
            client: Arc::clone(self),
            may_write,
            stack_start: stack_position(),
            cancelled_at: Cell::new(None),
            violation: Cell::new(None),
        }));
        assert!(!IS_RUNNING.replace(true), "a thread runs two statements");

        // Rusqlite panics if SQLite lacks the memory for the value of a column.
        let result = catch_unwind(AssertUnwindSafe(work));
        IS_RUNNING.set(false);
        memory::end_loan();
        let violation = RUNNING.take().and_then(|running| running.violation.get());

        match (result, violation) {
            (Ok(Err(error)), Some(violation)) => Err(explain(violation, Some(error))),
            // SQLite does without some allocations, such as that of a larger hash table.
            (Ok(result), _) => result,
            // No limit explains this panic, so it is a fault of ours.
            (Err(panic), None | Some(Violation::Forbidden(_))) => resume_unwind(panic),
            (Err(_), Some(violation)) => Err(explain(violation, None)),
        }
    }
}

impl Running {
    fn check_stack_and_time(&self) -> Result<(), Violation> {
        if self.stack_start.abs_diff(stack_position()) > MAX_STACK_BYTES {
            return Err(Violation::Stack);
        }

        // After a failed allocation, SQLite may roll back the whole transaction.
        if self.client.must_end() && self.client.interrupt.allows_rollback() {
            // After a refusal the time begins again, so that SQLite can allocate to clean up.
            let cancelled_at = self.cancelled_at.take().unwrap_or_else(Instant::now);
            if cancelled_at.elapsed() >= INTERRUPT_TIMEOUT {
                return Err(Violation::Time);
            }
            self.cancelled_at.set(Some(cancelled_at));
        }
        Ok(())
    }
}

/// Interrupts the statements of `work` after the timeout.
pub(crate) fn with_timeout<T>(timeout: Duration, work: impl FnOnce() -> T) -> T {
    let outer = DEADLINE.replace(Some(Instant::now() + timeout));
    let result = work();
    DEADLINE.set(outer);
    result
}

/// Returns true within [`with_timeout`], after the timeout.
#[inline]
pub(crate) fn is_past_deadline() -> bool {
    let deadline = DEADLINE.get();
    deadline.is_some_and(|deadline| Instant::now() >= deadline)
}

/// Returns true if the running statement of this thread has exceeded a limit.
pub fn has_violation() -> bool {
    let violation = with_running(|it| it.violation.get()).flatten();
    !matches!(violation, None | Some(Violation::Forbidden(_)))
}

/// Keeps the reason for the error of the running statement. The first exceeded limit stays,
/// because later failures may only follow from it.
pub(crate) fn record(violation: Violation) {
    if !has_violation() {
        with_running(|it| it.violation.set(Some(violation)));
    }
}

/// Returns true if the running statement is cancelled.
pub(crate) fn must_end() -> bool {
    with_running(|it| it.client.must_end()).unwrap_or(false)
}

/// Returns true if the running statement may not call this built-in function.
pub(crate) fn is_disabled(function: &str) -> bool {
    let is_disabled = with_running(|running| {
        if !running.may_write {
            return false;
        }
        let disabled = lock(&running.client.disabled_functions);
        disabled.iter().any(|name| name == function)
    });
    is_disabled.unwrap_or(false)
}

/// The client of the running statement. This neither allocates nor takes a lock.
pub(crate) fn running_client() -> Option<Arc<Client>> {
    with_running(|it| Arc::clone(&it.client))
}

/// Looks at the running statement of this thread; `None` if there is none.
fn with_running<T>(read: impl FnOnce(&Running) -> T) -> Option<T> {
    // The flag comes first, because the first use of `RUNNING` on a thread may allocate.
    if !IS_RUNNING.get() {
        return None;
    }
    RUNNING.with_borrow(|running| running.as_ref().map(read))
}

fn stack_position() -> usize {
    let marker = 0_u8;
    (&raw const marker).addr()
}
