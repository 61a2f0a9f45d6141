//! The security layer between a session and its socket: none, or TLS.

use std::io::{self, Read as _};

use bytes::BytesMut;
#[cfg(feature = "tls")]
use dqlite_tls::{Tls, TlsError};
use socket2::Socket;

#[cfg(feature = "tls")]
use crate::address::Address;
use crate::error::AttemptKind;
use crate::platform::SEND_FLAGS;
#[cfg(feature = "tokio")]
use crate::transport::dialer;
#[cfg(all(feature = "tls", feature = "tokio"))]
use crate::transport::socket;
#[cfg(feature = "tokio")]
use crate::transport::tokio::Stream;
#[cfg(all(feature = "tls", feature = "tokio"))]
use socket2::SockRef;
#[cfg(feature = "tokio")]
use tokio::net::TcpStream;

/// The security of TCP connections.
#[derive(Clone, Debug, Default)]
pub(crate) enum Security {
    /// No encryption.
    #[default]
    Plain,
    /// TLS.
    #[cfg(feature = "tls")]
    Tls(Tls),
}

/// The security layer of a non-blocking connection.
#[derive(Debug)]
pub(crate) enum Channel {
    /// No encryption.
    Plain,
    /// TLS.
    #[cfg(feature = "tls")]
    Tls(Box<dqlite_tls::internal::Channel>),
}

/// A failed attempt to connect: its kind and a description.
pub(crate) type ConnectFailure = (AttemptKind, String);

/// The first bytes of a TLS alert. A TLS server sends it in reply to a plain request.
const ALERT: [u8; 2] = [21, 3];

impl Security {
    /// Creates the layer for a connection to `address`. Unix sockets have no encryption; file
    /// permissions protect them.
    #[cfg(feature = "tls")]
    pub(crate) fn channel(&self, address: &Address) -> Result<Channel, ConnectFailure> {
        match (self, address.host()) {
            (Self::Tls(tls), Some(host)) => {
                dqlite_tls::internal::Channel::client(&tls.identity(), host)
                    .map(|channel| Channel::Tls(Box::new(channel)))
                    .map_err(|error| tls_failure(&error))
            }
            _ => Ok(Channel::Plain),
        }
    }

    /// Creates the layer for a connection.
    #[cfg(not(feature = "tls"))]
    #[expect(clippy::unnecessary_wraps, reason = "its twin may fail")]
    pub(crate) fn channel(&self, _: &crate::address::Address) -> Result<Channel, ConnectFailure> {
        match self {
            Self::Plain => Ok(Channel::Plain),
        }
    }
}

/// Connections with tokio.
#[cfg(feature = "tokio")]
impl Security {
    /// Adds TLS to a connection. The server is verified before this returns.
    #[cfg(feature = "tls")]
    pub(crate) async fn stream(
        &self,
        address: &Address,
        stream: TcpStream,
    ) -> Result<Box<dyn Stream>, ConnectFailure> {
        match (self, address.host()) {
            (Self::Tls(tls), Some(host)) => {
                let secured =
                    dqlite_tls::internal::stream::connect(&tls.identity(), host, stream).await;
                let secured = secured.map_err(|error| tls_failure(&error))?;
                Ok(Box::new(secured))
            }
            _ => Ok(Box::new(stream)),
        }
    }

    /// Returns the connection unchanged.
    #[cfg(not(feature = "tls"))]
    #[expect(clippy::unused_async, reason = "its twin waits")]
    pub(crate) async fn stream(
        &self,
        _: &crate::address::Address,
        stream: TcpStream,
    ) -> Result<Box<dyn Stream>, ConnectFailure> {
        match self {
            Self::Plain => Ok(Box::new(stream)),
        }
    }
}

/// Connections of a user-supplied dialer.
#[cfg(feature = "tokio")]
impl Security {
    /// Adds TLS to a connection that a dialer has opened.
    #[cfg(feature = "tls")]
    pub(crate) async fn socket(
        &self,
        address: &Address,
        socket: Box<dyn dialer::Socket>,
    ) -> Result<Box<dyn dialer::Socket>, ConnectFailure> {
        match (self, address.host()) {
            (Self::Tls(tls), Some(host)) => {
                let secured =
                    dqlite_tls::internal::stream::connect(&tls.identity(), host, socket).await;
                Ok(Box::new(secured.map_err(|error| tls_failure(&error))?))
            }
            _ => Ok(socket),
        }
    }

    /// Returns the connection unchanged.
    #[cfg(not(feature = "tls"))]
    #[expect(clippy::unused_async, reason = "its twin waits")]
    pub(crate) async fn socket(
        &self,
        _: &crate::address::Address,
        socket: Box<dyn dialer::Socket>,
    ) -> Result<Box<dyn dialer::Socket>, ConnectFailure> {
        match self {
            Self::Plain => Ok(socket),
        }
    }
}

#[cfg(all(feature = "tls", feature = "tokio"))]
impl Stream for dqlite_tls::internal::stream::Stream {
    fn enter_runtime(&mut self) -> io::Result<()> {
        self.socket_mut().enter_runtime()
    }

    fn set_quick_ack(&self) {
        crate::platform::set_quick_ack(&SockRef::from(self.socket()));
    }

    fn is_idle(&self) -> bool {
        !self.holds_bytes() && socket::is_idle(&SockRef::from(self.socket()))
    }

    fn socket(&self) -> Option<Socket> {
        Stream::socket(Self::socket(self))
    }
}

impl Channel {
    /// Returns true if data can be sent.
    pub(crate) fn is_open(&self) -> bool {
        match self {
            Self::Plain => true,
            #[cfg(feature = "tls")]
            Self::Tls(channel) => channel.is_open(),
        }
    }

    /// Accepts bytes and sends as many as possible.
    pub(crate) fn send(&mut self, socket: &Socket, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Plain => socket.send_with_flags(bytes, SEND_FLAGS),
            #[cfg(feature = "tls")]
            Self::Tls(channel) => channel.send(socket, bytes),
        }
    }

    /// Sends bytes that were accepted before. Returns false if some are left.
    #[cfg_attr(
        not(feature = "tls"),
        expect(clippy::unnecessary_wraps, reason = "nothing waits without TLS")
    )]
    pub(crate) fn flush(&mut self, socket: &Socket) -> io::Result<bool> {
        match self {
            Self::Plain => {
                let _ = socket;
                Ok(true)
            }
            #[cfg(feature = "tls")]
            Self::Tls(channel) => channel.flush(socket),
        }
    }

    /// Reads once and appends to `input`. Returns 0 at the end of the stream.
    pub(crate) fn fill(
        &mut self,
        socket: &Socket,
        scratch: &mut [u8],
        input: &mut BytesMut,
    ) -> io::Result<usize> {
        match self {
            Self::Plain => {
                let bytes = (&mut &*socket).read(scratch)?;
                input.extend_from_slice(&scratch[..bytes]);
                Ok(bytes)
            }
            #[cfg(feature = "tls")]
            Self::Tls(channel) => channel.fill(socket, scratch, input),
        }
    }

    /// Sends a TLS close message, if TLS is used.
    pub(crate) fn close(&mut self, socket: &Socket) {
        match self {
            Self::Plain => {
                let _ = socket;
            }
            #[cfg(feature = "tls")]
            Self::Tls(channel) => channel.close(socket),
        }
    }
}

/// Converts a failed TLS handshake to the result of a search attempt.
#[cfg(feature = "tls")]
pub(crate) fn tls_failure(error: &TlsError) -> ConnectFailure {
    let kind = if error.is_passing() {
        AttemptKind::Closed
    } else {
        AttemptKind::Tls
    };
    (kind, format!("tls: {error}"))
}

/// The same for an I/O error that contains a TLS error.
#[cfg(feature = "tls")]
pub(crate) fn refusal(error: &io::Error) -> Option<ConnectFailure> {
    TlsError::within(error).as_ref().map(tls_failure)
}

/// Always `None` without TLS.
#[cfg(not(feature = "tls"))]
pub(crate) const fn refusal(_: &io::Error) -> Option<ConnectFailure> {
    None
}

/// Detects a server that expects TLS by the first bytes of its reply.
pub fn answered_in_tls(bytes: &[u8]) -> Option<ConnectFailure> {
    bytes.starts_with(&ALERT).then(|| {
        let text = "tls: peer needs a secret or a certificate: it speaks TLS and this connection \
                    does not; set secret_file or DQLITE_SECRET_FILE, or use dqlites://";
        (AttemptKind::Tls, text.to_owned())
    })
}
