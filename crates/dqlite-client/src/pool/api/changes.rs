//! The [change feed](crate::changes) of a pool.

use super::mode::calls;
use super::{ChangeFeed, Pool};
use crate::changes::{Cursor, sql};
use crate::error::Result;

impl Pool {
    calls!(
        /// Like [`track_changes`](super::Connection::track_changes), on any connection.
        pub async fn track_changes(&self, table: &str) -> Result<()> {
            self.acquire().await?.core.track_changes(table).await
        }

        /// Like [`untrack_changes`](super::Connection::untrack_changes), on any connection.
        pub async fn untrack_changes(&self, table: &str) -> Result<()> {
            let statements = sql::untrack(table);
            self.acquire().await?.core.change_log(statements).await
        }

        /// Like [`set_change_retention`](super::Connection::set_change_retention), on any
        /// connection.
        pub async fn set_change_retention(&self, bytes: u64) -> Result<()> {
            let statements = sql::retain(bytes);
            self.acquire().await?.core.change_log(statements).await
        }

        /// Like [`change_cursor`](super::Connection::change_cursor), on any connection.
        pub async fn change_cursor(&self) -> Result<Cursor> {
            self.acquire().await?.core.change_cursor().await
        }

        /// Like [`changes`](super::Connection::changes). Its connection does not count as one of
        /// the pool.
        pub async fn changes(&self, after: Option<Cursor>) -> Result<ChangeFeed> {
            ChangeFeed::start(&mut self.acquire().await?.core, after).await
        }
    );
}
