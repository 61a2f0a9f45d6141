//! Runs the statements of a query.

use std::sync::Arc;

use dqlite_client::proto::sql;
use futures_util::TryStreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use sqlx_core::describe::Describe;
use sqlx_core::executor::{Execute, Executor};
use sqlx_core::logger::QueryLogger;
use sqlx_core::sql_str::SqlStr;
use sqlx_core::{Either, Error, Result};

use crate::error::wrap;
use crate::{Dqlite, DqliteArguments, DqliteColumn, DqliteConnection, DqliteRow, DqliteTypeInfo};

type Results<'e> = BoxStream<'e, Result<Either<DqliteQueryResult, DqliteRow>>>;

/// What a statement has changed.
#[derive(Debug, Default)]
pub struct DqliteQueryResult {
    rows_affected: u64,
    last_insert_rowid: i64,
}

/// The text of a statement. The connection prepares each text that it runs repeatedly.
#[derive(Clone, Debug)]
pub struct DqliteStatement(SqlStr);

/// The rows that a call needs of each query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wanted {
    AllRows,
    FirstRow,
}

impl DqliteQueryResult {
    /// The number of inserted, changed or deleted rows.
    pub const fn rows_affected(&self) -> u64 {
        self.rows_affected
    }

    /// The last rowid that the session has inserted; 0 after a query.
    pub const fn last_insert_rowid(&self) -> i64 {
        self.last_insert_rowid
    }
}

impl Extend<Self> for DqliteQueryResult {
    fn extend<T: IntoIterator<Item = Self>>(&mut self, results: T) {
        for result in results {
            self.rows_affected += result.rows_affected;
            self.last_insert_rowid = result.last_insert_rowid;
        }
    }
}

impl DqliteConnection {
    fn run<'e, 'q: 'e>(
        &'e mut self,
        mut query: impl Execute<'q, Dqlite> + 'q,
        wanted: Wanted,
    ) -> Results<'e> {
        let arguments = query.take_arguments().map_err(Error::Encode);
        let script = query.sql();
        Box::pin(sqlx_core::try_stream! {
            let (arguments, mut taken) = (arguments?.unwrap_or_default(), 0);
            let mut log = QueryLogger::new(script.clone(), self.log.clone());
            let mut statements = sql::statements(script.as_str()).peekable();
            while let Some(statement) = statements.next() {
                let sql = statement.sql().unwrap_or_default();
                let bindings = match (taken, statements.peek()) {
                    (0, None) => arguments.all(),
                    _ => arguments.of_statement(sql, &mut taken),
                };
                let mut answer = self.session.start(sql, bindings).await.map_err(wrap)?;
                self.note_answer();
                let mut reading = self.session.read(&mut answer);
                let mut columns = None;
                while let Some(row) = reading.next_row().await.map_err(wrap)? {
                    log.increment_rows_returned();
                    let columns = columns.get_or_insert_with(|| DqliteColumn::all_of(&row));
                    r#yield!(Either::Right(DqliteRow::new(row, Arc::clone(columns))));

                    // The server would undo a write whose rows are abandoned.
                    if wanted == Wanted::FirstRow && !statement.returning {
                        break;
                    }
                }
                drop(reading);
                let inserts = statement.returning && statement.kind.sets_last_insert_id();
                if inserts && answer.last_row_id.is_none() {
                    answer.last_row_id = self.ask_last_row_id().await;
                }
                log.increase_rows_affected(answer.rows_affected);
                r#yield!(Either::Left(DqliteQueryResult {
                    rows_affected: answer.rows_affected,
                    last_insert_rowid: answer.last_row_id.unwrap_or_default(),
                }));
            }
            Ok(())
        })
    }

    /// Upstream reports no rowid with rows. The insert has succeeded, so a failure is no error.
    async fn ask_last_row_id(&mut self) -> Option<i64> {
        let connection = self.session.connection();
        let row = Box::pin(connection.query_one("SELECT last_insert_rowid()", ())).await;
        row.and_then(|row| row.get(0)).ok()
    }
}

impl<'c> Executor<'c> for &'c mut DqliteConnection {
    type Database = Dqlite;

    fn fetch_many<'e, 'q: 'e, E>(self, query: E) -> Results<'e>
    where
        'c: 'e,
        E: 'q + Execute<'q, Dqlite>,
    {
        self.run(query, Wanted::AllRows)
    }

    fn fetch_optional<'e, 'q: 'e, E>(self, query: E) -> BoxFuture<'e, Result<Option<DqliteRow>>>
    where
        'c: 'e,
        E: 'q + Execute<'q, Dqlite>,
    {
        let mut results = self.run(query, Wanted::FirstRow);
        Box::pin(async move {
            // A later statement of a script may be the COMMIT of that row.
            let mut first = None;
            while let Some(result) = results.try_next().await? {
                first = first.or(result.right());
            }
            Ok(first)
        })
    }

    fn prepare_with<'e>(
        self,
        sql: SqlStr,
        _: &'e [DqliteTypeInfo],
    ) -> BoxFuture<'e, Result<DqliteStatement>>
    where
        'c: 'e,
    {
        Box::pin(async { Ok(DqliteStatement(sql)) })
    }

    fn describe<'e>(self, _: SqlStr) -> BoxFuture<'e, Result<Describe<Dqlite>>>
    where
        'c: 'e,
    {
        let text = "dqlite cannot describe a statement; use query_as() instead of the macros";
        Box::pin(async { Err(Error::Protocol(text.to_owned())) })
    }
}

impl sqlx_core::statement::Statement for DqliteStatement {
    type Database = Dqlite;

    fn into_sql(self) -> SqlStr {
        self.0
    }

    fn sql(&self) -> &SqlStr {
        &self.0
    }

    fn parameters(&self) -> Option<Either<&[DqliteTypeInfo], usize>> {
        None
    }

    /// Only a row knows its columns.
    fn columns(&self) -> &[DqliteColumn] {
        &[]
    }

    sqlx_core::impl_statement_query!(DqliteArguments);
}
