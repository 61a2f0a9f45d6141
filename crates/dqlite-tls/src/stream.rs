//! TLS with tokio: connecting and accepting.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rustls::AlertDescription;
use tokio::io::{AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use crate::client_verifier::Revocations;
use crate::identity::ClientCertificate;
use crate::nonblocking::speaks_no_tls;
use crate::{Identity, Peer, TlsError};

/// The read buffer size. The TLS library alone reads 4 KiB at a time.
const READ_BYTES: usize = 64 << 10;
/// The content type of a client's first message.
const HANDSHAKE: u8 = 22;

/// An encrypted connection with a verified peer.
#[derive(Debug)]
pub struct Stream<S = TcpStream> {
    inner: TlsStream<BufReader<S>>,
}

/// Performs the handshake with the server at `host`.
///
/// Use a timeout, because the server may never answer.
pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
    identity: &Identity,
    host: &str,
    stream: S,
) -> Result<Stream<S>, TlsError> {
    let (config, seen) = identity.client()?;
    let name = identity.name(host)?;
    let stream = BufReader::with_capacity(READ_BYTES, stream);
    let result = TlsConnector::from(config).connect(name, stream).await;
    match result {
        Ok(inner) => Ok(Stream {
            inner: inner.into(),
        }),
        Err(error) => Err(explain(&error, seen.get())),
    }
}

/// Performs the handshake with a client, which must present a certificate, within `limit`.
pub async fn accept(
    identity: &Identity,
    stream: TcpStream,
    limit: Duration,
) -> Result<Stream, TlsError> {
    accept_with(identity, ClientCertificate::Required, stream, limit).await
}

/// The same for a client that may present none. [`Stream::peer`] says whether it did.
pub async fn accept_anybody(
    identity: &Identity,
    stream: TcpStream,
    limit: Duration,
) -> Result<Stream, TlsError> {
    accept_with(identity, ClientCertificate::Optional, stream, limit).await
}

/// The same on any stream whose first byte is that of a handshake.
pub async fn accept_anybody_on<S: AsyncRead + AsyncWrite + Unpin>(
    identity: &Identity,
    stream: S,
    limit: Duration,
) -> Result<Stream<S>, TlsError> {
    let shaken = shake(identity, ClientCertificate::Optional, stream, &[HANDSHAKE]);
    timeout(limit, shaken).await.map_err(|_| too_late())?
}

/// The same on the port of a node, which must enforce the rights of a limited credential.
pub async fn accept_for_node(
    (identity, revoked): (&Identity, Arc<dyn Revocations>),
    stream: TcpStream,
    limit: Duration,
) -> Result<Stream, TlsError> {
    accept_with(identity, ClientCertificate::OfNode(revoked), stream, limit).await
}

/// Returns true if a client that sends these bytes first speaks TLS.
pub fn is_handshake(first: &[u8]) -> bool {
    first.first() == Some(&HANDSHAKE)
}

async fn accept_with(
    identity: &Identity,
    certificate: ClientCertificate,
    stream: TcpStream,
    limit: Duration,
) -> Result<Stream, TlsError> {
    let shaken = async {
        let mut first = [0; 8];
        let read = stream.peek(&mut first).await.unwrap_or(0);
        shake(identity, certificate, stream, &first[..read]).await
    };
    timeout(limit, shaken).await.map_err(|_| too_late())?
}

/// `first` has the first bytes of the stream, which explain a failure.
async fn shake<S: AsyncRead + AsyncWrite + Unpin>(
    identity: &Identity,
    certificate: ClientCertificate,
    stream: S,
    first: &[u8],
) -> Result<Stream<S>, TlsError> {
    let (config, seen) = identity.server(certificate)?;
    let is_plain = !first.is_empty() && !is_handshake(first);

    let stream = BufReader::with_capacity(READ_BYTES, stream);
    match TlsAcceptor::from(config).accept(stream).await {
        Ok(inner) => Ok(Stream {
            inner: inner.into(),
        }),
        Err(error) if identity.has_secret() && (is_plain || lacks_secret(&error)) => {
            Err(TlsError::new("peer has no secret, and this side needs one"))
        }
        Err(_) if is_plain => Err(speaks_no_tls(first)),
        Err(error) => Err(explain(&error, seen.get())),
    }
}

fn too_late() -> TlsError {
    TlsError::new("no TLS handshake in time")
}

impl Stream {
    /// The socket, the bytes that were read from it and are not decrypted yet, and the state of
    /// TLS. With them a node continues the connection without tokio.
    pub fn into_parts(self) -> (TcpStream, Vec<u8>, rustls::Connection) {
        fn split<C: Into<rustls::Connection>>(
            (reader, tls): (BufReader<TcpStream>, C),
        ) -> (TcpStream, Vec<u8>, rustls::Connection) {
            let received = reader.buffer().to_vec();
            (reader.into_inner(), received, tls.into())
        }
        match self.inner {
            TlsStream::Client(stream) => split(stream.into_inner()),
            TlsStream::Server(stream) => split(stream.into_inner()),
        }
    }
}

impl<S> Stream<S> {
    /// The certificate of the peer.
    pub fn peer(&self) -> Option<Peer> {
        let (_, state) = self.inner.get_ref();
        let chain = state.peer_certificates()?;
        Some(Peer::new(
            chain.iter().map(|der| der.clone().into_owned()).collect(),
        ))
    }

    /// The underlying socket.
    pub fn socket(&self) -> &S
    where
        S: AsyncRead,
    {
        self.inner.get_ref().0.get_ref()
    }

    /// The underlying socket, to be replaced by a duplicate.
    pub fn socket_mut(&mut self) -> &mut S
    where
        S: AsyncRead,
    {
        self.inner.get_mut().0.get_mut()
    }

    /// Returns true if data is buffered that was not read yet.
    pub fn holds_bytes(&self) -> bool
    where
        S: AsyncRead,
    {
        !self.inner.get_ref().0.buffer().is_empty()
    }
}

fn library_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

/// A peer with any secret has a certificate, and knows an authority with the name of ours.
fn lacks_secret(error: &io::Error) -> bool {
    matches!(
        library_error(error),
        Some(
            rustls::Error::NoCertificatesPresented
                | rustls::Error::AlertReceived(AlertDescription::UnknownCA)
        )
    )
}

fn explain(error: &io::Error, seen: Option<&String>) -> TlsError {
    if let Some(error) = library_error(error) {
        return TlsError::of(error, seen);
    }
    match error.kind() {
        io::ErrorKind::UnexpectedEof => TlsError::closed(),
        _ => TlsError::network(error),
    }
}

/// Converts errors of the TLS library.
fn reworded<T>(polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
    polled.map_err(|error| TlsError::within(&error).map_or(error, TlsError::into_io))
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Stream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // The library may hold unsent data, and a caller that waits for a reply does not write.
        if let Poll::Ready(Err(error)) = Pin::new(&mut self.inner).poll_flush(cx) {
            tracing::debug!(target: "dqlite", %error, "cannot be written to any more");
        }
        match Pin::new(&mut self.inner).poll_read(cx, into) {
            // Protocol messages contain their length, so a missing close message is harmless.
            Poll::Ready(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
                Poll::Ready(Ok(()))
            }
            polled => reworded(polled),
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for Stream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        reworded(Pin::new(&mut self.inner).poll_write(cx, bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        reworded(Pin::new(&mut self.inner).poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        reworded(Pin::new(&mut self.inner).poll_shutdown(cx))
    }
}
