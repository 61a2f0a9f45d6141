//! One caller's search for the leader. The transports run its probes.

use std::time::Instant;

use crate::address::Address;
use crate::config::Config;
use crate::discovery::cache::single_flight::{SearchPermit, SharedSearch, lock};
use crate::discovery::search::{Probe, ProbeAnswer, ProbeId, Step};
use crate::error::{Attempt, Error, Result};
use crate::leader::handshake::HandshakeGoal;

/// A search, which gives way to that of another caller before it asks all servers.
pub(super) struct SearchRun<'a> {
    config: &'a Config,
    database: Option<&'a str>,
    deadline: Instant,
    /// The server that is asked first, alone.
    first: Option<Address>,
    permit: Option<SearchPermit>,
    search: SharedSearch,
}

/// The next action of the transport.
pub(super) enum Action {
    /// Start this probe without waiting.
    Probe(Probe, HandshakeGoal),
    /// Wait for the end of a probe, at most until this time.
    Wait(Instant),
    /// Another caller is asking all servers. Wait for its end, then start again.
    Join(SharedSearch),
}

/// The result of a [`SearchRun`].
pub(super) enum SearchEnd<L> {
    Leader(Box<L>),
    OtherSearch(SharedSearch),
}

/// The result of a probe.
pub(super) enum ProbeEnd<L> {
    /// Connected; the handshake reached its goal.
    Ready(Box<L>),
    /// The server is not the leader, or cannot be used.
    Answered(ProbeAnswer),
    /// An error that every other server would return as well.
    Fatal(Error),
}

impl<'a> SearchRun<'a> {
    /// Starts with the addresses and failures of the `previous` search.
    pub(super) fn new(
        config: &'a Config,
        database: Option<&'a str>,
        deadline: Instant,
        previous: Option<SharedSearch>,
    ) -> Self {
        let first = config.first_server();
        let search = config.search(first.as_ref(), deadline);
        if let Some(previous) = previous {
            lock(&search).inherit(&lock(&previous));
        }
        Self {
            config,
            database,
            deadline,
            first,
            permit: None,
            search,
        }
    }

    /// Returns the next action, or the error of the search.
    pub(super) fn next(&mut self, now: Instant) -> Result<Action> {
        let (config, first) = (self.config, self.first.as_ref());
        let (step, is_wide) = {
            let mut search = lock(&self.search);
            (search.next(now), search.is_wide())
        };
        if is_wide && self.permit.is_none() {
            match config.start_or_join_search(&self.search, first) {
                Ok(permit) => self.permit = Some(permit),
                Err(other) => return Ok(Action::Join(other)),
            }
        }
        match step {
            Step::GiveUp => {
                config.forget_silent_leader(&self.search, first);
                Err(lock(&self.search).error(now))
            }
            Step::Wait(until) => Ok(Action::Wait(until.unwrap_or(self.deadline))),
            Step::Probe(probe) => {
                let mut goal = config.goal(self.database, now);
                goal.ask_members = probe.ask_members;
                Ok(Action::Probe(probe, goal))
            }
        }
    }

    /// Records the end of a probe. Returns the connection if it has found the leader.
    pub(super) fn ended<L>(
        &self,
        id: ProbeId,
        end: ProbeEnd<L>,
        now: Instant,
    ) -> Result<Option<Box<L>>> {
        match end {
            ProbeEnd::Ready(link) => return Ok(Some(link)),
            ProbeEnd::Fatal(error) => return Err(error),
            ProbeEnd::Answered(answer) => lock(&self.search).answered(id, answer, now),
        }
        Ok(None)
    }
}

impl<L> ProbeEnd<L> {
    /// The result of connecting to one server, which began at `started`.
    pub(super) fn into_link(self, address: &Address, started: Instant) -> Result<L> {
        match self {
            Self::Ready(link) => Ok(*link),
            Self::Answered(ProbeAnswer::Failed(kind, text)) => {
                let error = Error::connect(address.as_str(), &text);
                Err(error.with_attempts(vec![Attempt {
                    address: address.to_string(),
                    kind,
                    text,
                    elapsed: started.elapsed(),
                }]))
            }
            Self::Answered(_) => Err(Error::connect(address.as_str(), "no usable answer")),
            Self::Fatal(error) => Err(error),
        }
    }
}
