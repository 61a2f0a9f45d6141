//! The idempotency tokens of open concurrent transactions.
//!
//! A client whose COMMIT has had no answer retries with the write lock, and stores the same token.
//! If that succeeds, the client believes that its first attempt has failed. But a concurrent
//! transaction has no lock until its COMMIT arrives:
//!
//! 1. The connection breaks, and the COMMIT of attempt 1 is delayed.
//! 2. Attempt 2 stores the token. The program raises "sold out", and rolls back.
//! 3. The COMMIT arrives, and would store an order that the program has refused.
//!
//! So attempt 1 *registers* its token, and step 2 *invalidates* the registration. Attempt 1 then
//! has a conflict. Only the holder of the write lock invalidates: two concurrent duplicates would
//! otherwise abort each other in turn.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};

use dqlite_proto::{ParamsRef, ValueRef};
use parking_lot::Mutex;

/// The registrations of all sessions.
#[derive(Debug, Default)]
pub(super) struct OpenTokens {
    hasher: RandomState,
    last_session: AtomicU64,
    /// The session of each valid registration, and the hash of its database and token. Equal hashes
    /// of two tokens would only cause a conflict.
    registrations: Mutex<Vec<(u64, u64)>>,
}

/// The tokens of one session's transaction. Nested calls of `run_transaction` have one each.
pub(super) struct SessionTokens<'a> {
    all: &'a OpenTokens,
    session: u64,
    database: Box<str>,
    registration_count: usize,
}

impl<'a> SessionTokens<'a> {
    pub(super) fn new(all: &'a OpenTokens, database: &str) -> Self {
        Self {
            all,
            session: all.last_session.fetch_add(1, Ordering::Relaxed),
            database: database.into(),
            registration_count: 0,
        }
    }

    /// A concurrent transaction has inserted the token with these parameters.
    pub(super) fn register(&mut self, params: ParamsRef<'_>) {
        if let Some(hash) = self.hash(params) {
            self.all.registrations.lock().push((self.session, hash));
            self.registration_count += 1;
        }
    }

    /// The holder of the write lock has inserted the token with these parameters.
    pub(super) fn invalidate(&self, params: ParamsRef<'_>) {
        if let Some(hash) = self.hash(params) {
            let mut registrations = self.all.registrations.lock();
            registrations.retain(|(_, registered)| *registered != hash);
        }
    }

    /// Ask this under the write lock, so that no retry comes between the answer and the commit.
    pub(super) fn is_invalidated(&self) -> bool {
        if self.registration_count == 0 {
            return false;
        }

        let registrations = self.all.registrations.lock();
        let own = registrations
            .iter()
            .filter(|(session, _)| *session == self.session);
        own.count() < self.registration_count
    }

    /// The transaction has ended, or has the write lock, or a new one begins.
    pub(super) fn release(&mut self) {
        if self.registration_count > 0 {
            let mut registrations = self.all.registrations.lock();
            registrations.retain(|(session, _)| *session != self.session);
            self.registration_count = 0;
        }
    }

    fn hash(&self, params: ParamsRef<'_>) -> Option<u64> {
        match params.values().next()? {
            ValueRef::Blob(token) | ValueRef::Text(token) => {
                Some(self.all.hasher.hash_one((&self.database, token)))
            }
            _ => None,
        }
    }
}

impl Drop for SessionTokens<'_> {
    fn drop(&mut self) {
        self.release();
    }
}
