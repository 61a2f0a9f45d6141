//! Finds the *near node*: a member behind a Unix socket, or with an address of this machine.
//!
//! Each address is tried as usual, but no connection to another machine is begun. So one list of
//! hosts suits all machines, and a name may resolve differently on each.

use std::time::{Duration, Instant};

use super::handshake::HandshakeGoal;
use super::probe_error::ProbeError;
use super::probes::Probes;
use crate::address::Address;
use crate::clock;
use crate::config::Config;
use crate::discovery::cache::single_flight::lock;
use crate::error::Result;
use crate::transport::socket::{self, Target};

/// Another node answers if the near one has not accepted a session by then. A busy node is slow to
/// accept one, and must keep its reads.
const NEAR_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for a node that has just failed. Each attempt with a frozen node delays a read.
const REPEATED_TIMEOUT: Duration = Duration::from_millis(300);

/// The near node, for the drivers of the level `fresh`.
#[doc(hidden)]
impl Config {
    /// The configuration of a session with the near node.
    #[must_use]
    pub fn for_near_node(&self) -> Self {
        let mut near = self.clone();
        near.reads.is_near = true;
        near
    }

    /// Returns true if the near node is known to lead. One session then serves all statements.
    pub fn is_beside_leader(&self) -> bool {
        let cache = &self.leader_cache;
        cache.leader().is_some_and(|leader| cache.near.is(&leader))
    }

    /// Returns false if a read should go to the leader at once.
    pub fn wants_near_node(&self) -> bool {
        !self.leader_cache.near.is_avoided(clock::now()) && !self.is_beside_leader()
    }

    /// Sends the reads of all clones to the leader for a while.
    pub fn avoid_near_node(&self) {
        self.leader_cache.near.avoid(clock::now());
    }
}

/// Opens the database on the near node, in one round. Returns `None` if there is no such node, or
/// if it has failed. The only error is an interrupt.
pub(super) async fn search<P: Probes>(
    probes: &mut P,
    config: &Config,
    deadline: Instant,
) -> Result<Option<P::Link>> {
    let near = &config.leader_cache.near;
    let deadline = deadline.min(P::now() + timeout(config, P::now(), deadline));
    let listed = listed_node(config);
    let first = listed.cloned().or_else(|| near.address());
    let search = config.search(first.as_ref(), deadline);

    let mut running = 0;
    while P::now() < deadline {
        let next = lock(&search).next_of_single_round(P::now());
        let ended = match next {
            Some(probe) => {
                running += 1;
                let goal = HandshakeGoal {
                    stays_on_machine: true,
                    ..config.goal(Some(&config.database), P::now())
                };
                probes.start(config, probe, goal)
            }
            None if running == 0 => break,
            None => probes.wait(deadline).await?,
        };

        for (probe, result) in ended {
            running -= 1;
            match result {
                Ok(link) => {
                    near.remember(&probe.address);
                    if config.is_local() {
                        config.remember(&probe.address);
                    }
                    return Ok(Some(link));
                }
                Err(ProbeError::Answered(answer)) if listed.is_none() => {
                    lock(&search).answered(probe.id, answer, P::now());
                }
                // The next node reports a wrong name or a missing right, too.
                Err(_) => return Ok(give_up(probes, config)),
            }
        }
    }
    Ok(give_up(probes, config))
}

fn timeout(config: &Config, now: Instant, deadline: Instant) -> Duration {
    if config.leader_cache.near.has_failed_lately(now) {
        return REPEATED_TIMEOUT;
    }

    // The other half is for the node that answers instead.
    let half = deadline.saturating_duration_since(now) / 2;
    half.clamp(REPEATED_TIMEOUT, NEAR_TIMEOUT)
}

/// The host that is known to be on this machine without a name server. No other host is tried then,
/// so a client returns to its node even if the machine has several nodes.
fn listed_node(config: &Config) -> Option<&Address> {
    let is_own = |host: &&Address| match socket::targets(host) {
        Ok(Some(targets)) => targets.iter().any(Target::is_on_this_machine),
        Ok(None) | Err(_) => false,
    };
    config.socket().or_else(|| config.hosts.iter().find(is_own))
}

fn give_up<P: Probes>(probes: &mut P, config: &Config) -> Option<P::Link> {
    probes.cancel();
    config.leader_cache.near.avoid(P::now());
    None
}
