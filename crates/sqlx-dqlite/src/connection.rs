//! A connection, and what it tells its pool.

use std::time::{Duration, Instant};

use dqlite_client::Lease;
use dqlite_client::internal::driver::Session;
use sqlx_core::connection::{Connection, LogSettings};
use sqlx_core::transaction::Transaction;
use sqlx_core::{Error, Result};

use crate::error::wrap;
use crate::{Dqlite, DqliteConnectOptions};

/// The pool pings at each acquisition and release. After an answer within this time, a ping sends
/// nothing: each statement notices a closed socket before it is sent.
const ANSWER_LIFETIME: Duration = Duration::from_secs(1);

/// A connection to one database on the leader.
#[derive(Debug)]
pub struct DqliteConnection {
    pub(crate) session: Session,
    pub(crate) log: LogSettings,
    /// The transaction and the savepoints of sqlx. A level counts from the call that begins it,
    /// because sqlx also rolls back a level whose beginning has failed.
    pub(crate) depth: usize,
    /// Held from `lock` to `unlock` of a run of migrations.
    pub(crate) migration_lease: Option<Lease>,
    answered: Instant,
}

impl DqliteConnection {
    pub(crate) async fn open(options: &DqliteConnectOptions) -> Result<Self> {
        Ok(Self {
            session: Session::open(&options.config).await.map_err(wrap)?,
            log: options.log.clone(),
            depth: 0,
            migration_lease: None,
            answered: Instant::now(),
        })
    }

    pub(crate) fn has_transaction(&self) -> bool {
        self.depth > 0 || self.session.has_sql_transaction()
    }

    pub(crate) async fn release_migration_lease(&mut self) {
        if let Some(lease) = self.migration_lease.take() {
            // After an error the lease expires.
            let _expires = Box::pin(lease.release()).await;
        }
    }

    pub(crate) fn note_answer(&mut self) {
        self.answered = Instant::now();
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
        // A dropped call may have sent the BEGIN.
        self.flush().await?;
        if self.session.has_sql_transaction() {
            let text = "a transaction that was begun with SQL is still open; use begin() instead";
            return Err(Error::Protocol(text.to_owned()));
        }

        // A run that sqlx has refused, as for a changed migration, returns to its pool unreleased.
        self.release_migration_lease().await;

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
