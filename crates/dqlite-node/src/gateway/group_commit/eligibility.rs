//! Decides which statements may run in one transaction with those of other clients. No I/O.

use dqlite_proto::encoding::Reader;
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{ParamsRef, batch, sql};

/// Longer texts and parameter tuples run on the client's own connection.
pub(super) const MAX_BYTES: usize = 16 << 10;

/// Returns true if the text is one writing statement that has the same effect in a transaction of
/// its own and in one with others. Whatever its text does not show is handled when it runs; see
/// `engine/hooks/group_commit`.
pub(in crate::gateway) fn may_group(text: &[u8]) -> bool {
    let mut statements = sql::statements(text);
    text.len() <= MAX_BYTES
        && statements
            .next()
            .is_some_and(|first| first.kind.counts_rows() && !first.or_rollback)
        && statements.next().is_none()
}

/// Returns true if the tuple of a BATCH has only queries and writing statements, and one of the
/// latter at least.
pub(super) fn may_run_batch(schema: u8, tuple: &[u8]) -> bool {
    let tuple = ParamsRef::decode(schema, &mut Reader::new(tuple)).ok();
    let Some(statements) = tuple.and_then(batch::statements) else {
        return false;
    };
    statements.iter().any(|one| may_group(one.sql))
        && statements
            .iter()
            .all(|one| may_group(one.sql) || is_query(one.sql))
}

fn is_query(text: &[u8]) -> bool {
    let mut statements = sql::statements(text);
    statements
        .next()
        .is_some_and(|first| matches!(first.kind, StatementKind::Select | StatementKind::Values))
        && statements.next().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: [(&str, bool); 16] = [
        ("INSERT INTO t(v) VALUES (?)", true),
        ("insert into t values (1); -- done", true),
        ("INSERT OR IGNORE INTO t VALUES (1)", true),
        ("INSERT INTO t VALUES (1) RETURNING id", true),
        ("REPLACE INTO t VALUES (1)", true),
        ("UPDATE t SET v = v + 1 WHERE id = ?", true),
        ("DELETE FROM t", true),
        (
            "WITH n(i) AS (SELECT 1) INSERT INTO t SELECT i FROM n",
            true,
        ),
        ("INSERT OR ROLLBACK INTO t VALUES (1)", false),
        ("INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)", false),
        ("EXPLAIN DELETE FROM t", false),
        ("SELECT 1", false),
        ("BEGIN", false),
        ("CREATE TABLE u(v)", false),
        ("PRAGMA user_version = 1", false),
        ("", false),
    ];

    #[test]
    fn single_writing_statements_may_be_grouped() {
        for (text, expected) in TABLE {
            assert_eq!(may_group(text.as_bytes()), expected, "{text}");
        }
        let long = format!("DELETE FROM t WHERE v = '{}'", "x".repeat(MAX_BYTES));
        assert!(!may_group(long.as_bytes()));
    }
    #[test]
    fn batches_write_and_leave_the_transaction_alone() {
        let may = |texts: &[&str]| {
            let (mut tuple, none) = (dqlite_proto::Params::new(), dqlite_proto::Params::new());
            for text in texts {
                batch::push_statement(&mut tuple, text, &none).unwrap();
            }
            let request = dqlite_proto::AnyRequest::Batch {
                statements: tuple.as_ref(),
            };
            let mut message = Vec::new();
            request.encode(0, &mut message).unwrap();
            may_run_batch(0, &message[16..])
        };
        assert!(may(&["INSERT INTO t VALUES (1)", "SELECT 1", "VALUES (2)"]));
        assert!(!may(&["SELECT 1"]));
        assert!(!may(&[]));
        for other in ["COMMIT", "CREATE TABLE u(v)", "DELETE FROM t; COMMIT", ""] {
            assert!(!may(&["DELETE FROM t", other]), "{other}");
        }
        assert!(!may_run_batch(0, &[1, 1, 0, 0, 0, 0, 0, 0]));
    }
}
