//! The statements of a transaction that are known in advance. No I/O.

use dqlite_proto::DecodeError;
use dqlite_proto::batch::StatementReply;

use crate::error::{Error, Result};
use crate::statement::execution::{Plan, is_upsert};
use crate::statement::params::{EncodedParams, Params};
use crate::statement::parse::{Statement, only_statement};
use crate::transaction_state::{Behavior, TransactionState};
use crate::types::row::{Pages, Row};

/// The statements of a transaction that are known in advance; see
/// [`Connection::run_batch`](crate::blocking::Connection::run_batch).
///
/// ```
/// # use dqlite_client::{Batch, Result};
/// # fn example() -> Result<Batch> {
/// Batch::new()
///     .statement("INSERT INTO orders (customer) VALUES (?)", ("Ada",))?
///     .statement("INSERT INTO lines (order_id, item) VALUES (last_insert_rowid(), ?)", ("tea",))
/// # }
/// # assert_eq!(example().unwrap().len(), 2);
/// ```
#[derive(Clone, Default)]
pub struct Batch {
    statements: Vec<BatchStatement>,
}

#[derive(Clone)]
pub(crate) struct BatchStatement {
    pub(crate) statement: Statement<'static>,
    pub(crate) params: EncodedParams,
}

/// The result of a statement of a [`Batch`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct QueryResult {
    /// The row id of the last inserted row; `None` if the statement inserted no row.
    pub last_insert_id: Option<i64>,
    /// The number of inserted, changed or deleted rows; 0 for a query.
    pub rows_affected: u64,
    /// The rows of a query or a RETURNING clause.
    pub rows: Vec<Row>,
}

impl Batch {
    /// Creates a batch without statements.
    pub const fn new() -> Self {
        Self {
            statements: Vec::new(),
        }
    }

    /// Adds a statement.
    ///
    /// A wrong number of parameters, and a statement that begins or ends a transaction, is an error
    /// of kind Usage.
    pub fn statement(mut self, sql: &str, params: impl Params) -> Result<Self> {
        let statement = only_statement(sql)?;
        if statement.kind.controls_transaction() {
            let text = "a batch cannot contain transaction control statements";
            return Err(Error::usage(text));
        }
        self.statements.push(BatchStatement {
            statement: Statement::new(sql.to_owned(), &statement),
            params: EncodedParams::of(sql, params)?,
        });
        Ok(self)
    }

    /// The number of statements.
    pub const fn len(&self) -> usize {
        self.statements.len()
    }

    /// Returns true if the batch has no statements.
    pub const fn is_empty(&self) -> bool {
        self.statements.is_empty()
    }

    pub(crate) fn statements(&self) -> &[BatchStatement] {
        &self.statements
    }

    /// The locking behavior that its transaction needs.
    pub(crate) fn behavior(&self) -> Behavior {
        if self.statements.iter().any(|one| one.statement.may_write) {
            Behavior::Immediate
        } else {
            Behavior::Deferred
        }
    }

    /// Plans a BATCH request; `None` if the statements must be sent one by one.
    pub(crate) fn plan(&self) -> Option<Plan<'static>> {
        let parts = self.statements.iter();
        let (whole, params) = Statement::batch(parts.map(|one| (&one.statement, &one.params.0)));
        Some(Plan::of(whole, params?, TransactionState::None))
    }

    /// Converts the reply to a BATCH request. `last_row_id` is the connection's last row id before
    /// the batch, if known.
    pub(crate) fn results(
        &self,
        reply: &[Row],
        mut last_row_id: Option<i64>,
    ) -> Result<Vec<QueryResult>, DecodeError> {
        let mut results = Vec::new();
        for (BatchStatement { statement, .. }, row) in self.statements.iter().zip(reply) {
            let values: Vec<_> = (0..row.len())
                .map_while(|at| row.get_ref(at).ok())
                .collect();
            let reply = StatementReply::of_row(&values).ok_or(DecodeError {
                what: "a result of a batch that is malformed",
                at: 0,
            })?;

            let mut rows = Pages::default();
            if let Some(frame) = reply.frame()? {
                rows.read(&frame)?;
            }

            let id = Some(reply.last_insert_id);
            // `ON CONFLICT .. DO UPDATE` leaves the id of the connection as it was.
            let is_new = !is_upsert(&statement.sql) || (last_row_id.is_some() && last_row_id != id);
            last_row_id = id;
            let changed = u64::try_from(reply.rows_affected).unwrap_or_default();
            let (changed, id) = statement.kind.own_numbers(changed, reply.last_insert_id);

            results.push(QueryResult {
                last_insert_id: id.filter(|_| is_new),
                rows_affected: changed.unwrap_or_default(),
                rows: rows.take(),
            });
        }
        Ok(results)
    }
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let texts = self.statements.iter().map(|one| &one.statement.sql);
        f.debug_list().entries(texts).finish()
    }
}
