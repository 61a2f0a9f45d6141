//! Checks bearer tokens, and what they may open.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::SystemTime;

use dqlite_proto::database_name::check_database;
use dqlite_tls::internal::{Holder, Revocations, Rights};
use dqlite_tls::{Identity, Peer, Tls};
use hyper::StatusCode;
use parking_lot::Mutex;

use crate::error::Refusal;

const MAX_REMEMBERED: usize = 1024;

/// The sender of a request, who may open its database.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    pub(crate) key: Key,
    pub(crate) credential: Option<Peer>,
    pub(crate) address: String,
}

/// Streams and sessions belong to one database and one token.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Key {
    pub(crate) database: String,
    /// Empty in a cluster without TLS.
    pub(crate) token: Arc<str>,
}

/// Remembers the tokens whose signatures were verified, because that takes longer than a query.
#[derive(Default)]
pub(crate) struct Tokens(Mutex<HashMap<Arc<str>, Arc<Verified>>>);

/// A token that is valid now.
pub(crate) struct Verified {
    token: Arc<str>,
    peer: Peer,
    holder: Holder,
    rights: Rights,
    /// The authorities that have accepted the signature.
    by: Arc<Identity>,
}

impl Tokens {
    pub(crate) fn check(
        &self,
        tls: &Tls,
        revoked: Arc<dyn Revocations>,
        token: &str,
    ) -> Result<Arc<Verified>, Refusal> {
        let identity = tls.identity();

        let known = self.0.lock().get(token).cloned();
        if let Some(known) = known
            && Arc::ptr_eq(&known.by, &identity)
            && known.holder.facts.dates_text(SystemTime::now()).is_none()
            && !revoked.contains(&known.holder)
        {
            return Ok(known);
        }

        let refuse = |why| {
            let text = format!("the bearer token is not accepted: {why}");
            Refusal::new(StatusCode::UNAUTHORIZED, "DQLITE_UNAUTHORIZED", text)
        };
        let (peer, rights) = identity.verify_token(token, revoked).map_err(refuse)?;
        let verified = Arc::new(Verified {
            token: token.into(),
            holder: peer.holder(),
            peer,
            rights,
            by: identity,
        });

        let mut all = self.0.lock();
        if all.len() >= MAX_REMEMBERED {
            all.clear();
        }
        all.insert(Arc::clone(&verified.token), Arc::clone(&verified));
        Ok(verified)
    }
}

impl Verified {
    /// The database of a credential that covers exactly one.
    pub(crate) fn only_database(&self) -> Option<&str> {
        match self.rights.databases.as_deref() {
            Some([name]) => Some(name),
            _ => None,
        }
    }
}

impl Client {
    pub(crate) fn new(
        token: Option<&Verified>,
        database: &str,
        address: &str,
    ) -> Result<Self, Refusal> {
        check_database(database).map_err(Refusal::malformed)?;
        if token.is_some_and(|it| !it.rights.covers(database)) {
            let text = format!("the credential does not cover the database {database:?}");
            return Err(Refusal::forbidden(text));
        }

        Ok(Self {
            key: Key {
                database: database.to_owned(),
                token: token.map_or_default(|it| Arc::clone(&it.token)),
            },
            credential: token.map(|it| it.peer.clone()),
            address: address.to_owned(),
        })
    }
}

/// A token never reaches a log.
impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Key").field(&self.database).finish()
    }
}
