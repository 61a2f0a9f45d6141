//! The sockets for clients and other nodes.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dqlite_proto::NodeInfo;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, UnixListener, lookup_host};
use tokio::time::timeout;

use crate::config::{NodeConfig, address};
use crate::error::HostError;
use crate::tls::is_loopback;

const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
const BACKLOG: i32 = 1024;
/// The kernel limits the path of a socket to this length and a NUL.
const MAX_UNIX_PATH: usize = 107;

/// The bound sockets of a node. They do not accept connections yet.
#[derive(Debug)]
pub(super) struct Listeners {
    pub(super) tcp: Option<TcpListener>,
    pub(super) unix: Option<Unix>,
}

/// The listener for programs on the same machine. Its file is removed when it is dropped.
#[derive(Debug)]
pub(super) struct Unix {
    pub(super) listener: UnixListener,
    path: PathBuf,
}

impl Listeners {
    /// Binds the configured addresses. `members` are those that the directory knows.
    pub(super) async fn bind(config: &NodeConfig, members: &[NodeInfo]) -> Result<Self, HostError> {
        // Members that somebody has added to a single node must reach it.
        let tcp = if config.has_port() || members.len() > 1 {
            Some(open_port(config, members).await?)
        } else {
            None
        };
        let unix = config
            .unix_socket_path()
            .map(|path| Unix::bind(&path))
            .transpose()?;
        Ok(Self { tcp, unix })
    }

    /// The address of the TCP listener.
    pub(super) fn bound(&self) -> Option<SocketAddr> {
        self.tcp.as_ref()?.local_addr().ok()
    }

    /// The path of the Unix listener.
    pub(super) fn unix_path(&self) -> Option<&Path> {
        self.unix.as_ref().map(|unix| unix.path.as_path())
    }
}

async fn open_port(config: &NodeConfig, members: &[NodeInfo]) -> Result<TcpListener, HostError> {
    let place = config.listen_address();
    let listener = if let Some(port) = hidden_port(config, members).await {
        tracing::info!(
            "this machine gives {place} a loopback address, so the node listens on all \
             addresses; bind_address chooses one"
        );
        listen_everywhere(port)
    } else {
        bind_tcp(&place).await
    };
    listener.map_err(|reason| HostError::bind(&place, &reason))
}

/// Returns the node's port if its name leads to loopback here, where other members cannot reach it.
/// Debian writes `127.0.1.1 NAME` into the hosts file of each machine.
async fn hidden_port(config: &NodeConfig, members: &[NodeInfo]) -> Option<u16> {
    let host = address::host(&config.address);
    if config.bind_address.is_some() || is_loopback(&host) || host.parse::<IpAddr>().is_ok() {
        return None;
    }
    let own = resolve(&config.address).await;
    let port = own.iter().find(|it| it.ip().is_loopback())?.port();

    let known = members.iter().map(|member| &member.address);
    for member in config.cluster.iter().chain(known) {
        // The name of another machine may not exist yet.
        let found = resolve(member).await;
        if found.is_empty() || found.iter().any(|it| !it.ip().is_loopback()) {
            return Some(port);
        }
    }
    None
}

async fn resolve(address: &str) -> Vec<SocketAddr> {
    let found = timeout(RESOLVE_TIMEOUT, lookup_host(address)).await;
    found.into_iter().flatten().flatten().collect()
}

/// Listens for both IPv6 and IPv4, or for IPv4 on a machine without IPv6.
fn listen_everywhere(port: u16) -> io::Result<TcpListener> {
    let Ok(socket) = Socket::new(Domain::IPV6, Type::STREAM, Some(Protocol::TCP)) else {
        return listen((Ipv4Addr::UNSPECIFIED, port).into());
    };
    socket.set_only_v6(false)?;
    listen_with(socket, (Ipv6Addr::UNSPECIFIED, port).into())
}

async fn bind_tcp(place: &str) -> io::Result<TcpListener> {
    let mut failed = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for address in lookup_host(place).await? {
        match listen(address) {
            Ok(listener) => return Ok(listener),
            Err(reason) => failed = reason,
        }
    }
    Err(failed)
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    listen_with(socket, address)
}

fn listen_with(socket: Socket, address: SocketAddr) -> io::Result<TcpListener> {
    // Allows a restarted node to bind while old connections are still in TIME_WAIT.
    socket.set_reuse_address(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    socket.set_nonblocking(true)?;
    TcpListener::from_std(socket.into())
}

impl Unix {
    fn bind(path: &Path) -> Result<Self, HostError> {
        let place = path.display().to_string();
        let fail = |reason: &io::Error| HostError::bind(&place, reason);
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(fail(&io::ErrorKind::InvalidInput.into()));
        };
        // A path that is too long for a socket is shortened through a descriptor of its directory.
        let directory = (path.as_os_str().as_bytes().len() > MAX_UNIX_PATH)
            .then(|| open(parent, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()))
            .transpose()
            .map_err(|errno| fail(&errno.into()))?;
        let short = directory.as_ref().map_or_else(
            || path.to_owned(),
            |fd| PathBuf::from(format!("/proc/self/fd/{}", fd.as_raw_fd())).join(name),
        );
        make_room(&short).map_err(|reason| fail(&reason))?;
        let listener = UnixListener::bind(&short).map_err(|reason| fail(&reason))?;
        let mode = fs::Permissions::from_mode(0o600);
        fs::set_permissions(&short, mode).map_err(|reason| fail(&reason))?;
        Ok(Self {
            listener,
            path: path.to_owned(),
        })
    }
}

impl Drop for Unix {
    fn drop(&mut self) {
        // The next start recognises and replaces a leftover file.
        let _ = fs::remove_file(&self.path);
    }
}

/// Removes the socket file of a node that no longer runs.
fn make_room(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Err(reason) if reason.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(reason) => Err(reason),
        Ok(found) if !found.file_type().is_socket() => {
            Err(io::Error::other("the file exists and is not a socket"))
        }
        Ok(_) if std::os::unix::net::UnixStream::connect(path).is_ok() => {
            Err(io::ErrorKind::AddrInUse.into())
        }
        Ok(_) => fs::remove_file(path),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use socket2::SockRef;
    use tokio::net::TcpStream;

    use super::*;
    use crate::channel::TcpOptions;

    #[tokio::test]
    async fn socket_options_and_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let options = json!({"address": "127.0.0.1:1", "data_dir": directory.path(),
                             "keepalive": [7, 2, 4]});
        let mut config = NodeConfig::from_options(options.as_object().unwrap()).unwrap();
        config.bind_address = Some("127.0.0.1:0".to_owned());
        let listeners = Listeners::bind(&config, &[]).await.unwrap();
        let unix = listeners.unix_path().unwrap();
        assert_eq!(unix, directory.path().join("node.sock"));
        let mode = fs::metadata(unix).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);

        let client = TcpStream::connect(listeners.bound().unwrap())
            .await
            .unwrap();
        let (accepted, _) = listeners.tcp.unwrap().accept().await.unwrap();
        TcpOptions::new(&config).set(&accepted).unwrap();
        let socket = SockRef::from(&accepted);
        assert!(socket.tcp_nodelay().unwrap() && socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(7));
        assert_eq!(
            socket.tcp_keepalive_interval().unwrap(),
            Duration::from_secs(2)
        );
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), 4);
        assert_eq!(
            socket.tcp_user_timeout().unwrap(),
            Some(Duration::from_secs(15))
        );
        drop(client);
        config.keepalive = (3, 3, 3);
        TcpOptions::new(&config).set(&accepted).unwrap();
        let timeout = socket.tcp_user_timeout().unwrap();
        assert_eq!(timeout, Some(Duration::from_secs(12)));
    }
}
