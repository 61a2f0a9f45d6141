//! The statements of a transaction that are known in advance. No I/O.

use dqlite_proto::batch::{self, StatementReply};
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{DecodeError, Params as Tuple};

use crate::error::{Error, Result};
use crate::statement::execution::is_upsert;
use crate::statement::params::{EncodedParams, Params};
use crate::statement::parse::only_statement;
use crate::transaction_state::Behavior;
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
    pub(crate) sql: String,
    pub(crate) params: EncodedParams,
    kind: StatementKind,
    may_write: bool,
    or_rollback: bool,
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
            kind: statement.kind,
            may_write: statement.may_write(),
            or_rollback: statement.or_rollback,
            params: EncodedParams::of(sql, params)?,
            sql: sql.to_owned(),
        });
        Ok(self)
    }

    /// The number of statements.
    pub const fn len(&self) -> usize {
        self.statements.len()
    }

    /// Returns true if it has no statements.
    pub const fn is_empty(&self) -> bool {
        self.statements.is_empty()
    }

    pub(crate) fn statements(&self) -> &[BatchStatement] {
        &self.statements
    }

    /// The texts of all statements.
    pub(crate) fn text(&self) -> String {
        let texts: Vec<_> = self.statements.iter().map(|one| one.sql.as_str()).collect();
        texts.join("; ")
    }

    /// The locking behavior that its transaction needs.
    pub(crate) fn behavior(&self) -> Behavior {
        if self.statements.iter().any(|one| one.may_write) {
            Behavior::Immediate
        } else {
            Behavior::Deferred
        }
    }

    /// The parameters of a BATCH request; `None` if the statements must be sent one by one.
    pub(crate) fn request(&self) -> Result<Option<Tuple>> {
        let statements = self.statements.iter();
        if !batch::may_group(statements.map(|one| (one.kind, one.or_rollback))) {
            return Ok(None);
        }
        let mut tuple = Tuple::new();
        for one in &self.statements {
            batch::push_statement(&mut tuple, &one.sql, one.params.values())?;
        }
        let fits = tuple.as_ref().size(1) < batch::REQUEST_BYTES_MAX;
        Ok(fits.then_some(tuple))
    }

    /// Converts the reply to a BATCH request. `last_row_id` is that of the connection before, if it
    /// is known.
    pub(crate) fn results(
        &self,
        reply: &[Row],
        mut last_row_id: Option<i64>,
    ) -> Result<Vec<QueryResult>, DecodeError> {
        let mut results = Vec::new();
        for (statement, row) in self.statements.iter().zip(reply) {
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
            results.push(statement.result(reply.rows_affected, id.filter(|_| is_new), rows.take()));
        }
        Ok(results)
    }
}

impl BatchStatement {
    /// The server reports the last numbers of the connection, even if this statement did not set
    /// them.
    fn result(&self, rows_affected: i64, id: Option<i64>, rows: Vec<Row>) -> QueryResult {
        let counts = self.kind.counts_rows();
        let rows_affected = u64::try_from(rows_affected).unwrap_or_default();
        QueryResult {
            last_insert_id: id.filter(|_| self.inserts() && rows_affected > 0),
            rows_affected: if counts { rows_affected } else { 0 },
            rows,
        }
    }

    /// Returns true if the statement may insert rows.
    pub(crate) const fn inserts(&self) -> bool {
        self.kind.sets_last_insert_id()
    }
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let texts = self.statements.iter().map(|one| &one.sql);
        f.debug_list().entries(texts).finish()
    }
}
