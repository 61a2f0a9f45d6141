//! Steps a statement to its end, and sends or hashes its rows.

use dqlite_proto::sql;
use dqlite_proto::{Code, Failure, ParamsRef};
use dqlite_store::Inputs;
use dqlite_store::rusqlite::{Statement, StatementStatus};

use super::{Executor, Output};
use crate::channel::Cancellation;
use crate::session::bind::bind;
use crate::session::failures::{self, failure};
use crate::session::history::{Digest, Observed, Reply, Run};
use crate::session::rows::{RowFormat, encode_rows};
use crate::session::vacuum;
use crate::session::verbs::Write;

/// The limit for [`Output::Held`].
const MAX_HELD_BYTES: usize = 1 << 20;

/// The parameters of a statement, and the place for its rows.
pub(super) struct Call<'c, 'o> {
    pub(super) sql: &'c str,
    pub(super) write: Write,
    pub(super) params: ParamsRef<'c>,
    pub(super) output: Output<'o>,
    /// Has the rows that were not sent yet.
    pub(super) buffer: &'c mut Vec<u8>,
    /// True once the statement has needed a function of the client.
    pub(super) has_called: bool,
}

impl<'c> Call<'c, '_> {
    /// Describes the statement for the history.
    pub(super) fn run(&self, stepped: &Result<Observed, Failure>, inputs: Inputs) -> Run<'c> {
        Run {
            sql: self.sql,
            write: self.write,
            params: self.params,
            is_query: self.is_query(),
            inputs,
            rowids: None,
            instructions: stepped.as_ref().map_or(0, |it| it.instructions),
        }
    }

    pub(super) const fn is_query(&self) -> bool {
        matches!(self.output, Output::Client | Output::Held | Output::Digest)
    }
}

impl Executor<'_> {
    /// Binds the parameters, and steps the statement within its limits.
    pub(super) fn step(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Observed, Failure> {
        let before = statement.get_status(StatementStatus::VmStep);
        let may_write = !statement.readonly();
        let (stepped, has_called) = match bind(statement, call.params, call.is_query()) {
            Ok(()) => self.guard(may_write, || self.step_bound(statement, call)),
            Err(failure) => (Err(failure), false),
        };
        statement.clear_bindings();
        call.has_called |= has_called;
        if call.write.counts_rows() {
            self.connection.change_counts().show_last();
        }
        let after = statement.get_status(StatementStatus::VmStep);
        stepped.map(|rows| Observed {
            rows,
            instructions: after.wrapping_sub(before).cast_unsigned(),
        })
    }

    fn step_bound(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Option<Reply>, Failure> {
        call.buffer.clear();
        if !statement.readonly() && vacuum::run_if_large(self.replica, self.connection, call.sql)? {
            // The statement itself has no rows, so an empty one gives the same reply.
            let empty = self.connection.sqlite().prepare("PRAGMA shrink_memory");
            return self.step_bound(&mut empty.map_err(failures::of_sqlite)?, call);
        }
        let digest = match &mut call.output {
            Output::None => self.step_without_rows(statement, call.sql).map(|()| None)?,
            Output::Message(message, max_bytes) => {
                let rows = encode_rows(statement, message, self.format(*max_bytes), |_| Ok(()))?;
                self.returned_rows.update(|it| it + rows);
                None
            }
            Output::Client | Output::Held | Output::Digest => self.step_query(statement, call)?,
        };
        Ok(match statement.column_count() {
            0 => Some(Reply::Nothing),
            _ => digest.map(Digest::finish),
        })
    }

    fn step_without_rows(&self, statement: &mut Statement<'_>, sql: &str) -> Result<(), Failure> {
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

    /// Sends full messages at once, unless the client must not see them yet. Returns the digest of
    /// all messages if the transaction may be repeated.
    fn step_query(
        &self,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<Option<Digest>, Failure> {
        let (is_held, is_repeated) = match call.output {
            Output::Held => (true, false),
            Output::Digest => (false, true),
            _ => (false, false),
        };
        let needs_digest = is_repeated || self.unlocked.borrow().is_some();
        let mut digest = needs_digest.then(|| Digest::new(&self.digest_key));
        let format = self.format(if is_held { MAX_HELD_BYTES } else { usize::MAX });
        let rows = encode_rows(statement, call.buffer, format, |writer| {
            writer.end_part();
            if is_held || self.will_commit() {
                return Ok(());
            }
            let sent = writer.drain(|messages| {
                if let Some(digest) = &mut digest {
                    digest.add(messages);
                }
                if is_repeated {
                    Ok(())
                } else {
                    self.channel.send(messages)
                }
            });
            sent.map_err(|_| failures::cancelled(Cancellation::ClientGone))
        })?;
        if !is_repeated {
            self.returned_rows.update(|it| it + rows);
        }
        if let Some(digest) = &mut digest {
            digest.add(call.buffer);
        }
        Ok(digest)
    }

    fn format(&self, max_bytes: usize) -> RowFormat {
        RowFormat {
            max_bytes: max_bytes.min(self.format.max_bytes),
            ..self.format
        }
    }
}
