//! Accepts connections within limits and passes their requests on.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::net::TcpListener;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dqlite_http::ReplyBody;
use dqlite_tls::Peer;
use dqlite_tls::internal::Revocations as _;
use dqlite_tls::internal::stream::{accept_anybody, is_handshake};
use http_body_util::{Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, AUTHORIZATION, HOST, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{sleep, timeout};

use super::access::{Access, Refusal, Transport};
use super::activity::Sight;
use super::pages::{Page, Pages, text};
use super::sql::{self, Sql};
use crate::peer::log_limiter::LogLimiter;
use crate::status::node_state::NodeState;

const MAX_CONNECTIONS: usize = 64;
/// Further connections, for one probe each. A new one takes the place of the oldest.
const MAX_RESERVE: usize = 64;
const MAX_HEADER_BYTES: usize = 8 << 10;
const MAX_HEADERS: usize = 64;
/// The time for a TLS handshake, for the header of a request, and between two requests.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time a connection ends with its present request.
const CONNECTION_LIFETIME: Duration = Duration::from_mins(1);
/// Longer than a statement of the console may take, with its waits for a leader.
const SQL_TIMEOUT: Duration = Duration::from_mins(2);
/// The paths whose status needs no credential.
const PROBES: [&str; 3] = ["/livez", "/readyz", "/leader"];

#[derive(Debug)]
struct Server {
    access: Access,
    state: Arc<NodeState>,
    pages: Pages,
    sql: Sql,
    logged: LogLimiter,
}

/// Where a connection has found room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionKind {
    Regular,
    /// Idle connections must not make a sound node fail its probes.
    Reserve,
}

/// Serves the pages until the sender of `stopped` is dropped.
pub(super) fn run(
    listener: TcpListener,
    access: Access,
    state: Arc<NodeState>,
    (pages, sql): (Pages, Sql),
    stopped: oneshot::Receiver<()>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let server = Arc::new(Server {
        access,
        state,
        pages,
        sql,
        logged: LogLimiter::default(),
    });
    let served = runtime.and_then(|runtime| {
        let shared = Arc::clone(&server);
        runtime.spawn(async move {
            if let Some(token) = &shared.access.token {
                token.follow_file().await;
            }
        });
        runtime.block_on(async {
            let listener = tokio::net::TcpListener::from_std(listener)?;
            tokio::select! {
                _ = stopped => Ok(()),
                never = accept_all(&listener, &server) => match never {},
            }
        })
    });
    if let Err(reason) = served {
        tracing::error!("the admin listener cannot run: {reason}");
    }
}

async fn accept_all(listener: &tokio::net::TcpListener, server: &Arc<Server>) -> Infallible {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut reserve: VecDeque<JoinHandle<()>> = VecDeque::new();
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // No file descriptor is free.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let server = Arc::clone(server);
        if let Ok(permit) = Arc::clone(&permits).try_acquire_owned() {
            tokio::spawn(async move {
                server.connection(stream, ConnectionKind::Regular).await;
                drop(permit);
            });
            continue;
        }
        reserve.retain(|task| !task.is_finished());
        if reserve.len() == MAX_RESERVE
            && let Some(oldest) = reserve.pop_front()
        {
            oldest.abort();
        }
        let task = async move { server.connection(stream, ConnectionKind::Reserve).await };
        reserve.push_back(tokio::spawn(task));
        // Requests that have arrived are answered before a flood takes their places.
        tokio::task::yield_now().await;
    }
}

impl Server {
    /// A listener with TLS also speaks plain HTTP, because many probes can do nothing else.
    async fn connection(&self, stream: TcpStream, kind: ConnectionKind) {
        let from = stream.peer_addr().ok();
        let client = from.map_or_default(|it| it.to_string());
        let Some(tls) = self.access.tls() else {
            return self
                .requests(stream, || Transport::Plain, kind, &client)
                .await;
        };
        let mut first = [0];
        let Ok(Ok(1)) = timeout(REQUEST_TIMEOUT, stream.peek(&mut first)).await else {
            return;
        };
        if !is_handshake(&first) {
            return self
                .requests(stream, || Transport::Plain, kind, &client)
                .await;
        }
        match accept_anybody(&tls.identity(), stream, REQUEST_TIMEOUT).await {
            Ok(stream) => {
                let peer = stream.peer();
                let transport = || self.transport_of(peer.as_ref());
                self.requests(stream, transport, kind, &client).await;
            }
            Err(reason) => self.logged.refused_handshake(from, &reason),
        }
    }

    /// Decides for each request, because a certificate may be revoked while its connection lasts.
    fn transport_of(&self, peer: Option<&Peer>) -> Transport {
        let revoked = self.state.revocations.refused();
        match peer {
            Some(peer) if self.access.is_admin(peer) && !revoked.contains(&peer.holder()) => {
                Transport::MutualTls
            }
            _ => Transport::Tls,
        }
    }

    /// A node that has just started may not know yet that an administrator is revoked.
    async fn wait_until_informed(&self) {
        if self.state.revocations.is_informed() {
            return;
        }
        let state = Arc::clone(&self.state);
        let _cancelled = spawn_blocking(move || state.revocations.wait_until_informed()).await;
    }

    async fn requests(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        transport: impl Fn() -> Transport,
        kind: ConnectionKind,
        client: &str,
    ) {
        let (transport, has_run_sql) = (&transport, &AtomicBool::new(false));
        let answer = service_fn(|request: Request<Incoming>| async move {
            // A probe must answer at once, and shows no data.
            let is_probe = PROBES.contains(&request.uri().path());
            if !is_probe && matches!(transport(), Transport::MutualTls) {
                self.wait_until_informed().await;
            }
            if let Some(page) = self.answer(&request, transport(), kind) {
                return Ok::<_, Infallible>(page.map(Either::Left));
            }
            has_run_sql.store(true, Ordering::Relaxed);
            Ok(self.run_sql(request, client).await)
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new())
            .header_read_timeout(REQUEST_TIMEOUT)
            .keep_alive(kind == ConnectionKind::Regular)
            .max_buf_size(MAX_HEADER_BYTES)
            .max_headers(MAX_HEADERS);
        let mut connection = pin!(http.serve_connection(TokioIo::new(stream), answer));
        if timeout(CONNECTION_LIFETIME, connection.as_mut())
            .await
            .is_err()
        {
            connection.as_mut().graceful_shutdown();
            // A client that does not read its answer is cut off.
            let limit = if has_run_sql.load(Ordering::Relaxed) {
                SQL_TIMEOUT
            } else {
                REQUEST_TIMEOUT
            };
            let _ = timeout(limit, connection).await;
        }
    }

    async fn run_sql(
        &self,
        request: Request<Incoming>,
        client: &str,
    ) -> Response<Either<Full<Bytes>, ReplyBody>> {
        match self.sql.answer(request, client).await {
            Ok(response) => response.map(Either::Right),
            Err(page) => page.map(Either::Left),
        }
    }

    /// Returns `None` for a statement of the console that has passed the rules of the listener.
    fn answer(
        &self,
        request: &Request<Incoming>,
        transport: Transport,
        kind: ConnectionKind,
    ) -> Option<Page> {
        let is_probe = PROBES.contains(&request.uri().path());
        if kind == ConnectionKind::Reserve && !is_probe {
            return Some(text(
                StatusCode::SERVICE_UNAVAILABLE,
                "too many connections\n",
            ));
        }
        let header = |name: HeaderName| request.headers().get(name)?.to_str().ok();
        let (authorization, host) = (header(AUTHORIZATION), header(HOST));
        let Err(refusal) = self.access.check(transport, authorization, host) else {
            let is_sql =
                request.uri().path().starts_with(sql::PREFIX) && request.method() == Method::POST;
            return (!is_sql).then(|| self.page(request, transport));
        };
        let mut page = if is_probe {
            verdict_only(&self.page(request, transport))
        } else {
            refused(refusal)
        };
        // Clients send the token when they are asked for it, so never where it is not accepted.
        if refusal == Refusal::Token {
            // For Basic, a browser would open a dialog and hold the console's request back. The
            // page could not tell a changed token from a node that hangs.
            let challenge = if request.headers().contains_key("x-requested-with") {
                "Bearer realm=\"dqlite\""
            } else {
                "Basic realm=\"dqlite\""
            };
            let challenge = HeaderValue::from_static(challenge);
            page.headers_mut().insert(WWW_AUTHENTICATE, challenge);
        }
        Some(page)
    }

    fn page(&self, request: &Request<Incoming>, transport: Transport) -> Page {
        if ![Method::GET, Method::HEAD].contains(request.method()) {
            let mut page = text(
                StatusCode::METHOD_NOT_ALLOWED,
                "these pages can only be read\n",
            );
            let allowed = HeaderValue::from_static("GET, HEAD");
            page.headers_mut().insert(ALLOW, allowed);
            return page;
        }

        let (path, query) = (request.uri().path(), request.uri().query());
        let sight = self.access.sight(transport, request.headers());
        if let (Sight::Health, "/activity", Some(key)) = (sight, path, self.access.users.key()) {
            return text(StatusCode::FORBIDDEN, key.refusal());
        }
        self.pages.get(path, query, sight)
    }
}

/// The status of a page without its body and headers, which name members and their addresses.
fn verdict_only(page: &Page) -> Page {
    let body = if page.status().is_success() {
        "ok\n"
    } else {
        "failed; the reason needs a credential\n"
    };
    text(page.status(), body)
}

fn refused(refusal: Refusal) -> Page {
    let (status, reason) = match refusal {
        Refusal::Unencrypted => (
            StatusCode::FORBIDDEN,
            "this page needs https://; only /livez, /readyz and /leader do not\n",
        ),
        Refusal::Token => (
            StatusCode::UNAUTHORIZED,
            "admin_token is missing or wrong\n",
        ),
        Refusal::Certificate => (
            StatusCode::FORBIDDEN,
            "this page needs a client certificate, because the node has no admin_token; tls_admin \
             must allow the certificate, and it must not be revoked\n",
        ),
        Refusal::Host => (
            StatusCode::MISDIRECTED_REQUEST,
            "this node does not have the name in the header Host\n",
        ),
    };
    text(status, reason)
}
