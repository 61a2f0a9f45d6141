//! A connection that speaks the wire protocol: to a session of this node, or to the leader.
//!
//! The client library cannot serve here. It hides the sessions that it loses, and rejects the
//! additions that [`Host::connect`](crate::Host::connect) describes.

use std::io;
use std::pin::Pin;
use std::task::{Context, Waker};

use dqlite_proto::encoding::WORD;
use dqlite_proto::framing::HANDSHAKE;
use dqlite_proto::params::PARAMS_V0_MAX;
use dqlite_proto::{
    AnyRequest, Bytes, BytesMut, Failure, Header, ResponseKind, SIZED_TEXT_CLIENT,
    TransactionStatus, reply_matching,
};
use tokio::io::{AsyncRead as _, AsyncReadExt as _, AsyncWriteExt as _, ReadBuf};

use crate::host::Transport;
use crate::limits::SMALL_BYTES;

const READ_BYTES: usize = 8 << 10;
const MAX_FAILURE_BYTES: usize = 4 << 10;
/// The byte of a header that has the mark of a changed session. It follows the status.
const MARK_OFFSET: usize = 7;

pub(crate) struct Link {
    transport: Box<dyn Transport>,
    input: BytesMut,
}

pub(crate) struct Message {
    pub(crate) kind: ResponseKind,
    pub(crate) status: Option<TransactionStatus>,
    /// See [`mark_changed_session`].
    pub(crate) has_changed_session: bool,
    pub(crate) body: Bytes,
}

impl Link {
    /// Greets the node as one of our clients. Returns the body of its WELCOME, too.
    pub(crate) async fn open(transport: Box<dyn Transport>) -> io::Result<(Self, Bytes)> {
        let input = BytesMut::new();
        let mut link = Self { transport, input };
        let id = SIZED_TEXT_CLIENT;
        let greeting = encode(&AnyRequest::Client { id }, 0).map_err(io::Error::other)?;
        link.send(&[&HANDSHAKE.to_le_bytes(), &*greeting].concat())
            .await?;

        let reply = link.receive(SMALL_BYTES).await?;
        match reply.kind {
            ResponseKind::WELCOME => Ok((link, reply.body)),
            _ => Err(io::Error::other(reply.failure()?.message)),
        }
    }

    /// After an error the node has not got the whole request, and so does not run it.
    pub(crate) async fn send(&mut self, request: &[u8]) -> io::Result<()> {
        self.transport.write_all(request).await?;
        self.transport.flush().await
    }

    /// Waits for the header of the next message, and returns the size of its body.
    pub(crate) async fn next_size(&mut self) -> io::Result<usize> {
        let header = Header::decode(self.header().await?);
        Ok(usize::try_from(header.body_bytes()).unwrap_or(usize::MAX))
    }

    pub(crate) async fn receive(&mut self, max_bytes: usize) -> io::Result<Message> {
        let (header, size) = (self.header().await?, self.next_size().await?);
        if size > max_bytes {
            return Err(io::ErrorKind::FileTooLarge.into());
        }

        self.fill(WORD + size).await?;
        let body = self.input.split_to(WORD + size).freeze().slice(WORD..);
        // The rest would keep the memory of a large message for as long as the link is idle.
        if size > SMALL_BYTES {
            self.input = BytesMut::from(&self.input[..]);
        }

        Ok(Message {
            kind: ResponseKind(Header::decode(header).kind),
            status: TransactionStatus::of_header(header),
            has_changed_session: header[MARK_OFFSET] != 0,
            body,
        })
    }

    /// Returns false if the other side has closed this idle link, or has begun to.
    pub(crate) fn is_usable(&mut self) -> bool {
        let (mut byte, mut context) = ([0], Context::from_waker(Waker::noop()));
        let read =
            Pin::new(&mut self.transport).poll_read(&mut context, &mut ReadBuf::new(&mut byte));
        self.input.is_empty() && read.is_pending()
    }

    async fn header(&mut self) -> io::Result<[u8; WORD]> {
        self.fill(WORD).await?;
        Ok(*self.input.first_chunk().expect("a word has arrived"))
    }

    async fn fill(&mut self, bytes: usize) -> io::Result<()> {
        while self.input.len() < bytes {
            self.input
                .reserve((bytes - self.input.len()).max(READ_BYTES));
            if self.transport.read_buf(&mut self.input).await? == 0 {
                return Err(io::Error::other("the connection has ended"));
            }
        }
        Ok(())
    }
}

impl Message {
    /// Decodes a FAILURE. Any other message is an error.
    pub(crate) fn failure(&self) -> io::Result<Failure> {
        if self.kind != ResponseKind::FAILURE {
            return Err(io::Error::other("the node has sent an unexpected reply"));
        }
        reply_matching::failure(&self.body, MAX_FAILURE_BYTES).map_err(io::Error::other)
    }
}

/// Marks an encoded reply of a session that may differ from a new one: by a setting, a temporary
/// object or an attached database. Such a session stays with its stream.
pub fn mark_changed_session(reply: &mut [u8]) {
    reply[MARK_OFFSET] = 1;
}

/// Sets a flag of an encoded request. Flags are in the second half of the first word of its body.
pub(crate) fn set_flag(request: &mut [u8], flag: u32) {
    let flags = &mut request[WORD + WORD / 2..2 * WORD];
    for (byte, bits) in flags.iter_mut().zip(flag.to_le_bytes()) {
        *byte |= bits;
    }
}

/// Encodes a request, with the number of its parameters.
pub(crate) fn encode(request: &AnyRequest<'_>, params: usize) -> Result<Vec<u8>, String> {
    let (schema, mut bytes) = (u8::from(params > PARAMS_V0_MAX), Vec::new());
    let encoded = request.encode(schema, &mut bytes);
    encoded.map_err(|violation| violation.to_string())?;
    Ok(bytes)
}
