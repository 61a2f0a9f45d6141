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
//! So step 2 revokes the claim of attempt 1, which then has a conflict.

use std::hash::{BuildHasher as _, RandomState};

use dqlite_proto::{ParamsRef, ValueRef};
use parking_lot::Mutex;

/// The claims of all sessions. Each session has at most one.
#[derive(Debug, Default)]
pub(super) struct OpenTokens {
    hasher: RandomState,
    claims: Mutex<Claims>,
}

#[derive(Debug, Default)]
struct Claims {
    last_id: u64,
    /// The id of each claim, and the hash of its database and token. Equal hashes of two tokens
    /// would only cause a conflict.
    valid: Vec<(u64, u64)>,
}

/// The token of one session's transaction.
pub(super) struct SessionToken<'a> {
    all: &'a OpenTokens,
    database: Box<str>,
    claim_id: Option<u64>,
}

impl<'a> SessionToken<'a> {
    pub(super) fn new(all: &'a OpenTokens, database: &str) -> Self {
        Self {
            all,
            database: database.into(),
            claim_id: None,
        }
    }

    /// A concurrent transaction inserts the token with these parameters.
    pub(super) fn claim(&mut self, params: ParamsRef<'_>) {
        // The first token is that of the outermost call, which a retry stores before all others.
        if self.claim_id.is_some() {
            return;
        }
        let Some(hash) = self.hash(params) else {
            return;
        };

        let mut claims = self.all.claims.lock();
        claims.last_id += 1;
        let id = claims.last_id;
        claims.valid.push((id, hash));
        self.claim_id = Some(id);
    }

    /// Any other transaction inserts the token with these parameters.
    pub(super) fn revoke_claims(&self, params: ParamsRef<'_>) {
        if let Some(hash) = self.hash(params) {
            let mut claims = self.all.claims.lock();
            claims.valid.retain(|(_, claimed)| *claimed != hash);
        }
    }

    /// Ask this under the write lock, so that no retry comes between the answer and the commit.
    pub(super) fn is_revoked(&self) -> bool {
        let Some(own_id) = self.claim_id else {
            return false;
        };
        let claims = self.all.claims.lock();
        claims.valid.iter().all(|(id, _)| *id != own_id)
    }

    /// The transaction has ended, or has taken the write lock, or a new one begins.
    pub(super) fn release(&mut self) {
        if let Some(own_id) = self.claim_id.take() {
            self.all.claims.lock().valid.retain(|(id, _)| *id != own_id);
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

impl Drop for SessionToken<'_> {
    fn drop(&mut self) {
        self.release();
    }
}
