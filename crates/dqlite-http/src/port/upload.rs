//! Receives the body of a request, in bounded memory and time.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use dqlite_proto::Bytes;
use hyper::StatusCode;
use hyper::body::{Body as _, Incoming};
use tokio::time::{Instant, timeout, timeout_at};

use crate::baton::{Baton, SEARCHED_BYTES};
use crate::error::Refusal;
use crate::limits::{
    LEADER_TIMEOUT, MAX_ALL_BODIES_BYTES, MAX_BODY_BYTES, REQUEST_TIMEOUT, SMALL_BYTES,
};
use crate::reply::{Budget, Share};

/// The longest pause of a sender.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// A refused body is read up to this size. A client that is cut off while it sends would not see
/// the refusal.
const MAX_DISCARDED_BYTES: usize = 4 * MAX_BODY_BYTES;

/// A body that was refused.
pub(crate) struct Refused {
    pub(crate) refusal: Refusal,
    /// Its first bytes, which may have a baton.
    pub(crate) start: Vec<u8>,
}

/// The memory for large bodies. A body keeps its share until its request has ended.
pub(crate) struct Budgets {
    common: Budget,
    /// The other bodies may wait for the write lock, so its holder must not wait for them.
    of_lock_holders: Budget,
}

impl Budgets {
    pub(crate) fn new() -> Self {
        Self {
            common: Budget::new(MAX_ALL_BODIES_BYTES),
            of_lock_holders: Budget::new(MAX_BODY_BYTES),
        }
    }

    /// An empty share for a body that begins so.
    fn share_for(&self, start: &[u8]) -> Share {
        match Baton::find_in(start) {
            Some(baton) if baton.holds_lock() => self.of_lock_holders.share(),
            _ => self.common.share(),
        }
    }
}

pub(crate) async fn receive(mut body: Incoming, budgets: &Budgets) -> Result<Bytes, Refused> {
    let (mut bytes, mut share) = (Vec::new(), None);
    let (mut size, mut refusal) = (0, None);
    let length = body.size_hint().exact().and_then(|it| it.try_into().ok());
    let deadline = Instant::now() + REQUEST_TIMEOUT;

    while !body.is_end_stream() {
        let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
        if announced.saturating_add(size) > MAX_DISCARDED_BYTES {
            refusal = Some(too_large());
            break;
        }

        let data = match next(&mut body, deadline).await {
            Ok(Some(data)) => data,
            Ok(None) => break,
            Err(failure) => {
                refusal.get_or_insert(failure);
                break;
            }
        };
        size += data.len();
        if refusal.is_some() {
            continue;
        }

        bytes.extend_from_slice(&data);
        if size.max(announced) > MAX_BODY_BYTES {
            refusal = Some(too_large());
        } else if size > SMALL_BYTES {
            // A body with a length waits once, for all of it. Bodies that each held a part could
            // wait for each other.
            let share = share.get_or_insert_with(|| budgets.share_for(&bytes));
            let waited = timeout(LEADER_TIMEOUT, share.wait_for(length.unwrap_or(size))).await;
            refusal = waited.err().map(|_| {
                Refusal::unavailable("other large requests have taken this node's memory for 10 s")
            });
        }
        if refusal.is_some() {
            bytes = bytes[..size.min(SEARCHED_BYTES)].to_vec();
            share = None;
        }
    }

    match (refusal, share) {
        (Some(refusal), _) => Err(Refused {
            refusal,
            start: bytes,
        }),
        (None, Some(share)) => Ok(share.attach(bytes)),
        (None, None) => Ok(bytes.into()),
    }
}

async fn next(body: &mut Incoming, deadline: Instant) -> Result<Option<Bytes>, Refusal> {
    let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context));
    match timeout_at(deadline.min(Instant::now() + STALL_TIMEOUT), frame).await {
        Ok(Some(Ok(frame))) => Ok(Some(frame.into_data().unwrap_or_default())),
        Ok(Some(Err(reason))) => Err(Refusal::malformed(reason)),
        Ok(None) => Ok(None),
        Err(_) => Err(Refusal::new(
            StatusCode::REQUEST_TIMEOUT,
            "DQLITE_BAD_REQUEST",
            "the body has paused for 10 s, or has taken more than 60 s",
        )),
    }
}

fn too_large() -> Refusal {
    let text = "the body is larger than 16 MiB; send less at a time";
    Refusal::new(StatusCode::PAYLOAD_TOO_LARGE, "DQLITE_BAD_REQUEST", text)
}
