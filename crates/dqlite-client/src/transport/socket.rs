//! Socket options, connecting, and the classification of connect errors.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::mem::MaybeUninit;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::time::Duration;

use socket2::{SockAddr, SockRef, Socket, TcpKeepalive, Type};

use super::source::{self, is_own_address};
use crate::address::{Address, Endpoint};
use crate::error::{AttemptKind, reason};
use crate::platform;

/// The idle time before the first keep-alive probe, the interval between probes, and their number.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(15);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;
/// The time until a dead peer is detected, with and without unacknowledged data. If this option is
/// set, the kernel ignores the number of keep-alive probes, so it must follow from them.
pub(super) const USER_TIMEOUT: Duration = Duration::from_secs(
    KEEPALIVE_IDLE.as_secs() + KEEPALIVE_INTERVAL.as_secs() * KEEPALIVE_PROBES as u64,
);

/// The timeout for connecting to one address.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The socket addresses of a host, in order.
pub(crate) type Targets = VecDeque<Target>;

/// A socket address.
#[derive(Debug)]
pub(crate) struct Target {
    address: SockAddr,
    /// An open directory that the address refers to.
    _folder: Option<File>,
}

impl Target {
    /// Returns true for a Unix socket.
    #[cfg(feature = "tokio")]
    pub(crate) fn is_unix(&self) -> bool {
        self.address.domain() == socket2::Domain::UNIX
    }

    /// Returns true for a Unix socket, and for an address of this machine.
    pub(crate) fn is_on_this_machine(&self) -> bool {
        self.address.as_socket().is_none_or(is_own_address)
    }
}

impl From<SockAddr> for Target {
    fn from(address: SockAddr) -> Self {
        Self {
            address,
            _folder: None,
        }
    }
}

/// The socket addresses of a host; `None` if its name must be resolved.
pub(crate) fn targets(address: &Address) -> io::Result<Option<Targets>> {
    match address.endpoint() {
        Endpoint::Unix { path, .. } => {
            let (address, folder) = platform::unix_address(path)?;
            Ok(Some(VecDeque::from([Target {
                address,
                _folder: folder,
            }])))
        }
        Endpoint::Tcp { host, port } => {
            let numeric = host.parse::<IpAddr>().ok();
            Ok(numeric
                .map(|ip| VecDeque::from([SockAddr::from(SocketAddr::new(ip, *port)).into()])))
        }
    }
}

/// Resolves a host name. Blocks as long as the system's resolver does.
pub(crate) fn resolve(address: &Address) -> io::Result<Targets> {
    let Some((host, port)) = address.host().zip(address.port()) else {
        return Ok(Targets::new());
    };
    Ok((host, port)
        .to_socket_addrs()?
        .map(|endpoint| SockAddr::from(endpoint).into())
        .collect())
}

/// Starts to connect, if possible from one of `sources`. The socket becomes writable when the
/// attempt has ended.
pub(crate) fn begin(target: &Target, sources: &[IpAddr]) -> io::Result<Socket> {
    let socket = Socket::new(target.address.domain(), Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    if let Some(address) = target.address.as_socket() {
        set_socket_options(&SockRef::from(&socket))?;
        if let Some(source) = source::choose(address, sources) {
            socket.bind(&SocketAddr::new(source, 0).into())?;
        }
    }
    match socket.connect(&target.address) {
        Err(error) if error.raw_os_error() != Some(platform::CONNECTING.raw_os_error()) => {
            Err(error)
        }
        _ => Ok(socket),
    }
}

/// The result of the connection attempt.
pub(crate) fn finish(socket: &SockRef<'_>) -> io::Result<()> {
    socket.take_error()?.map_or(Ok(()), Err)
}

/// Sends small requests immediately (`TCP_NODELAY`) and detects dead peers.
pub(crate) fn set_socket_options(socket: &SockRef<'_>) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE_IDLE)
        .with_interval(KEEPALIVE_INTERVAL);
    socket
        .set_tcp_keepalive(&keepalive.clone().with_retries(KEEPALIVE_PROBES))
        // Wine and old versions of Windows have a fixed number of probes.
        .or_else(|_| socket.set_tcp_keepalive(&keepalive))?;
    platform::set_user_timeout(socket, USER_TIMEOUT)
}

/// Returns true if the socket is open and has no unread data.
pub(crate) fn is_idle(socket: &SockRef<'_>) -> bool {
    let peeked = socket.peek(&mut [MaybeUninit::uninit()]);
    peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

/// Classifies an I/O error of a connection attempt.
pub(crate) fn io_failure(error: &io::Error) -> (AttemptKind, String) {
    use io::ErrorKind as Io;
    let kind = match error.kind() {
        Io::ConnectionRefused => AttemptKind::Refused,
        Io::TimedOut => AttemptKind::Timeout,
        Io::ConnectionReset | Io::ConnectionAborted | Io::BrokenPipe => AttemptKind::Closed,
        _ => AttemptKind::Unreachable,
    };
    (kind, reason(error))
}

/// The host name cannot be resolved.
pub(crate) fn unresolved(host: &str, error: Option<&io::Error>) -> (AttemptKind, String) {
    let why = error.map_or_else(|| "it has no address".to_owned(), ToString::to_string);
    let why = why.trim_start_matches("failed to lookup address information: ");
    (
        AttemptKind::Unresolved,
        format!("cannot resolve {host}: {why}"),
    )
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::os::fd::AsRawFd as _;
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn socket_options_are_set() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let target = SockAddr::from(listener.local_addr().unwrap()).into();
        let socket = begin(&target, &[]).unwrap();
        assert!(socket.tcp_nodelay().unwrap());
        assert!(socket.keepalive().unwrap());
        assert!(socket.nonblocking().unwrap());
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(USER_TIMEOUT));
        let probes =
            socket.tcp_keepalive_interval().unwrap() * socket.tcp_keepalive_retries().unwrap();
        assert_eq!(socket.tcp_keepalive_time().unwrap() + probes, USER_TIMEOUT);
    }

    #[test]
    fn long_unix_socket_paths_work() {
        let folder = tempfile::tempdir().unwrap();
        let deep = folder.path().join("d".repeat(120));
        std::fs::create_dir(&deep).unwrap();
        let file = File::open(&deep).unwrap();
        let short = format!("/proc/self/fd/{}/node.sock", file.as_raw_fd());
        let _listener = UnixListener::bind(short).unwrap();
        let address = Address::unix(deep.join("node.sock"), None);
        let is_folder = |link: &std::fs::DirEntry| {
            std::fs::read_link(link.path()).is_ok_and(|target| target == deep)
        };
        let open = || {
            let links = std::fs::read_dir("/proc/self/fd").unwrap();
            links.flatten().filter(is_folder).count()
        };
        let before = open();
        for _ in 0..3 {
            let target = targets(&address).unwrap().unwrap().remove(0).unwrap();
            finish(&SockRef::from(&begin(&target, &[]).unwrap())).unwrap();
        }
        assert_eq!(open(), before, "nothing of them stays open");
    }
}
