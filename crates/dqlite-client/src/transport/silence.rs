//! Connections whose server has not answered for a while.
//!
//! A frozen leader, or one without a network, closes no connection. So a call that gets no byte for
//! [`SILENCE_TIMEOUT`] reports its connection to a [`SilenceObserver`], which finds out whether
//! an answer can still come. If not, the observer ends the connection, and the call returns like
//! after any other loss. Until then the call continues to wait, and TCP
//! [repeats a lost request](super::retransmission) about once a second.

use std::fmt;
use std::net::{Shutdown, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use socket2::Socket;

use super::retransmission::OverdueSocket;
use crate::address::Address;
use crate::error::Loss;

/// A server that sends nothing for this long may no longer be the leader.
pub const SILENCE_TIMEOUT: Duration = Duration::from_millis(500);
/// A call that ended earlier, at its deadline or because it was dropped, reports the silence if it
/// has waited for at least this time.
pub const MIN_SILENCE: Duration = Duration::from_millis(100);
/// The observation continues for this time after the deadline of the call, so that the next call
/// does not wait for the same server again.
const OBSERVED_AFTER_CALL: Duration = Duration::from_secs(3);

/// Finds out whether the server of a silent connection has been replaced.
pub(crate) trait SilenceObserver: Send + Sync {
    /// Observes a connection until it is dropped. Does not block.
    fn observe(&self, connection: &Arc<SilentConnection>);
}

/// A connection whose server is silent.
#[derive(Debug)]
pub(crate) struct SilentConnection {
    server: Address,
    socket: Arc<Socket>,
    until: Instant,
    state: Mutex<State>,
}

/// The call and the observer decide in this one place which of them was first. The observer's
/// questions take time, and it must not end a connection that has gone on to its next statement.
#[derive(Debug)]
enum State {
    /// Nothing has shown since this time that the server is alive.
    Silent {
        last_sign: Instant,
    },
    Answered,
    /// The observer has ended the connection for this reason.
    Ended(String),
}

impl SilentConnection {
    pub(crate) const fn server(&self) -> &Address {
        &self.server
    }

    /// The IP address and the port of the server; `None` for a Unix socket.
    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        self.socket.peer_addr().ok()?.as_socket()
    }

    /// Returns true if the connection is still observed.
    pub(crate) fn is_observed(&self, now: Instant) -> bool {
        now < self.until && matches!(*self.state(), State::Silent { .. })
    }

    /// The time until the deadline of the call.
    pub(crate) fn time_left(&self, now: Instant) -> Duration {
        self.until
            .saturating_duration_since(now + OBSERVED_AFTER_CALL)
    }

    /// The server, its machine or one of its followers has answered a question of the observer.
    pub(crate) fn note_sign(&self, now: Instant) {
        if let State::Silent { last_sign } = &mut *self.state() {
            *last_sign = now;
        }
    }

    pub(crate) fn time_without_sign(&self, now: Instant) -> Duration {
        match *self.state() {
            State::Silent { last_sign } => now.saturating_duration_since(last_sign),
            State::Answered | State::Ended(_) => Duration::ZERO,
        }
    }

    /// Ends the connection, unless the server has answered meanwhile. Bytes that have arrived can
    /// still be read.
    pub(crate) fn end(&self, reason: String) {
        let mut state = self.state();
        if matches!(*state, State::Silent { .. }) {
            *state = State::Ended(reason);
            // Fails if the connection has ended already.
            let _ = self.socket.shutdown(Shutdown::Both);
        }
    }

    /// Returns false if the observer has ended the connection before.
    fn note_answer(&self) -> bool {
        let mut state = self.state();
        if matches!(*state, State::Ended(_)) {
            return false;
        }
        *state = State::Answered;
        true
    }

    fn loss(&self) -> Option<Loss> {
        match &*self.state() {
            State::Ended(reason) => Some(Loss::Silent(reason.clone())),
            State::Silent { .. } | State::Answered => None,
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reports the silence of one server.
#[derive(Default)]
pub(crate) struct SilenceReporter {
    observer: Option<Arc<dyn SilenceObserver>>,
    reported: Mutex<Option<Arc<SilentConnection>>>,
    /// It outlasts the reports of one silence, because it knows the age of a lost request.
    overdue: Mutex<Option<Arc<OverdueSocket>>>,
}

impl SilenceReporter {
    pub(crate) fn new(observer: Arc<dyn SilenceObserver>) -> Self {
        Self {
            observer: Some(observer),
            reported: Mutex::default(),
            overdue: Mutex::default(),
        }
    }

    /// Returns true if silence is reported on this connection.
    #[cfg(feature = "tokio")]
    pub(crate) const fn is_enabled(&self) -> bool {
        self.observer.is_some()
    }

    /// Reports that the server has not answered a call with this deadline.
    pub(crate) fn report(
        &self,
        server: &Address,
        socket: impl FnOnce() -> Option<Arc<Socket>>,
        deadline: Instant,
    ) {
        let Some(observer) = &self.observer else {
            return;
        };

        let mut reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        let is_observed = |connection: &Arc<SilentConnection>| {
            connection.loss().is_some() || connection.until >= deadline
        };
        if reported.as_ref().is_some_and(is_observed) {
            return;
        }

        let Some(socket) = socket() else {
            return;
        };
        self.hasten(&socket);

        let connection = Arc::new(SilentConnection {
            server: server.clone(),
            socket,
            until: deadline + OBSERVED_AFTER_CALL,
            state: Mutex::new(State::Silent {
                last_sign: Instant::now(),
            }),
        });
        observer.observe(&connection);
        *reported = Some(connection);
    }

    fn hasten(&self, socket: &Arc<Socket>) {
        let mut overdue = self.overdue.lock().unwrap_or_else(PoisonError::into_inner);
        if overdue.is_none() {
            *overdue = OverdueSocket::new(socket);
        }
        if let Some(overdue) = &*overdue {
            overdue.hasten();
        }
    }

    /// Ends the observation: the server has answered, or the connection is closed. A connection
    /// that the observer has ended keeps its reason, because the next call meets that end.
    pub(crate) fn stop(&mut self) {
        let reported = self.reported.get_mut();
        let reported = reported.unwrap_or_else(PoisonError::into_inner);
        reported.take_if(|connection| connection.note_answer());
        self.overdue = Mutex::default();
    }

    /// The reason of the loss if the observer has ended the connection.
    pub(crate) fn loss(&self) -> Option<Loss> {
        let reported = self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        reported.as_ref()?.loss()
    }
}

impl fmt::Debug for SilenceReporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SilenceReporter").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[derive(Default)]
    struct Observer(Mutex<Option<Arc<SilentConnection>>>);

    impl SilenceObserver for Observer {
        fn observe(&self, connection: &Arc<SilentConnection>) {
            *self.0.lock().unwrap() = Some(Arc::clone(connection));
        }
    }

    /// The observer holds the connection, as it does while it asks the servers.
    fn reported(server: &TcpListener) -> (SilenceReporter, Arc<SilentConnection>) {
        let address = server.local_addr().unwrap();
        let socket = Arc::new(Socket::from(TcpStream::connect(address).unwrap()));
        let address = Address::parse(&address.to_string()).unwrap();

        let observer = Arc::new(Observer::default());
        let reporter = SilenceReporter::new(observer.clone());
        reporter.report(&address, || Some(socket), Instant::now());
        let connection = observer.0.lock().unwrap().take().unwrap();
        (reporter, connection)
    }

    #[test]
    fn answered_connection_stays_open() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let (mut reporter, connection) = reported(&server);
        reporter.stop();
        connection.end("late".to_owned());
        assert_eq!(connection.socket.send(b"next").unwrap(), 4);
    }

    #[test]
    fn ended_connection_keeps_its_reason_after_a_last_answer() {
        let server = TcpListener::bind("127.0.0.1:0").unwrap();
        let (mut reporter, connection) = reported(&server);
        connection.end("early".to_owned());
        reporter.stop();
        assert!(matches!(reporter.loss(), Some(Loss::Silent(why)) if why == "early"));
    }
}
