//! Leader search with tokio: each probe is a task.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use dqlite_proto::outcome::Call;
use dqlite_proto::{Event, Session, Ticket};
use socket2::SockRef;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout_at};

use crate::address::{Address, Endpoint};
use crate::clock;
use crate::config::Config;
use crate::discovery::cache::LeaderCache;
use crate::discovery::cache::single_flight::{SharedSearch, lock};
use crate::discovery::search::{ProbeAnswer, ProbeId};
use crate::error::{AttemptKind, Error, ErrorKind, Result};
use crate::leader::handshake::{self, Handshake, HandshakeGoal, HandshakeResult};
use crate::leader::search_run::{Action, SearchEnd, SearchRun};
use crate::platform::UnixStream;
use crate::transport::dialer::Dialled;
use crate::transport::exchange::Exchange;
use crate::transport::security::{self, ConnectFailure};
use crate::transport::socket::{self, Target, Targets};
use crate::transport::tokio::{Stream, TokioLink};

type ProbeEnd = super::search_run::ProbeEnd<TokioLink>;

/// Finds the leader, or a node for local reads, connects and opens the database.
pub(crate) async fn dial(config: &Config, deadline: Instant) -> Result<TokioLink> {
    let database = Some(config.database.as_str());
    let found = search(config, database, deadline).await;
    match found
        .as_ref()
        .err()
        .and_then(|error| config.stand_in(error))
    {
        Some(config) => search(&config, database, deadline).await,
        None => found,
    }
}

/// Finds the leader and connects. Opens `database` if it is given. The probes are tasks that end
/// with this future.
pub(crate) async fn search(
    config: &Config,
    database: Option<&str>,
    deadline: Instant,
) -> Result<TokioLink> {
    let started = clock::now();
    let mut previous: Option<SharedSearch> = None;
    loop {
        let other = match search_once(config, database, deadline, previous).await? {
            SearchEnd::Leader(link) => return Ok(*link),
            SearchEnd::OtherSearch(other) => other,
        };
        let poll_search_end = poll_fn(|cx| config.leader_cache.poll_search_end(&other, cx.waker()));
        if timeout_at(deadline.into(), poll_search_end).await.is_err() {
            return Err(lock(&other).error_since(started, clock::now()));
        }
        previous = Some(other);
    }
}

async fn search_once(
    config: &Config,
    database: Option<&str>,
    deadline: Instant,
    previous: Option<SharedSearch>,
) -> Result<SearchEnd<TokioLink>> {
    let mut search = SearchRun::new(config, database, deadline, previous);
    let mut attempts: JoinSet<(ProbeId, ProbeEnd)> = JoinSet::new();
    loop {
        match search.next(clock::now())? {
            Action::Join(other) => return Ok(SearchEnd::OtherSearch(other)),
            Action::Probe(probe, goal) => {
                let config = config.clone();
                attempts.spawn(async move {
                    let end = attempt(&config, probe.address, goal, probe.until).await;
                    (probe.id, end)
                });
            }
            Action::Wait(until) if attempts.is_empty() => sleep_until(until.into()).await,
            Action::Wait(until) => {
                let Ok(Some(ended)) = timeout_at(until.into(), attempts.join_next()).await else {
                    continue;
                };
                let (id, end) = ended.map_err(|panic| {
                    Error::usage("the search for the leader was shut down").with_source(panic)
                })?;
                if let Some(link) = search.ended(id, end, clock::now())? {
                    config.remember(link.address());
                    return Ok(SearchEnd::Leader(link));
                }
            }
        }
    }
}

/// Connects to one server, leader or not.
pub(crate) async fn connect(
    config: &Config,
    address: &Address,
    deadline: Instant,
) -> Result<TokioLink> {
    let (goal, started) = (HandshakeGoal::ANY_SERVER, Instant::now());
    let end = attempt(config, address.clone(), goal, deadline).await;
    end.into_link(address, started)
}

async fn attempt(
    config: &Config,
    address: Address,
    goal: HandshakeGoal,
    until: Instant,
) -> ProbeEnd {
    let late = |text: &str| ProbeAnswer::Failed(AttemptKind::Timeout, text.to_owned());
    let stream = match timeout_at(until.into(), open(config, &address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err((kind, text))) => return ProbeEnd::Answered(ProbeAnswer::Failed(kind, text)),
        Err(_) => return ProbeEnd::Answered(late("cannot be reached in time")),
    };
    let mut session = config.session(&address);
    let searches = !goal.any;
    let observes_silence = goal.database.is_some() && config.dialer.is_none();
    let handshake = match Handshake::start(&mut session, address.clone(), goal) {
        Ok(handshake) => handshake,
        Err(error) => return ProbeEnd::Fatal(error),
    };
    let mut link = TokioLink::new(stream, session, address.clone());
    let mut handshake = AnnouncingHandshake {
        handshake,
        found: searches.then_some((&*config.leader_cache, address)),
    };
    match link.run(&mut handshake, until).await {
        Ok(HandshakeResult::Ready(members)) => {
            config.connected(link.address(), link.session(), members);
            if observes_silence {
                link.report_silence_to(Arc::new(config.clone()));
            }
            ProbeEnd::Ready(Box::new(link))
        }
        Ok(HandshakeResult::NotLeader(answer)) => ProbeEnd::Answered(answer),
        Ok(HandshakeResult::Rejected(error)) => ProbeEnd::Fatal(error),
        Err(error) => ProbeEnd::Answered(match error.kind() {
            ErrorKind::Timeout => late("connected, no answer in time"),
            ErrorKind::Protocol => handshake::not_dqlite(),
            ErrorKind::Lost => match security::answered_in_tls(link.session_mut().input()) {
                Some((kind, text)) => ProbeAnswer::Failed(kind, text),
                None => handshake::closed(&error),
            },
            _ => return ProbeEnd::Fatal(error),
        }),
    }
}

/// A handshake that informs waiting searches as soon as the server has confirmed that it leads.
struct AnnouncingHandshake<'a> {
    handshake: Handshake,
    found: Option<(&'a LeaderCache, Address)>,
}

impl Exchange for AnnouncingHandshake<'_> {
    type Output = HandshakeResult;

    fn event(&mut self, session: &mut Session, event: Event) -> Result<Option<HandshakeResult>> {
        let handshake_result = self.handshake.event(session, event)?;
        if self.handshake.is_confirmed()
            && let Some((leader_cache, leader)) = self.found.take()
        {
            leader_cache.found(&leader);
        }
        Ok(handshake_result)
    }

    fn ticket(&self) -> Option<Ticket> {
        self.handshake.ticket()
    }

    fn call(&self) -> Call {
        self.handshake.call()
    }
}

/// Connects to the first reachable address of a host.
async fn open(config: &Config, address: &Address) -> Result<Box<dyn Stream>, ConnectFailure> {
    let io_failure = |error: io::Error| socket::io_failure(&error);
    if let Some(dialer) = &config.dialer {
        let socket = dialer.dial(address).await.map_err(io_failure)?;
        let socket = config.security.socket(address, socket).await?;
        return Ok(Box::new(Dialled::new(socket)));
    }
    let targets = match socket::targets(address).map_err(io_failure)? {
        Some(targets) => targets,
        None => resolve(address).await?,
    };
    let mut error = socket::unresolved(address.host().unwrap_or_default(), None);
    for target in targets {
        let limit = (clock::now() + socket::CONNECT_TIMEOUT).into();
        match timeout_at(limit, open_one(&target)).await {
            Ok(Ok(Socket::Unix(stream))) => return Ok(Box::new(stream)),
            Ok(Ok(Socket::Tcp(stream))) => return config.security.stream(address, stream).await,
            Ok(Err(failed)) => error = io_failure(failed),
            Err(_) => error = io_failure(io::ErrorKind::TimedOut.into()),
        }
    }
    Err(error)
}

/// Resolves a name on tokio's thread pool, because the system's resolver blocks.
async fn resolve(address: &Address) -> Result<Targets, ConnectFailure> {
    let Endpoint::Tcp { host, port } = address.endpoint() else {
        return Ok(Targets::new());
    };
    let (name, port) = (host.clone(), *port);
    let resolved = tokio::task::spawn_blocking(move || socket::resolve(&name, port)).await;
    match resolved {
        Ok(Ok(targets)) => Ok(targets),
        Ok(Err(error)) => Err(socket::unresolved(host, Some(&error))),
        Err(_) => Err(socket::unresolved(host, None)),
    }
}

enum Socket {
    Unix(UnixStream),
    Tcp(TcpStream),
}

async fn open_one(target: &Target) -> io::Result<Socket> {
    let socket = socket::begin(target)?;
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
