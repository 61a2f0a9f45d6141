//! What other systems use in place of `linux`.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::Path;
use std::time::Duration;

use rustix::fd::OwnedFd;
use socket2::{SockAddr, Socket};

use super::SendQueue;

/// The address of a Unix socket. A long path is an error.
pub(crate) fn unix_address(path: &Path) -> io::Result<(SockAddr, Option<File>)> {
    Ok((SockAddr::unix(path)?, None))
}

/// Does nothing: the system's limit for retransmissions applies.
#[expect(clippy::unnecessary_wraps, reason = "it can fail on Linux")]
pub(crate) const fn set_user_timeout(_: &Socket, _: Duration) -> io::Result<()> {
    Ok(())
}

/// Returns `None`: only Linux is asked.
pub(crate) const fn send_queue(_: &Socket) -> Option<SendQueue> {
    None
}

/// Does nothing: the system decides when it acknowledges data.
pub(crate) const fn set_quick_ack(_: &Socket) {}

/// Opens a non-blocking descriptor from which everything written to it can be read. It is a socket,
/// because Windows polls nothing else.
pub(crate) fn open_echo() -> io::Result<OwnedFd> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    socket.connect(socket.local_addr()?)?;
    socket.set_nonblocking(true)?;
    // From now on it receives only its own datagrams. Others may have arrived before.
    while socket.recv(&mut [0]).is_ok() {}
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use socket2::{Domain, Type};

    use super::*;

    #[test]
    fn missing_tcp_options_are_no_error() {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        set_quick_ack(&socket);
        assert!(set_user_timeout(&socket, Duration::from_secs(1)).is_ok());
        assert!(send_queue(&socket).is_none());
    }

    #[test]
    fn long_socket_path_is_an_error() {
        assert!(unix_address(Path::new("node.sock")).unwrap().0.is_unix());
        let error = unix_address(Path::new(&"d".repeat(120))).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
    }

    #[test]
    fn echo_ignores_other_senders() {
        let echo = UdpSocket::from(open_echo().unwrap());
        let other = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        other.send_to(b"other", echo.local_addr().unwrap()).unwrap();
        echo.send(b"own").unwrap();
        echo.set_nonblocking(false).unwrap();
        let mut bytes = [0; 8];
        let length = echo.recv(&mut bytes).unwrap();
        assert_eq!(&bytes[..length], b"own");
    }
}
