//! A client for single requests to other nodes and to this one.

use std::io;
use std::time::Duration;

use dqlite_client::internal::answered_in_tls;
use dqlite_client::internal::connect_from;
use dqlite_control::status::Status;
use dqlite_proto::{
    Code, Event, Failure, Limits, LogPosition, Metadata, NodeInfo, ProtocolError, Request,
    RequestKind, Response, Session, Violation, status_reply,
};
use dqlite_tls::{Facts, Tls, TlsError};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::command::milliseconds;
use crate::config::address;
use crate::tls::Security;

/// The reason why a request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    /// An error of the network.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// No answer in time.
    #[error("no answer within {} ms", .0.as_millis())]
    Timeout(Duration),
    /// The peer is not a dqlite node.
    #[error("not a dqlite node: {0}")]
    NotDqlite(#[from] ProtocolError),
    /// A certificate was rejected, by the peer or by this node.
    #[error("tls: {0}")]
    Tls(#[from] TlsError),
    /// The request is invalid.
    #[error("{0}")]
    Violation(#[from] Violation),
    /// The node refused the request.
    #[error("{0}")]
    Refused(Failure),
}

impl PeerError {
    /// Returns true if the other node does not trust this machine. Call this only for a public
    /// request, which has no other reason for this code.
    pub(crate) fn is_not_trusted(&self) -> bool {
        matches!(self, Self::Refused(failure) if failure.code == Code::AUTH)
    }
}

/// A connection, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

async fn open_stream(security: &Security, address: &str) -> Result<Box<dyn Stream>, PeerError> {
    let stream = connect_from(security.sources(), address).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = security.tls() else {
        return Ok(Box::new(stream));
    };
    let host = address::host(address);
    let stream = dqlite_tls::internal::stream::connect(&tls.identity(), &host, stream).await?;
    Ok(Box::new(stream))
}

/// The certificate of the node at this address, or `None` if no trusted node answers in time.
///
/// In TLS 1.3 the server shows its certificate first. So this works also if it refuses ours.
pub(crate) async fn certificate_at(tls: &Tls, address: &str, limit: Duration) -> Option<Facts> {
    let connect = async {
        let stream = TcpStream::connect(address).await.ok()?;
        let (identity, host) = (tls.identity(), address::host(address));
        let shaken = dqlite_tls::internal::stream::connect(&identity, &host, stream).await;
        shaken.ok()
    };
    let stream = timeout(limit, connect).await.ok()??;
    let certificate = stream.peer()?.facts();

    // The other node would count a connection without a request as a failed handshake.
    let _ = PeerClient::over(Box::new(stream), limit).leader().await;
    Some(certificate)
}

/// A connection that sends one request at a time.
pub(crate) struct PeerClient {
    stream: Box<dyn Stream>,
    session: Session,
    limit: Duration,
}

impl PeerClient {
    /// Connects to another node. `timeout` limits the connect and each request.
    pub(crate) async fn connect(
        security: &Security,
        address: &str,
        limit: Duration,
    ) -> Result<Self, PeerError> {
        timeout(limit, open_stream(security, address))
            .await
            .map_err(|_| PeerError::Timeout(limit))?
            .map(|stream| Self::over(stream, limit))
    }

    pub(crate) fn over(stream: Box<dyn Stream>, limit: Duration) -> Self {
        Self {
            stream,
            session: Session::new(Limits::default()),
            limit,
        }
    }

    /// The connection itself, between two requests.
    pub(crate) fn into_stream(self) -> Box<dyn Stream> {
        self.stream
    }

    /// Sends a request and waits for the reply.
    pub(crate) async fn call(&mut self, request: &Request<'_>) -> Result<Response, PeerError> {
        self.call_within(request, self.limit).await
    }

    /// The same with another timeout.
    pub(crate) async fn call_within(
        &mut self,
        request: &Request<'_>,
        limit: Duration,
    ) -> Result<Response, PeerError> {
        self.session.queue(request)?;
        self.reply_within(limit).await
    }

    /// Sends a POSITION and waits for the reply.
    pub(crate) async fn position(
        &mut self,
        request: &Request<'_>,
        limit: Duration,
    ) -> Result<LogPosition, PeerError> {
        self.session.queue(request)?;
        self.reply_within(limit).await?;
        let position = self.session.last_position();
        position.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData).into())
    }

    async fn reply_within(&mut self, limit: Duration) -> Result<Response, PeerError> {
        timeout(limit, self.exchange())
            .await
            .map_err(|_| PeerError::Timeout(limit))?
    }

    async fn exchange(&mut self) -> Result<Response, PeerError> {
        loop {
            match self.session.event()? {
                Some(Event::Reply { response, .. }) => return Ok(response),
                Some(Event::Failed { failure, .. }) => return Err(PeerError::Refused(failure)),
                Some(Event::Rows { .. }) | None => {}
            }
            if let Err(reason) = self.transfer().await {
                return Err(self.explain(reason));
            }
        }
    }

    /// A node that refuses the TLS of this one, or the lack of it, says so instead of a reply.
    fn explain(&mut self, reason: io::Error) -> PeerError {
        if let Some((_, text)) = answered_in_tls(self.session.input()) {
            return io::Error::other(text).into();
        }
        reason
            .downcast::<TlsError>()
            .map_or_else(PeerError::Io, PeerError::Tls)
    }

    /// Sends the output, and reads some input.
    async fn transfer(&mut self) -> io::Result<()> {
        while !self.session.output().is_empty() {
            let sent = self.stream.write(self.session.output()).await?;
            self.session.sent(sent);
        }
        match self.stream.read_buf(self.session.input()).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            _ => Ok(()),
        }
    }

    /// Id and address of the leader; `None` if the node knows none.
    pub(crate) async fn leader(&mut self) -> Result<Option<(u64, String)>, PeerError> {
        match self.call(&Request::Leader).await {
            Ok(Response::Server { id, address }) if !address.is_empty() => Ok(Some((id, address))),
            // It disagrees with its peers.
            Err(PeerError::Refused(failure)) if failure.code == Code::BUSY_STALE => Ok(None),
            answer => answer.map(|_| None),
        }
    }

    /// The members that the node knows.
    pub(crate) async fn members(&mut self) -> Result<Vec<NodeInfo>, PeerError> {
        match self.call(&Request::cluster()).await? {
            Response::Servers(members) => Ok(members),
            _ => Ok(Vec::new()),
        }
    }

    /// Returns true if the node answers requests of this kind.
    pub(crate) async fn supports(&mut self, kind: RequestKind) -> Result<bool, PeerError> {
        if !self.session.capabilities().supports(kind) {
            let id = dqlite_proto::SIZED_TEXT_CLIENT;
            self.call(&Request::Client { id }).await?;
        }
        Ok(self.session.capabilities().supports(kind))
    }

    /// Sends any request, which the node may take `extra_time` for. Returns `None` for an extension
    /// that the node does not support.
    pub(crate) async fn call_if_supported(
        &mut self,
        request: &Request<'_>,
        extra_time: Duration,
    ) -> Result<Option<Response>, PeerError> {
        if !self.supports(request.kind()).await? {
            return Ok(None);
        }
        self.session.queue(request)?;
        self.reply_within(self.limit + extra_time).await.map(Some)
    }

    /// The status document of the node; `None` if it is an upstream node.
    /// Unless `commit_timeout` is zero, a leader first tries this long to commit an empty entry.
    pub(crate) async fn status(
        &mut self,
        commit_timeout: Duration,
    ) -> Result<Option<Status>, PeerError> {
        let commit_timeout_ms = milliseconds(commit_timeout);
        let request = Request::Status { commit_timeout_ms };
        let Some(reply) = self.call_if_supported(&request, commit_timeout).await? else {
            return Ok(None);
        };
        let json = status_reply::decode(&reply).unwrap_or_default();
        Ok(Some(Status::from_json(json).map_err(io::Error::from)?))
    }

    /// The metadata of the node.
    pub(crate) async fn describe(&mut self) -> Result<Metadata, PeerError> {
        match self.call(&Request::describe()).await? {
            Response::Metadata(metadata) => Ok(metadata),
            _ => Ok(Metadata::default()),
        }
    }
}
