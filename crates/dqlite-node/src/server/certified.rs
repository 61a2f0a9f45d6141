//! Ends the connections whose certificate has expired, was revoked, or has lost its authority.

use std::collections::HashMap;
use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use dqlite_tls::internal::{Holder, Revocations as _};
use dqlite_tls::{Identity, Peer};
use parking_lot::Mutex;

use crate::revocation_list::RevokedNames;
use crate::status::credentials::Credentials;
use crate::status::line::LineHandle;
use crate::status::sessions::Orders;

/// The open connections that have shown a certificate, by the numbers of their places.
#[derive(Debug, Default)]
pub(super) struct CertifiedConnections(Mutex<HashMap<u64, Entry>>);

/// Keeps a connection in the list until it is dropped.
pub(super) struct Listed<'a>(&'a CertifiedConnections, u64);

#[derive(Debug)]
struct Entry {
    peer: Peer,
    holder: Holder,
    orders: Arc<Orders>,
    line: LineHandle,
    state: State,
}

#[derive(Debug)]
enum State {
    /// The authorities can have changed since the handshake.
    New,
    /// These authorities have accepted the signature.
    Verified(Arc<Identity>),
    Ending,
}

impl CertifiedConnections {
    pub(super) fn add(
        &self,
        number: u64,
        peer: &Peer,
        (orders, line): (Arc<Orders>, LineHandle),
    ) -> Listed<'_> {
        let entry = Entry {
            peer: peer.clone(),
            holder: peer.holder(),
            orders,
            line,
            state: State::New,
        };
        self.0.lock().insert(number, entry);
        Listed(self, number)
    }

    /// Ends each connection that a handshake would now refuse. Call this regularly, because it also
    /// tells `seen` which credentials are still in use.
    pub(super) fn check(
        &self,
        identity: &Arc<Identity>,
        revoked: &Arc<RevokedNames>,
        seen: &Credentials,
    ) {
        let (now, began) = (SystemTime::now(), Instant::now());
        for entry in self.0.lock().values_mut() {
            seen.note(&entry.holder);
            let is_current =
                entry.holder.facts.left(now).is_some() && !revoked.contains(&entry.holder);
            match &entry.state {
                State::Verified(by) if Arc::ptr_eq(by, identity) && is_current => {}
                State::New | State::Verified(_) => entry.verify(identity, revoked),
                // The connection has had time to tell its client why.
                State::Ending => entry.line.shut_down(Shutdown::Both),
            }
        }

        seen.forget_surplus(began);
    }
}

impl Entry {
    fn verify(&mut self, identity: &Arc<Identity>, revoked: &Arc<RevokedNames>) {
        let Err(reason) = identity.verify_client(&self.peer, Arc::clone(revoked) as _) else {
            self.state = State::Verified(Arc::clone(identity));
            return;
        };
        tracing::warn!(
            "a connection of {:?} is closed, because a new one would be refused: {reason}",
            self.holder.facts.shown_name()
        );
        self.orders
            .kill("its secret or certificate is no longer valid");
        self.line.shut_down(Shutdown::Read);
        self.state = State::Ending;
    }
}

impl Drop for Listed<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}
