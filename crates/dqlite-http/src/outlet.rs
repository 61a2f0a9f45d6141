//! Sends the parts of a long cursor, from the thread of its session.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use dqlite_proto::Bytes;
use hyper::StatusCode;
use tokio::sync::mpsc::{self, OwnedPermit};

use crate::caller::{CallResult, Caller};
use crate::control::Control;
use crate::error::Refusal;
use crate::limits::{BLOCKING_TRANSACTION_TIMEOUT, REQUEST_TIMEOUT};
use crate::reply::{Part, Parts, Reply};

/// How often a cursor that waits for its reader looks whether it blocks writers.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const UNREAD: &str = "the client has not read the cursor in time";

/// Where an answer goes.
pub(crate) enum Outlet {
    /// Nothing was sent.
    Unused(Box<dyn Caller>),
    /// The connection has returned to its home, and reads the parts.
    Open {
        sender: mpsc::Sender<Part>,
        /// The last part must not wait, because its session may have the next request by then.
        last: OwnedPermit<Part>,
    },
}

impl Outlet {
    /// Waits until the client has room for a part, and sends what `take` gives.
    pub(crate) fn send(
        self,
        control: &Arc<Control>,
        take: impl FnOnce() -> Bytes,
    ) -> (Self, Result<(), &'static str>) {
        match self {
            Self::Unused(caller) => {
                let (sender, receiver) = mpsc::channel(2);
                let last = sender.clone().try_reserve_owned();
                let last = last.expect("a new channel has room");
                caller.answer(Ok(Reply {
                    status: StatusCode::OK,
                    first: take(),
                    rest: Some(Parts::of(receiver)),
                }));
                (Self::Open { sender, last }, Ok(()))
            }
            Self::Open { sender, last } => {
                let sent = wait_for_room(&sender, control).map(|room| {
                    let (bytes, is_last) = (take(), false);
                    room.send(Part { bytes, is_last });
                });
                (Self::Open { sender, last }, sent)
            }
        }
    }

    /// Sends the last part of a long cursor. Returns any other answer, with its connection.
    pub(crate) fn finish(
        self,
        rest: Result<Bytes, Refusal>,
    ) -> Option<(CallResult, Box<dyn Caller>)> {
        match self {
            Self::Unused(caller) => {
                let answer = rest.map(|bytes| Reply::whole(StatusCode::OK, bytes));
                Some((answer, caller))
            }
            Self::Open { last, .. } => {
                let bytes = rest.expect("only an unsent answer is refused");
                let is_last = true;
                last.send(Part { bytes, is_last });
                None
            }
        }
    }
}

fn wait_for_room<'a>(
    sender: &'a mpsc::Sender<Part>,
    control: &Control,
) -> Result<mpsc::Permit<'a, Part>, &'static str> {
    let since = Instant::now();
    let mut room = pin!(sender.reserve());
    let mut context = Context::from_waker(control.waker());

    loop {
        if let Poll::Ready(room) = room.as_mut().poll(&mut context) {
            return room.map_err(|_| UNREAD);
        }

        // A reader that stalls with the write lock has abandoned its transaction.
        let waited = since.elapsed();
        let blocks = waited >= BLOCKING_TRANSACTION_TIMEOUT && control.blocks_writers();
        if blocks || waited >= REQUEST_TIMEOUT || control.is_aborted() {
            return Err(UNREAD);
        }
        control.sleep(None, Instant::now() + CHECK_INTERVAL);
    }
}
