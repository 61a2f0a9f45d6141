//! Opens raft's streams to other nodes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_client::internal::connect_from;
use dqlite_proto::RequestKind;
use dqlite_proto::framing::HANDSHAKE;
use dqlite_raft::{Done, Peer, Raft, Stream, plain_stream};
use dqlite_tls::internal::stream;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt as _;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};

use super::clock::RaftTimes;
use super::records::known_members::{Ask, knows_references};
use super::tls_stream::{End, TlsStream};
use crate::config::{NodeConfig, address};
use crate::peer::affiliation::{Affiliation, Standing};
use crate::peer::introduction::Introduction;
use crate::peer::log_limiter::LogLimiter;
use crate::status::node_state::NodeState;
use crate::tls::Security;

/// A lost packet costs a second, so a new attempt is as good as a longer wait.
const MIN_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The pauses after a failure, in addition to raft's own. Each attempt resolves the name again.
const RETRY_DELAY: Duration = Duration::from_millis(20);
const NAME_RETRY_DELAY: Duration = Duration::from_millis(200);
const KEEPALIVE: Duration = Duration::from_secs(3);
const KEEPALIVE_PROBES: u32 = 3;
/// A large message excuses missing heartbeats only until a second after it is written. A link of
/// 2 MB/s needs longer than that for the 4 MB that the system would otherwise take.
const MAX_UNSENT_BYTES: u32 = 128 << 10;
/// Older streams are closed, so that their certificates are checked again.
const MAX_TLS_AGE: Duration = Duration::from_hours(24);

/// How a replica reaches other nodes.
#[derive(Debug)]
pub(crate) struct Network {
    pub(crate) security: Security,
    pub(crate) state: Arc<NodeState>,
    pub(crate) runtime: Handle,
}

impl Network {
    /// Lets a session's thread ask a member for its version.
    pub(super) fn asker(&self) -> Ask {
        let (security, runtime) = (self.security.clone(), self.runtime.clone());
        Box::new(move |address, timeout| {
            runtime.block_on(knows_references(&security, address, timeout))
        })
    }
}

#[derive(Debug)]
pub(super) struct Dialer {
    pub(super) network: Network,
    pub(super) own: Peer,
    pub(super) affiliation: Arc<Affiliation>,
    /// The limit for fetching a snapshot; 0 is none.
    pub(super) bytes_per_second: u64,
    election_timeout: Duration,
    logged: LogLimiter,
}

impl Dialer {
    pub(super) fn new(
        network: Network,
        config: &NodeConfig,
        own: Peer,
        affiliation: Arc<Affiliation>,
    ) -> Arc<Self> {
        Arc::new(Self {
            network,
            own,
            affiliation,
            bytes_per_second: config.copy_bytes_per_second,
            election_timeout: RaftTimes::new(config.network_latency_ms).election,
            logged: LogLimiter::default(),
        })
    }

    pub(super) fn connect(
        self: &Arc<Self>,
        recipient: &Peer,
        raft: Raft,
        has_answered: impl FnOnce() -> bool + Send + 'static,
        done: Done<io::Result<Box<dyn Stream>>>,
    ) {
        let (dialer, Peer { id, address }) = (Arc::clone(self), recipient.clone());
        self.network.runtime.spawn(async move {
            // The entries of an old copy would contradict those of the other members.
            if let Standing::OldCopy(_) = dialer.affiliation.checked().await {
                return done(Err(io::ErrorKind::NotConnected.into()));
            }
            let introduction = || Introduction {
                has_answered: has_answered(),
                history: raft.history(),
                ..dialer.affiliation.introduction(&dialer.own, id)
            };
            let connected = dialer.open(introduction, &address).await;
            if let Err(reason) = &connected {
                dialer.log_failure(&address, reason);
                let is_numeric = address.parse::<SocketAddr>().is_ok();
                sleep(if is_numeric {
                    RETRY_DELAY
                } else {
                    NAME_RETRY_DELAY
                })
                .await;
            }
            done(connected);
        });
    }

    /// A member is down in each deployment, so only a refusal is a warning. Waiting does not repair
    /// a wrong secret or certificate.
    fn log_failure(&self, address: &str, reason: &io::Error) {
        let text = format!("no stream to {address}: {reason}");
        if !self.logged.is_due(&text) {
            return;
        }
        if reason.kind() == io::ErrorKind::PermissionDenied {
            tracing::warn!("{text}");
        } else {
            tracing::info!("{text}");
        }
    }

    /// The introduction is made last, so it is never older than the process that gets it.
    async fn open(
        &self,
        introduction: impl FnOnce() -> Introduction,
        address: &str,
    ) -> io::Result<Box<dyn Stream>> {
        let limit = self.election_timeout.max(MIN_CONNECT_TIMEOUT);
        // The system's resolver has timeouts of its own, which may be longer.
        let targets: Vec<_> = tokio::net::lookup_host(address).await?.collect();
        let mut socket = Err(io::ErrorKind::NotFound.into());
        for target in targets {
            if socket.is_err() {
                socket = timeout(limit, connect_from(self.network.security.sources(), target))
                    .await
                    .unwrap_or_else(|late| Err(late.into()));
            }
        }
        let mut socket = socket?;
        tune(&SockRef::from(&socket), self.election_timeout)?;
        let mut hello = HANDSHAKE.to_le_bytes().to_vec();
        hello.extend(introduction().encode(RequestKind::CONNECT, 0));
        let Some(tls) = self.network.security.tls() else {
            socket.write_all(&hello).await?;
            return plain_stream(socket.into_std()?);
        };
        let (identity, host) = (tls.identity(), address::host(address));
        let shaken = timeout(limit * 2, stream::connect(&identity, &host, socket)).await?;
        let mut stream = shaken.map_err(|reason| {
            let kind = if reason.is_passing() {
                io::ErrorKind::ConnectionAborted
            } else {
                io::ErrorKind::PermissionDenied
            };
            io::Error::new(kind, format!("tls: {reason}"))
        })?;
        stream.write_all(&hello).await?;

        // With 10 % jitter, streams that were opened together are not closed together.
        let age = MAX_TLS_AGE.mul_f64(0.9 + 0.2 * fastrand::f64());
        let until = Instant::now() + age;
        let (socket, received, tls) = stream.into_parts();
        let stream = TlsStream::new(socket.into_std()?, received, tls, End::Sending { until })?;
        Ok(Box::new(stream))
    }
}

/// Sends small messages at once, and detects dead peers: unacknowledged data breaks the stream
/// after ten election timeouts.
fn tune(stream: &SockRef<'_>, election_timeout: Duration) -> io::Result<()> {
    stream.set_tcp_nodelay(true)?;
    stream.set_tcp_notsent_lowat(MAX_UNSENT_BYTES)?;
    stream.set_tcp_user_timeout(Some((election_timeout * 10).max(KEEPALIVE)))?;

    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE);
    stream.set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_PROBES))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn large_message_is_not_written_long_before_it_is_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        SockRef::from(&listener).set_recv_buffer_size(4096).unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        SockRef::from(&stream)
            .set_send_buffer_size(4 << 20)
            .unwrap();
        tune(&SockRef::from(&stream), Duration::from_hours(1)).unwrap();
        stream.set_nonblocking(true).unwrap();

        let written = stream.write(&vec![0; 8 << 20]).unwrap();

        assert!(written < 2 * MAX_UNSENT_BYTES as usize, "{written}");
    }
}
