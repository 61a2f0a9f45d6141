//! One caller's search for the leader, for both transports.

use std::time::Instant;

use super::near_node;
use super::probe_error::ProbeError;
use super::probes::Probes;
use crate::address::Address;
use crate::config::Config;
use crate::discovery::cache::single_flight::lock;
use crate::discovery::search::{ProbeAnswer, Step};
use crate::error::{Attempt, Error, Result};

/// Finds the leader, or a node for local reads, connects and opens the database.
pub(super) async fn dial<P: Probes>(
    probes: &mut P,
    config: &Config,
    deadline: Instant,
) -> Result<P::Link> {
    if config.reads.is_near {
        let link = near_node::search(probes, config, deadline).await?;
        return link
            .ok_or_else(|| Error::connect("this machine", "no node has accepted a session"));
    }

    // The search below begins with a Unix socket anyway.
    let tries_near = config.is_local()
        && config.socket().is_none()
        && !config.leader_cache.near.is_avoided(P::now());
    if tries_near && let Some(link) = near_node::search(probes, config, deadline).await? {
        return Ok(link);
    }

    let database = Some(config.database.as_str());
    let stand_in = match search(probes, config, database, deadline).await {
        Ok(link) => return Ok(link),
        Err(error) => config.stand_in(&error).ok_or(error)?,
    };
    probes.cancel();
    search(probes, &stand_in, database, deadline).await
}

/// Finds the leader and connects. Opens `database` if it is given.
///
/// Only one caller of a configuration asks all servers. The other callers wait for the end of that
/// search, and then start again with its addresses and failures.
pub(super) async fn search<P: Probes>(
    probes: &mut P,
    config: &Config,
    database: Option<&str>,
    deadline: Instant,
) -> Result<P::Link> {
    let (started, mut permit) = (P::now(), None);
    let deadline = config.leader_cache.search_deadline(deadline, started);
    let mut first = config.first_server();
    let mut search = config.search(first.as_ref(), deadline);

    // A signal handler of Python may connect in the middle of a search of its own thread. That
    // search cannot end before this one does, so this one must not wait for it.
    let is_nested = P::BLOCKS && config.leader_cache.is_searched_by_this_thread();

    loop {
        let now = P::now();
        let step = lock(&search).next(now);
        if permit.is_none() && !is_nested && lock(&search).is_wide() {
            match config.start_or_join_search(&search, first.as_ref()) {
                Ok(granted) => permit = Some(granted),
                Err(other) => {
                    probes.cancel();
                    if !probes.join(config, &other, deadline).await? {
                        return Err(lock(&other).error_since(started, P::now()));
                    }
                    first = config.first_server();
                    search = config.search(first.as_ref(), deadline);
                    lock(&search).inherit(&lock(&other));
                    continue;
                }
            }
        }

        let ended = match step {
            Step::GiveUp => {
                config.forget_silent_leader(&search, first.as_ref());
                return Err(lock(&search).error(now));
            }
            Step::Wait(until) => probes.wait(until.unwrap_or(deadline)).await?,
            Step::Probe(probe) => {
                let mut goal = config.goal(database, now);
                goal.ask_members = probe.ask_members;
                probes.start(config, probe, goal)
            }
        };

        for (probe, result) in ended {
            match result {
                Ok(link) => {
                    config.remember(&probe.address);
                    return Ok(link);
                }
                Err(ProbeError::Fatal(error)) => return Err(error),
                Err(ProbeError::Answered(answer)) => {
                    lock(&search).answered(probe.id, answer, P::now());
                }
            }
        }
    }
}

/// The error of connecting to one server, which began at `started`.
pub(super) fn connect_error(error: ProbeError, address: &Address, started: Instant) -> Error {
    match error {
        ProbeError::Answered(ProbeAnswer::Failed(kind, text)) => {
            Error::connect(address.as_str(), &text).with_attempts(vec![Attempt {
                address: address.to_string(),
                kind,
                text,
                elapsed: started.elapsed(),
            }])
        }
        ProbeError::Answered(_) => Error::connect(address.as_str(), "no usable answer"),
        ProbeError::Fatal(error) => error,
    }
}
