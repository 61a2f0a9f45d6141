//! Chooses the address from which a connection without TLS starts.
//!
//! A node without TLS knows the other nodes by their addresses. But a machine may have several, and
//! the system then takes the first: a node at 10.0.0.12 would call from 10.0.0.2, and be refused.
//! So a node calls from its own address. So does a client that knows this node: as one of its
//! hosts, behind its Unix socket, or from its node store.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::address::Address;

/// The addresses of a client's hosts that are given by name.
#[derive(Debug, Default)]
pub(crate) struct NamedHosts {
    ips: Mutex<Vec<IpAddr>>,
    is_wanted: AtomicBool,
}

/// Returns true for an address of this machine.
pub fn is_own_address(target: SocketAddr) -> bool {
    if target.ip().is_loopback() {
        return true;
    }

    // The system chooses an own address as the source for that same address, and sends nothing.
    // A successful `bind` would prove less: `ip_nonlocal_bind` allows each address.
    usual(target) == Some(target.ip())
}

/// Returns the first of `candidates` that is an address of this machine and can reach `target`.
/// Returns `None` if there is none, or if the system chooses that address anyway.
pub(crate) fn choose(target: SocketAddr, candidates: &[IpAddr]) -> Option<IpAddr> {
    if target.ip().is_loopback() {
        return None;
    }

    // With `ip_nonlocal_bind`, each address can be bound. IPv4 then finds no route, but IPv6 does.
    let is_usable = |ip: &IpAddr| {
        !ip.is_loopback()
            && ip.is_ipv4() == target.is_ipv4()
            && source_of_route(*ip, target) == Some(*ip)
            && (ip.is_ipv4() || is_own_address(SocketAddr::new(*ip, target.port())))
    };
    let own = candidates.iter().copied().find(is_usable)?;
    (usual(target) != Some(own)).then_some(own)
}

/// The address from which the system connects to `target`.
fn usual(target: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    source_of_route(any, target)
}

/// A UDP socket looks for a route when it connects, and sends nothing.
fn source_of_route(bound: IpAddr, target: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((bound, 0)).ok()?;
    socket.connect(target).ok()?;
    socket.local_addr().ok().map(|source| source.ip())
}

/// Connects to the first reachable address of `target`, if possible from one of `sources`.
#[cfg(feature = "tokio")]
pub async fn connect_from(
    sources: &[IpAddr],
    target: impl tokio::net::ToSocketAddrs,
) -> std::io::Result<tokio::net::TcpStream> {
    use std::io::{Error, ErrorKind};

    use tokio::net::{TcpSocket, lookup_host};

    let mut failed = Error::new(ErrorKind::NotFound, "the name has no address");
    for target in lookup_host(target).await? {
        let connected = async {
            let socket = match target {
                SocketAddr::V4(_) => TcpSocket::new_v4()?,
                SocketAddr::V6(_) => TcpSocket::new_v6()?,
            };
            if let Some(source) = choose(target, sources) {
                socket.bind(SocketAddr::new(source, 0))?;
            }
            socket.connect(target).await
        };
        match connected.await {
            Ok(stream) => return Ok(stream),
            Err(reason) => failed = reason,
        }
    }
    Err(failed)
}

impl NamedHosts {
    /// The addresses of `hosts`, as far as they are known without a lookup.
    pub(crate) fn candidates(&self, hosts: &[Address]) -> Vec<IpAddr> {
        let hosts = hosts.iter().filter_map(Address::advertised_host);
        let numeric = hosts.filter_map(|host| host.parse().ok());
        numeric.chain(self.ips().iter().copied()).collect()
    }

    /// Lets the next lookup of a name also resolve the other hosts. That waits for a refusal,
    /// because few machines need it, and the name of a dead machine can take seconds.
    pub(crate) fn note_refusal(&self) {
        self.is_wanted.store(true, Ordering::Release);
    }

    /// Blocks as long as the system's resolver does.
    pub(crate) fn resolve_if_wanted(&self, hosts: &[Address]) {
        if !self.is_wanted.load(Ordering::Acquire) {
            return;
        }

        let mut ips = Vec::new();
        for host in hosts.iter().filter_map(Address::advertised_host) {
            let found = (host, 0).to_socket_addrs().into_iter().flatten();
            ips.extend(found.map(|it| it.ip()));
        }
        *self.ips() = ips;
        self.is_wanted.store(false, Ordering::Release);
    }

    fn ips(&self) -> MutexGuard<'_, Vec<IpAddr>> {
        self.ips.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
