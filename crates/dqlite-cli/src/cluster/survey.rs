//! Asks the nodes of a cluster as a client.

use std::io;
use std::time::{Duration, Instant};

use dqlite_client::admin::blocking::NodeConnection;
use dqlite_client::{Address, AttemptKind, Config, Error, ErrorKind};
use dqlite_control::address::canonical;
use dqlite_control::status::Status;
use dqlite_health::{Answer, Silence, SilenceKind, Survey, Surveyor};
use tokio::runtime::{Builder, Runtime};
use tokio::task::spawn_blocking;

use super::members::member_at;

/// A node that needs longer counts as unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

type Asked = std::pin::Pin<Box<dyn Future<Output = Result<Answer, Silence>> + Send>>;

/// Asks the known servers, then all members that they name. This changes nothing.
pub(crate) fn survey(config: &Config) -> io::Result<Survey> {
    Ok(runtime()?.block_on(surveyor(config).look()))
}

/// A runtime for a surveyor.
pub(crate) fn runtime() -> io::Result<Runtime> {
    Builder::new_current_thread().enable_time().build()
}

/// A surveyor that begins with the known servers.
pub(crate) fn surveyor(config: &Config) -> Surveyor<impl Fn(String, Duration) -> Asked + use<>> {
    let config = config.clone();
    let servers = [config.hosts.clone(), config.servers()].concat();
    let seeds: Vec<String> = servers.iter().map(|it| it.leads_as().to_owned()).collect();
    let ask = move |address: String, commit_timeout| -> Asked {
        let way = way_to(&servers, &address);
        let config = config.clone();
        let asked = move || {
            let way = way.map_err(|error| silence(&error, &address))?;
            ask(&config, &way, ANSWER_TIMEOUT, commit_timeout)
                .map_err(|error| silence(&error, way.as_str()))
        };
        Box::pin(async move {
            let answer = spawn_blocking(asked).await;
            answer.unwrap_or_else(|failed| std::panic::resume_unwind(failed.into_panic()))
        })
    };
    Surveyor::new(seeds.iter().map(String::as_str), ask)
}

/// The address under which to dial a member. A data directory leads to the socket of its node,
/// which needs no secret.
pub(crate) fn way_to(servers: &[Address], member: &str) -> Result<Address, Error> {
    let mut ways = servers.iter();
    match ways.find(|way| canonical(way.leads_as()) == canonical(member)) {
        Some(way) => Ok(way.clone()),
        None => Address::advertised(member),
    }
}

/// Asks one node. `timeout` limits each step.
pub(crate) fn ask(
    config: &Config,
    address: &Address,
    timeout: Duration,
    commit_timeout: Duration,
) -> Result<Answer, Error> {
    let deadline = || Instant::now() + timeout;
    let begun = Instant::now();
    let mut node = NodeConnection::open(config, address, deadline())?;
    let took = begun.elapsed();
    let status = node.status(commit_timeout, deadline() + commit_timeout)?;
    let report = status.and_then(|json| Status::from_json(&json).ok());
    let view = node.view(deadline())?;
    let own_address = match &report {
        Some(report) => report.node.address.as_str(),
        None => member_at(address.leads_as(), &view.members)
            .map_or(address.leads_as(), |member| &member.address),
    };
    Ok(Answer {
        address: own_address.to_owned(),
        // A node without a cluster has no metadata.
        metadata: node.describe(deadline()).ok(),
        view,
        took,
        report,
    })
}

/// Tells a node that is down from one that refuses the caller.
pub(crate) fn silence_kind(error: &Error) -> SilenceKind {
    let attempt = error.attempts().first().map(|attempt| &attempt.kind);
    match (attempt, error.kind()) {
        (Some(AttemptKind::Refused), _) => SilenceKind::Down,
        (Some(AttemptKind::Timeout | AttemptKind::Unreachable | AttemptKind::Unresolved), _)
        | (None, ErrorKind::Timeout | ErrorKind::Config) => SilenceKind::Unreached,
        _ => SilenceKind::Refusing,
    }
}

fn silence(error: &Error, address: &str) -> Silence {
    let kind = silence_kind(error);
    // The address stands beside the reason.
    let text = error.to_string();
    let text = text.lines().next().unwrap_or_default();
    let reason = text.strip_prefix(&format!("connect to {address}: "));
    let reason = reason.unwrap_or(text).to_owned();
    Silence { kind, reason }
}
