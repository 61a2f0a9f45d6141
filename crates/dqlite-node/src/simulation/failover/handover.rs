//! Drains a leader, transfers its leadership, and opens its gate again.

use std::sync::mpsc::{self, Receiver, TryRecvError};
use std::time::{Duration, Instant};

use dqlite_raft::{Change, Error};

use crate::replica::gate::state::{DRAIN_TIMEOUT, Drain, GateState, READER_TIMEOUT};
use crate::simulation::scenario::pick;
use crate::simulation::{Step, World};

/// The time of a drain before a short and a long handover.
const DRAIN_LIMITS: [Duration; 2] = [Duration::from_millis(100), DRAIN_TIMEOUT];

/// A running handover. The gate is closed meanwhile.
pub(super) enum Handover {
    Draining(Drain),
    Transferring {
        drain: Drain,
        /// When the drain has ended.
        drained: Instant,
        has_expired: bool,
        result: Receiver<Result<(), Error>>,
    },
}

impl World {
    pub(super) fn begin_handover(&mut self, server: usize) {
        let now = self.servers[server].instant(self.now);
        let host = &mut self.failovers.hosts[server];
        if host.handover.is_some() || !self.servers[server].status().is_elected() {
            return;
        }

        host.gate.allow(pick(&mut self.random, &DRAIN_LIMITS), now);
        let drain = host.gate.close(now);
        host.handover = Some(Handover::Draining(drain));

        self.plan_step(Duration::ZERO, server, Step::Sessions);
        for limit in [READER_TIMEOUT, drain.deadline - now] {
            let limit = self.servers[server].true_time(limit);
            self.plan_step(limit, server, Step::Sessions);
        }
    }

    /// Takes the next step of a handover. Returns false if that must wait.
    pub(super) fn continue_handover(
        &mut self,
        server: usize,
        handover: &mut Option<Handover>,
        gate: &mut GateState,
        has_writer: bool,
    ) -> bool {
        let now = self.servers[server].instant(self.now);
        match *handover {
            Some(Handover::Draining(drain)) => {
                let has_expired = !gate.is_drained(drain);
                if has_expired && now < gate.expiry(drain) {
                    return false;
                }

                self.count(if has_expired {
                    "expired drain"
                } else {
                    "drain"
                });
                *handover = Some(Handover::Transferring {
                    drain,
                    drained: now,
                    has_expired,
                    result: self.transfer(server),
                });
                true
            }
            Some(Handover::Transferring {
                drain,
                drained,
                has_expired,
                ref result,
            }) => {
                assert!(
                    has_expired || !has_writer,
                    "a drained transfer ends a transaction"
                );

                match result.try_recv() {
                    Err(TryRecvError::Empty) => return false,
                    Ok(Ok(())) => self.count("transfer"),
                    _ => self.count("failed transfer"),
                }
                gate.open(drain, drained, now);
                *handover = None;
                true
            }
            None => false,
        }
    }

    /// The target is any member, or raft's own choice. Raft refuses some of them.
    fn transfer(&mut self, server: usize) -> Receiver<Result<(), Error>> {
        let target = self.random.u64(0..=self.scenario.members as u64);
        let (done, result) = mpsc::channel();

        let report = Box::new(move |changed| drop(done.send(changed)));
        let raft = &self.servers[server].running().raft;
        raft.change(Change::Transfer(target), report);
        result
    }

    pub(super) fn are_gates_open(&self) -> bool {
        !self.failovers.hosts.iter().any(|it| it.gate.is_closed())
    }
}
