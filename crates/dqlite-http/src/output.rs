//! Collects the results of statements, and sends those of a cursor as they come.

use std::mem;
use std::time::Duration;

use dqlite_proto::{Bytes, RowsFrame};
use tokio::time::{Instant, timeout};

use crate::baton::{Baton, Contents};
use crate::json::{self, Column, Counts};
use crate::limits::{IDLE_TRANSACTION_TIMEOUT, MAX_RESPONSE_BYTES, REQUEST_TIMEOUT};
use crate::reply::{Budget, Part, PartSender, Share};

/// The number of bytes that a cursor holds back. If its batch is over by then, its baton is exact.
const PART_BYTES: usize = 64 << 10;
pub(crate) const TOO_LARGE: &str = "the response would exceed 64 MiB; select less, or use a cursor";
pub(crate) const TOO_LATE: &str = "the request has taken more than 60 s";

pub(crate) struct Output {
    pub(crate) bytes: Vec<u8>,
    /// When the statements of the request must have ended.
    pub(crate) deadline: Instant,
    /// The size of what the response will have besides `bytes`.
    pub(crate) pending_bytes: usize,
    share: Share,
    cursor: Option<Cursor>,
    statement: Current,
}

struct Cursor {
    sender: PartSender,
    /// What the baton must say if it leaves before the batch is over.
    forecast: Option<Contents>,
    head: Head,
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
    has_columns: bool,
    rows: u64,
    started: Instant,
}

impl Output {
    pub(crate) fn new(budget: &Budget) -> Self {
        Self {
            bytes: Vec::with_capacity(1024),
            deadline: Instant::now() + REQUEST_TIMEOUT,
            pending_bytes: 0,
            share: budget.share(),
            cursor: None,
            statement: Current::new(0, Wanted::Nothing),
        }
    }

    pub(crate) fn of_cursor(
        budget: &Budget,
        sender: PartSender,
        forecast: Option<Contents>,
    ) -> Self {
        let cursor = Some(Cursor {
            sender,
            forecast,
            head: Head::Unsent,
        });
        Self {
            cursor,
            ..Self::new(budget)
        }
    }

    pub(crate) fn head(&self) -> Head {
        self.cursor
            .as_ref()
            .map_or(Head::Unsent, |it| it.head.clone())
    }

    /// Fails if the request must not go on.
    pub(crate) fn check_limits(&mut self) -> Result<(), &'static str> {
        self.check_room(0)
    }

    /// Fails if the request must not go on with this many more bytes.
    pub(crate) fn check_room(&mut self, more: usize) -> Result<(), &'static str> {
        let size = self.bytes.len() + self.pending_bytes + more;
        if Instant::now() >= self.deadline {
            Err(TOO_LATE)
        } else if size > MAX_RESPONSE_BYTES {
            Err(TOO_LARGE)
        } else if !self.share.grow_to(size) {
            Err("the node holds too many large responses; try again, or use a cursor")
        } else {
            Ok(())
        }
    }

    pub(crate) fn begin_statement(&mut self, step: usize, wanted: Wanted) {
        self.statement = Current::new(step, wanted);
    }

    /// Returns true once the statement has added something, so that it cannot run again.
    pub(crate) const fn has_columns(&self) -> bool {
        self.statement.has_columns
    }

    pub(crate) fn add_columns(&mut self, columns: &[Column]) -> Result<(), &'static str> {
        if self.lacks_columns() {
            self.check_room(json::size_of_columns(columns))?;
            self.put_columns(columns);
        }
        Ok(())
    }

    fn lacks_columns(&self) -> bool {
        self.statement.wanted != Wanted::Nothing && !self.has_columns()
    }

    fn put_columns(&mut self, columns: &[Column]) {
        self.statement.has_columns = true;
        match self.cursor {
            Some(_) => json::step_begin(&mut self.bytes, self.statement.step, columns),
            None => json::begin_result(&mut self.bytes, columns),
        }
    }

    pub(crate) async fn add_rows(&mut self, frame: &RowsFrame) -> Result<(), &'static str> {
        if self.statement.wanted != Wanted::Rows {
            return Ok(());
        }

        let (mut rows, mut values) = (frame.rows(), Vec::new());
        while rows.next_into(&mut values).map_err(|error| error.what)? {
            // A text of control characters grows sixfold.
            let size = json::size_of_long_values(&values);
            if size > 0 {
                self.check_room(size)?;
            }

            self.statement.rows += 1;
            if self.cursor.is_some() {
                json::step_row(&mut self.bytes, &values);
            } else {
                json::separate(&mut self.bytes);
                json::row(&mut self.bytes, &values);
            }
        }

        self.check_limits()?;
        self.send_part().await
    }

    pub(crate) fn end_statement(&mut self, counts: Counts) {
        if self.lacks_columns() {
            self.put_columns(&[]);
        }
        let Current { rows, started, .. } = self.statement;
        match self.cursor {
            Some(_) => json::step_end(&mut self.bytes, counts),
            None => json::end_result(&mut self.bytes, counts, rows, started.elapsed()),
        }
    }

    /// What was not sent yet.
    pub(crate) fn into_bytes(self) -> Bytes {
        self.share.attach(self.bytes)
    }

    /// Puts the first line of a cursor before its entries.
    pub(crate) fn prepend_head(&mut self, baton: Option<&Baton>) {
        let entries = mem::take(&mut self.bytes);
        json::cursor_head(&mut self.bytes, baton);
        self.bytes.extend(entries);
    }

    /// Sends the entries of a cursor, once there are enough of them.
    pub(crate) async fn send_part(&mut self) -> Result<(), &'static str> {
        let Some(cursor) = self
            .cursor
            .as_mut()
            .filter(|_| self.bytes.len() >= PART_BYTES)
        else {
            return Ok(());
        };
        let (sender, limit) = (cursor.sender.clone(), reader_timeout(cursor.forecast));

        // The first part finds the channel empty, so a head that counts as sent has left.
        if matches!(cursor.head, Head::Unsent) {
            let baton = cursor.forecast.map(Baton::new);
            cursor.head = Head::Sent(baton.clone());
            self.prepend_head(baton.as_ref());
        }

        let waiting_since = Instant::now();
        let Ok(Ok(place)) = timeout(limit, sender.reserve()).await else {
            return Err("the client has not read the cursor in time");
        };
        self.deadline += waiting_since.elapsed();
        place.send(Ok(Part {
            bytes: mem::take(&mut self.bytes).into(),
            is_last: false,
        }));
        Ok(())
    }
}

impl Current {
    fn new(step: usize, wanted: Wanted) -> Self {
        Self {
            step,
            wanted,
            has_columns: false,
            rows: 0,
            started: Instant::now(),
        }
    }
}

/// A reader that stalls in a transaction has abandoned it.
fn reader_timeout(forecast: Option<Contents>) -> Duration {
    if forecast.is_some_and(Contents::may_have_transaction) {
        IDLE_TRANSACTION_TIMEOUT
    } else {
        REQUEST_TIMEOUT
    }
}
