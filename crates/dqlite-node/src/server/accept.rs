//! Accepts sockets, and performs their TLS handshakes.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use dqlite_tls::{Tls, stream};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::listener::Listeners;
use super::registry::{ConnectionPermit, Demand, Origin};
use super::{Shared, connection};
use crate::channel::{Socket, TcpOptions};
use crate::status::counters::{RefusalReason, add};

/// Accepting fails if no descriptor is free. This pause prevents a busy loop.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// How often the reserve is cleared: while a connection waits for a place, and otherwise.
/// Certificates are checked again at the usual interval.
const URGENT_INTERVAL: Duration = Duration::from_millis(1);
const USUAL_INTERVAL: Duration = Duration::from_secs(1);

/// Accepts connections until the task is aborted, which also ends running handshakes.
///
/// Each listener has a loop of its own, so an operator on this machine does not wait behind the
/// queue of the port.
pub(super) async fn run(shared: Arc<Shared>, listeners: Listeners, options: TcpOptions) {
    let tcp = async {
        let mut handshakes = JoinSet::new();
        while let Some(tcp) = &listeners.tcp {
            let started = accept_tcp(&shared, tcp, &options, &mut handshakes).await;
            pause_after_error(started).await;
            while handshakes.try_join_next().is_some() {}
        }
    };
    let unix = async {
        while let Some(unix) = &listeners.unix {
            pause_after_error(accept_unix(&shared, &unix.listener).await).await;
        }
    };
    let checks = async {
        loop {
            sleep(USUAL_INTERVAL).await;
            shared.registry.clear_reserve(Demand::Usual);
            shared.check_certificates();
        }
    };
    tokio::join!(tcp, unix, checks);
}

async fn accept_tcp(
    shared: &Arc<Shared>,
    listener: &TcpListener,
    options: &TcpOptions,
    handshakes: &mut JoinSet<()>,
) -> io::Result<()> {
    let (stream, _) = listener.accept().await?;
    if options.set(&stream).is_err() {
        // The client is gone already.
        return Ok(());
    }
    let place = admit(shared).await;
    let Some(tls) = shared.security.tls().cloned() else {
        return start_plain(shared, stream.into_std()?, place);
    };
    handshakes.spawn(start_tls(Arc::clone(shared), tls, stream, place));
    Ok(())
}

async fn accept_unix(shared: &Arc<Shared>, listener: &UnixListener) -> io::Result<()> {
    let (stream, _) = listener.accept().await?;
    start_plain(shared, stream.into_std()?, admit(shared).await)
}

async fn pause_after_error(started: io::Result<()>) {
    if let Err(reason) = started {
        tracing::warn!("accept: {reason}");
        sleep(RETRY_DELAY).await;
    }
}

/// Waits until a visitor has made room. Later connections wait in the queue of the system.
async fn admit(shared: &Shared) -> ConnectionPermit {
    loop {
        if let Some(place) = shared.registry.admit(Origin::Visitor) {
            add(&shared.counters().accepted, 1);
            return place;
        }
        shared.registry.clear_reserve(Demand::Urgent);
        sleep(URGENT_INTERVAL).await;
    }
}

fn start_plain(
    shared: &Arc<Shared>,
    stream: impl Into<OwnedFd>,
    place: ConnectionPermit,
) -> io::Result<()> {
    let socket = Socket::plain(stream)?;
    let _reported = connection::spawn(Arc::clone(shared), socket, place, None);
    Ok(())
}

async fn start_tls(shared: Arc<Shared>, tls: Tls, stream: TcpStream, place: ConnectionPermit) {
    let (identity, from) = (tls.identity(), stream.peer_addr().ok());
    let trust = (&*identity, shared.state.revocations.refused() as _);
    let shaken = tokio::select! {
        shaken = stream::accept_for_node(trust, stream, shared.handshake_timeout) => shaken,
        () = place.dismissal() => return shared.counters().refuse(RefusalReason::Connections),
    };
    let stream = match shaken {
        Ok(stream) => stream,
        Err(reason) => {
            shared.counters().refuse(RefusalReason::Tls);
            return shared.logged.refused_handshake(from, &reason);
        }
    };
    let certificate = stream.peer();
    match Socket::tls(stream) {
        Ok(socket) => {
            let _reported = connection::spawn(shared, socket, place, certificate);
        }
        Err(reason) => tracing::warn!("accept: {reason}"),
    }
}
