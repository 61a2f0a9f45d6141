//! A thread that asks all servers for the leader while connections are silent.
//!
//! All clones of a configuration share one thread, whatever the number of their silent connections.
//! It ends when no connection is silent any more.

use std::collections::HashMap;
use std::io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use super::{
    LeaderReport, Silence, answer_timeout, assess, assess_node, has_sign_of_life, is_among,
    node_timeout, patience,
};
use crate::address::Address;
use crate::config::Config;
use crate::discovery::search::{Probe, ProbeAnswer};
use crate::discovery::silence_monitor::SilenceMonitor;
use crate::leader::blocking::Attempts;
use crate::leader::handshake::HandshakeGoal;
use crate::leader::probe_error::ProbeError;
use crate::leader::probes::Probes as _;
use crate::mode::blocking::complete;
use crate::transport::nonblocking::never;
use crate::transport::silence::{SilenceObserver, SilentConnection};

/// The timeout for the answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Linux repeats a lost request for a connection after a second.
const MACHINE_TIMEOUT: Duration = Duration::from_millis(1500);
/// The pause between two rounds of questions during an election, and otherwise the first one.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// The shortest pause if the silent server runs a long statement.
const MIN_PAUSE_OF_HEALTHY_LEADER: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(4);
/// The longest pause while the silent leader itself does not answer. A slow cluster may replace it
/// only after seconds.
const MAX_PAUSE_OF_MISSING_LEADER: Duration = Duration::from_secs(1);

impl SilenceObserver for Config {
    fn observe(&self, connection: &Arc<SilentConnection>) {
        monitor_of(self).add(connection, || {
            let config = self.clone();
            let thread = thread::Builder::new().name("dqlite-silence".to_owned());
            let started = thread.spawn(move || ask_while_silent(&config));
            if let Err(error) = &started {
                // The call then waits until its deadline.
                tracing::warn!(target: "dqlite", %error, "no thread for a silent server");
            }
            started.is_ok()
        });
    }
}

fn monitor_of(config: &Config) -> &SilenceMonitor {
    if config.reads.is_near {
        &config.leader_cache.near.silence_monitor
    } else {
        &config.leader_cache.silence_monitor
    }
}

/// Asks for the leader until no connection is silent, and ends those whose server was replaced.
fn ask_while_silent(config: &Config) {
    let monitor = monitor_of(config);
    let mut pause = MIN_PAUSE;
    while let Some(connections) = monitor.silent_connections() {
        let connections: Vec<_> = connections.iter().filter_map(Weak::upgrade).collect();
        let silent: Vec<_> = connections.iter().map(|one| one.server().clone()).collect();
        let servers = servers_to_ask(config, &silent);

        let (min_pause, max_pause) = if servers.is_empty() {
            (MIN_PAUSE, MAX_PAUSE)
        } else if config.is_local() || config.reads.is_near {
            let times_left = connections.iter().map(|it| it.time_left(Instant::now()));
            let reports = ask_nodes(config, servers, &silent, node_timeout(times_left));
            end_with_dead_nodes(config, &connections, &reports)
        } else {
            let timeout = |missing: &[&Address], latest| answer_timeout(&silent, missing, latest);
            let reports = ask(config, servers, ANSWER_TIMEOUT, timeout);
            end_with_lost_leaders(config, &connections, &reports)
        };

        pause = pause.min(max_pause);
        let has_new = monitor.pause(min_pause, pause);
        pause = if has_new { MIN_PAUSE } else { pause * 2 };
    }
}

/// Ends the connections for reads whose node has not answered. Returns the least and the longest
/// pause before the next round.
fn end_with_dead_nodes(
    config: &Config,
    connections: &[Arc<SilentConnection>],
    reports: &[LeaderReport],
) -> (Duration, Duration) {
    let mut min_pause = MIN_PAUSE;
    for connection in connections {
        let server = connection.server();
        match assess_node(server, reports) {
            Silence::Replaced(other) => {
                if !config.reads.is_near {
                    config.leader_cache.replaced(server, other);
                }
                end(connection, format!("{other} answers instead"));
            }
            Silence::LongStatement => min_pause = MIN_PAUSE_OF_HEALTHY_LEADER,
            Silence::Election | Silence::Unknown => {}
        }
    }
    (min_pause, MAX_PAUSE)
}

/// Ends the connections whose leader is replaced or out of reach. Returns the least and the longest
/// pause before the next round.
fn end_with_lost_leaders(
    config: &Config,
    connections: &[Arc<SilentConnection>],
    reports: &[LeaderReport],
) -> (Duration, Duration) {
    let (mut min_pause, mut max_pause) = (MIN_PAUSE, MAX_PAUSE);
    let mut machines = HashMap::new();
    for connection in connections {
        let server = connection.server();
        match assess(server, reports) {
            Silence::Replaced(leader) => {
                config.leader_cache.replaced(server, leader);
                end(connection, format!("{leader} leads now"));
                continue;
            }
            Silence::LongStatement => min_pause = MIN_PAUSE_OF_HEALTHY_LEADER,
            Silence::Election => max_pause = MIN_PAUSE,
            Silence::Unknown => max_pause = max_pause.min(MAX_PAUSE_OF_MISSING_LEADER),
        }

        let now = Instant::now();
        if has_sign_of_life(server, reports) {
            connection.note_sign(now);
            continue;
        }
        if connection.time_without_sign(now) < patience(config.connect_timeout) {
            continue;
        }

        // Overloaded nodes miss all questions, too, and would still finish the statement. But the
        // kernel of their machine answers.
        let peer = connection.peer();
        if *machines.entry(peer).or_insert_with(|| is_reachable(peer)) {
            connection.note_sign(now);
        } else {
            config.leader_cache.note_cut_off(Instant::now());
            end(connection, "its machine cannot be reached".to_owned());
        }
    }
    (min_pause, max_pause)
}

fn end(connection: &SilentConnection, reason: String) {
    let server = connection.server().as_str();
    tracing::info!(target: "dqlite", server, "the server is unresponsive, and {reason}");
    connection.end(reason);
}

/// Returns true if a machine accepts or refuses a connection. A Unix socket has no address.
fn is_reachable(peer: Option<SocketAddr>) -> bool {
    let Some(peer) = peer else {
        return true;
    };
    match TcpStream::connect_timeout(&peer, MACHINE_TIMEOUT) {
        Ok(_) => true,
        Err(error) => !matches!(
            error.kind(),
            TimedOut | HostUnreachable | NetworkUnreachable
        ),
    }
}

/// Returns nothing if no other server is known.
fn servers_to_ask(config: &Config, silent: &[Address]) -> Vec<Address> {
    let mut servers = config.servers();
    if servers.len() < 2 {
        return Vec::new();
    }

    // A Unix socket, a proxy or a second name is no member's address. Its node could never show
    // that it only runs a long query.
    for server in silent {
        if !servers.iter().any(|it| it == server || server.is_named(it)) {
            servers.push(server.clone());
        }
    }
    servers
}

/// Asks the silent nodes that answer reads, and the other servers only if that fails.
fn ask_nodes(
    config: &Config,
    servers: Vec<Address>,
    silent: &[Address],
    timeout: Duration,
) -> Vec<LeaderReport> {
    let (own, others) = servers.into_iter().partition(|it| is_among(it, silent));
    let mut reports = ask(config, own, timeout, |_, _| timeout);

    let has_answered = |server| reports.iter().any(|report| report.is_from(server));
    if !silent.iter().all(has_answered) {
        // One answer is enough.
        reports.extend(ask(config, others, ANSWER_TIMEOUT, |_, _| Duration::ZERO));
    }
    reports
}

/// Asks servers which node leads. After each answer, `later_timeout` gives the new timeout, from
/// the servers that are missing and the time that has passed.
fn ask(
    config: &Config,
    servers: Vec<Address>,
    timeout: Duration,
    later_timeout: impl Fn(&[&Address], Duration) -> Duration,
) -> Vec<LeaderReport> {
    let mut config = config.clone();
    // The answers count only together, so a single one must not change the known leader.
    config.leader_cache = Arc::default();
    let mut goal = HandshakeGoal::ANY_SERVER;
    goal.any = false;
    let (started, interrupt) = (Instant::now(), &mut never);
    let (mut attempts, mut until) = (Attempts::new(interrupt), started + timeout);

    for server in servers {
        // An attempt that ends at once has not reached its server, and so has no report.
        attempts.start(&config, Probe::single(server, until), goal.clone());
    }

    let mut reports = Vec::new();
    while !attempts.addresses().is_empty()
        && Instant::now() < until
        && let Ok(ended) = complete(attempts.wait(until))
    {
        for (probe, result) in ended {
            reports.extend(report(probe.address, result.err()));
            if !reports.is_empty() {
                until = started + later_timeout(&attempts.addresses(), started.elapsed());
            }
        }
    }
    reports
}

/// A server whose probe has no error leads itself.
fn report(server: Address, error: Option<ProbeError>) -> Option<LeaderReport> {
    let leader = match error {
        None => Some(server.clone()),
        Some(ProbeError::Answered(ProbeAnswer::Redirect(leader))) => {
            Some(Address::advertised(&leader).ok()?)
        }
        Some(ProbeError::Answered(ProbeAnswer::NoLeader(_))) => None,
        Some(_) => return None,
    };
    Some(LeaderReport { server, leader })
}
