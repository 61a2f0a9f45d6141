//! An HTTP connection that moves between the runtime and the threads of sessions.
//!
//! All of its work is one future: TLS, HTTP, the routes and the relay. That future leaves a
//! request for a session in its [`Mailbox`]. Whoever polls the future then takes the request, and
//! gives it to the session together with the future.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::socket::Socket;
use crate::caller::{Asked, Call, CallResult, Caller, Stay};
use crate::control::Presence;
use crate::streams::Streams;

type Letter = (Arc<Call>, oneshot::Sender<CallResult>);

/// Dropping it closes the connection.
pub(super) struct Connection {
    pub(super) work: Pin<Box<dyn Future<Output = ()> + Send>>,
    pub(super) socket: Arc<Socket>,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) streams: Arc<Streams>,
    pub(super) runtime: Handle,
}

#[derive(Default)]
pub(super) struct Mailbox(Mutex<Option<Letter>>);

/// A connection whose request has gone to a session.
struct Guest {
    connection: Connection,
    sender: oneshot::Sender<CallResult>,
}

impl Mailbox {
    /// Only the work of the connection may await this.
    pub(super) async fn ask(&self, call: Arc<Call>) -> Option<CallResult> {
        let (sender, answer) = oneshot::channel();
        *self.0.lock() = Some((call, sender));
        answer.await.ok()
    }
}

impl Connection {
    /// Lets the runtime serve the connection, until it has a request for a session.
    pub(super) fn go_home(mut self) {
        self.runtime.clone().spawn(async move {
            self.socket.come_home();
            if let Some(letter) = poll_fn(|context| self.poll(context)).await {
                self.socket.leave_home();
                let streams = Arc::clone(&self.streams);
                streams.dispatch(self.with(letter));
            }
        });
    }

    /// Returns `None` when the connection has ended.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Option<Letter>> {
        if self.work.as_mut().poll(context).is_ready() {
            return Poll::Ready(None);
        }
        match self.mailbox.0.lock().take() {
            Some(letter) => Poll::Ready(Some(letter)),
            None => Poll::Pending,
        }
    }

    fn with(self, (call, sender): Letter) -> Asked {
        let caller = Box::new(Guest {
            connection: self,
            sender,
        });
        Asked { call, caller }
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.socket.close();
    }
}

impl Caller for Guest {
    fn presence(&self) -> Arc<dyn Presence> {
        Arc::clone(&self.connection.socket) as _
    }

    fn answer(self: Box<Self>, answer: CallResult) {
        let _gone = self.sender.send(answer);
        self.connection.go_home();
    }

    fn answer_and_stay(self: Box<Self>, answer: CallResult, stay: &Stay<'_>) -> Option<Asked> {
        let _gone = self.sender.send(answer);
        let mut connection = self.connection;

        // The timers of the work, and its links to another leader, still belong to the runtime.
        let runtime = connection.runtime.clone();
        let _context = runtime.enter();
        let mut context = Context::from_waker(stay.waker());

        loop {
            if let Poll::Ready(letter) = connection.poll(&mut context) {
                return Some(connection.with(letter?));
            }
            if !connection.socket.wait(stay) {
                break;
            }
        }
        connection.go_home();
        None
    }
}
