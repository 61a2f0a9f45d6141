//! Pipelined execution of one statement with many parameter sets. Rust's `execute_many`, Python's
//! `executemany` and the import of the CLI drive this state machine. No I/O.
//!
//! ```text
//! PREPARE ─► id    EXEC 0 ─ EXEC 1 ─ .. ─ EXEC k      a limited number without a reply
//!                     └─ replies arrive in order; after an error nothing more is sent, and the
//!                        outstanding replies are read
//! ```
//!
//! An error does not stop the requests that were already sent. Therefore the executions run in a
//! transaction, which the caller rolls back after an error.

mod exchange;
mod multi_row_insert;

use std::collections::{BTreeMap, VecDeque};

use dqlite_proto::outcome::{self, RequestContext, SessionAfter};
use dqlite_proto::transaction_status::{PROBE, proves_open};
use dqlite_proto::{
    Event, Failure, Params, ParamsRef, Request, Response, Retry, Session, Ticket,
    TransactionStatus, Violation,
};

use crate::statement::parse::Statement;
use multi_row_insert::MultiRowInsert;

pub(crate) use exchange::ExecuteMany;

/// The maximum number of outstanding executions. New executions are sent when half of these are
/// answered, so that several share a packet.
const MAX_OUTSTANDING: usize = 512;
/// No more rows are added to a group whose values have this size, which then dominates the cost.
const MAX_GROUP_BYTES: usize = 256 << 10;

/// The total result of many executions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BatchResult {
    /// The number of parameter sets.
    pub executions: u64,
    /// The number of inserted, changed or deleted rows.
    pub rows_affected: u64,
}

/// Whether the sets of a plain INSERT are sent in *groups*, each as one INSERT of many rows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Grouping {
    /// Each set is a statement of its own, at whose end SQLite checks the foreign keys.
    #[default]
    Never,
    /// One full group is outstanding at a time. If the server refuses a group, the rows are sent
    /// again one by one, to find the row that has failed.
    Exact,
    /// Groups of any size are sent ahead. A failure names the first row of its group.
    Bulk,
}

/// A failure that ends the executions.
#[derive(Debug)]
pub struct Refusal {
    /// The index of the failed set; `None` if the statement could not be prepared.
    pub index: Option<usize>,
    /// The failure that the server has reported.
    pub failure: Failure,
}

/// An outstanding request.
#[derive(Clone, Copy)]
enum Due {
    Prepare {
        rows: usize,
    },
    /// The [`PROBE`] in front of the rows of a refused group. If the refusal has ended the
    /// transaction, the probe begins a new one, so that these rows cannot commit on their own.
    Probe,
    Execution {
        first: usize,
        rows: usize,
    },
}

/// A group whose rows are sent again one by one.
struct RefusedGroup {
    refusal: Refusal,
    /// The index after the last row.
    end: usize,
    /// True if the node has rolled the transaction back. A row may then fail for a new reason, only
    /// because the earlier changes are gone.
    has_aborted: bool,
    has_probe: bool,
}

/// The executions of one statement.
///
/// After [`start`](Self::start) and after each [`event`](Self::event), the driver checks
/// [`has_room`](Self::has_room). It then calls [`push`](Self::push) as long as
/// [`needs_set`](Self::needs_set) is true, and [`queue`](Self::queue), until `queue` returns false.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
#[derive(Default)]
pub struct Executions {
    is_query: bool,
    grouping: Grouping,
    insert: Option<MultiRowInsert>,
    /// The ids of the prepared statements, by their number of rows.
    prepared: BTreeMap<usize, u32>,
    /// The sets that are not sent yet, and the size of their values.
    waiting: VecDeque<Params>,
    waiting_bytes: usize,
    /// The number of sets that were sent.
    sent: usize,
    due: VecDeque<(Ticket, Due)>,
    /// The sets of the last group, and their values as one tuple.
    group: Vec<Params>,
    group_values: Params,
    refused: Option<RefusedGroup>,
    has_all_sets: bool,
    is_stopped: bool,
    /// True if the server has executed sets after an error was known.
    pub later_sets_ran: bool,
    /// The sum of the replies without rows so far.
    pub result: BatchResult,
}

impl Executions {
    /// Begins with a statement that has `width` parameters. Queues a PREPARE, unless `id` is known.
    pub fn start(
        session: &mut Session,
        statement: &Statement<'_>,
        width: usize,
        id: Option<u32>,
        grouping: Grouping,
    ) -> Result<Self, Violation> {
        let mut new = Self {
            is_query: statement.is_query(),
            grouping,
            ..Self::default()
        };
        if grouping != Grouping::Never {
            new.insert = MultiRowInsert::of(&statement.sql, width, session.class());
        }
        match id {
            Some(id) => new.prepared = [(1, id)].into(),
            None => new.prepare(session, &statement.sql, 1)?,
        }
        Ok(new)
    }

    /// Returns true if more executions should be queued now.
    pub fn has_room(&self) -> bool {
        self.may_send() && self.due.len() <= MAX_OUTSTANDING / 2
    }

    /// Returns true if the next execution needs another set.
    #[inline]
    pub fn needs_set(&self) -> bool {
        let is_full =
            self.waiting.len() >= self.max_rows() || self.waiting_bytes >= MAX_GROUP_BYTES;
        !(is_full || self.has_all_sets || self.is_stopped)
    }

    /// Adds the next set; `None` after the last set.
    #[inline]
    pub fn push(&mut self, set: Option<Params>) {
        self.has_all_sets = set.is_none();
        if let Some(set) = set {
            self.waiting_bytes += set.values_size();
            self.waiting.push_back(set);
        }
    }

    /// Queues the next request. Returns false if nothing more can be sent for now. An error belongs
    /// to the set at the index [`sent`](Self::sent).
    pub fn queue(&mut self, session: &mut Session) -> Result<bool, Violation> {
        let rows = self.next_rows();
        let must_be_alone = rows > 1 && self.grouping == Grouping::Exact;
        if rows == 0 || !self.may_send() || (must_be_alone && !self.due.is_empty()) {
            return Ok(false);
        }
        let queued = match (self.prepared.get(&rows), &self.insert) {
            (Some(id), _) => self.execute(session, *id, rows),
            (None, Some(insert)) => self.prepare(session, &insert.sql(rows), rows),
            (None, None) => return Ok(false),
        };
        match queued {
            Err(Violation::WindowFull) => Ok(false),
            queued => queued.map(|()| self.may_send()),
        }
    }

    /// Handles the reply to the first of the [`tickets`](Self::tickets). `status` has come with the
    /// server's last failure. The caller takes the rows of a RETURNING clause from the event.
    pub fn event(
        &mut self,
        event: &Event,
        call: RequestContext,
        status: Option<TransactionStatus>,
    ) -> Option<Refusal> {
        let response = match event {
            Event::Rows { done: false, .. } => return None,
            Event::Rows { .. } => Ok(&Response::Empty),
            Event::Reply { response, .. } => Ok(response),
            Event::Failed { failure, .. } => Err(failure),
        };
        let (_, due) = self.due.pop_front()?;
        let refusal = match response {
            Ok(response) => self.succeeded(due, response),
            Err(failure) => self.failed(due, failure, call, status),
        };
        self.is_stopped |= refusal.is_some();
        refusal
    }

    /// Sends nothing more. The outstanding replies must still be read.
    pub const fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Returns true if nothing is left to send or to read.
    pub fn is_over(&self) -> bool {
        self.due.is_empty() && (self.is_stopped || (self.has_all_sets && self.waiting.is_empty()))
    }

    /// The number of sets that were pushed.
    pub fn pushed(&self) -> usize {
        self.sent + self.waiting.len()
    }

    /// The number of sets that were sent.
    pub const fn sent(&self) -> usize {
        self.sent
    }

    /// The index of the first set that was sent and is not answered.
    pub fn first_outstanding(&self) -> Option<usize> {
        self.due.iter().find_map(|(_, due)| match due {
            Due::Execution { first, .. } => Some(*first),
            _ => None,
        })
    }

    /// The outstanding requests, the oldest first.
    pub fn tickets(&self) -> impl DoubleEndedIterator<Item = Ticket> {
        self.due.iter().map(|(ticket, _)| *ticket)
    }

    /// The ids to cache or finalize at the end. The first id belongs to the caller's statement.
    pub fn prepared(&self) -> impl Iterator<Item = u32> {
        self.prepared.values().copied()
    }

    fn may_send(&self) -> bool {
        let must_wait = self.due.back().is_some_and(|(_, last)| match last {
            Due::Execution { rows: 1, .. } => self.refused.is_some(),
            Due::Execution { .. } => self.grouping == Grouping::Exact,
            Due::Prepare { .. } | Due::Probe => true,
        });
        !must_wait && !self.is_stopped && self.due.len() < MAX_OUTSTANDING
    }

    fn max_rows(&self) -> usize {
        self.insert.as_ref().map_or(1, |insert| insert.max_rows)
    }

    /// The number of waiting sets that the next execution takes.
    fn next_rows(&self) -> usize {
        let rows = self.waiting.len().min(self.max_rows());
        let is_small = self.waiting_bytes <= MAX_GROUP_BYTES;
        match self.grouping {
            _ if rows <= 1 || (rows == self.max_rows() && is_small) => rows,
            Grouping::Bulk if self.has_all_sets => rows,
            // Each size needs a prepared statement, so only powers of two are used. The last row
            // stays out, because it alone may fill a request.
            Grouping::Bulk => 1 << (rows - 1).ilog2(),
            Grouping::Exact | Grouping::Never => 1,
        }
    }

    fn prepare(&mut self, session: &mut Session, sql: &str, rows: usize) -> Result<(), Violation> {
        let ticket = session.queue(&Request::Prepare { sql })?;
        self.due.push_back((ticket, Due::Prepare { rows }));
        Ok(())
    }

    fn execute(
        &mut self,
        session: &mut Session,
        statement: u32,
        rows: usize,
    ) -> Result<(), Violation> {
        if let Some(refused) = self.refused.as_mut().filter(|group| !group.has_probe) {
            let (sql, params) = (PROBE, ParamsRef::NONE);
            let ticket = session.queue(&Request::ExecSql { sql, params })?;
            self.due.push_back((ticket, Due::Probe));
            refused.has_probe = true;
        }

        let values = if rows == 1 {
            &self.waiting[0]
        } else {
            self.group_values.clear();
            for set in self.waiting.range(..rows) {
                self.group_values.extend(set);
            }
            &self.group_values
        };

        let (params, first) = (values.as_ref(), self.sent);
        let ticket = session.queue_in_transaction(&if self.is_query {
            Request::Query { statement, params }
        } else {
            Request::Exec { statement, params }
        })?;
        self.due.push_back((ticket, Due::Execution { first, rows }));

        self.sent += rows;
        self.waiting_bytes -= values.values_size();
        self.group.clear();
        self.group.extend(self.waiting.drain(..rows));
        Ok(())
    }

    fn succeeded(&mut self, due: Due, response: &Response) -> Option<Refusal> {
        if let (Due::Prepare { rows }, Response::Stmt { id, .. }) = (due, response) {
            self.prepared.insert(rows, *id);
        }
        let Due::Execution { first, rows } = due else {
            return None;
        };
        self.later_sets_ran |= self.is_stopped;
        if let Response::Result { rows_affected, .. } = response {
            self.result.executions += rows as u64;
            self.result.rows_affected += rows_affected;
        }
        // If the server accepts each row of a refused group, the failure of the group counts.
        let refused = self.refused.take_if(|group| group.end == first + rows);
        refused.map(|group| group.refusal)
    }

    fn failed(
        &mut self,
        due: Due,
        failure: &Failure,
        call: RequestContext,
        status: Option<TransactionStatus>,
    ) -> Option<Refusal> {
        let verdict = outcome::of_failure(failure, call);
        let goes_on = verdict.after == SessionAfter::Ok;
        let refusal = |index| Refusal {
            index,
            failure: failure.clone(),
        };

        let (first, rows) = match due {
            // This server accepts fewer values in one statement.
            Due::Prepare { rows: 2.. } if goes_on => {
                self.insert = None;
                return None;
            }
            Due::Prepare { .. } => return Some(refusal(None)),
            Due::Probe if proves_open(&failure.message) => return None,
            Due::Probe => return self.refused.take().map(|group| group.refusal),
            Due::Execution { first, rows } => (first, rows),
        };

        let blames_a_row = goes_on && verdict.retry == Retry::No;
        if rows == 1 || self.grouping != Grouping::Exact || !blames_a_row {
            return Some(match self.refused.take() {
                Some(group) if group.has_aborted && group.refusal.failure != *failure => {
                    group.refusal
                }
                _ => refusal(Some(first)),
            });
        }

        self.refused = Some(RefusedGroup {
            refusal: refusal(Some(first)),
            end: first + rows,
            has_aborted: status == Some(TransactionStatus::Aborted),
            has_probe: false,
        });

        // The sets of the group are sent again one by one, to find the set that fails.
        (self.insert, self.sent) = (None, first);
        self.waiting_bytes += self.group_values.values_size();
        self.waiting = self.group.drain(..).chain(self.waiting.drain(..)).collect();
        None
    }
}
