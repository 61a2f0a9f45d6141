//! A session as SQL over HTTP calls it: statement by statement, without the wire protocol.

use std::time::Instant;

use dqlite_http::{Execution, Mode, Prepared, State};
use dqlite_proto::session_state::Counters;
use dqlite_proto::{Failure, ParamsRef, RequestKind, TransactionStatus};

use super::execute::Output;
use super::failures::{self, refused};
use super::rows::columns_of;
use super::verbs::begins_transaction;
use super::{MAX_SQL_BYTES, SQL_TOO_LONG, Session};
use crate::status::counters::RefusalReason;

/// SQLite notices a changed schema only when a statement runs, and not when one is prepared.
const READ_SCHEMA: &str = "SELECT 1 FROM sqlite_schema LIMIT 0";

#[derive(Debug)]
struct LockProbe(dqlite_store::LockProbe);

impl dqlite_http::Session for Session<'_> {
    fn execute(
        &mut self,
        execution: &Execution<'_>,
        out: &mut dqlite_http::Output,
    ) -> Result<(), Failure> {
        let Execution { sql, params, .. } = *execution;
        self.check_size(sql, params)?;

        let (kind, output) = if execution.returns_rows {
            (RequestKind::QUERY_SQL, Output::Json(out))
        } else {
            (RequestKind::EXEC_SQL, Output::None)
        };
        self.as_statement(kind, sql, execution.mode, |session| {
            session.refresh_schema_for(sql)?;
            let only_reads = session.run_only(sql, params, output)?;
            session.count_query(only_reads && execution.returns_rows);
            Ok(())
        })
    }

    fn describe(&mut self, sql: &str, mode: Mode) -> Result<Prepared, Failure> {
        self.check_size(sql, ParamsRef::NONE)?;

        self.as_statement(RequestKind::PREPARE, sql, mode, |session| {
            session.read_schema()?;
            let statement = session.executor.prepare(sql)?;
            let statement = statement.ok_or_else(failures::empty_statement)?;

            let mut columns = Vec::new();
            for column in columns_of(&statement)? {
                let declared = column.decl_type().map(str::to_owned);
                columns.push((column.name().to_owned(), declared));
            }
            Ok(Prepared {
                columns,
                is_read_only: statement.readonly(),
            })
        })
    }

    fn end_request(&mut self) {
        self.executor.shrink_plans();
        self.executor
            .update_pass(self.executor.transaction_status());
    }

    fn state(&self) -> State {
        State {
            transaction: self.executor.transaction_status(),
            has_changed: self.executor.has_changed(),
            counters: self.executor.counters(),
        }
    }

    fn set_counters(&mut self, counters: Counters) {
        self.executor.set_counters(counters);
    }

    fn has_ended(&self) -> bool {
        self.executor.channel.is_closed()
    }

    fn is_outdated(&self) -> bool {
        let connection = self.executor.connection;
        connection.has_lost_leadership() || connection.is_dropped()
    }

    fn has_timed_out(&self, idle_since: Instant) -> bool {
        let channel = self.executor.channel;
        channel.has_timed_out(self.client_state(), idle_since)
    }

    fn lock_probe(&self) -> Option<Box<dyn dqlite_http::LockProbe>> {
        let probe = self.executor.connection.lock_probe()?;
        Some(Box::new(LockProbe(probe)))
    }
}

impl dqlite_http::LockProbe for LockProbe {
    fn blocks_writers(&self) -> bool {
        self.0.is_in_the_way()
    }

    fn holds_lock(&self) -> bool {
        self.0.holds_any_lock()
    }
}

impl Session<'_> {
    /// Surrounds a statement with what each request of the wire protocol gets.
    fn as_statement<T>(
        &mut self,
        kind: RequestKind,
        sql: &str,
        mode: Mode,
        work: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.executor.channel.begin_statement(self.client_state());
        self.executor.http.mode.set(mode);
        self.log.begin(kind, sql);

        let result = self.confirm().and_then(|()| work(self));
        self.executor.channel.end_statement();

        self.record_statistics(result.is_err(), self.executor.transaction_status());
        result.map_err(|failure| {
            let failure = failures::blame_kill(failure, self.executor.channel);
            failures::blame_disk(failure, self.executor.replica)
        })
    }

    /// Gives a stream the schema that a new connection would read.
    ///
    /// A migration may run each statement on another session. After `DROP TABLE post` on the first,
    /// the second would refuse `ALTER TABLE new RENAME TO post`, and EXPLAIN would miss an index.
    fn refresh_schema_for(&mut self, sql: &str) -> Result<(), Failure> {
        // A prepared statement notices a change when it runs. But a BEGIN reads nothing.
        let is_outside = self.executor.transaction_status() == TransactionStatus::Idle;
        if !is_outside || (self.statements.is_cached(sql) && !begins_transaction(sql)) {
            return Ok(());
        }

        // Such a session belongs to its stream. And a read would end `PRAGMA defer_foreign_keys`.
        if self.executor.has_changed() {
            return Ok(());
        }

        // A statement that needs no schema must still work if the schema is damaged.
        match self.read_schema() {
            Err(failure) if failures::ends_session(&failure) => Err(failure),
            _ => Ok(()),
        }
    }

    fn read_schema(&mut self) -> Result<(), Failure> {
        // A switch of foreign keys would make SQLite prepare all statements again.
        let mode = self.executor.http.mode.take();
        let read = self.run_only(READ_SCHEMA, ParamsRef::NONE, Output::Digest);
        self.executor.http.mode.set(mode);
        read.map(drop)
    }

    /// Applies the limits that a request of the wire protocol has.
    fn check_size(&self, sql: &str, params: ParamsRef<'_>) -> Result<(), Failure> {
        if sql.len() > MAX_SQL_BYTES {
            return Err(self.refusal(RefusalReason::Sql, refused(SQL_TOO_LONG)));
        }
        if (sql.len() + params.size(1)) as u64 > self.settings.channels.max_request_bytes {
            let why = refused("the statement and its arguments exceed max_frame_bytes");
            return Err(self.refusal(RefusalReason::FrameSize, why));
        }
        Ok(())
    }
}
