//! The connection that waits for the answer to a request.
//!
//! A SQLite connection cannot leave its thread, and a change of threads costs more than a point
//! query. So the client's connection moves to the thread of the session. That thread sends a short
//! answer itself, and waits a moment for the next request. A busy connection thus stays with one
//! thread. An idle connection returns to its *home*: the runtime, or the thread of a follower's
//! link. Its home also sends each long answer, so a slow reader keeps no session.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use crate::control::{Control, Presence, Woken};
use crate::error::Refusal;
use crate::reply::Reply;
use crate::request::Body;
use crate::tokens::Client;

/// How long the thread of a session waits for the next request of a connection. After a longer
/// pause, the time for a change of threads does not matter.
const STAY_TIMEOUT: Duration = Duration::from_millis(5);

/// A valid request of an authorized client.
pub(crate) struct Call {
    pub(crate) client: Client,
    pub(crate) body: Body,
    /// A follower has relayed the request, and demands `http_drops_keep_rows` for it.
    pub(crate) drops_keep_rows: bool,
}

pub(crate) type CallResult = Result<Reply, Refusal>;

/// A connection with a request. Dropping it breaks the connection.
pub(crate) trait Caller: Send {
    fn presence(&self) -> Arc<dyn Presence>;

    /// Returns the connection to its home, which sends the answer. This does not block.
    fn answer(self: Box<Self>, answer: CallResult);

    /// Sends a short answer, and returns the next request if it arrives during the stay. Otherwise
    /// the connection returns to its home.
    fn answer_and_stay(self: Box<Self>, answer: CallResult, _: &Stay<'_>) -> Option<Asked> {
        self.answer(answer);
        None
    }
}

/// A request, and its connection.
pub(crate) struct Asked {
    pub(crate) call: Arc<Call>,
    pub(crate) caller: Box<dyn Caller>,
}

/// The time that a connection may spend on the thread of an idle session.
pub(crate) struct Stay<'a> {
    control: &'a Control,
    has_other_work: &'a dyn Fn() -> bool,
    deadline: Instant,
}

/// A task that waits for an answer, and whose connection cannot move.
pub(crate) struct Waiter {
    sender: oneshot::Sender<CallResult>,
    has_left: Arc<AtomicBool>,
}

/// Marks its waiter as gone when it is dropped.
#[derive(Debug)]
struct Departure(Arc<AtomicBool>);

impl<'a> Stay<'a> {
    pub(crate) fn new(control: &'a Control, has_other_work: &'a dyn Fn() -> bool) -> Self {
        Self {
            control,
            has_other_work,
            deadline: Instant::now() + STAY_TIMEOUT,
        }
    }

    /// Ends a [`Self::wait`].
    pub(crate) const fn waker(&self) -> &Waker {
        self.control.waker()
    }

    /// Waits for input, or for the waker. After [`Woken::TimedOut`] the connection must leave.
    pub(crate) fn wait(&self, socket: BorrowedFd<'_>) -> Woken {
        if self.control.is_ending() || (self.has_other_work)() {
            return Woken::TimedOut;
        }
        self.control.sleep(Some(socket), self.deadline)
    }
}

impl Waiter {
    /// Also returns the answer, which is `None` after a panic. Dropping that future ends the
    /// request.
    pub(crate) fn new() -> (Box<Self>, impl Future<Output = Option<CallResult>>) {
        let (sender, receiver) = oneshot::channel();
        let has_left = Arc::<AtomicBool>::default();
        let departure = Departure(Arc::clone(&has_left));

        let answer = async move {
            let mut answer = receiver.await.ok();
            // A long cursor goes on after its first part.
            if let Some(Ok(Reply {
                rest: Some(parts), ..
            })) = &mut answer
            {
                parts.own(departure);
            }
            answer
        };
        (Box::new(Self { sender, has_left }), answer)
    }
}

impl Caller for Waiter {
    fn presence(&self) -> Arc<dyn Presence> {
        Arc::clone(&self.has_left) as _
    }

    fn answer(self: Box<Self>, answer: CallResult) {
        let _gone = self.sender.send(answer);
    }
}

impl Presence for AtomicBool {
    fn has_left(&self) -> bool {
        self.load(Ordering::Relaxed)
    }
}

impl Drop for Departure {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
