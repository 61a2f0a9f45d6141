//! Sets TCP's keep-alive, which frees a write lock soon if its client's machine has vanished.
//!
//! A machine without power or network closes no connection. With the usual keep-alive, its session
//! would keep the lock for longer than other writers wait. So a session that keeps writers waiting
//! gets a shorter one. The client's kernel answers those probes, so a program that is slow or
//! stopped keeps its lock.
//!
//! The sessions that wait for the lock are probed, too. Otherwise each one of a lost machine would
//! get the lock in turn, and keep it for another timeout.

use std::time::{Duration, Instant};
use std::{io, thread};

use dqlite_store::LockProbe;
use socket2::{SockRef, Socket, TcpKeepalive};
use tokio::net::TcpStream;

use super::{State, blocks_writers};
use crate::config::NodeConfig;

/// A session is probed more often after this silence. Most transactions end before.
const SILENCE: Duration = Duration::from_millis(500);
/// The other sessions of a lost machine have sent their last bytes at most about this much later.
const TIME_FOR_WAITERS: Duration = Duration::from_millis(500);
/// A connection survives the loss of one probe or of its answer.
const MIN_URGENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Linux takes no higher number.
const MAX_PROBES: u32 = 127;
/// Linux takes at most 24 days, and `keepalive` can add up to more.
const MAX_USUAL_TIMEOUT: Duration = Duration::from_hours(24);

/// The socket options of accepted TCP connections.
#[derive(Clone, Debug)]
pub(crate) struct TcpOptions {
    keepalive: TcpKeepalive,
    /// The time after which a connection ends if no probe and no data is acknowledged.
    usual_timeout: Duration,
}

/// How soon Linux ends a connection whose other machine does not answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Probing {
    /// As the options say.
    Usual,
    /// After the usual time, with a probe each second.
    Frequent,
    /// After a quarter of that time.
    Urgent,
}

impl TcpOptions {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        let (idle, interval, probes) = config.keepalive;
        let keepalive = TcpKeepalive::new()
            .with_time(Duration::from_secs(idle.into()))
            .with_interval(Duration::from_secs(interval.into()))
            .with_retries(probes);
        let probed = Duration::from_secs((idle + interval * probes).into());
        Self {
            keepalive,
            usual_timeout: probed.min(MAX_USUAL_TIMEOUT),
        }
    }

    /// Without NODELAY, small replies would wait for acknowledgements.
    pub(crate) fn set(&self, stream: &TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        self.set_probing(&SockRef::from(stream), Probing::Usual)
    }

    pub(super) fn user_timeout(&self, probing: Probing) -> Duration {
        let usual = self.usual_timeout;
        match probing {
            Probing::Usual | Probing::Frequent => usual,
            Probing::Urgent => (usual / 4).max(MIN_URGENT_TIMEOUT).min(usual),
        }
    }

    fn set_probing(&self, socket: &Socket, probing: Probing) -> io::Result<()> {
        // Linux sends no probes while data is unacknowledged. The user timeout covers that case.
        let timeout = self.user_timeout(probing);
        socket.set_tcp_user_timeout(Some(timeout))?;
        if probing == Probing::Usual {
            return socket.set_tcp_keepalive(&self.keepalive);
        }

        let probes = timeout.as_secs().clamp(1, MAX_PROBES.into());
        let each_second = TcpKeepalive::new()
            .with_time(Duration::from_secs(1))
            .with_interval(Duration::from_secs(1))
            .with_retries(u32::try_from(probes).unwrap_or(MAX_PROBES));
        socket.set_tcp_keepalive(&each_second)
    }
}

impl State {
    /// Call this now and then while the client has sent nothing since that time.
    pub(super) fn probe_for_lock(&mut self, since: Instant) {
        // A slow reader has no user timeout, because Linux would apply it to a living client.
        if since.elapsed() < SILENCE || self.reader.is_some() {
            return;
        }

        let lock = self.lock.as_ref();
        let waits = |it: &LockProbe| it.position() > Some(0) || it.waits_for().is_some();
        let probing = if lock.is_some_and(waits) || blocks_writers(lock) {
            Probing::Urgent
        } else if lock.is_some_and(LockProbe::holds_any_lock) {
            // The timeout counts from the last answer, which must be recent when a writer comes.
            Probing::Frequent
        } else {
            Probing::Usual
        };
        self.set_probing(probing);
    }

    /// Call this when the connection has failed with this error, before the lock is freed. A waiter
    /// of the same machine would otherwise get the lock just before its own timeout.
    pub(super) fn outlast_lost_waiters(&self, error: &io::Error) {
        use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};

        let is_lost = matches!(
            error.kind(),
            TimedOut | HostUnreachable | NetworkUnreachable
        );
        if self.probing == Probing::Urgent && is_lost {
            thread::sleep(TIME_FOR_WAITERS);
        }
    }

    pub(super) fn set_probing(&mut self, probing: Probing) {
        if std::mem::replace(&mut self.probing, probing) != probing
            && let Ok(socket) = self.line.socket()
        {
            // A Unix socket has no keep-alive, and needs none.
            let _ = self.settings.tcp.set_probing(&socket.handle(), probing);
        }
    }
}
