//! The [change feed](crate::changes) of a connection.

use std::time::Duration;
use std::vec;

use dqlite_proto::wait::MAX_WAIT;

use super::Connection;
use super::mode::{Link, calls, example};
use crate::changes::{ChangeSet, Cursor, sql};
use crate::clock;
use crate::connection::shared::ConnectionCore;
use crate::error::Result;

impl Connection {
    calls!(
        /// Makes the leader record the changes of a table from now on, whichever client makes
        /// them. Nothing happens if it does so already.
        pub async fn track_changes(&mut self, table: &str) -> Result<()> {
            self.core.track_changes(table).await
        }

        /// Stops recording the changes of a table. Those in the feed stay.
        pub async fn untrack_changes(&mut self, table: &str) -> Result<()> {
            self.core.change_log(sql::untrack(table)).await
        }

        /// Sets how many bytes of the newest changes the database keeps; 64 MiB by default.
        pub async fn set_change_retention(&mut self, bytes: u64) -> Result<()> {
            self.core.change_log(sql::retain(bytes)).await
        }

        /// Returns the present end of the feed.
        pub async fn change_cursor(&mut self) -> Result<Cursor> {
            self.core.change_cursor().await
        }

        /// Reads the transactions after a cursor, or all that are retained. The feed opens a
        /// connection of its own, at the same consistency level.
        ///
        #[doc = example! {
            tokio:
            /// connection.track_changes("orders").await?;
            /// let mut feed = connection.changes(None).await?;
            /// while let Some(set) = feed.next_stored().await? {
            ///     println!("{} changes up to {}", set.changes.len(), set.cursor);
            /// }
            blocking:
            /// connection.track_changes("orders")?;
            /// let mut feed = connection.changes(None)?;
            /// while let Some(set) = feed.next_stored()? {
            ///     println!("{} changes up to {}", set.changes.len(), set.cursor);
            /// }
        }]
        pub async fn changes(&mut self, after: Option<Cursor>) -> Result<ChangeFeed> {
            ChangeFeed::start(&mut self.core, after).await
        }
    );
}

/// The transactions that have changed tracked tables, in order; see [`Connection::changes`].
///
/// It reconnects by itself. After an error or a dropped call, the next call continues. An error of
/// kind [`ChangeCursor`](crate::ErrorKind::ChangeCursor) means that changes are missing.
#[derive(Debug)]
pub struct ChangeFeed {
    core: ConnectionCore<Link>,
    ready: vec::IntoIter<ChangeSet>,
    /// The place after `ready`.
    end: Option<Cursor>,
    progress: Progress,
    accepts_altered: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Behind,
    /// The last query of the session has reached the end of the log.
    AtEnd,
}

impl ChangeFeed {
    /// Declares that the caller reads each table in [`ChangeSet::altered`] again. The feed then
    /// gives a transaction that has changed too many rows, instead of an error.
    pub const fn accept_altered(&mut self) {
        self.accepts_altered = true;
    }

    calls!(
        /// Returns the next transaction, and waits for it if necessary.
        pub async fn recv(&mut self) -> Result<ChangeSet> {
            loop {
                if let Some(set) = self.next_within(MAX_WAIT).await? {
                    return Ok(set);
                }
            }
        }

        /// Like [`recv`](Self::recv), but returns `None` if none comes within `timeout`.
        pub async fn recv_timeout(&mut self, timeout: Duration) -> Result<Option<ChangeSet>> {
            self.next_within(timeout).await
        }

        /// Returns the next transaction without waiting, and `None` once it has caught up. A
        /// further call looks again.
        pub async fn next_stored(&mut self) -> Result<Option<ChangeSet>> {
            let set = self.catch_up().await?;
            if set.is_none() {
                self.progress = Progress::Behind;
            }
            Ok(set)
        }
    );

    pub(crate) async fn start(
        like: &mut ConnectionCore<Link>,
        after: Option<Cursor>,
    ) -> Result<Self> {
        let config = like.config.clone().for_watch();
        Ok(Self {
            core: like.open_another(&config).await?,
            ready: vec::IntoIter::default(),
            end: after,
            progress: Progress::Behind,
            accepts_altered: false,
        })
    }

    async fn next_within(&mut self, timeout: Duration) -> Result<Option<ChangeSet>> {
        let deadline = clock::after(timeout);
        // The time may be too short for a wait.
        if timeout < MAX_WAIT && self.ready.len() == 0 {
            self.progress = Progress::Behind;
        }
        loop {
            if let Some(set) = self.catch_up().await? {
                return Ok(Some(set));
            }
            let left = deadline.saturating_duration_since(clock::now());
            if left.is_zero() {
                return Ok(None);
            }
            if self.core.wait_for_commit(left).await? {
                self.progress = Progress::Behind;
            }
        }
    }

    async fn catch_up(&mut self) -> Result<Option<ChangeSet>> {
        while self.ready.len() == 0 && self.progress == Progress::Behind {
            let mut page = self.core.change_page(self.end).await?;
            if !self.accepts_altered {
                page = page.until_missing_rows()?;
            }

            (self.ready, self.end) = (page.sets.into_iter(), page.end);
            if !page.has_more {
                self.progress = Progress::AtEnd;
            }
        }
        Ok(self.ready.next())
    }
}
