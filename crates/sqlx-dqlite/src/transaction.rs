//! Transactions and savepoints.

use dqlite_client::Behavior;
use dqlite_client::proto::sql::{self, StatementKind, Tokens};
use sqlx_core::sql_str::SqlStr;
use sqlx_core::transaction::TransactionManager;
use sqlx_core::{Error, Result};

use crate::error::wrap;
use crate::{Dqlite, DqliteConnection};

/// Begins and ends the transactions of sqlx.
#[derive(Debug)]
pub struct DqliteTransactionManager;

impl TransactionManager for DqliteTransactionManager {
    type Database = Dqlite;

    async fn begin(connection: &mut DqliteConnection, statement: Option<SqlStr>) -> Result<()> {
        connection.depth += 1;
        let text = statement.as_ref().map_or("", SqlStr::as_str);
        let is_concurrent = sql::is_begin_concurrent(text);
        let is_read_committed = sql::is_begin_read_committed(text);
        let behavior = match (statement, connection.depth) {
            _ if connection.session.has_sql_transaction() => return Err(Error::BeginFailed),
            (None, 1) => Behavior::Deferred,
            (Some(sql), 1) => behavior(sql.as_str()).ok_or(Error::BeginFailed)?,
            (None, _) => return connection.session.save().await.map_err(wrap),
            (Some(_), _) => return Err(Error::InvalidSavePointStatement),
        };

        let begun = if is_concurrent {
            connection.session.begin_concurrent().await
        } else if is_read_committed {
            connection.session.begin_read_committed().await
        } else {
            connection.session.begin(behavior).await
        };
        begun.map_err(wrap)
    }

    async fn commit(connection: &mut DqliteConnection) -> Result<()> {
        if let Some(level) = connection.depth.checked_sub(1) {
            connection.session.commit(level).await.map_err(wrap)?;
            connection.depth = level;
        }
        Ok(())
    }

    async fn rollback(connection: &mut DqliteConnection) -> Result<()> {
        if let Some(level) = connection.depth.checked_sub(1) {
            connection.session.roll_back(level).await.map_err(wrap)?;
            connection.depth = level;
        }
        Ok(())
    }

    fn start_rollback(connection: &mut DqliteConnection) {
        if let Some(level) = connection.depth.checked_sub(1) {
            connection.session.schedule_rollback(level);
            connection.depth = level;
        }
    }

    fn get_transaction_depth(connection: &DqliteConnection) -> usize {
        connection.depth
    }
}

/// Returns `None` unless the text is one BEGIN.
fn behavior(text: &str) -> Option<Behavior> {
    let kinds = sql::statements(text).map(|statement| statement.kind);
    let has = |word| Tokens::new(text.as_bytes()).any(|token| token.is(word));
    kinds.eq([StatementKind::Begin]).then(|| match () {
        () if has("IMMEDIATE") => Behavior::Immediate,
        () if has("EXCLUSIVE") => Behavior::Exclusive,
        () => Behavior::Deferred,
    })
}
