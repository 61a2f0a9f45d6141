//! Leader search with blocking calls: several non-blocking attempts and one poll(2).

use std::mem;
use std::time::Instant;

use crate::address::Address;
use crate::config::Config;
use crate::discovery::cache::single_flight::{SharedSearch, Unpark, lock};
use crate::discovery::search::ProbeId;
use crate::error::{Error, Result};
use crate::leader::handshake::HandshakeGoal;
use crate::leader::nonblocking_probe::{ProbeAttempt, wait_for};
use crate::leader::search_run::{Action, SearchEnd, SearchRun};
use crate::transport::nonblocking::Link;
use crate::transport::nonblocking::poll::{INTERRUPT_PERIOD, Interrupt};

/// Finds the leader, or a node for local reads, connects and opens the database.
///
/// At `deadline` it returns an error of kind `NoLeader` with the result of each address. No
/// statement was executed, whatever the error.
pub fn dial(config: &Config, deadline: Instant, interrupt: Interrupt<'_>) -> Result<Link> {
    let database = Some(config.database.as_str());
    let found = search(config, database, deadline, &mut *interrupt);
    match found
        .as_ref()
        .err()
        .and_then(|error| config.stand_in(error))
    {
        Some(config) => search(&config, database, deadline, interrupt),
        None => found,
    }
}

/// Finds the leader and connects. Opens `database` if it is given.
pub(crate) fn search(
    config: &Config,
    database: Option<&str>,
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<Link> {
    let started = Instant::now();
    let mut previous: Option<SharedSearch> = None;
    loop {
        let other = match search_once(config, database, deadline, previous, &mut *interrupt)? {
            SearchEnd::Leader(link) => return Ok(*link),
            SearchEnd::OtherSearch(other) => other,
        };
        let waker = Unpark::waker();
        while config
            .leader_cache
            .poll_search_end(&other, &waker)
            .is_pending()
        {
            if interrupt() {
                return Err(Error::interrupted());
            }
            let now = Instant::now();
            if now >= deadline {
                return Err(lock(&other).error_since(started, now));
            }
            std::thread::park_timeout(INTERRUPT_PERIOD.min(deadline - now));
        }
        previous = Some(other);
    }
}

fn search_once(
    config: &Config,
    database: Option<&str>,
    deadline: Instant,
    previous: Option<SharedSearch>,
    interrupt: Interrupt<'_>,
) -> Result<SearchEnd<Link>> {
    let mut search = SearchRun::new(config, database, deadline, previous);
    let mut attempts: Vec<(ProbeId, ProbeAttempt)> = Vec::new();
    loop {
        let mut ended = Vec::new();
        match search.next(Instant::now())? {
            Action::Join(other) => return Ok(SearchEnd::OtherSearch(other)),
            Action::Probe(probe, goal) => {
                match ProbeAttempt::start(config, probe.address, goal, probe.until) {
                    Ok(attempt) => attempts.push((probe.id, attempt)),
                    Err(end) => ended.push((probe.id, end)),
                }
            }
            Action::Wait(until) => {
                let wakes = attempts.iter().map(|(_, attempt)| attempt.wake_at());
                let ready = wait_for(&attempts, wakes.chain([until]).min(), &mut *interrupt)?;
                let now = Instant::now();
                for ((id, mut attempt), ready) in mem::take(&mut attempts).into_iter().zip(ready) {
                    match attempt.advance(ready, now) {
                        Ok(()) => attempts.push((id, attempt)),
                        Err(end) => ended.push((id, end)),
                    }
                }
            }
        }
        for (id, end) in ended {
            if let Some(link) = search.ended(id, end, Instant::now())? {
                config.remember(link.address());
                return Ok(SearchEnd::Leader(link));
            }
        }
    }
}

/// Connects to one server, leader or not.
pub(crate) fn connect(
    config: &Config,
    address: &Address,
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<Link> {
    let (goal, started) = (HandshakeGoal::ANY_SERVER, Instant::now());
    let mut attempt = match ProbeAttempt::start(config, address.clone(), goal, deadline) {
        Ok(attempt) => [(ProbeId::default(), attempt)],
        Err(end) => return end.into_link(address, started),
    };
    loop {
        let wake = attempt[0].1.wake_at();
        let ready = wait_for(&attempt, Some(wake), &mut *interrupt)?;
        let ready = ready.first().copied().unwrap_or_default();
        if let Err(end) = attempt[0].1.advance(ready, Instant::now()) {
            return end.into_link(address, started);
        }
    }
}
