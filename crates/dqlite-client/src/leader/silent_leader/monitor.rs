//! A thread that asks all servers for the leader while connections are silent.
//!
//! All clones of a configuration share one thread, whatever the number of their silent connections.
//! It ends when no connection is silent any more.

use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use super::{LeaderClaim, Silence, answer_timeout, assess, assess_node};
use crate::address::Address;
use crate::config::Config;
use crate::discovery::search::{ProbeAnswer, ProbeId};
use crate::leader::handshake::HandshakeGoal;
use crate::leader::nonblocking_probe::{ProbeAttempt, ProbeEnd, wait_for};
use crate::transport::nonblocking::never;
use crate::transport::silence::{SilenceObserver, SilentConnection};

/// The timeout for the answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The pause between two rounds of questions during an election, and otherwise the first one.
const MIN_PAUSE: Duration = Duration::from_millis(50);
/// The shortest pause if the silent server answered that it leads.
const MIN_PAUSE_OF_HEALTHY_LEADER: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(4);

impl SilenceObserver for Config {
    fn observe(&self, connection: &Arc<SilentConnection>) {
        self.leader_cache.silence_monitor.add(connection, || {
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

/// Asks for the leader until no connection is silent, and ends those whose server was replaced.
fn ask_while_silent(config: &Config) {
    let monitor = &config.leader_cache.silence_monitor;
    let mut pause = MIN_PAUSE;
    while let Some(connections) = monitor.silent_connections() {
        let connections: Vec<_> = connections.iter().filter_map(Weak::upgrade).collect();
        let silent: Vec<_> = connections.iter().map(|one| one.server().clone()).collect();
        let claims = ask_servers(config, &silent);
        let mut min_pause = MIN_PAUSE;
        for connection in connections {
            let server = connection.server();
            let silence = if config.is_local() {
                assess_node(server, &claims)
            } else {
                assess(server, &claims)
            };
            match silence {
                Silence::Replaced(leader) => {
                    tracing::info!(
                        target: "dqlite",
                        server = server.as_str(),
                        leader = leader.as_str(),
                        "the server is unresponsive, and there is a new leader"
                    );
                    config.leader_cache.replaced(server, leader);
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
fn ask_servers(config: &Config, silent: &[Address]) -> Vec<LeaderClaim> {
    let servers = config.servers();
    let mut claims = Vec::new();
    if servers.len() < 2 {
        return claims;
    }
    let mut config = config.clone();
    // The answers count only together, so a single one must not change the known leader.
    config.leader_cache = Arc::default();
    let goal = HandshakeGoal {
        database: None,
        ask_members: false,
        learn_members: false,
        any: false,
        read_only: false,
        max_age_ms: None,
    };
    let started = Instant::now();
    let mut attempts = Vec::with_capacity(servers.len());
    for server in servers {
        let until = started + ANSWER_TIMEOUT;
        match ProbeAttempt::start(&config, server.clone(), goal.clone(), until) {
            Ok(attempt) => attempts.push((ProbeId::default(), attempt)),
            Err(end) => claims.extend(claim(&server, end)),
        }
    }
    let mut limit = None;
    while !attempts.is_empty() && limit.is_none_or(|limit| Instant::now() < limit) {
        let wakes = attempts.iter().map(|(_, attempt)| attempt.wake_at());
        let Ok(ready) = wait_for(&attempts, wakes.chain(limit).min(), &mut never) else {
            break;
        };
        let (now, mut ready) = (Instant::now(), ready.into_iter());
        let before = attempts.len();
        attempts.retain_mut(|(_, attempt)| {
            let advanced = attempt.advance(ready.next().unwrap_or_default(), now);
            let ended = advanced.map_err(|end| claims.extend(claim(attempt.address(), end)));
            ended.is_ok()
        });
        if attempts.len() < before {
            let missing: Vec<_> = attempts.iter().map(|(_, one)| one.address()).collect();
            limit = Some(started + answer_timeout(silent, &missing, now - started));
        }
    }
    claims
}

fn claim(server: &Address, end: ProbeEnd) -> Option<LeaderClaim> {
    let leader = match end {
        ProbeEnd::Ready(_) => Some(server.clone()),
        ProbeEnd::Answered(ProbeAnswer::Redirect(leader)) => {
            Some(Address::advertised(&leader).ok()?)
        }
        ProbeEnd::Answered(ProbeAnswer::NoLeader(_)) => None,
        ProbeEnd::Answered(_) | ProbeEnd::Fatal(_) => return None,
    };
    Some(LeaderClaim {
        server: server.clone(),
        leader,
    })
}
