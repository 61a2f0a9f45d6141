//! Asks Linux about the send queue of a TCP socket, as `ss` does. See `sock_diag(7)`.
//!
//! The option `TCP_INFO` has no safe interface, and `/proc/net/tcp` lists all sockets of a machine.

#![expect(
    clippy::big_endian_bytes,
    clippy::host_endian_bytes,
    reason = "Linux defines these messages"
)]

use std::io::Read as _;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};

use super::SendQueue;

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const AF_NETLINK: i32 = 16;
const IPPROTO_TCP: u8 = 6;
const NETLINK_SOCK_DIAG: i32 = 4;
const NLM_F_REQUEST: u16 = 1;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const INET_DIAG_INFO: u16 = 2;
const TCP_ESTABLISHED: u8 = 1;
const RETRANSMISSION_TIMER: u8 = 1;
const PROBE_TIMER: u8 = 4;

/// The size of `nlmsghdr` with `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;
/// The sizes of `nlmsghdr` and of `inet_diag_msg`.
const HEADER_BYTES: usize = 16;
const MESSAGE_BYTES: usize = 72;

/// Returns `None` unless this is an open TCP connection, and Linux lets this process ask.
pub(crate) fn send_queue(socket: &Socket) -> Option<SendQueue> {
    let local = socket.local_addr().ok()?.as_socket()?;
    let peer = socket.peer_addr().ok()?.as_socket()?;

    // Linux answers within the call that sends the request.
    let (domain, protocol) = (Domain::from(AF_NETLINK), Protocol::from(NETLINK_SOCK_DIAG));
    let mut kernel = Socket::new(domain, Type::DGRAM.nonblocking(), Some(protocol)).ok()?;
    kernel.send(&request(local, peer)).ok()?;
    let mut reply = [0; 2048];
    let length = kernel.read(&mut reply).ok()?;
    decode(reply.get(..length)?)
}

fn request(local: SocketAddr, peer: SocketAddr) -> Vec<u8> {
    let (family, interface) = match peer {
        SocketAddr::V4(_) => (AF_INET, 0),
        SocketAddr::V6(peer) => (AF_INET6, peer.scope_id()),
    };

    // nlmsghdr, without a sequence number and a sender
    let mut bytes = REQUEST_BYTES.to_ne_bytes().to_vec();
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend(NLM_F_REQUEST.to_ne_bytes());
    bytes.extend([0; 8]);

    // inet_diag_req_v2, for all states
    bytes.extend([family, IPPROTO_TCP, 1 << (INET_DIAG_INFO - 1), 0]);
    bytes.extend(u32::MAX.to_ne_bytes());

    // inet_diag_sockid, without a cookie
    bytes.extend(local.port().to_be_bytes());
    bytes.extend(peer.port().to_be_bytes());
    for address in [local, peer] {
        match address {
            SocketAddr::V4(it) => bytes.extend(it.ip().octets().into_iter().chain([0; 12])),
            SocketAddr::V6(it) => bytes.extend(it.ip().octets()),
        }
    }
    bytes.extend(interface.to_ne_bytes());
    bytes.extend([0xff; 8]);
    bytes
}

fn decode(reply: &[u8]) -> Option<SendQueue> {
    if u16::from_ne_bytes(field(reply, 4)?) != SOCK_DIAG_BY_FAMILY {
        return None;
    }

    // For a connection that has just ended, Linux describes the listener of its port.
    let message = reply.get(HEADER_BYTES..)?;
    let [_family, state, timer, unanswered] = field(message, 0)?;
    if state != TCP_ESTABLISHED {
        return None;
    }
    let expires_ms = u32::from_ne_bytes(field(message, 52)?);
    let bytes = u32::from_ne_bytes(field(message, 60)?);

    // tcp_info
    let info = attribute(message.get(MESSAGE_BYTES..)?, INET_DIAG_INFO)?;
    let [doublings] = field(info, 4)?;
    let timeout = Duration::from_micros(u32::from_ne_bytes(field(info, 8)?).into());

    // Linux probes instead of retransmitting if it could not send at all, as without a route. It
    // then reports the timeout without its doublings.
    let (unanswered, first_pause) = match timer {
        RETRANSMISSION_TIMER => (unanswered, timeout / 2_u32.saturating_pow(doublings.into())),
        PROBE_TIMER => (unanswered, timeout),
        _ => (0, timeout),
    };
    Some(SendQueue {
        bytes,
        unanswered,
        first_pause,
        doublings: doublings.max(unanswered),
        next_attempt: Duration::from_millis(expires_ms.into()),
    })
}

/// Finds the content of an attribute. Each has its length and its kind first, and is padded.
fn attribute(mut attributes: &[u8], wanted: u16) -> Option<&[u8]> {
    loop {
        let length = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
        let content = attributes.get(4..length)?;
        if u16::from_ne_bytes(field(attributes, 2)?) == wanted {
            return Some(content);
        }
        attributes = attributes.get(length.next_multiple_of(4)..)?;
    }
}

fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn queue_has_the_bytes_that_the_peer_has_not_taken() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = Socket::from(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let idle = send_queue(&socket).unwrap();
        assert_eq!((idle.bytes, idle.unanswered), (0, 0));
        assert!(!idle.first_pause.is_zero());

        socket.set_nonblocking(true).unwrap();
        while socket.send(&[0; 4096]).is_ok() {}
        assert!(send_queue(&socket).unwrap().bytes > 0);
    }
}
