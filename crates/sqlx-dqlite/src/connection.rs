//! A connection that follows the leader.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dqlite_client::driver::Session;
use dqlite_client::proto::sql::{PragmaEffect, Statement, StatementKind};
use dqlite_client::{Error as ClientError, Outcome};
use sqlx_core::connection::{Connection, LogSettings};
use sqlx_core::transaction::Transaction;
use sqlx_core::{Error, Result};

use crate::error::wrap;
use crate::{Dqlite, DqliteConnectOptions};

/// The pool pings at each acquisition and release. After an answer within this time, a ping sends
/// nothing: each statement notices a closed socket before it is sent.
const ANSWER_LIFETIME: Duration = Duration::from_secs(1);
/// The number of new sessions on which a call is repeated.
const MAX_RECONNECTS: u32 = 3;

/// A connection to one database on the leader.
#[derive(Debug)]
pub struct DqliteConnection {
    pub(crate) session: Session,
    pub(crate) log: LogSettings,
    /// The transaction and the savepoints of sqlx. A level counts from the call that begins it,
    /// because sqlx also rolls back a level whose beginning has failed.
    pub(crate) depth: usize,
    /// True while a transaction may be open that the program has begun with SQL.
    pub(crate) has_sql_transaction: bool,
    /// The last statement that has set each PRAGMA of the session. A new session runs them again.
    pragmas: BTreeMap<Vec<u8>, String>,
    /// True from the start of a reconnection until the new session has its PRAGMAs.
    lacks_pragmas: bool,
    answered: Instant,
}

/// Counts the attempts of one call.
#[derive(Default)]
pub(crate) struct Attempts(u32);

impl DqliteConnection {
    pub(crate) async fn open(options: &DqliteConnectOptions) -> Result<Self> {
        Ok(Self {
            session: Session::open(&options.config).await.map_err(wrap)?,
            log: options.log.clone(),
            depth: 0,
            has_sql_transaction: false,
            pragmas: BTreeMap::new(),
            lacks_pragmas: false,
            answered: Instant::now(),
        })
    }

    /// Replaces a lost session. Call this only outside of transactions.
    pub(crate) async fn reconnect_if_lost(&mut self) -> Result<(), ClientError> {
        if self.session.connection().is_lost() {
            self.lacks_pragmas = true;
            Box::pin(self.session.connection().reconnect()).await?;
        }
        if self.lacks_pragmas {
            for sql in self.pragmas.values() {
                Box::pin(self.session.connection().execute_batch(sql)).await?;
            }
            self.lacks_pragmas = false;
        }
        Ok(())
    }

    /// Returns true if a call outside of a transaction can be repeated on a new session.
    pub(crate) fn may_repeat(&mut self, error: &ClientError, attempts: &mut Attempts) -> bool {
        attempts.0 += 1;
        let was_connected = error.kind() != dqlite_client::ErrorKind::NoLeader;
        let is_undone = error.outcome() != Outcome::Unknown && error.is_retryable();
        let is_lost = self.session.connection().is_lost();
        is_lost && was_connected && is_undone && attempts.0 <= MAX_RECONNECTS
    }

    pub(crate) const fn has_transaction(&self) -> bool {
        self.depth > 0 || self.has_sql_transaction
    }

    /// Records what a statement that has succeeded means for the session.
    pub(crate) fn note_success(&mut self, statement: &Statement<'_>, sql: &str) {
        self.answered = Instant::now();
        if matches!(
            statement.kind,
            StatementKind::Commit | StatementKind::Rollback
        ) {
            self.has_sql_transaction = false;
        }
        if let Some(pragma) = statement.pragma
            && let PragmaEffect::SetsSession | PragmaEffect::SetsSchema = pragma.effect()
        {
            let name = pragma.name.to_ascii_lowercase();
            self.pragmas.insert(name, sql.to_owned());
        }
    }
}

impl Connection for DqliteConnection {
    type Database = Dqlite;
    type Options = DqliteConnectOptions;

    async fn close(self) -> Result<()> {
        Ok(())
    }

    async fn close_hard(self) -> Result<()> {
        Ok(())
    }

    /// Fails in a transaction that was begun with SQL, so that a pool closes the connection.
    async fn ping(&mut self) -> Result<()> {
        if self.has_sql_transaction {
            let text = "a transaction that was begun with SQL is still open; use begin() instead";
            return Err(Error::Protocol(text.to_owned()));
        }
        self.flush().await?;
        if self.answered.elapsed() >= ANSWER_LIFETIME {
            let query = self.session.connection().query("SELECT 1", ());
            Box::pin(query).await.map_err(wrap)?;
            self.answered = Instant::now();
        }
        Ok(())
    }

    async fn begin(&mut self) -> Result<Transaction<'_, Dqlite>> {
        Transaction::begin(self, None).await
    }

    fn shrink_buffers(&mut self) {}

    async fn flush(&mut self) -> Result<()> {
        if self.session.is_settled() {
            return Ok(());
        }
        Box::pin(self.session.settle()).await.map_err(wrap)
    }

    fn should_flush(&self) -> bool {
        !self.session.is_settled()
    }
}
