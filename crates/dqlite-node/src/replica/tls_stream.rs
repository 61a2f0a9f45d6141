//! A stream of raft with TLS. Raft's thread encrypts and decrypts, so no message waits for another
//! thread to wake.

use std::io::{self, ErrorKind, IoSlice, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::mpsc;
use std::time::Instant;

use dqlite_raft::Stream;

/// The most that one call encrypts or decrypts. The other streams wait meanwhile.
const BUFFER_BYTES: usize = 256 << 10;

#[derive(Debug)]
pub(crate) struct TlsStream {
    socket: TcpStream,
    tls: rustls::Connection,
    /// The library alone would read 4 KiB at a time.
    input: Box<[u8]>,
    /// The part of `input` that is not decrypted yet.
    encrypted: Range<usize>,
    end: End,
}

/// The two ends of a stream notice in different ways that a certificate is no longer valid.
#[derive(Debug)]
pub(crate) enum End {
    /// After this time, a new handshake checks the recipient's certificate again.
    Sending { until: Instant },
    /// The server checks the sender's certificate until this is dropped.
    Receiving { _alive: mpsc::Sender<()> },
}

impl TlsStream {
    /// Continues a connection after its handshake. `received` was read from the socket already.
    pub(crate) fn new(
        socket: TcpStream,
        received: Vec<u8>,
        mut tls: rustls::Connection,
        end: End,
    ) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        tls.set_buffer_limit(Some(BUFFER_BYTES));

        let encrypted = 0..received.len();
        let mut input = received;
        input.resize(encrypted.end.max(BUFFER_BYTES), 0);
        Ok(Self {
            socket,
            tls,
            input: input.into(),
            encrypted,
            end,
        })
    }

    /// Gives the library the next part of `input`.
    fn decrypt(&mut self) -> io::Result<()> {
        let mut bytes = &self.input[self.encrypted.clone()];
        self.encrypted.start += self.tls.read_tls(&mut bytes)?;
        self.tls.process_new_packets().map_err(io::Error::other)?;
        Ok(())
    }
}

impl Read for TlsStream {
    /// Reads the socket at most once. Returns 0 at its end, with or without a notice of TLS: each
    /// message has its length, so a cut hides nothing.
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if !self.has_unread() {
            self.encrypted = 0..self.socket.read(&mut self.input)?;
            if self.encrypted.is_empty() {
                return Ok(0);
            }
        }

        let mut filled = 0;
        loop {
            match self.tls.reader().read(&mut into[filled..]) {
                Ok(0) => return Ok(filled),
                Ok(read) => filled += read,
                Err(reason) if reason.kind() != ErrorKind::WouldBlock => return Err(reason),
                Err(_) if !self.encrypted.is_empty() => self.decrypt()?,
                Err(_) if filled > 0 => return Ok(filled),
                Err(would_block) => return Err(would_block),
            }
        }
    }
}

impl Write for TlsStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    /// Takes nothing while older bytes wait, so raft sees that the recipient is slow.
    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        self.flush()?;
        self.tls.writer().write_vectored(parts)
    }

    fn flush(&mut self) -> io::Result<()> {
        while self.tls.wants_write() {
            self.tls.write_tls(&mut self.socket)?;
        }
        Ok(())
    }
}

impl AsFd for TlsStream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Stream for TlsStream {
    fn has_unread(&self) -> bool {
        // The library wants nothing while it holds decrypted bytes, or the notice of the end.
        !self.encrypted.is_empty() || !self.tls.wants_read()
    }

    fn has_unsent(&self) -> bool {
        self.tls.wants_write()
    }

    fn is_too_old(&self) -> bool {
        matches!(self.end, End::Sending { until } if until <= Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use dqlite_testkit::certificates::Authority;
    use dqlite_tls::internal::stream;
    use dqlite_tls::{Files, Tls};
    use nix::poll::{PollFd, PollFlags, poll};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    const HOST: &str = "127.0.0.1";
    const TIMEOUT: Duration = Duration::from_secs(60);

    async fn handshake() -> (stream::Stream, stream::Stream) {
        let (folder, signer) = (tempfile::tempdir().unwrap(), Authority::new("test CA"));
        let authority = folder.path().join("ca.pem");
        signer.write(&authority).unwrap();
        let own = signer.issue(&[HOST]).write(folder.path(), "node").unwrap();
        let files = Files::new(authority).with_identity(own.cert, own.key);
        let identity = Tls::for_node(files, HOST).unwrap().identity();

        let listener = tokio::net::TcpListener::bind((HOST, 0)).await.unwrap();
        let client = tokio::net::TcpStream::connect(listener.local_addr().unwrap()).await;
        let (server, _) = listener.accept().await.unwrap();
        let (client, server) = tokio::join!(
            stream::connect(&identity, HOST, client.unwrap()),
            stream::accept(&identity, server, TIMEOUT)
        );
        (client.unwrap(), server.unwrap())
    }

    fn continued(stream: stream::Stream) -> TlsStream {
        let (socket, received, tls) = stream.into_parts();
        let until = Instant::now() + TIMEOUT;
        let socket = socket.into_std().unwrap();
        TlsStream::new(socket, received, tls, End::Sending { until }).unwrap()
    }

    /// Reads as raft does. `None` is the end of the stream.
    fn receive(stream: &mut TlsStream) -> Option<Vec<u8>> {
        if !stream.has_unread() {
            let mut polled = [PollFd::new(stream.as_fd(), PollFlags::POLLIN)];
            assert_eq!(poll(&mut polled, 60_000_u16), Ok(1), "bytes are stuck");
        }
        let mut bytes = [0; 10_000];
        match stream.read(&mut bytes) {
            Ok(0) => None,
            Ok(read) => Some(bytes[..read].to_vec()),
            Err(reason) if reason.kind() == ErrorKind::WouldBlock => Some(Vec::new()),
            Err(reason) => panic!("{reason}"),
        }
    }

    #[tokio::test]
    async fn bytes_that_met_a_full_socket_arrive_in_order() {
        let (client, server) = handshake().await;
        let (mut sending, mut receiving) = (continued(client), continued(server));
        let block: Vec<u8> = (0..=250).cycle().take(4 * BUFFER_BYTES).collect();

        let mut sent = Vec::new();
        while let Ok(written) = sending.write(&block) {
            assert!((1..=BUFFER_BYTES).contains(&written));
            sent.extend_from_slice(&block[..written]);
        }
        assert!(sending.has_unsent());

        let mut received = Vec::new();
        while received.len() < sent.len() {
            assert_eq!(sending.flush().is_err(), sending.has_unsent());
            received.extend(receive(&mut receiving).unwrap());
        }
        assert!(received == sent);
    }

    #[tokio::test]
    async fn bytes_behind_the_introduction_need_no_poll() {
        let (mut client, mut server) = handshake().await;
        client.write_all(b"hello, raft").await.unwrap();
        client.flush().await.unwrap();
        server.read_exact(&mut [0; 7]).await.unwrap();

        let mut receiving = continued(server);
        assert_eq!(receive(&mut receiving).unwrap(), b"raft");
        assert!(!receiving.has_unread());

        client.shutdown().await.unwrap();
        assert_eq!(receive(&mut receiving), None);
    }

    #[tokio::test]
    async fn stream_is_too_old_after_its_time() {
        let mut stream = continued(handshake().await.0);
        assert!(!stream.is_too_old());
        let until = Instant::now();
        stream.end = End::Sending { until };
        assert!(stream.is_too_old());
    }
}
