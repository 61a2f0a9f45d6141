//! Leader search with blocking calls: several non-blocking attempts and one poll(2).

use std::time::Instant;

use crate::address::Address;
use crate::config::Config;
use crate::discovery::cache::single_flight::{SearchPermit, SharedSearch, Unpark, lock};
use crate::discovery::search::{ProbeAnswer, ProbeId, Step};
use crate::error::{Attempt, Error, Result};
use crate::leader::handshake::HandshakeGoal;
use crate::leader::nonblocking_probe::{ProbeAttempt, ProbeEnd, wait_for};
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

/// The result of one search.
enum SearchEnd {
    Leader(Box<Link>),
    /// Another caller is asking all servers.
    OtherSearch(SharedSearch),
}

fn search_once(
    config: &Config,
    database: Option<&str>,
    deadline: Instant,
    previous: Option<SharedSearch>,
    interrupt: Interrupt<'_>,
) -> Result<SearchEnd> {
    let leader = config.first_server();
    let search = config.search(leader.as_ref(), deadline);
    if let Some(previous) = previous {
        lock(&search).inherit(&lock(&previous));
    }
    let mut permit: Option<SearchPermit> = None;
    let mut attempts: Vec<(ProbeId, ProbeAttempt)> = Vec::new();
    loop {
        let now = Instant::now();
        let (step, is_wide) = {
            let mut search = lock(&search);
            (search.next(now), search.is_wide())
        };
        if is_wide && permit.is_none() {
            match config.start_or_join_search(&search, leader.as_ref()) {
                Ok(own_permit) => permit = Some(own_permit),
                Err(other) => return Ok(SearchEnd::OtherSearch(other)),
            }
        }
        let until = match step {
            Step::GiveUp => {
                config.forget_silent_leader(&search, leader.as_ref());
                return Err(lock(&search).error(now));
            }
            Step::Wait(until) => until,
            Step::Probe(probe) => {
                let goal = HandshakeGoal {
                    ask_members: probe.ask_members,
                    ..config.goal(database, now)
                };
                match ProbeAttempt::start(config, probe.address, goal, probe.until) {
                    Ok(attempt) => attempts.push((probe.id, attempt)),
                    Err(end) => lock(&search).answered(probe.id, answer(end)?, now),
                }
                continue;
            }
        };
        let wakes = attempts.iter().map(|(_, attempt)| attempt.wake_at());
        let ready = wait_for(&attempts, wakes.chain(until).min(), &mut *interrupt)?;
        let now = Instant::now();
        let mut going = Vec::with_capacity(attempts.len());
        for ((id, mut attempt), ready) in attempts.into_iter().zip(ready) {
            match attempt.advance(ready, now) {
                Ok(()) => going.push((id, attempt)),
                Err(ProbeEnd::Ready(link)) => {
                    config.remember(link.address());
                    return Ok(SearchEnd::Leader(link));
                }
                Err(end) => lock(&search).answered(id, answer(end)?, now),
            }
        }
        attempts = going;
    }
}

/// Connects to one server, leader or not.
pub(crate) fn connect(
    config: &Config,
    address: &Address,
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<Link> {
    let goal = HandshakeGoal {
        database: None,
        ask_members: false,
        learn_members: false,
        any: true,
        read_only: false,
        max_age_ms: None,
    };
    let begun = Instant::now();
    let failed = |end| match end {
        ProbeEnd::Ready(link) => Ok(*link),
        ProbeEnd::Answered(ProbeAnswer::Failed(kind, text)) => {
            let error = Error::connect(address.as_str(), &text);
            Err(error.with_attempts(vec![Attempt {
                address: address.to_string(),
                kind,
                text,
                elapsed: begun.elapsed(),
            }]))
        }
        ProbeEnd::Answered(_) => Err(Error::connect(address.as_str(), "no usable answer")),
        ProbeEnd::Fatal(error) => Err(error),
    };
    let mut attempt = match ProbeAttempt::start(config, address.clone(), goal, deadline) {
        Ok(attempt) => [(ProbeId::default(), attempt)],
        Err(end) => return failed(end),
    };
    loop {
        let wake = attempt[0].1.wake_at();
        let ready = wait_for(&attempt, Some(wake), &mut *interrupt)?;
        let ready = ready.first().copied().unwrap_or_default();
        if let Err(end) = attempt[0].1.advance(ready, Instant::now()) {
            return failed(end);
        }
    }
}

fn answer(end: ProbeEnd) -> Result<ProbeAnswer> {
    match end {
        ProbeEnd::Answered(answer) => Ok(answer),
        ProbeEnd::Fatal(error) => Err(error),
        // Unreachable: the callers return the link before they call this.
        ProbeEnd::Ready(link) => Err(link.closed()),
    }
}
