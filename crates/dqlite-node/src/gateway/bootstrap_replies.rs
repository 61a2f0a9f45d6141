//! Replies of the gateway while no engine runs.
//!
//! A node on its first start reports no leader and no members, or claims to create the cluster. The
//! other nodes base their decisions on these replies; see
//! [`bootstrap`](crate::membership::bootstrap).

use std::io;

use bytes::{Bytes, BytesMut};
use dqlite_proto::frame::{Piece, Scanner};
use dqlite_proto::{AnyRequest, Capabilities, Code, Failure, NodeInfo, Response};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::sync::watch;

use super::Backend;

/// No request that makes sense without a leader is longer.
const MAX_REQUEST_BYTES: u64 = 1 << 20;

/// The replies of a node without an engine.
#[derive(Clone, Debug, Default)]
pub(crate) struct BootstrapResponder {
    /// This node itself, while it claims to create the cluster.
    pub(crate) claim: Option<NodeInfo>,
}

impl BootstrapResponder {
    fn reply(&self, request: &AnyRequest<'_>) -> Response {
        match request {
            AnyRequest::Leader => Response::Server {
                id: 0,
                address: String::new(),
            },
            AnyRequest::Client { .. } => Response::Welcome {
                heartbeat_timeout_ms: Capabilities::OURS.to_welcome(),
            },
            AnyRequest::Cluster { .. } => Response::Servers(self.claim.iter().cloned().collect()),
            _ => {
                let message = "not leader: this node has no cluster yet".to_owned();
                Response::Failure(Failure {
                    code: Code::NOT_LEADER,
                    message,
                })
            }
        }
    }
}

/// Replies on one connection until the engine runs or the client disconnects.
pub(super) async fn answer<S>(
    mut stream: S,
    backend: &mut watch::Receiver<Backend>,
) -> io::Result<()>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    // The version was read before.
    let mut scanner = Scanner::replies(MAX_REQUEST_BYTES);
    let mut input = BytesMut::with_capacity(4096);
    let mut body = BytesMut::new();
    let mut header = None;
    loop {
        let mut replies = Vec::new();
        let arrived: Bytes = input.split().freeze();
        let mut rest = &arrived[..];
        while let Some(piece) = scanner.next(&mut rest).map_err(io::Error::other)? {
            match piece {
                Piece::Handshake(_) => {}
                Piece::Header(next) => header = Some(next),
                Piece::Body { bytes, last } => {
                    body.extend_from_slice(bytes);
                    let Some(header) = header.filter(|_| last) else {
                        continue;
                    };
                    let body = body.split();
                    let request = AnyRequest::decode(header, &body).map_err(io::Error::other)?;
                    let Backend::Bootstrap(early) = &*backend.borrow() else {
                        return Ok(());
                    };
                    early.reply(&request).encode(&mut replies);
                }
            }
        }
        stream.write_all(&replies).await?;
        tokio::select! {
            read = stream.read_buf(&mut input) => if read? == 0 { return Ok(()) },
            _ = backend.wait_for(|backend| matches!(backend, Backend::Engine(_))) => return Ok(()),
        }
    }
}
