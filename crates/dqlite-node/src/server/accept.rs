//! Accepts sockets, and performs their TLS handshakes.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use dqlite_client::tls::{Tls, stream};
use tokio::net::{TcpStream, UnixStream};
use tokio::task::JoinSet;

use super::listener::{Listeners, TcpOptions};
use super::registry::{Origin, Place};
use super::{Shared, connection};
use crate::channel::Socket;
use crate::counters::{RefusalReason, add};

/// Accepting fails if no descriptor is free. This pause prevents a busy loop.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Accepts connections until the task is aborted, which also ends running handshakes.
pub(super) async fn run(shared: Arc<Shared>, listeners: Listeners, options: TcpOptions) {
    let mut handshakes = JoinSet::new();
    loop {
        let started = tokio::select! {
            Some(_) = handshakes.join_next() => Ok(()),
            accepted = listeners.tcp.accept() => accepted.and_then(|(stream, _)| {
                // Setting options fails if the client is gone already.
                let Some(place) = options.set(&stream).ok().and_then(|()| admit(&shared)) else {
                    return Ok(());
                };
                let Some(tls) = shared.security.tls().cloned() else {
                    return start_plain(&shared, stream.into_std()?, place);
                };
                handshakes.spawn(start_tls(Arc::clone(&shared), tls, stream, place));
                Ok(())
            }),
            accepted = accept_unix(&listeners) => accepted.and_then(|stream| {
                let start = |place| start_plain(&shared, stream.into_std()?, place);
                admit(&shared).map_or(Ok(()), start)
            }),
        };
        if let Err(reason) = started {
            tracing::warn!("accept: {reason}");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

fn admit(shared: &Shared) -> Option<Place> {
    let place = shared.registry.admit(Origin::Client);
    if place.is_some() {
        add(&shared.counters().accepted, 1);
    } else {
        shared.counters().refuse(RefusalReason::Connections);
        tracing::warn!("connection refused: max_connections are open");
    }
    place
}

fn start_plain(shared: &Arc<Shared>, stream: impl Into<OwnedFd>, place: Place) -> io::Result<()> {
    connection::spawn(Arc::clone(shared), Socket::plain(stream)?, place, None)
}

async fn start_tls(shared: Arc<Shared>, tls: Tls, stream: TcpStream, place: Place) {
    let stream = match stream::accept(&tls.identity(), stream, shared.handshake_timeout).await {
        Ok(stream) => stream,
        Err(reason) => {
            shared.counters().refuse(RefusalReason::Tls);
            return tracing::info!("connection refused: tls: {reason}");
        }
    };
    let certificate = stream.peer();
    let started =
        Socket::tls(stream).and_then(|it| connection::spawn(shared, it, place, certificate));
    if let Err(reason) = started {
        tracing::warn!("accept: {reason}");
    }
}

async fn accept_unix(listeners: &Listeners) -> io::Result<UnixStream> {
    match &listeners.unix {
        Some(unix) => unix.listener.accept().await.map(|(stream, _)| stream),
        None => std::future::pending().await,
    }
}
