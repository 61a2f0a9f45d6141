//! A thread that asks all servers for the leader while connections are silent.
//!
//! All clones of a configuration share one thread, whatever the number of their silent connections.
//! It ends when no connection is silent any more.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use super::{LeaderReport, Silence, answer_timeout, assess, assess_node};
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
/// The pause between two rounds of questions during an election, and otherwise the first one.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// The shortest pause if the silent server runs a long statement.
const MIN_PAUSE_OF_HEALTHY_LEADER: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(4);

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
        let reports = ask_servers(config, &silent);

        let mut min_pause = MIN_PAUSE;
        for connection in connections {
            let server = connection.server();
            let silence = if config.is_local() || config.reads.is_near {
                assess_node(server, &reports)
            } else {
                assess(server, &reports)
            };
            match silence {
                Silence::Replaced(leader) => {
                    tracing::info!(
                        target: "dqlite",
                        server = server.as_str(),
                        leader = leader.as_str(),
                        "the server is unresponsive, and there is a new leader"
                    );
                    if !config.reads.is_near {
                        config.leader_cache.replaced(server, leader);
                    }
                    connection.end(leader);
                }
                Silence::LongStatement => min_pause = MIN_PAUSE_OF_HEALTHY_LEADER,
                Silence::Election => pause = MIN_PAUSE,
                Silence::Unknown => {}
            }
        }

        let has_new = monitor.pause(min_pause, pause);
        pause = if has_new {
            MIN_PAUSE
        } else {
            (pause * 2).min(MAX_PAUSE)
        };
    }
}

/// Asks all servers which node leads. `silent` may not answer.
fn ask_servers(config: &Config, silent: &[Address]) -> Vec<LeaderReport> {
    let mut servers = config.servers();
    let mut reports = Vec::new();
    if servers.len() < 2 {
        return reports;
    }

    // A Unix socket without the address of its node is no member. Its node could never show that
    // it only runs a long query.
    for server in silent.iter().filter(|server| server.path().is_some()) {
        if !servers.iter().any(|it| it == server || server.is_named(it)) {
            servers.push(server.clone());
        }
    }

    let mut config = config.clone();
    // The answers count only together, so a single one must not change the known leader.
    config.leader_cache = Arc::default();
    let mut goal = HandshakeGoal::ANY_SERVER;
    goal.any = false;
    let (started, interrupt) = (Instant::now(), &mut never);
    let (mut attempts, mut until) = (Attempts::new(interrupt), started + ANSWER_TIMEOUT);

    for server in servers {
        // An attempt that ends at once has not reached its server, and so has no report.
        attempts.start(&config, Probe::single(server, until), goal.clone());
    }

    while !attempts.addresses().is_empty()
        && Instant::now() < until
        && let Ok(ended) = complete(attempts.wait(until))
    {
        for (probe, result) in ended {
            reports.extend(report(probe.address, result.err()));
            until = started + answer_timeout(silent, &attempts.addresses(), started.elapsed());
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
