//! A stream: one SQLite connection as its client sees it. It has a session only while it needs one.
//!
//! These rules keep a transaction from committing in part, and an outcome from being misreported.
//!
//! | event | then |
//! |---|---|
//! | the session of a transaction is gone | statements fail until ROLLBACK, COMMIT or BEGIN |
//! | a failure has rolled the transaction back | the same, by the node; it counts as open |
//! | BEGIN fails | the same until the request ends, because its client has not seen the error |
//! | a session with settings is gone | the next statement fails, and the rest of its request |
//! | a session ends during a request | the rest of the request fails |
//! | the leader changes before a new stream has committed | its request runs on the next leader |
//! | a request goes on after a commit | a handover waits for its end |
//! | the leadership ends during a statement that may commit | its outcome is unknown |
//! | a request closes a transaction that it has begun | its last statement fails |
//!
//! ROLLBACK always succeeds. A driver would report its error in place of that of the COMMIT.
//!
//! [`Stream::skips_foreign_keys`] keeps the rebuild of a table from deleting the rows of others.

mod turn;
mod worker;

use std::collections::HashMap;
use std::sync::Arc;

use dqlite_proto::TransactionStatus;
use dqlite_proto::session_state::Counters;

pub(crate) use self::turn::{Begun, Turn};
pub(crate) use self::worker::{Inbox, Job, Worker};
use crate::baton::{Baton, Contents};
use crate::error::Error;
use crate::limits::{MAX_STORED_BYTES, MAX_STORED_TEXTS};
use crate::metrics::{Loss, Metrics};
use crate::session::State;
use crate::statement::Statement;

/// What lasts from one request to the next.
pub(crate) struct Stream {
    /// The thread of its session. Between requests it has one only if it needs that session.
    pub(crate) worker: Option<Worker>,
    transaction: Transaction,
    settings: Settings,
    texts: HashMap<i32, Arc<str>>,
    counters: Counters,
    /// This node has `http_drops_keep_rows`, or a follower that has relayed a `DROP TABLE` of this
    /// stream. That may be a stored text, which a later request runs.
    pub(crate) drops_keep_rows: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Transaction {
    None,
    /// The session has the transaction, which may be aborted.
    Open {
        is_read_only: bool,
    },
    Lost,
    /// It is lost because an administrator has ended its session.
    Killed,
    NotBegun,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Settings {
    Default,
    /// The client has asked for this. SQLite has ignored it if a transaction was open.
    ForeignKeysOff,
    /// The session reports that it has changed, and so must not serve another stream.
    Changed {
        has_foreign_keys_off: bool,
    },
    /// The session is gone, and the client has not been told.
    Lost,
}

impl Settings {
    const fn has_foreign_keys_off(self) -> bool {
        match self {
            Self::ForeignKeysOff => true,
            Self::Changed {
                has_foreign_keys_off,
            } => has_foreign_keys_off,
            Self::Default | Self::Lost => false,
        }
    }

    const fn with_foreign_keys(self, are_on: bool) -> Self {
        match self {
            Self::Default | Self::ForeignKeysOff if are_on => Self::Default,
            Self::Default | Self::ForeignKeysOff => Self::ForeignKeysOff,
            Self::Changed { .. } => Self::Changed {
                has_foreign_keys_off: !are_on,
            },
            Self::Lost => Self::Lost,
        }
    }

    /// Follows the report of the session. The client's request for foreign keys stays.
    const fn with_session(self, has_changed: bool) -> Self {
        let has_foreign_keys_off = self.has_foreign_keys_off();
        match self {
            Self::Lost => Self::Lost,
            _ if has_changed => Self::Changed {
                has_foreign_keys_off,
            },
            _ if has_foreign_keys_off => Self::ForeignKeysOff,
            _ => Self::Default,
        }
    }
}

impl Stream {
    pub(crate) fn new(counters: Counters) -> Self {
        Self {
            worker: None,
            transaction: Transaction::None,
            settings: Settings::Default,
            texts: HashMap::new(),
            counters,
            drops_keep_rows: false,
        }
    }

    /// The stream of a baton that this node does not know. A rollback leaves the counters as they
    /// are, so those of the baton still hold.
    pub(crate) fn lost(baton: &Baton, counters: Counters) -> Self {
        let mut stream = Self::new(counters);
        if baton.contents().may_have_transaction() {
            stream.transaction = Transaction::Lost;
        }
        if baton.contents().may_have_settings() {
            stream.settings = Settings::Lost;
        }
        stream
    }

    pub(crate) const fn is_autocommit(&self) -> bool {
        matches!(self.transaction, Transaction::None | Transaction::NotBegun)
    }

    /// Returns true if the stream may hold the write lock.
    pub(crate) const fn has_open_transaction(&self) -> bool {
        matches!(self.transaction, Transaction::Open { .. })
    }

    pub(crate) const fn has_session(&self) -> bool {
        self.worker.is_some()
    }

    pub(crate) fn blocks_writers(&self) -> bool {
        let worker = self.worker.as_ref();
        worker.is_some_and(|it| it.control().blocks_writers())
    }

    pub(crate) fn holds_lock(&self) -> bool {
        let worker = self.worker.as_ref();
        worker.is_some_and(|it| it.control().holds_lock())
    }

    /// Returns true if an administrator has ended its session or its transaction.
    fn is_killed(&self) -> bool {
        let worker = self.worker.as_ref();
        self.transaction == Transaction::Killed || worker.is_some_and(|it| it.control().is_killed())
    }

    pub(crate) const fn counters(&self) -> Counters {
        self.counters
    }

    /// Ends the session, which rolls its transaction back.
    pub(crate) fn lose_session(&mut self, metrics: &Metrics) {
        if self.needs_session() {
            metrics.count_loss(Loss::Ended);
        }

        if self.has_open_transaction() {
            self.transaction = if self.is_killed() {
                Transaction::Killed
            } else {
                Transaction::Lost
            };
        }
        if self.has_state_beyond_transaction() {
            self.settings = Settings::Lost;
        }
        self.worker = None;
    }

    /// An administrator or a timeout of the node may have ended the session.
    pub(crate) fn notice_ended_session(&mut self, metrics: &Metrics) {
        if self.worker.as_ref().is_some_and(Worker::has_ended) {
            self.lose_session(metrics);
        }
    }

    /// The next statement fails, and so tells the client.
    pub(crate) const fn lose_settings(&mut self) {
        self.settings = Settings::Lost;
    }

    /// Returns true if the baton alone describes the stream.
    pub(crate) fn is_empty(&self) -> bool {
        self.worker.is_none() && self.texts.is_empty() && self.transaction != Transaction::Killed
    }

    /// What its next baton says; `None` if the stream has only counters, and so cannot expire.
    pub(crate) fn contents(&self) -> Option<Contents> {
        let contents = Contents::of(!self.is_autocommit(), self.has_state_beyond_transaction());
        contents.or_else(|| (!self.texts.is_empty()).then_some(Contents::Settings))
    }

    pub(crate) fn store_text(&mut self, id: i32, text: &str) -> Result<(), Error> {
        // After a failure, the id must not run the text that the client has replaced.
        self.close_text(id);
        let bytes: usize = self.texts.values().map(|it| it.len()).sum();
        if self.texts.len() >= MAX_STORED_TEXTS || bytes + text.len() > MAX_STORED_BYTES {
            return Err(Error::input(format!(
                "a stream may store {MAX_STORED_TEXTS} texts, with 1 MiB in all; close some"
            )));
        }
        self.texts.insert(id, text.into());
        Ok(())
    }

    pub(crate) fn close_text(&mut self, id: i32) {
        self.texts.remove(&id);
    }

    /// Returns true if another session could not replace that of the stream.
    pub(crate) const fn needs_session(&self) -> bool {
        self.has_open_transaction()
            || matches!(
                self.settings,
                Settings::ForeignKeysOff | Settings::Changed { .. }
            )
    }

    /// Returns true if a lost session must be reported even to a client that has rolled back.
    pub(crate) fn has_state_beyond_transaction(&self) -> bool {
        self.settings != Settings::Default
    }

    /// Returns true if this statement must run without foreign keys.
    ///
    /// A migration sends `PRAGMA foreign_keys=OFF`, copies a table, drops it, and renames the copy.
    /// In a transaction SQLite ignores that PRAGMA, and the drop would cascade to the child rows.
    /// With `legacy_alter_table`, a migration may rename the old table first. Foreign keys would
    /// then make the children refer to the table that it drops.
    fn skips_foreign_keys(&self, statement: &Statement<'_>) -> bool {
        if self.settings.has_foreign_keys_off() {
            return statement.drops_table() || statement.renames_table();
        }

        // The option alone leaves renames as they are: children must follow a renamed parent.
        self.drops_keep_rows && statement.drops_table()
    }

    fn follow(&mut self, state: State) {
        self.counters = state.counters;
        self.settings = self.settings.with_session(state.has_changed);

        self.transaction = match (state.transaction, self.transaction) {
            // A BEGIN has failed. The writes after it must not commit one by one.
            (
                TransactionStatus::Idle,
                ended @ (Transaction::Lost | Transaction::Killed | Transaction::NotBegun),
            ) => ended,
            (TransactionStatus::Idle, _) => Transaction::None,
            (_, open @ Transaction::Open { .. }) => open,
            _ => Transaction::Open {
                is_read_only: false,
            },
        };
    }
}
