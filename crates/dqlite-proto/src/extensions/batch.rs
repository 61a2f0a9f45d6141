//! BATCH: several statements that run in one transaction, and their results.
//!
//! ```text
//! request   for each statement: its text, the number of its parameters, the parameters
//! reply     for each statement: last_insert_id, rows_affected, rows (NULL, or the body of ROWS)
//! ```
//!
//! The reply is a usual result with one row for each statement. EMPTY is the reply if the server
//! has changed nothing, because a statement has failed, takes long or needs the connection of the
//! client. The client then runs the transaction itself, and so gets the error of the statement.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::{DecodeError, Violation};
use crate::params::{Params, ParamsRef};
use crate::response::Response;
use crate::rows::{Columns, RowsError, RowsFrame};
use crate::sql::StatementKind;
use crate::value::ValueRef;

/// The largest body of a BATCH request. Clients run longer transactions themselves.
pub const REQUEST_BYTES_MAX: usize = 64 << 10;

const COLUMNS: [&str; 3] = ["last_insert_id", "rows_affected", "rows"];

/// Returns true if statements may be sent as one request: queries, and at least one change of rows.
/// Each is given by its kind, and by whether it has `OR ROLLBACK`.
pub fn may_group(statements: impl IntoIterator<Item = (StatementKind, bool)>) -> bool {
    let mut writes = false;
    let all = statements.into_iter().all(|(kind, or_rollback)| {
        writes |= kind.counts_rows();
        matches!(kind, StatementKind::Select | StatementKind::Values)
            || (kind.counts_rows() && !or_rollback)
    });
    all && writes
}

/// Appends a statement and its parameters to the tuple of a request.
pub fn push_statement(out: &mut Params, sql: &str, params: &Params) -> Result<(), Violation> {
    let count = i64::try_from(params.len()).unwrap_or(i64::MAX);
    out.push(ValueRef::Text(sql.as_bytes()))?;
    out.push(ValueRef::Integer(count))?;
    out.extend(params);
    Ok(())
}

/// A statement of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchStatement<'a> {
    /// Its text.
    pub sql: &'a [u8],
    /// Its parameters.
    pub params: ParamsRef<'a>,
}

/// Returns the statements of a request; `None` if it is malformed.
pub fn statements(mut tuple: ParamsRef<'_>) -> Option<Vec<BatchStatement<'_>>> {
    let mut statements = Vec::new();
    while !tuple.is_empty() {
        let (head, rest) = tuple.split_at(2)?;
        let mut head = head.values();
        let (Some(ValueRef::Text(sql)), Some(ValueRef::Integer(count))) =
            (head.next(), head.next())
        else {
            return None;
        };
        let (params, rest) = rest.split_at(usize::try_from(count).ok()?)?;
        statements.push(BatchStatement { sql, params });
        tuple = rest;
    }
    Some(statements)
}

/// The result of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatementReply {
    /// `last_insert_rowid()` after the statement.
    pub last_insert_id: i64,
    /// The number of inserted, changed or deleted rows.
    pub rows_affected: i64,
    /// The body of a complete ROWS message, if the statement returns rows.
    pub rows: Option<Bytes>,
}

impl StatementReply {
    /// Decodes a row of the reply.
    pub fn of_row(row: &[ValueRef<'_>]) -> Option<Self> {
        let [
            ValueRef::Integer(last_insert_id),
            ValueRef::Integer(rows_affected),
            rows,
        ] = *row
        else {
            return None;
        };
        let rows = match rows {
            ValueRef::Null => None,
            ValueRef::Blob(body) => Some(Bytes::copy_from_slice(body)),
            _ => return None,
        };
        Some(Self {
            last_insert_id,
            rows_affected,
            rows,
        })
    }

    /// The rows, if the statement returns any.
    pub fn frame(&self) -> Result<Option<RowsFrame>, DecodeError> {
        let Some(body) = &self.rows else {
            return Ok(None);
        };
        let malformed = DecodeError {
            what: "the rows of a statement that do not end",
            at: 0,
        };
        match RowsFrame::decode(body, None, None) {
            Ok(frame) if frame.is_done() => Ok(Some(frame)),
            Ok(_) | Err(RowsError::EmptyPart) => Err(malformed),
            Err(RowsError::Malformed(error)) => Err(error),
        }
    }
}

/// The reply to a request, for servers.
pub fn reply(results: &[StatementReply]) -> Response {
    let rows: Vec<_> = results
        .iter()
        .map(|result| {
            vec![
                ValueRef::Integer(result.last_insert_id),
                ValueRef::Integer(result.rows_affected),
                result
                    .rows
                    .as_deref()
                    .map_or(ValueRef::Null, ValueRef::Blob),
            ]
        })
        .collect();
    let columns = Arc::new(Columns::new(&COLUMNS));
    Response::Rows(RowsFrame::build(columns, &rows, true))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_keep_their_parameters() {
        let mut one = Params::new();
        one.push(ValueRef::Text(b"Ada")).unwrap();
        one.push(ValueRef::Integer(7)).unwrap();
        let mut tuple = Params::new();
        push_statement(&mut tuple, "INSERT 1", &one).unwrap();
        push_statement(&mut tuple, "INSERT 2", &Params::new()).unwrap();
        push_statement(&mut tuple, "INSERT 3", &one).unwrap();
        let found = statements(tuple.as_ref()).unwrap();
        let texts: Vec<_> = found.iter().map(|one| one.sql).collect();
        assert_eq!(texts, [b"INSERT 1", b"INSERT 2", b"INSERT 3"]);
        assert_eq!(found[0].params, one.as_ref());
        assert!(found[1].params.is_empty());
        assert_eq!(found[2].params, one.as_ref());
    }

    #[test]
    fn malformed_batches_are_refused() {
        for values in [
            &[ValueRef::Integer(1), ValueRef::Integer(0)][..],
            &[ValueRef::Text(b"SELECT 1")],
            &[ValueRef::Text(b"SELECT ?"), ValueRef::Integer(1)],
            &[ValueRef::Text(b"SELECT ?"), ValueRef::Integer(-1)],
            &[ValueRef::Text(b"SELECT ?"), ValueRef::Null],
        ] {
            let tuple = Params::try_from(values).unwrap();
            assert_eq!(statements(tuple.as_ref()), None, "{values:?}");
        }
    }

    #[test]
    fn reply_holds_the_rows_of_a_statement() {
        let columns = Arc::new(Columns::new(&["n"]));
        let frame = RowsFrame::build(columns, &[vec![ValueRef::Integer(5)]], true);
        let mut body = Vec::new();
        frame.encode(&mut body);
        let results = [
            StatementReply {
                last_insert_id: 3,
                rows_affected: 1,
                rows: None,
            },
            StatementReply {
                last_insert_id: 3,
                rows_affected: 0,
                rows: Some(body.into()),
            },
        ];
        let Response::Rows(reply) = reply(&results) else {
            panic!("no rows");
        };
        let (mut cursor, mut row, mut found) = (reply.rows(), Vec::new(), Vec::new());
        while cursor.next_into(&mut row).unwrap() {
            found.push(StatementReply::of_row(&row).unwrap());
        }
        assert_eq!(found, results);
        assert_eq!(found[0].frame(), Ok(None));
        assert_eq!(found[1].frame(), Ok(Some(frame)));
    }
}
