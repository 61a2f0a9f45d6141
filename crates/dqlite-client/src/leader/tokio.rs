//! Leader search with tokio: each probe is a task.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep_until, timeout_at};

use super::handshake::{Handshake, HandshakeGoal};
use super::probe_error::{ProbeError, ProbeResult, UNREACHED};
use super::probes::{Ended, Probes};
use super::search_run::{self, connect_error};
use crate::address::Address;
use crate::clock;
use crate::config::Config;
use crate::discovery::cache::single_flight::SharedSearch;
use crate::discovery::search::Probe;
use crate::error::{AttemptKind, Error, Result};
use crate::platform::UnixStream;
use crate::transport::dialer::Dialled;
use crate::transport::socket::{self, Target, Targets};
use crate::transport::tokio::{Stream, TokioLink};

/// The tasks end with the future that owns them.
type Tasks = JoinSet<(Probe, ProbeResult<TokioLink>)>;

/// Finds the leader, or a node for local reads, connects and opens the database.
pub(crate) async fn dial(config: &Config, deadline: Instant) -> Result<TokioLink> {
    search_run::dial(&mut Tasks::new(), config, deadline).await
}

/// Connects to the leader, without a database.
pub(crate) async fn search(config: &Config, deadline: Instant) -> Result<TokioLink> {
    search_run::search(&mut Tasks::new(), config, None, deadline).await
}

/// Connects to one server, leader or not.
pub(crate) async fn connect(config: &Config, node: &Address, until: Instant) -> Result<TokioLink> {
    let node = config.way_to(node);
    let (probe, started) = (Probe::single(node.clone(), until), Instant::now());
    let mut result = attempt(config, &probe, HandshakeGoal::ANY_SERVER).await;
    if result
        .as_ref()
        .is_err_and(ProbeError::may_need_other_source)
    {
        result = attempt(config, &probe, HandshakeGoal::ANY_SERVER).await;
    }
    result.map_err(|error| connect_error(error, node, started))
}

impl Probes for Tasks {
    type Link = TokioLink;

    const BLOCKS: bool = false;

    fn now() -> Instant {
        clock::now()
    }

    fn start(&mut self, config: &Config, probe: Probe, goal: HandshakeGoal) -> Ended<TokioLink> {
        let config = config.clone();
        self.spawn(async move {
            let result = attempt(&config, &probe, goal).await;
            (probe, result)
        });
        Vec::new()
    }

    async fn wait(&mut self, until: Instant) -> Result<Ended<TokioLink>> {
        if self.is_empty() {
            sleep_until(until.into()).await;
        }
        let Ok(Some(ended)) = timeout_at(until.into(), self.join_next()).await else {
            return Ok(Vec::new());
        };
        let text = "the search for the leader was shut down";
        let ended = ended.map_err(|panic| Error::usage(text).with_source(panic))?;
        Ok(vec![ended])
    }

    async fn join(
        &mut self,
        config: &Config,
        other: &SharedSearch,
        until: Instant,
    ) -> Result<bool> {
        let end = poll_fn(|cx| config.leader_cache.poll_search_end(other, cx.waker()));
        Ok(timeout_at(until.into(), end).await.is_ok())
    }

    fn cancel(&mut self) {
        *self = Self::new();
    }
}

async fn attempt(config: &Config, probe: &Probe, goal: HandshakeGoal) -> ProbeResult<TokioLink> {
    let stream = timeout_at(probe.until.into(), open(config, &probe.address, &goal)).await;
    let stream = stream.map_err(|_| ProbeError::failed(AttemptKind::Timeout, UNREACHED))??;
    let observes_silence = goal.database.is_some() && config.dialer.is_none();
    let (mut handshake, session) = Handshake::start(config, &probe.address, goal)?;
    let mut link = TokioLink::new(stream, session, probe.address.clone());
    let ended = link.run(&mut handshake, probe.until).await;
    ended.map_err(|error| ProbeError::of_link(error, link.session_mut()))??;
    if observes_silence {
        link.report_silence_to(Arc::new(config.clone()));
    }
    Ok(link)
}

/// Connects to the first reachable address of a host.
async fn open(
    config: &Config,
    address: &Address,
    goal: &HandshakeGoal,
) -> ProbeResult<Box<dyn Stream>> {
    if let Some(dialer) = &config.dialer {
        // Only the dialer knows where an address leads.
        if goal.stays_on_machine {
            return Err(ProbeError::unresolved(address, None));
        }
        let socket = dialer.dial(address).await?;
        let socket = config.security.socket(address, socket).await?;
        return Ok(Box::new(Dialled::new(socket)));
    }

    let targets = match socket::targets(address)? {
        Some(targets) => targets,
        None => resolve(config, address).await?,
    };

    let mut error = ProbeError::unresolved(address, None);
    for target in goal.permitted(targets) {
        let limit = (clock::now() + socket::CONNECT_TIMEOUT).into();
        match timeout_at(limit, open_one(&target, config)).await {
            Ok(Ok(Socket::Unix(stream))) => return Ok(Box::new(stream)),
            Ok(Ok(Socket::Tcp(tcp))) => return Ok(config.security.stream(address, tcp).await?),
            Ok(Err(failed)) => error = failed.into(),
            Err(_) => error = io::Error::from(io::ErrorKind::TimedOut).into(),
        }
    }
    Err(error)
}

/// Resolves a name on tokio's thread pool, because the system's resolver blocks.
async fn resolve(config: &Config, address: &Address) -> ProbeResult<Targets> {
    let (config, owned) = (config.clone(), address.clone());
    let resolved = spawn_blocking(move || config.resolve(&owned)).await;
    let resolved = resolved.map_err(|_| ProbeError::unresolved(address, None))?;
    resolved.map_err(|error| ProbeError::unresolved(address, Some(&error)))
}

enum Socket {
    Unix(UnixStream),
    Tcp(TcpStream),
}

async fn open_one(target: &Target, config: &Config) -> io::Result<Socket> {
    let socket = socket::begin(target, &config.sources())?;
    if target.is_unix() {
        let stream = UnixStream::from_std(socket.into())?;
        stream.writable().await?;
        socket::finish(&SockRef::from(&stream))?;
        return Ok(Socket::Unix(stream));
    }
    let stream = TcpStream::from_std(socket.into())?;
    stream.writable().await?;
    socket::finish(&SockRef::from(&stream))?;
    Ok(Socket::Tcp(stream))
}
