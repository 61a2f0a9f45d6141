//! Receives the body of a request, in bounded memory and time.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use dqlite_proto::Bytes;
use hyper::StatusCode;
use hyper::body::{Body as _, Incoming};
use tokio::time::{Instant, timeout_at};

use crate::baton::SEARCHED_BYTES;
use crate::error::Refusal;
use crate::limits::{MAX_BODY_BYTES, REQUEST_TIMEOUT};
use crate::reply::Budget;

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

pub(crate) async fn receive(mut body: Incoming, budget: &Budget) -> Result<Bytes, Refused> {
    let (mut bytes, mut share) = (Vec::new(), budget.share());
    let (mut size, mut refusal) = (0, None);
    let deadline = Instant::now() + REQUEST_TIMEOUT;

    loop {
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
        } else if !share.grow_to(size) {
            refusal = Some(Refusal::unavailable(
                "this node holds too many large requests",
            ));
        }
        if refusal.is_some() {
            bytes = bytes[..size.min(SEARCHED_BYTES)].to_vec();
            share = budget.share();
        }
    }

    match refusal {
        Some(refusal) => Err(Refused {
            refusal,
            start: bytes,
        }),
        None => Ok(share.attach(bytes)),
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
