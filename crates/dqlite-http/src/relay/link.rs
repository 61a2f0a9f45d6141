//! A connection of a follower to the leader, which speaks the wire protocol.
//!
//! The client library cannot serve here, because it hides the connections that it loses.

use std::io;
use std::pin::Pin;
use std::task::{Context, Waker};

use dqlite_proto::encoding::WORD;
use dqlite_proto::framing::HANDSHAKE;
use dqlite_proto::{
    Bytes, BytesMut, Failure, Header, Request, ResponseKind, SIZED_TEXT_CLIENT, reply_matching,
};
use tokio::io::{AsyncRead as _, AsyncReadExt as _, AsyncWriteExt as _, ReadBuf};

use crate::limits::SMALL_BYTES;
use crate::transport::Transport;

const READ_BYTES: usize = 8 << 10;
const MAX_FAILURE_BYTES: usize = 4 << 10;

pub(super) struct Link {
    transport: Box<dyn Transport>,
    input: BytesMut,
}

pub(super) struct Message {
    pub(super) kind: ResponseKind,
    pub(super) body: Bytes,
}

impl Link {
    /// Greets the node as one of our clients. Returns the body of its WELCOME, too.
    pub(super) async fn open(transport: Box<dyn Transport>) -> io::Result<(Self, Bytes)> {
        let input = BytesMut::new();
        let mut link = Self { transport, input };
        let id = SIZED_TEXT_CLIENT;
        let greeting = encode(&Request::Client { id }).map_err(io::Error::other)?;
        link.send(&[&HANDSHAKE.to_le_bytes(), &*greeting].concat())
            .await?;

        let reply = link.receive(SMALL_BYTES).await?;
        match reply.kind {
            ResponseKind::WELCOME => Ok((link, reply.body)),
            _ => Err(io::Error::other(reply.failure()?.message)),
        }
    }

    /// After an error the node has not got the whole request, and so does not run it.
    pub(super) async fn send(&mut self, request: &[u8]) -> io::Result<()> {
        self.transport.write_all(request).await?;
        self.transport.flush().await
    }

    /// Waits for the header of the next message, and returns the size of its body.
    pub(super) async fn next_size(&mut self) -> io::Result<usize> {
        let header = Header::decode(self.header().await?);
        Ok(usize::try_from(header.body_bytes()).unwrap_or(usize::MAX))
    }

    pub(super) async fn receive(&mut self, max_bytes: usize) -> io::Result<Message> {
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
            body,
        })
    }

    /// Returns false if the other side has closed this idle link, or has begun to.
    pub(super) fn is_usable(&mut self) -> bool {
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
    pub(super) fn failure(&self) -> io::Result<Failure> {
        if self.kind != ResponseKind::FAILURE {
            return Err(io::Error::other("the node has sent an unexpected reply"));
        }
        reply_matching::failure(&self.body, MAX_FAILURE_BYTES).map_err(io::Error::other)
    }
}

pub(super) fn encode(request: &Request<'_>) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let encoded = request.encode(0, &mut bytes);
    encoded.map_err(|violation| violation.to_string())?;
    Ok(bytes)
}
