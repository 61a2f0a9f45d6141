//! The threads of SQL over HTTP, and the requests that followers relay to this node.

use std::num::NonZero;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, net, thread};

use dqlite_proto::{AnyRequest, Response, ValueRef};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

use crate::error::Refusal;
use crate::gateway::Gateway;
use crate::host::{Host, Leader};
use crate::limits::MAX_BODY_BYTES;
use crate::metrics::Metrics;
use crate::port::access::Access;
use crate::port::listener::Listener;
use crate::relay::{DROPS_KEEP_ROWS, INVALID_PIPELINE, encode_part, encode_refusal};
use crate::reply::{Part, Reply};
use crate::request::{Body, Endpoint};
use crate::run::Call;
use crate::tokens::Client;

const MAX_THREADS: usize = 4;
/// How often a running request looks whether its follower is still there.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// An address with its port is much shorter.
const MAX_ADDRESS_BYTES: usize = 128;

/// SQL over HTTP on one node. It has its own threads, so a flood delays neither raft nor the admin
/// listener.
pub struct Service {
    gateway: Arc<Gateway>,
    max_clients: usize,
    /// `None` only while the service is dropped.
    runtime: Option<Runtime>,
}

/// The connection on which a follower has relayed a request.
pub trait Follower {
    /// Sends a reply at once. Returns false if the connection is broken.
    fn send(&self, response: &Response) -> bool;

    /// Returns true if the follower no longer waits for the reply.
    fn has_left(&self) -> bool;
}

impl Service {
    /// Starts the threads. Streams may use half of the `max_clients` of the node.
    pub fn start(
        host: Arc<dyn Host>,
        max_clients: usize,
        metrics: Arc<Metrics>,
    ) -> io::Result<Self> {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let runtime = Builder::new_multi_thread()
            .worker_threads(cores.min(MAX_THREADS))
            .max_blocking_threads(MAX_THREADS)
            .thread_name("dqlite-http")
            .enable_all()
            .build()?;

        let gateway = Arc::new(Gateway::new(host, max_clients.div_ceil(2), metrics));
        runtime.spawn(Arc::clone(&gateway).expire());
        Ok(Self {
            gateway,
            max_clients,
            runtime: Some(runtime),
        })
    }

    /// Serves a port until the listener is dropped.
    pub fn listen(&self, socket: net::TcpListener, access: Access) -> io::Result<Listener> {
        let _context = self.runtime().enter();
        Listener::start(socket, access, Arc::clone(&self.gateway), self.max_clients)
    }

    /// Answers a PIPELINE, and blocks meanwhile. Returns false if the answer is incomplete, so that
    /// the connection must be closed.
    pub fn answer(&self, request: &AnyRequest<'_>, follower: &impl Follower) -> bool {
        let answered = match self.accept(request) {
            Ok(call) => self.wait(self.gateway.streams.run(&call, None), follower),
            Err(refusal) => Some(Err(refusal)),
        };
        let Reply {
            status,
            first,
            rest,
        } = match answered {
            None => return false,
            Some(Ok(reply)) => reply,
            Some(Err(refusal)) if refusal.is_passing() => {
                return follower.send(&encode_refusal(&refusal));
            }
            Some(Err(refusal)) => Reply::refused(&refusal),
        };

        let (mut rest, bytes) = (rest, first);
        let is_last = rest.is_none();
        let mut part = Part { bytes, is_last };
        while follower.send(&encode_part(status, &part)) {
            let Some(parts) = rest.as_mut().filter(|_| !part.is_last) else {
                return true;
            };
            match self.wait(parts.receiver.recv(), follower) {
                Some(Some(Ok(next))) => part = next,
                _ => break,
            }
        }
        false
    }

    /// The follower has checked the token, but may not know yet that it is revoked.
    fn accept(&self, request: &AnyRequest<'_>) -> Result<Arc<Call>, Refusal> {
        let malformed = || Refusal::malformed(INVALID_PIPELINE);
        let AnyRequest::Pipeline {
            endpoint,
            database,
            token,
            peer,
            body,
        } = *request
        else {
            return Err(malformed());
        };
        let drops_keep_rows = endpoint & DROPS_KEEP_ROWS != 0;
        let endpoint = match endpoint & !DROPS_KEEP_ROWS {
            0 => Endpoint::Pipeline,
            1 => Endpoint::Cursor,
            _ => return Err(malformed()),
        };
        let Some(ValueRef::Blob(body)) = body.values().next() else {
            return Err(malformed());
        };
        if body.len() > MAX_BODY_BYTES || peer.len() > MAX_ADDRESS_BYTES {
            return Err(malformed());
        }

        // A request is relayed only once, so it cannot circle between nodes that disagree.
        let Gateway { host, tokens, .. } = &*self.gateway;
        if host.leader() != Leader::Here {
            return Err(Refusal::unavailable("the leader has changed"));
        }
        let verified = tokens.check(&**host, token)?;
        Ok(Arc::new(Call {
            client: Client::new(verified.as_deref(), database, peer)?,
            body: Body::decode(endpoint, body)?,
            drops_keep_rows,
        }))
    }

    /// Returns `None`, and drops the work, if the follower leaves.
    fn wait<T>(&self, work: impl Future<Output = T>, follower: &impl Follower) -> Option<T> {
        self.runtime().handle().block_on(async {
            let mut work = Box::pin(work);
            loop {
                match timeout(CHECK_INTERVAL, &mut work).await {
                    Ok(done) => return Some(done),
                    Err(_) if follower.has_left() => return None,
                    Err(_) => {}
                }
            }
        })
    }

    const fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("the service is not dropped")
    }
}

impl Drop for Service {
    /// A plain drop would wait for the threads, which a task must not do.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}
