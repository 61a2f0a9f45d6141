//! Accepts connections, and speaks HTTP/1.1 on them, with or without TLS.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::{self, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dqlite_tls::internal::stream::{accept_anybody_on, is_handshake};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, interval, sleep};

use super::access::Access;
use super::connection::Connection;
use super::connections::Connections;
use super::routes::{Origin, Routes};
use super::socket::{Io, Socket};
use crate::transport::Transport;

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
        routes: Routes,
        max_requests: usize,
    ) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let socket = TcpListener::from_std(socket)?;
        let routes = Arc::new(routes);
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

        if let Ok(connection) = connect(socket, from, &routes, &connections, &draining) {
            connection.go_home();
        }
        // Requests that have arrived begin before a flood takes their places.
        yield_now().await;
    }
}

fn connect(
    stream: TcpStream,
    from: SocketAddr,
    routes: &Arc<Routes>,
    connections: &Arc<Connections>,
    draining: &watch::Receiver<bool>,
) -> io::Result<Connection> {
    stream.set_nodelay(true)?;
    let socket = Arc::new(Socket::new(stream));
    let origin = Origin {
        place: Arc::new(connections.admit()),
        mailbox: Arc::default(),
        peer: from,
        address: from.to_string(),
        is_encrypted: false,
    };
    let (mailbox, streams) = (Arc::clone(&origin.mailbox), routes.streams());

    let (io, routes, draining) = (
        Io(Arc::clone(&socket)),
        Arc::clone(routes),
        draining.clone(),
    );
    let work = async move {
        let place = Arc::clone(&origin.place);
        tokio::select! {
            biased;
            () = place.closed() => {}
            _ = serve(io, origin, &routes, draining) => {}
        }
    };
    Ok(Connection {
        work: Box::pin(work),
        socket,
        mailbox,
        streams,
        runtime: Handle::current(),
    })
}

async fn serve(
    io: Io,
    mut origin: Origin,
    routes: &Routes,
    mut draining: watch::Receiver<bool>,
) -> Option<()> {
    let (transport, is_encrypted) = secure(io, &origin.address, &routes.access).await?;
    origin.is_encrypted = is_encrypted;
    let origin = &origin;

    let answer = service_fn(|request| async move {
        origin.place.touch();
        Ok::<_, Infallible>(routes.answer(request, origin).await)
    });
    let mut http = http1::Builder::new();
    http.header_read_timeout(None)
        .max_buf_size(MAX_BUFFER_BYTES);
    let mut connection = pin!(http.serve_connection(TokioIo::new(transport), answer));

    tokio::select! {
        // A request that has arrived is read before the connection counts as idle.
        biased;
        ended = &mut connection => return ended.ok(),
        _ = draining.changed() => {}
    }
    connection.as_mut().graceful_shutdown();
    connection.await.ok()
}

/// A port with a certificate also speaks plain HTTP, because many probes can do nothing else.
async fn secure(io: Io, from: &str, access: &Access) -> Option<(Box<dyn Transport>, bool)> {
    let mut first = [0];
    let peeked = poll_fn(|context| io.0.poll_peek(context, &mut first)).await;
    peeked.ok()?;
    let Some(tls) = access.certificate.as_ref().filter(|_| is_handshake(&first)) else {
        return Some((Box::new(io), false));
    };

    match accept_anybody_on(&tls.identity(), io, HANDSHAKE_TIMEOUT).await {
        Ok(stream) => Some((Box::new(stream), true)),
        Err(reason) => {
            tracing::debug!("an HTTP connection from {from} is refused: tls: {reason}");
            None
        }
    }
}
