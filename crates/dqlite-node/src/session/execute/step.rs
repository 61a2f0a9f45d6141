//! Steps a statement to its end, and sends or hashes its rows.

use std::time::{Duration, Instant};

use dqlite_proto::sql;
use dqlite_proto::{Code, Failure, ParamsRef};
use dqlite_store::rusqlite::{Statement, StatementStatus};
use dqlite_store::{Charge, Inputs};

use super::{Executor, Output};
use crate::channel::Cancellation;
use crate::session::bind::bind;
use crate::session::drop_table;
use crate::session::failures::{self, failure};
use crate::session::history::{Basis, Digest, Observed, Reply, Run};
use crate::session::rows::{RowFormat, encode_rows};
use crate::session::verbs::Write;

/// The usual limit for [`Output::Held`] and [`Output::HeldJson`].
const MAX_HELD_BYTES: usize = 1 << 20;

/// The parameters of a statement, and the place for its rows.
pub(super) struct Call<'c, 'o> {
    pub(super) sql: &'c str,
    pub(super) write: Write,
    pub(super) params: ParamsRef<'c>,
    pub(super) output: Output<'o>,
    /// Has the rows that were not sent yet.
    pub(super) buffer: &'c mut Vec<u8>,
    /// Counts those rows for the memory of the session.
    charge: Charge,
    /// The limit for rows that are held back.
    pub(super) max_held_bytes: usize,
    /// True if a history will keep the digest of the rows that go to the client.
    pub(super) needs_digest: bool,
    /// True once the statement has needed a function of the client.
    pub(super) has_called: bool,
    /// Only an inspection of a concurrent transaction has one.
    pub(super) basis: Option<Basis>,
    /// The time of the last attempt, also of a failed one.
    time: Duration,
    /// The part of that time in which rows were sent. A second run sends none.
    pub(super) send_time: Duration,
}

impl<'c, 'o> Call<'c, 'o> {
    pub(super) const fn new(
        sql: &'c str,
        write: Write,
        params: ParamsRef<'c>,
        output: Output<'o>,
        buffer: &'c mut Vec<u8>,
    ) -> Self {
        Self {
            sql,
            write,
            params,
            output,
            buffer,
            charge: Charge::NONE,
            max_held_bytes: MAX_HELD_BYTES,
            needs_digest: false,
            has_called: false,
            basis: None,
            time: Duration::ZERO,
            send_time: Duration::ZERO,
        }
    }

    /// Describes the statement for the history.
    pub(super) fn run(&self, stepped: &Result<Observed, Failure>, inputs: Inputs) -> Run<'c> {
        Run {
            sql: self.sql,
            write: self.write,
            params: self.params,
            is_query: self.is_query(),
            inputs,
            rowids: None,
            basis: self.basis,
            instructions: stepped.as_ref().map_or(0, |it| it.instructions),
            time: self.time.saturating_sub(self.send_time),
        }
    }

    pub(super) const fn is_query(&self) -> bool {
        !matches!(self.output, Output::None | Output::Message(..))
    }
}

impl Executor<'_> {
    /// Binds the parameters, and steps the statement within its limits.
    pub(super) fn step(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Observed, Failure> {
        if !drop_table::needs_guard(self.connection, call.write, call.sql) {
            return self.bind_and_step(statement, call);
        }

        let step = || self.bind_and_step(statement, call);
        drop_table::guard(self.connection, &self.functions, self.http.is_used, step)
    }

    fn bind_and_step(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Observed, Failure> {
        // SQLite counts the instructions of all runs of a statement, in 32 bits that wrap.
        let before = statement.get_status(StatementStatus::VmStep);
        let may_write = !statement.readonly();

        let started = Instant::now();
        call.send_time = Duration::ZERO;
        let (stepped, has_called) = match bind(statement, call.params, call.is_query()) {
            Ok(()) => self.within_limits(may_write, || self.fetch_rows(statement, call)),
            Err(failure) => (Err(failure), false),
        };
        call.time = started.elapsed();

        // A cached statement would keep its copy of a large parameter. And the next run may bind
        // fewer values, whose places must then be NULL.
        statement.clear_bindings();
        call.has_called |= has_called;
        if call.write.counts_rows() {
            self.connection.change_counts().show_last();
        }

        let after = statement.get_status(StatementStatus::VmStep);
        Ok(Observed {
            rows: stepped?,
            instructions: after.wrapping_sub(before).cast_unsigned(),
        })
    }

    /// Steps a bound statement, and gives its rows to the output. Returns [`Observed::rows`].
    fn fetch_rows(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Option<Reply>, Failure> {
        // An earlier attempt of the same statement may have left rows.
        call.buffer.clear();

        let digest = match &mut call.output {
            Output::None => {
                self.discard_rows(statement, call.sql)?;
                None
            }
            Output::Message(message, max_bytes) => {
                let format = self.format(*max_bytes);
                let rows = encode_rows(statement, message, &mut call.charge, format, |_| Ok(()))?;
                self.counters.count_rows(rows);
                None
            }
            Output::Json(_) | Output::HeldJson(_) => self.write_json(statement, call)?,
            Output::Digest if self.http.is_used => self.write_json(statement, call)?,
            Output::Client | Output::Held | Output::Digest => self.send_rows(statement, call)?,
            Output::Trial(_) => unreachable!("a trial has its own runs"),
        };

        if statement.column_count() == 0 {
            return Ok(Some(Reply::Nothing));
        }

        let reply = digest.map(Digest::finish);
        if let Some(Reply::Rows { digest, .. }) = reply {
            self.last_digest.set(digest);
        }
        Ok(reply)
    }

    /// A statement that writes must run to its end, whatever it returns. The first row of any other
    /// statement is an error, as on an upstream server.
    fn discard_rows(&self, statement: &mut Statement<'_>, sql: &str) -> Result<(), Failure> {
        let may_write = !statement.readonly();
        let mut rows = statement.raw_query();
        while rows.next().map_err(failures::of_sqlite)?.is_some() {
            // Programs run `PRAGMA journal_mode = WAL` without asking for its row.
            if !may_write && !self.will_commit() && sql::pragma_substitute(sql).is_none() {
                return Err(failure(
                    Code::ERROR,
                    "rows yielded when none expected for EXEC request",
                ));
            }
        }
        Ok(())
    }

    /// Sends full messages at once, unless the client must not see them yet. The last message stays
    /// in the buffer. Returns the digest of all messages if a second run needs it.
    fn send_rows(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Option<Digest>, Failure> {
        let is_held = matches!(call.output, Output::Held);
        let is_second_run = matches!(call.output, Output::Digest);
        let needs_digest = call.needs_digest || is_held || is_second_run;
        let mut digest = needs_digest.then(|| Digest::new(self.digest_key.get()));
        let format = self.format(if is_held {
            call.max_held_bytes
        } else {
            usize::MAX
        });

        let rows = encode_rows(statement, call.buffer, &mut call.charge, format, |writer| {
            // Messages end at the same rows in both runs, so that the digests can be equal.
            writer.end_part();

            // A write of its own sends nothing before its commit. And a slow client would keep
            // the write lock from all others.
            if is_held || self.will_commit() {
                return Ok(());
            }

            writer.drain(|messages| {
                if let Some(digest) = &mut digest {
                    digest.add(messages);
                }
                if is_second_run {
                    return Ok(());
                }

                let started = Instant::now();
                let sent = self.channel.send(messages);
                call.send_time += started.elapsed();
                sent.map_err(|_| failures::cancelled(Cancellation::ClientGone))
            })
        })?;

        if !is_second_run {
            self.counters.count_rows(rows);
        }
        if let Some(digest) = &mut digest {
            digest.add(call.buffer);
        }
        if is_second_run {
            call.buffer.clear();
        }
        Ok(digest)
    }

    pub(super) fn format(&self, max_bytes: usize) -> RowFormat {
        RowFormat {
            max_bytes: max_bytes.min(self.format.max_bytes),
            ..self.format
        }
    }
}
