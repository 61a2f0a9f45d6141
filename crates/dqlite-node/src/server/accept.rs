//! Accepts sockets, and checks their certificates or their addresses.

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use dqlite_tls::Tls;
use dqlite_tls::internal::stream;
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::connection::Caller;
use super::listener::Listeners;
use super::registry::{ConnectionPermit, Demand, Origin};
use super::trust::strangers::{self, MAX_STRANGERS};
use super::{HANDSHAKE_TIMEOUT, Shared, connection};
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
    // The names of the members are resolved before the first of them calls.
    shared.check_trust();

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
            shared.check_trust();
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
    let (stream, peer) = listener.accept().await?;
    if options.set(&stream).is_err() {
        // The client is gone already.
        return Ok(());
    }
    if let Some(tls) = shared.security.tls().cloned() {
        let place = admit(shared).await;
        handshakes.spawn(start_tls(Arc::clone(shared), tls, stream, place));
        return Ok(());
    }

    let ip = peer.ip().to_canonical();
    if shared.trust.is_permanent(peer) {
        return start_plain(shared, stream.into_std()?, Caller::Trusted).await;
    }
    if shared.is_machine_of_node(ip) {
        return start_plain(shared, stream.into_std()?, Caller::Remote(ip)).await;
    }

    // Tasks that have ended during the wait for this connection must not count.
    while handshakes.try_join_next().is_some() {}
    if handshakes.len() < MAX_STRANGERS {
        handshakes.spawn(start_stranger(Arc::clone(shared), stream, ip));
    } else {
        strangers::drop_surplus(shared);
    }
    Ok(())
}

async fn start_stranger(shared: Arc<Shared>, stream: TcpStream, ip: IpAddr) {
    let Some(stream) = strangers::examine(&shared, stream, ip).await else {
        return;
    };
    let started = async { start_plain(&shared, stream.into_std()?, Caller::Remote(ip)).await };
    pause_after_error(started.await).await;
}

async fn accept_unix(shared: &Arc<Shared>, listener: &UnixListener) -> io::Result<()> {
    let (stream, _) = listener.accept().await?;
    start_plain(shared, stream.into_std()?, Caller::Trusted).await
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

async fn start_plain(
    shared: &Arc<Shared>,
    stream: impl Into<OwnedFd>,
    caller: Caller,
) -> io::Result<()> {
    let place = admit(shared).await;
    let socket = Socket::plain(stream)?;
    let _reported = connection::spawn(Arc::clone(shared), socket, place, caller);
    Ok(())
}

async fn start_tls(shared: Arc<Shared>, tls: Tls, stream: TcpStream, place: ConnectionPermit) {
    let (identity, from) = (tls.identity(), stream.peer_addr().ok());
    let trust = (&*identity, shared.state.revocations.refused() as _);
    let shaken = tokio::select! {
        shaken = stream::accept_for_node(trust, stream, HANDSHAKE_TIMEOUT) => shaken,
        () = place.dismissal() => return shared.counters().refuse(RefusalReason::Connections),
    };
    let stream = match shaken {
        Ok(stream) => stream,
        Err(reason) => {
            shared.counters().refuse(RefusalReason::Tls);
            return shared.logged.refused_handshake(from, &reason);
        }
    };
    // The handshake demands a certificate.
    let Some(certificate) = stream.peer() else {
        return shared.counters().refuse(RefusalReason::Tls);
    };
    match Socket::tls(stream) {
        Ok(socket) => {
            let _reported =
                connection::spawn(shared, socket, place, Caller::Certified(certificate));
        }
        Err(reason) => tracing::warn!("accept: {reason}"),
    }
}
