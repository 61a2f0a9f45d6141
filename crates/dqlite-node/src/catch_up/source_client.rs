//! The receiving side's connection to a source.

use std::io;
use std::time::Duration;

use dqlite_proto::{Capabilities, Request, Response};
use tokio::io::AsyncWriteExt as _;
use tokio::time::timeout;

use super::protocol::{
    Answer, FileList, Question, introduction, receive, receive_message, send_message,
};
use crate::config::address::canonical;
use crate::peer::client::{PeerClient, PeerError, Stream};
use crate::tls::Security;

/// Time limit for opening a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The source may ask others whether this node may have its files.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// A source that sends nothing for this long is given up.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The reason why a copy, or a part of it, failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum CopyError {
    /// The connection failed, or a part of a file was damaged on its way.
    #[error(transparent)]
    Peer(#[from] PeerError),
    /// The source has no such file, or sends too many copies.
    #[error("{0}")]
    Refused(String),
    /// A received file is damaged, so the one of the source probably is.
    #[error("{0}")]
    Damaged(String),
    /// The source has deleted log entries that the copy needs.
    #[error("the log was cut before it was copied")]
    Outpaced,
    /// This node cannot write.
    #[error("write the copy: {0}")]
    Disk(io::Error),
}

impl From<io::Error> for CopyError {
    fn from(reason: io::Error) -> Self {
        Self::Peer(reason.into())
    }
}

/// A connection to a node that sends its files.
pub(super) struct SourceClient {
    stream: Box<dyn Stream>,
    /// True if the node leads its cluster.
    pub(super) leads: bool,
}

impl SourceClient {
    /// Connects as node `id` at `own`. Returns `None` if the node at `address` cannot send files.
    pub(super) async fn connect(
        security: &Security,
        (id, own): (u64, &str),
        address: &str,
    ) -> Result<Option<Self>, CopyError> {
        let mut peer = PeerClient::connect(security, address, CONNECT_TIMEOUT).await?;
        let Response::Welcome {
            heartbeat_timeout_ms,
        } = peer.call(&Request::Client { id }).await?
        else {
            return Ok(None);
        };
        if !Capabilities::from_welcome(heartbeat_timeout_ms).sends_files() {
            return Ok(None);
        }
        let leader = peer.leader().await?;
        let leads = leader.is_some_and(|(_, leader)| canonical(&leader) == canonical(address));
        let mut stream = peer.into_stream();
        let introduced = async {
            stream.write_all(&introduction(id, own)).await?;
            stream.flush().await?;
            receive_message(&mut stream).await
        };
        let accepted = timeout(ACCEPT_TIMEOUT, introduced).await;
        match accepted.map_err(|_| PeerError::Timeout(ACCEPT_TIMEOUT))?? {
            Answer::Ready => Ok(Some(Self { stream, leads })),
            other => Err(unexpected(other)),
        }
    }

    #[cfg(test)]
    pub(super) fn over(stream: Box<dyn Stream>) -> Self {
        let leads = false;
        Self { stream, leads }
    }

    /// The files with entries after this index.
    pub(super) async fn list(&mut self, after: u64) -> Result<FileList, CopyError> {
        match self.ask(&Question::List { after }).await? {
            Answer::Files(files) => Ok(files),
            other => Err(unexpected(other)),
        }
    }

    /// Asks for a part of a file, and returns how many bytes of it follow. Read them with
    /// [`part`](Self::part).
    pub(super) async fn read(
        &mut self,
        name: &str,
        offset: u64,
        bytes: u64,
    ) -> Result<u64, CopyError> {
        let name = name.to_owned();
        let question = Question::Read {
            name,
            offset,
            bytes,
        };
        match self.ask(&question).await? {
            Answer::Data(length) if length <= bytes => Ok(length),
            other => Err(unexpected(other)),
        }
    }

    /// The next bytes of the part.
    pub(super) async fn part(&mut self) -> Result<Vec<u8>, CopyError> {
        let received = timeout(SILENCE_TIMEOUT, receive(&mut self.stream));
        let part = received.await.map_err(|_| silent())??;
        if part.is_empty() {
            return Err(CopyError::Refused("sent an empty part".to_owned()));
        }
        Ok(part)
    }

    /// Tells the node that it must copy files, if it has this id.
    pub(super) async fn tell_outdated(&mut self, id: u64) -> Result<(), CopyError> {
        match self.ask(&Question::Outdated { id }).await? {
            Answer::Ready => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    async fn ask(&mut self, question: &Question) -> Result<Answer, CopyError> {
        let asked = async {
            send_message(&mut self.stream, question).await?;
            receive_message(&mut self.stream).await
        };
        Ok(timeout(SILENCE_TIMEOUT, asked)
            .await
            .map_err(|_| silent())??)
    }
}

fn silent() -> PeerError {
    PeerError::Timeout(SILENCE_TIMEOUT)
}

fn unexpected(answer: Answer) -> CopyError {
    CopyError::Refused(match answer {
        Answer::Refused(reason) => reason,
        Answer::Ready | Answer::Files(_) | Answer::Data(_) => {
            "sent another answer than was asked for".to_owned()
        }
    })
}
