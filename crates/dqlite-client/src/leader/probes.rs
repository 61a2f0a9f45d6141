//! What a search needs from a transport.

use std::time::Instant;

use super::handshake::HandshakeGoal;
use super::probe_error::ProbeResult;
use crate::config::Config;
use crate::discovery::cache::single_flight::SharedSearch;
use crate::discovery::search::Probe;
use crate::error::Result;

/// Probes with their results.
pub(super) type Ended<L> = Vec<(Probe, ProbeResult<L>)>;

/// The running probes of a transport.
pub(super) trait Probes {
    type Link;

    /// True if a search occupies its thread until it ends.
    const BLOCKS: bool;

    fn now() -> Instant;

    /// Starts a probe without waiting. Returns the probe if it has ended at once.
    fn start(&mut self, config: &Config, probe: Probe, goal: HandshakeGoal) -> Ended<Self::Link>;

    /// Waits for progress, at most until this time. Returns the probes that have ended.
    async fn wait(&mut self, until: Instant) -> Result<Ended<Self::Link>>;

    /// Waits for the end of another caller's search. Returns false if the time is over first.
    async fn join(&mut self, config: &Config, other: &SharedSearch, until: Instant)
    -> Result<bool>;

    /// Ends all probes without their results.
    fn cancel(&mut self);
}
