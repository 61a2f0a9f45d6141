//! Accepts connections, and speaks HTTP/1.1 on them, with or without TLS.

use std::convert::Infallible;
use std::io;
use std::net::{self, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use dqlite_proto::Bytes;
use dqlite_tls::stream::{accept_anybody, is_handshake};
use hyper::body::{Body, Frame, SizeHint};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, interval, sleep};

use super::access::Access;
use super::connections::{Busy, Connections, Place};
use super::routes::{Origin, Routes};
use crate::gateway::Gateway;
use crate::host::Transport;
use crate::reply::{Parts, Reply};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The limit for the header of a request, and for what is read at a time.
const MAX_BUFFER_BYTES: usize = 64 << 10;
/// Accepting fails if no descriptor is free. This pause prevents a busy loop.
const RETRY_DELAY: Duration = Duration::from_millis(100);
const DRAIN_INTERVAL: Duration = Duration::from_millis(10);

/// A port that is served. Dropping it closes the port and its connections.
#[derive(Debug)]
pub struct Listener {
    accepting: JoinHandle<()>,
    connections: Arc<Connections>,
    is_draining: watch::Sender<bool>,
}

impl Listener {
    pub(crate) fn start(
        socket: net::TcpListener,
        access: Access,
        gateway: Arc<Gateway>,
        max_requests: usize,
    ) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let socket = TcpListener::from_std(socket)?;
        let routes = Arc::new(Routes::new(access, gateway));
        let connections = Arc::new(Connections::new(max_requests));
        let (is_draining, draining) = watch::channel(false);
        let accepting = accept_all(socket, routes, Arc::clone(&connections), draining);
        Ok(Self {
            accepting: tokio::spawn(accepting),
            connections,
            is_draining,
        })
    }

    /// Closes the port, and waits at most for `limit` until the running requests are answered.
    pub async fn drain(&self, limit: Duration) {
        self.accepting.abort();
        self.is_draining.send_replace(true);

        // The first pause also lets the last responses leave.
        let deadline = Instant::now() + limit;
        let mut had_requests = true;
        while had_requests && Instant::now() < deadline {
            had_requests = self.connections.has_requests();
            sleep(DRAIN_INTERVAL).await;
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.accepting.abort();
        self.connections.close_all();
    }
}

async fn accept_all(
    listener: TcpListener,
    routes: Arc<Routes>,
    connections: Arc<Connections>,
    draining: watch::Receiver<bool>,
) {
    let mut checks = interval(Duration::from_secs(1));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = checks.tick() => {
                connections.close_idle();
                continue;
            }
        };
        let Ok((socket, from)) = accepted else {
            sleep(RETRY_DELAY).await;
            continue;
        };

        let (place, routes, draining) = (
            Arc::new(connections.admit()),
            Arc::clone(&routes),
            draining.clone(),
        );
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = place.closed() => {}
                _ = serve(socket, from, &routes, Arc::clone(&place), draining) => {}
            }
        });
        // Requests that have arrived begin before a flood takes their places.
        yield_now().await;
    }
}

async fn serve(
    socket: TcpStream,
    from: SocketAddr,
    routes: &Routes,
    place: Arc<Place>,
    mut draining: watch::Receiver<bool>,
) -> Option<()> {
    socket.set_nodelay(true).ok()?;
    let (transport, is_encrypted) = secure(socket, from, &routes.access).await?;
    let origin = &Origin {
        place,
        address: from.to_string(),
        is_encrypted,
    };

    // Hyper drops this future if the client disconnects, which ends the stream.
    let answer = service_fn(|request| async move {
        origin.place.touch();
        let (reply, busy) = routes.answer(request, origin).await;
        Ok::<_, Infallible>(response(reply, busy))
    });
    let mut http = http1::Builder::new();
    http.header_read_timeout(None)
        .max_buf_size(MAX_BUFFER_BYTES);
    let mut connection = Box::pin(http.serve_connection(TokioIo::new(transport), answer));

    tokio::select! {
        ended = &mut connection => return ended.ok(),
        _ = draining.changed() => {}
    }
    connection.as_mut().graceful_shutdown();
    connection.await.ok()
}

/// A port with a certificate also speaks plain HTTP, because many probes can do nothing else.
async fn secure(
    socket: TcpStream,
    from: SocketAddr,
    access: &Access,
) -> Option<(Box<dyn Transport>, bool)> {
    let mut first = [0];
    socket.peek(&mut first).await.ok()?;
    let Some(tls) = access.certificate.as_ref().filter(|_| is_handshake(&first)) else {
        return Some((Box::new(socket), false));
    };

    match accept_anybody(&tls.identity(), socket, HANDSHAKE_TIMEOUT).await {
        Ok(stream) => Some((Box::new(stream), true)),
        Err(reason) => {
            tracing::debug!("an HTTP connection from {from} is refused: tls: {reason}");
            None
        }
    }
}

fn response(reply: Reply, busy: Option<Busy>) -> Response<ReplyBody> {
    let mut response = Response::new(ReplyBody {
        first: Some(reply.first),
        rest: reply.rest,
        busy,
    });
    *response.status_mut() = reply.status;

    // `@libsql/client` reads an error only if its type has no charset.
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if reply.status == StatusCode::UNAUTHORIZED {
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    response
}

struct ReplyBody {
    first: Option<Bytes>,
    rest: Option<Parts>,
    busy: Option<Busy>,
}

impl Body for ReplyBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Some(first) = self.first.take() {
            return Poll::Ready(Some(Ok(Frame::data(first))));
        }
        let Some(parts) = &mut self.rest else {
            return Poll::Ready(None);
        };

        // The error breaks the connection, so that a part of a cursor cannot pass for all of it.
        let Some(Ok(part)) = ready!(parts.receiver.poll_recv(context)) else {
            return Poll::Ready(Some(Err(io::ErrorKind::UnexpectedEof.into())));
        };
        if part.is_last {
            self.rest = None;
        }
        if let Some(busy) = &self.busy {
            busy.touch();
        }
        Poll::Ready(Some(Ok(Frame::data(part.bytes))))
    }

    fn size_hint(&self) -> SizeHint {
        match (&self.first, &self.rest) {
            (first, None) => SizeHint::with_exact(first.as_ref().map_or(0, Bytes::len) as u64),
            (_, Some(_)) => SizeHint::default(),
        }
    }
}
