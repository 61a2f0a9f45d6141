//! The idempotency tokens of open concurrent transactions.
//!
//! A client whose COMMIT has had no answer retries, and stores the same token. If that succeeds,
//! the client believes that its first attempt has failed. But a concurrent transaction has no lock
//! until its COMMIT arrives:
//!
//! 1. The connection breaks, and the COMMIT of attempt 1 is delayed.
//! 2. Attempt 2 stores the token. The program raises "sold out", and rolls back.
//! 3. The COMMIT arrives, and would store an order that the program has refused.
//!
//! So step 2 revokes the claim of attempt 1, which then has a conflict.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use dqlite_proto::{ParamsRef, ValueRef};
use parking_lot::Mutex;

/// The claims of all sessions.
#[derive(Debug, Default)]
pub(super) struct OpenTokens {
    hasher: RandomState,
    last_session: AtomicU64,
    /// The session that has tried a token last, by the hash of the database and the token. Equal
    /// hashes of two tokens would only cause a conflict.
    owners: Mutex<HashMap<u64, u64>>,
}

/// The tokens of one session's transaction. Nested calls of `run_transaction` have one each.
pub(super) struct SessionTokens<'a> {
    all: &'a OpenTokens,
    session: u64,
    database: Box<str>,
    claimed: Vec<u64>,
}

impl<'a> SessionTokens<'a> {
    pub(super) fn new(all: &'a OpenTokens, database: &str) -> Self {
        Self {
            all,
            session: all.last_session.fetch_add(1, Ordering::Relaxed),
            database: database.into(),
            claimed: Vec::new(),
        }
    }

    /// The transaction inserts the token with these parameters. That revokes the claim of any other
    /// session, also after [`Self::release`].
    pub(super) fn claim(&mut self, params: ParamsRef<'_>) {
        let Some(ValueRef::Blob(token) | ValueRef::Text(token)) = params.values().next() else {
            return;
        };

        let hash = self.all.hasher.hash_one((&self.database, token));
        self.all.owners.lock().insert(hash, self.session);
        self.claimed.push(hash);
    }

    /// Ask this under the write lock, so that no retry with the lock comes before the commit.
    pub(super) fn is_revoked(&self) -> bool {
        if self.claimed.is_empty() {
            return false;
        }

        let owners = self.all.owners.lock();
        let is_lost = |hash| owners.get(hash) != Some(&self.session);
        self.claimed.iter().any(is_lost)
    }

    /// The transaction has ended, or has the write lock, or a new one begins.
    pub(super) fn release(&mut self) {
        for hash in self.claimed.drain(..) {
            let mut owners = self.all.owners.lock();
            if owners.get(&hash) == Some(&self.session) {
                owners.remove(&hash);
            }
        }
    }
}

impl Drop for SessionTokens<'_> {
    fn drop(&mut self) {
        self.release();
    }
}
