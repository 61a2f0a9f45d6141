//! Answers the requests that followers relay to this node.
//!
//! The home of a follower's link is its thread in the node. That thread sleeps while the thread of
//! a session has the link.

use std::os::fd::BorrowedFd;
use std::sync::{Arc, mpsc};

use dqlite_proto::{Request, Response, ValueRef};

use crate::caller::{Asked, Call, CallResult, Caller, Stay};
use crate::control::{Presence, Woken};
use crate::error::Refusal;
use crate::host::Leader;
use crate::limits::MAX_BODY_BYTES;
use crate::relay::{DROPS_KEEP_ROWS, encode_part, encode_refusal};
use crate::reply::{Part, Reply};
use crate::request::{Body, Endpoint};
use crate::routing::Gateway;
use crate::tokens::Client;

/// An address with its port is much shorter.
const MAX_ADDRESS_BYTES: usize = 128;

/// The connection on which a follower has relayed a request.
pub trait Follower: Presence {
    /// Sends a reply at once. Returns false if the connection is broken.
    fn send(&self, response: &Response) -> bool;

    /// Becomes readable when the next request arrives.
    fn socket(&self) -> BorrowedFd<'_>;

    /// Reads without waiting. If a whole PIPELINE has arrived, `accept` gets it. Anything else is
    /// left to the thread of the connection.
    fn take_pipeline(&self, accept: &mut dyn FnMut(&Request<'_>));
}

/// A link whose request has gone to a session.
struct Guest {
    gateway: Arc<Gateway>,
    follower: Arc<dyn Follower>,
    /// Takes the answer that the home must still send, if there is one.
    home: mpsc::SyncSender<Option<CallResult>>,
}

/// Answers a PIPELINE, and those that follow it closely. Returns false if an answer is incomplete.
pub(crate) fn answer(
    gateway: &Arc<Gateway>,
    request: &Request<'_>,
    follower: &Arc<dyn Follower>,
) -> bool {
    let call = match accept(gateway, request) {
        Ok(call) => call,
        Err(refusal) => return send(&**follower, Err(refusal)),
    };

    let (home, returned) = mpsc::sync_channel(1);
    let caller = Box::new(Guest {
        gateway: Arc::clone(gateway),
        follower: Arc::clone(follower),
        home,
    });
    gateway.streams.dispatch(Asked { call, caller });

    // Each request has a deadline, and the link returns in the first pause between two of them.
    match returned.recv() {
        Ok(Some(answer)) => send(&**follower, answer),
        Ok(None) => true,
        Err(_) => false,
    }
}

impl Caller for Guest {
    fn presence(&self) -> Arc<dyn Presence> {
        Arc::clone(&self.follower) as _
    }

    fn answer(self: Box<Self>, answer: CallResult) {
        let _gone = self.home.send(Some(answer));
    }

    fn answer_and_stay(self: Box<Self>, answer: CallResult, stay: &Stay<'_>) -> Option<Asked> {
        if !send(&*self.follower, answer) {
            return None;
        }

        let mut woken = Woken::Called;
        while woken == Woken::Called {
            woken = stay.wait(self.follower.socket());
        }
        let mut next = None;
        if woken == Woken::Readable {
            let mut take = |request: &Request<'_>| next = Some(accept(&self.gateway, request));
            self.follower.take_pipeline(&mut take);
        }

        match next {
            Some(Ok(call)) => return Some(Asked { call, caller: self }),
            Some(Err(refusal)) => self.answer(Err(refusal)),
            None => drop(self.home.send(None)),
        }
        None
    }
}

/// The follower has checked the token, but may not know yet that it is revoked.
fn accept(gateway: &Gateway, request: &Request<'_>) -> Result<Arc<Call>, Refusal> {
    let malformed = || Refusal::malformed("it is not a valid PIPELINE");
    let Request::Pipeline {
        endpoint,
        database,
        token,
        peer,
        body,
    } = *request
    else {
        return Err(malformed());
    };
    let drops_keep_rows = endpoint & DROPS_KEEP_ROWS != 0;
    let endpoint = match endpoint & !DROPS_KEEP_ROWS {
        0 => Endpoint::Pipeline,
        1 => Endpoint::Cursor,
        _ => return Err(malformed()),
    };
    let Some(ValueRef::Blob(body)) = body.values().next() else {
        return Err(malformed());
    };
    if body.len() > MAX_BODY_BYTES || peer.len() > MAX_ADDRESS_BYTES {
        return Err(malformed());
    }

    // A request is relayed only once, so it cannot circle between nodes that disagree.
    if gateway.host.leader() != Leader::Here {
        return Err(Refusal::unavailable("the leader has changed"));
    }
    let verified = gateway.verify(token)?;
    Ok(Arc::new(Call {
        client: Client::new(verified.as_deref(), database, peer)?,
        body: Body::decode(endpoint, body)?,
        drops_keep_rows,
    }))
}

/// Sends all parts of an answer. Returns false if that has failed.
fn send(follower: &dyn Follower, answer: CallResult) -> bool {
    let Reply {
        status,
        first,
        mut rest,
    } = match answer {
        Ok(reply) => reply,
        Err(refusal) if refusal.is_passing() => return follower.send(&encode_refusal(&refusal)),
        Err(refusal) => Reply::refused(&refusal),
    };

    let mut part = Part {
        bytes: first,
        is_last: rest.is_none(),
    };
    while follower.send(&encode_part(status, &part)) {
        let Some(parts) = rest.as_mut().filter(|_| !part.is_last) else {
            return true;
        };
        // The session ends its statement if the follower leaves, and then sends the last part.
        match parts.receiver.blocking_recv() {
            Some(next) => part = next,
            None => break,
        }
    }
    false
}
