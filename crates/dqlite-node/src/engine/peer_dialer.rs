//! Connects the engine to its peers without blocking its worker threads.
//!
//! The engine calls the connect function on the threads that also execute statements. After a
//! failure it calls again 1000 ms later, after a broken stream at once. So [`PlainDialer`] returns
//! within 50 ms and does not fail because a peer is unreachable. If no peer answers in time, the
//! engine gets one end of a socket pair whose other end is *parked*: nothing reads from it, and it
//! is closed when the peer answers a probe, or after a second. The engine's next write then fails
//! and it calls here again.

use std::collections::HashMap;
use std::io;
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use socket2::{Domain, SockRef, Socket, TcpKeepalive, Type};

use super::peer_hangup::HangupWatcher;

/// Connects to an advertised address and returns a connected, blocking stream socket.
pub type Dialer = Box<dyn Fn(&str) -> io::Result<OwnedFd> + Send + Sync>;

/// Time limit of a call, less a margin for the scheduler.
const CONNECT_BUDGET: Duration = Duration::from_millis(40);
const MAX_PARKED: Duration = Duration::from_secs(1);
const PROBE_EVERY: Duration = Duration::from_millis(100);
const NAME_LIFETIME: Duration = Duration::from_secs(1);
const KEEPALIVE: Duration = Duration::from_secs(3);
const KEEPALIVE_PROBES: u32 = 3;

/// Connects over plain TCP.
#[derive(Clone)]
pub struct PlainDialer {
    user_timeout: Duration,
    names: Arc<Mutex<HashMap<String, NameLookup>>>,
    hangups: HangupWatcher,
}

#[derive(Clone)]
enum NameLookup {
    Resolving,
    Known(Vec<SocketAddr>, Instant),
}

impl PlainDialer {
    /// Creates a dialer for a cluster with this latency. Unacknowledged data breaks a connection
    /// after ten election timeouts, but not before three seconds.
    pub fn new(network_latency_ms: u32) -> Self {
        let elections = Duration::from_millis(150) * network_latency_ms;
        let user_timeout = elections.max(Duration::from_secs(3));
        Self {
            user_timeout,
            names: Arc::default(),
            hangups: HangupWatcher::new(),
        }
    }

    /// Converts this into the engine's connect function.
    pub fn into_dialer(self) -> Dialer {
        Box::new(move |address| self.dial(address))
    }

    /// Returns a socket to `address`, or a parked one, within 50 ms.
    pub fn dial(&self, address: &str) -> io::Result<OwnedFd> {
        let connected = self
            .known(address)
            .and_then(|targets| connect(&targets, CONNECT_BUDGET));
        match connected {
            Some(stream) => {
                self.tune(&stream)?;
                self.hangups.watch(address, &stream)?;
                Ok(stream.into())
            }
            None => self.park(address),
        }
    }

    /// Sends small messages at once and detects dead peers.
    pub(crate) fn tune(&self, stream: &impl AsFd) -> io::Result<()> {
        let socket = SockRef::from(stream);
        socket.set_tcp_nodelay(true)?;
        socket.set_tcp_user_timeout(Some(self.user_timeout))?;
        let keepalive = TcpKeepalive::new()
            .with_time(KEEPALIVE)
            .with_interval(KEEPALIVE)
            .with_retries(KEEPALIVE_PROBES);
        socket.set_tcp_keepalive(&keepalive)
    }

    /// The addresses of `address` if they are known without waiting.
    fn known(&self, address: &str) -> Option<Vec<SocketAddr>> {
        if let Ok(numeric) = address.parse() {
            return Some(vec![numeric]);
        }
        match self.names().get(address) {
            Some(NameLookup::Known(targets, at)) if at.elapsed() < NAME_LIFETIME => {
                Some(targets.clone())
            }
            _ => None,
        }
    }

    fn names(&self) -> MutexGuard<'_, HashMap<String, NameLookup>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn park(&self, address: &str) -> io::Result<OwnedFd> {
        let (engine_end, parked) = UnixStream::pair()?;
        let (dialer, address) = (self.clone(), address.to_owned());
        thread::Builder::new()
            .name("dqlite-park".into())
            .spawn(move || {
                dialer.await_peer(&address, Instant::now() + MAX_PARKED);
                drop(parked);
            })?;
        Ok(engine_end.into())
    }

    /// Returns when the peer accepts a connection, or at the deadline.
    fn await_peer(&self, address: &str, deadline: Instant) {
        let left = || deadline.saturating_duration_since(Instant::now());
        while !left().is_zero() {
            let began = Instant::now();
            let targets = self
                .known(address)
                .or_else(|| self.resolve(address, left()));
            // This connection is dropped: the engine asks for one itself.
            if targets.is_some_and(|targets| connect(&targets, PROBE_EVERY.min(left())).is_some()) {
                return;
            }
            thread::sleep(PROBE_EVERY.saturating_sub(began.elapsed()).min(left()));
        }
    }

    /// Resolves a name within `budget`. The system's resolver has no deadline, so it runs in a
    /// thread of its own, at most one for each name.
    fn resolve(&self, address: &str, budget: Duration) -> Option<Vec<SocketAddr>> {
        {
            let mut names = self.names();
            if matches!(names.get(address), Some(NameLookup::Resolving)) {
                return None;
            }
            names.insert(address.to_owned(), NameLookup::Resolving);
        }
        let (send, receive) = mpsc::channel();
        let (dialer, name) = (self.clone(), address.to_owned());
        let resolver = thread::Builder::new()
            .name("dqlite-resolve".into())
            .spawn(move || {
                let targets: Vec<_> = name
                    .to_socket_addrs()
                    .map(Iterator::collect)
                    .unwrap_or_default();
                dialer
                    .names()
                    .insert(name, NameLookup::Known(targets.clone(), Instant::now()));
                // The caller may have stopped waiting. The result is in the map for the next call.
                send.send(targets).ok();
            });
        if resolver.is_err() {
            self.names().remove(address);
        }
        receive.recv_timeout(budget).ok()
    }
}

/// Connects to the first target that accepts; all targets share `budget`.
fn connect(targets: &[SocketAddr], budget: Duration) -> Option<TcpStream> {
    let share = budget / u32::try_from(targets.len()).ok().filter(|n| *n > 0)?;
    targets
        .iter()
        .filter(|_| !share.is_zero())
        .find_map(|target| {
            let socket = Socket::new(Domain::for_address(*target), Type::STREAM, None).ok()?;
            socket.connect_timeout(&(*target).into(), share).ok()?;
            Some(socket.into())
        })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};
    use std::net::TcpListener;

    fn dial(dialer: &PlainDialer, address: &str) -> Socket {
        dialer.dial(address).unwrap().into()
    }

    fn is_tcp(socket: &Socket) -> bool {
        socket.local_addr().unwrap().as_socket().is_some()
    }

    #[test]
    fn numeric_address_returns_configured_socket() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let socket = dial(&PlainDialer::new(20), &address);
        assert!(is_tcp(&socket));
        assert!(socket.tcp_nodelay().unwrap() && socket.keepalive().unwrap());
        assert!(!socket.nonblocking().unwrap());
        assert_eq!(
            socket.tcp_user_timeout().unwrap(),
            Some(Duration::from_secs(3))
        );
    }

    #[test]
    fn unreachable_peer_gets_parked_socket() {
        let free = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .to_string();
        let began = Instant::now();
        let mut socket = dial(&PlainDialer::new(20), &free);
        assert!(!is_tcp(&socket));
        socket.write_all(&[1; 40]).unwrap();
        socket
            .set_read_timeout(Some(Duration::from_mins(1)))
            .unwrap();
        let ended = socket.read(&mut [0; 8]);
        let is_reset = |error: &io::Error| error.kind() == io::ErrorKind::ConnectionReset;
        assert!(
            ended.as_ref().map_or_else(is_reset, |read| *read == 0),
            "{ended:?}"
        );
        assert!(
            began.elapsed() >= Duration::from_millis(900),
            "{:?}",
            began.elapsed()
        );
    }

    #[test]
    fn parked_socket_closes_when_peer_answers() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let dialer = PlainDialer::new(20);
        let address = format!("localhost:{port}");
        let mut parked = dial(&dialer, &address);
        assert!(!is_tcp(&parked), "a name is not resolved within the call");
        parked
            .set_read_timeout(Some(Duration::from_mins(1)))
            .unwrap();
        assert_eq!(parked.read(&mut [0; 8]).unwrap(), 0);
        assert!(is_tcp(&dial(&dialer, &address)), "and then is known");
    }

    #[test]
    fn invalid_address_gets_parked_socket() {
        // The label is too long for DNS, so the resolver fails without a request.
        let unresolvable = format!("{}:1", "a".repeat(64));
        for address in ["", "nowhere", "a:b:c", &unresolvable] {
            assert!(!is_tcp(&dial(&PlainDialer::new(20), address)));
        }
    }
}
