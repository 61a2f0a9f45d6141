//! Writes the results of statements as JSON, and sends those of a cursor as they come.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;
use std::{fmt, mem};

use dqlite_proto::ValueRef;
use dqlite_proto::session_state::Counters;

use crate::baton::{Baton, Contents};
use crate::caller::{CallResult, Caller};
use crate::control::Control;
use crate::error::Refusal;
use crate::json::{self, Column, Counts};
use crate::limits::{MAX_RESPONSE_BYTES, REQUEST_TIMEOUT};
use crate::outlet::Outlet;
use crate::reply::{Budget, Share};

/// The number of bytes that a cursor holds back. If its batch is over by then, its baton is exact.
const PART_BYTES: usize = 64 << 10;
const TOO_LARGE: &str = "the response would exceed 64 MiB; select less, or use a cursor";
const TOO_LATE: &str = "the request has taken more than 60 s";

/// The response to one HTTP request. A session gives it the rows of each statement.
pub struct Output {
    pub(crate) bytes: Vec<u8>,
    /// When the statements of the request must have ended.
    pub(crate) deadline: Instant,
    /// The size of what the response will have besides `bytes`.
    pub(crate) pending_bytes: usize,
    share: Share,
    /// `None` only while a part is sent.
    outlet: Option<Outlet>,
    cursor: Option<Cursor>,
    statement: Current,
    /// Why the output has refused a row.
    stopped: Option<&'static str>,
}

/// The output takes no more rows. The statement must fail without a commit.
#[derive(Clone, Copy, Debug)]
pub struct Stopped;

struct Cursor {
    /// `None` if the request has no session. Its errors are then sent together.
    control: Option<Arc<Control>>,
    /// What the baton must say if it leaves before the batch is over.
    forecast: (Option<Contents>, Counters),
    head: Head,
    /// Full parts that come before `bytes`, and were not sent yet.
    parts: VecDeque<Vec<u8>>,
}

/// The first line of a cursor.
#[derive(Clone)]
pub(crate) enum Head {
    Unsent,
    Sent(Option<Baton>),
}

/// What the client gets of a statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    Nothing,
    Columns,
    Rows,
}

/// The statement that is running.
struct Current {
    step: usize,
    wanted: Wanted,
    /// Where its unsent output begins: in the first of the parts, or else in `bytes`.
    start: usize,
    /// The size of its output in the parts.
    bytes_in_parts: usize,
    has_columns: bool,
    rows: u64,
    started: Instant,
}

impl Output {
    /// Forgets the unsent rows of the running statement. Call this before each attempt of it.
    pub fn discard_rows(&mut self) {
        if let Some(cursor) = &mut self.cursor
            && self.statement.bytes_in_parts > 0
        {
            let first = cursor.parts.pop_front();
            self.bytes = first.expect("the statement has filled a part");
            cursor.parts.clear();
        }
        self.bytes.truncate(self.statement.start);

        let statement = &mut self.statement;
        (statement.bytes_in_parts, statement.rows) = (0, 0);
        statement.has_columns = false;
    }

    /// Takes the name and the declared type of each column, before the first row.
    pub fn add_columns<'c>(
        &mut self,
        columns: impl Iterator<Item = (&'c str, Option<&'c str>)> + Clone,
    ) -> Result<(), Stopped> {
        if self.statement.wanted == Wanted::Nothing {
            return Ok(());
        }

        let columns = columns.map(Column::from);
        self.reserve(json::size_of_long_columns(columns.clone()))?;
        self.put_columns(columns);
        Ok(())
    }

    /// Takes a row. The client sees it only after [`Self::send_rows`], or after the statement.
    pub fn add_row<'v>(&mut self, row: impl Iterator<Item = ValueRef<'v>>) -> Result<(), Stopped> {
        if self.statement.wanted != Wanted::Rows {
            return Ok(());
        }
        self.close_full_part();

        let is_entry = self.cursor.is_some();
        json::begin_row(&mut self.bytes, is_entry);
        for value in row {
            // A text of control characters grows sixfold.
            self.reserve(json::size_of_long_value(value))?;
            json::value(&mut self.bytes, value);
        }
        json::end_row(&mut self.bytes, is_entry);

        self.statement.rows += 1;
        self.reserve(0)
    }

    /// The size of the rows of the running statement that were not sent.
    pub fn unsent_bytes(&self) -> usize {
        self.statement.bytes_in_parts + self.bytes.len() - self.statement.start_in_bytes()
    }

    /// Returns true if [`Self::send_rows`] would send something.
    pub fn has_full_part(&self) -> bool {
        let is_full = |cursor: &Cursor| self.bytes.len() >= PART_BYTES || !cursor.parts.is_empty();
        self.cursor.as_ref().is_some_and(is_full)
    }

    /// Sends the full parts of a cursor, and waits for its reader.
    pub fn send_rows(&mut self) -> Result<(), Stopped> {
        let sent = self.send_parts();
        sent.map_err(|why| self.stop(why))
    }

    pub(crate) fn new(budget: &Budget, caller: Box<dyn Caller>) -> Self {
        let now = Instant::now();
        Self {
            bytes: Vec::with_capacity(1024),
            deadline: now + REQUEST_TIMEOUT,
            pending_bytes: 0,
            share: budget.share(),
            outlet: Some(Outlet::Unused(caller)),
            cursor: None,
            statement: Current::new(0, Wanted::Nothing, 0, now),
            stopped: None,
        }
    }

    pub(crate) fn become_cursor(
        &mut self,
        control: Option<Arc<Control>>,
        forecast: (Option<Contents>, Counters),
    ) {
        self.cursor = Some(Cursor {
            control,
            forecast,
            head: Head::Unsent,
            parts: VecDeque::new(),
        });
    }

    pub(crate) fn head(&self) -> Head {
        self.cursor
            .as_ref()
            .map_or(Head::Unsent, |it| it.head.clone())
    }

    /// Fails if the request must not go on.
    pub(crate) fn check_limits(&mut self) -> Result<(), &'static str> {
        self.check_limits_at(Instant::now())
    }

    /// The same, without a look at the clock. The statement has only just begun.
    pub(crate) fn check_limits_of_statement(&mut self) -> Result<(), &'static str> {
        self.check_limits_at(self.statement.started)
    }

    /// Fails if the response has no room for this many more bytes.
    pub(crate) fn check_room(&mut self, more: usize) -> Result<(), &'static str> {
        let size = self.bytes.len() + self.pending_bytes + more;
        if size > MAX_RESPONSE_BYTES {
            Err(TOO_LARGE)
        } else if !self.share.grow_to(size) {
            Err("the node holds too many large responses; try again, or use a cursor")
        } else {
            Ok(())
        }
    }

    /// Returns why the output has made the last statement fail, if it has.
    pub(crate) fn cause_of_failure(&self) -> Option<&'static str> {
        let is_late = Instant::now() >= self.deadline;
        self.stopped.or(is_late.then_some(TOO_LATE))
    }

    pub(crate) fn begin_statement(&mut self, step: usize, wanted: Wanted) {
        self.statement = Current::new(step, wanted, self.bytes.len(), Instant::now());
    }

    pub(crate) fn end_statement(&mut self, counts: Counts) {
        if !self.statement.has_columns {
            self.put_columns([].into_iter());
        }
        let Current { rows, started, .. } = self.statement;
        match self.cursor {
            Some(_) => json::step_end(&mut self.bytes, counts),
            None => json::end_result(&mut self.bytes, counts, rows, started.elapsed()),
        }
    }

    /// Returns true if a write has filled parts before its commit.
    pub(crate) fn has_held_parts(&self) -> bool {
        self.cursor.as_ref().is_some_and(|it| !it.parts.is_empty())
    }

    /// Puts the first line of a cursor before its entries.
    pub(crate) fn prepend_head(&mut self, baton: Option<&Baton>) {
        self.bytes = with_head(baton, &self.bytes);
    }

    /// Sends the entries of a cursor, once there are enough of them.
    pub(crate) fn send_parts(&mut self) -> Result<(), &'static str> {
        self.close_full_part();
        let Some(Cursor {
            control: Some(control),
            forecast: (contents, counters),
            head,
            parts,
        }) = &mut self.cursor
        else {
            return Ok(());
        };
        if parts.is_empty() {
            return Ok(());
        }

        // The first part never waits, so a head that counts as sent has left.
        if matches!(head, Head::Unsent) {
            let baton = Baton::new(*contents, *counters);
            parts[0] = with_head(baton.as_ref(), &parts[0]);
            *head = Head::Sent(baton);
        }

        // Rows that are on their way can no longer be discarded.
        (self.statement.start, self.statement.bytes_in_parts) = (0, 0);

        let (waiting_since, mut sent) = (Instant::now(), Ok(()));
        while sent.is_ok() && !parts.is_empty() {
            let outlet = self.outlet.take().expect("no other part is being sent");
            let (outlet, result) =
                outlet.send(control, || parts.pop_front().unwrap_or_default().into());
            (self.outlet, sent) = (Some(outlet), result);
        }
        self.deadline += waiting_since.elapsed();
        control.set_deadline(self.deadline);
        sent
    }

    /// Sends the rest of a long cursor. Returns any other answer, with its connection.
    pub(crate) fn finish(mut self) -> Option<(CallResult, Box<dyn Caller>)> {
        // A reader that has stalled may still come back, and must then find no gap.
        if let Some(cursor) = self.cursor.as_mut().filter(|it| !it.parts.is_empty()) {
            cursor.parts.push_back(mem::take(&mut self.bytes));
            self.bytes = cursor.parts.make_contiguous().concat();
        }
        self.outlet?.finish(Ok(self.share.attach(self.bytes)))
    }

    /// Drops the results. Nothing may have been sent.
    pub(crate) fn refuse(self, refusal: Refusal) -> Option<(CallResult, Box<dyn Caller>)> {
        self.outlet?.finish(Err(refusal))
    }

    fn check_limits_at(&mut self, now: Instant) -> Result<(), &'static str> {
        if now >= self.deadline {
            return Err(TOO_LATE);
        }
        self.check_room(0)
    }

    fn reserve(&mut self, more: usize) -> Result<(), Stopped> {
        let checked = self.check_room(more);
        checked.map_err(|why| self.stop(why))
    }

    const fn stop(&mut self, why: &'static str) -> Stopped {
        self.stopped = Some(why);
        Stopped
    }

    fn put_columns<'c>(&mut self, columns: impl Iterator<Item = Column<'c>>) {
        self.statement.has_columns = true;
        match self.cursor {
            Some(_) => json::step_begin(&mut self.bytes, self.statement.step, columns),
            None => json::begin_result(&mut self.bytes, columns),
        }
    }

    /// The limit of a response applies to each part. A write holds its parts until its commit, and
    /// the session limits their sum.
    fn close_full_part(&mut self) {
        if let Some(cursor) = &mut self.cursor
            && cursor.control.is_some()
            && self.bytes.len() >= PART_BYTES
        {
            self.statement.bytes_in_parts += self.bytes.len() - self.statement.start_in_bytes();
            cursor.parts.push_back(mem::take(&mut self.bytes));
        }
    }
}

impl Current {
    const fn new(step: usize, wanted: Wanted, start: usize, started: Instant) -> Self {
        Self {
            step,
            wanted,
            start,
            bytes_in_parts: 0,
            has_columns: false,
            rows: 0,
            started,
        }
    }

    const fn start_in_bytes(&self) -> usize {
        if self.bytes_in_parts > 0 {
            0
        } else {
            self.start
        }
    }
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Output").finish_non_exhaustive()
    }
}

fn with_head(baton: Option<&Baton>, entries: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    json::cursor_head(&mut bytes, baton);
    bytes.extend_from_slice(entries);
    bytes
}
