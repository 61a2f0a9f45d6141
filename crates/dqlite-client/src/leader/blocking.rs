//! Leader search with blocking calls: several non-blocking attempts and one poll(2).

use std::ops::ControlFlow::{Break, Continue};
use std::time::Instant;
use std::{mem, thread};

use super::handshake::HandshakeGoal;
use super::nonblocking_probe::ProbeAttempt;
use super::probe_error::{ProbeError, ProbeResult};
use super::probes::{Ended, Probes};
use super::search_run::{self, connect_error};
use crate::address::Address;
use crate::config::Config;
use crate::discovery::cache::single_flight::{SharedSearch, Unpark};
use crate::discovery::search::Probe;
use crate::error::{Error, Result};
use crate::mode::blocking::complete;
use crate::transport::nonblocking::Link;
use crate::transport::nonblocking::poll::{INTERRUPT_PERIOD, Interrupt, poll, readiness};

/// Finds the leader, or a node for local reads, connects and opens the database.
///
/// At `deadline` it returns an error of kind `NoLeader` with the result of each address. No
/// statement was executed, whatever the error.
pub fn dial(config: &Config, deadline: Instant, interrupt: Interrupt<'_>) -> Result<Link> {
    let probes = &mut Attempts::new(interrupt);
    complete(search_run::dial(probes, config, deadline))
}

/// Connects to the leader, without a database.
pub(crate) fn search(config: &Config, deadline: Instant, interrupt: Interrupt<'_>) -> Result<Link> {
    let probes = &mut Attempts::new(interrupt);
    complete(search_run::search(probes, config, None, deadline))
}

/// Connects to one server, leader or not.
pub(crate) fn connect(
    config: &Config,
    address: &Address,
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<Link> {
    let address = config.way_to(address);
    let (mut attempts, started) = (Attempts::new(interrupt), Instant::now());
    let probe = Probe::single(address.clone(), deadline);
    let mut attempt = || -> Result<ProbeResult<Link>> {
        let mut ended = attempts.start(config, probe.clone(), HandshakeGoal::ANY_SERVER);
        loop {
            if let Some((_, result)) = ended.pop() {
                return Ok(result);
            }
            ended = complete(attempts.wait(deadline))?;
        }
    };

    let mut result = attempt()?;
    if result
        .as_ref()
        .is_err_and(ProbeError::may_need_other_source)
    {
        result = attempt()?;
    }
    result.map_err(|error| connect_error(error, address, started))
}

/// Attempts that one thread advances together.
pub(super) struct Attempts<'i> {
    running: Vec<(Probe, ProbeAttempt)>,
    interrupt: Interrupt<'i>,
}

impl<'i> Attempts<'i> {
    pub(super) fn new(interrupt: Interrupt<'i>) -> Self {
        let running = Vec::new();
        Self { running, interrupt }
    }

    /// The servers whose attempts have not ended.
    pub(super) fn addresses(&self) -> Vec<&Address> {
        let probes = self.running.iter();
        probes.map(|(probe, _)| &probe.address).collect()
    }
}

impl Probes for Attempts<'_> {
    type Link = Link;

    const BLOCKS: bool = true;

    fn now() -> Instant {
        Instant::now()
    }

    fn start(&mut self, config: &Config, probe: Probe, goal: HandshakeGoal) -> Ended<Link> {
        match ProbeAttempt::start(config, &probe, goal) {
            Ok(attempt) => self.running.push((probe, attempt)),
            Err(error) => return vec![(probe, Err(error))],
        }
        Vec::new()
    }

    async fn wait(&mut self, until: Instant) -> Result<Ended<Link>> {
        let attempts = self.running.iter().map(|(_, attempt)| attempt);
        let wakes = attempts.clone().map(ProbeAttempt::wake_at);
        let mut fds: Vec<_> = attempts.map(ProbeAttempt::interest).collect();
        poll(&mut fds, wakes.chain([until]).min(), &mut *self.interrupt)?;
        let ready: Vec<_> = fds.iter().map(readiness).collect();
        let (now, mut ended) = (Instant::now(), Vec::new());
        for ((probe, attempt), ready) in mem::take(&mut self.running).into_iter().zip(ready) {
            match attempt.advance(ready, now) {
                Ok(Continue(attempt)) => self.running.push((probe, attempt)),
                Ok(Break(link)) => ended.push((probe, Ok(link))),
                Err(error) => ended.push((probe, Err(error))),
            }
        }
        Ok(ended)
    }

    async fn join(
        &mut self,
        config: &Config,
        other: &SharedSearch,
        until: Instant,
    ) -> Result<bool> {
        let (cache, waker) = (&config.leader_cache, Unpark::waker());
        while cache.poll_search_end(other, &waker).is_pending() {
            if (self.interrupt)() {
                return Err(Error::interrupted());
            }
            let Some(left) = until.checked_duration_since(Instant::now()) else {
                return Ok(false);
            };
            thread::park_timeout(INTERRUPT_PERIOD.min(left));
        }
        Ok(true)
    }

    fn cancel(&mut self) {
        self.running.clear();
    }
}
