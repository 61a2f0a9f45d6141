//! Gives raft its clock and its network, and passes on what it reports.

use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use dqlite_raft::{
    DiskFitness, Done, Error, Host, Peer, Raft, Snapshot, SnapshotTicket, Stream, Topology,
    WholeEntries,
};

use super::Signals;
use super::dialer::Dialer;
use super::machine::Machine;
use super::transfer::page_transfer;
use super::transfer::snapshot_transfer;
use super::transfer::snapshot_transfer::Fetched;
use crate::resources::disk_health::DiskHealth;
use crate::resources::memory_budget::Need;

pub(super) struct Environment {
    pub(super) raft: Raft,
    pub(super) machine: Arc<Machine>,
    pub(super) signals: Arc<Signals>,
    pub(super) disk: Arc<DiskHealth>,
    pub(super) dialer: Option<Arc<Dialer>>,
}

impl Host for Environment {
    fn now(&self) -> Duration {
        self.signals.clock.read()
    }

    fn connect(&self, recipient: &Peer, done: Done<io::Result<Box<dyn Stream>>>) {
        let (raft, signals, id) = (self.raft.clone(), Arc::clone(&self.signals), recipient.id);
        // Raft goes on dialling a removed member, whose id a new node may take at any moment.
        let has_answered = move || {
            let is_member = raft.topology().members.iter().any(|member| member.id == id);
            is_member && signals.traffic.last_message(id).is_some()
        };
        match &self.dialer {
            Some(dialer) => dialer.connect(recipient, self.raft.clone(), has_answered, done),
            None => done(Err(io::ErrorKind::NotConnected.into())),
        }
    }

    fn fetch(
        &self,
        leader: &Peer,
        ticket: SnapshotTicket,
        done: Done<io::Result<Arc<dyn Snapshot>>>,
    ) {
        let Some(dialer) = self.dialer.clone() else {
            return done(Err(io::ErrorKind::NotConnected.into()));
        };
        let (raft, machine, leader) =
            (self.raft.clone(), Arc::clone(&self.machine), leader.clone());
        dialer.network.runtime.clone().spawn_blocking(move || {
            done(fetch_snapshot(&dialer, &raft, &machine, &leader, ticket));
        });
    }

    fn expand(
        &self,
        applied: u64,
        indexes: RangeInclusive<u64>,
        done: Done<io::Result<WholeEntries>>,
    ) {
        let Some(dialer) = &self.dialer else {
            return done(Err(io::ErrorKind::NotConnected.into()));
        };
        let read = self.machine.plan_expansion(applied, indexes);
        dialer.network.runtime.spawn_blocking(move || done(read()));
    }

    fn has_spare_memory(&self) -> bool {
        self.machine.host.memory.has_spare()
    }

    fn awaits_snapshot(&self) -> bool {
        self.machine.host.awaits_snapshot()
    }

    fn has_room(&self, bytes: u64) -> bool {
        self.machine.host.memory.has_room(bytes, Need::Growth)
    }

    fn disk(&self) -> DiskFitness {
        self.disk.fitness()
    }

    fn topology_changed(&self, topology: &Topology) {
        if topology.leader.is_some() {
            self.signals.topology_changed.notify_one();
        }
    }

    fn heard_from(&self, id: u64) {
        self.signals.traffic.record_message(id);
    }

    fn sending_large_message(&self, id: u64, is_sending: bool) {
        self.signals.traffic.record_large_message(id, is_sending);
    }

    fn cannot_catch_up(&self, member: &Peer, bytes: u64) {
        let text = format!(
            "{} needs all data, {} MiB, which exceeds a message of 500 MiB or the free memory of \
             this node; it cannot fetch a snapshot in chunks, so upgrade it",
            member.address,
            bytes >> 20
        );
        if let Some(dialer) = &self.dialer {
            dialer.network.state.warn("cannot_catch_up", text);
        }
    }

    fn failed(&self, reason: Error) {
        self.signals.failure.get_or_init(|| reason);
    }
}

/// Fetches the snapshot of a ticket in format 1 if the member keeps its data in memory, and by
/// pages otherwise.
fn fetch_snapshot(
    dialer: &Dialer,
    raft: &Raft,
    machine: &Machine,
    leader: &Peer,
    ticket: SnapshotTicket,
) -> io::Result<Arc<dyn Snapshot>> {
    if !machine.fetches_pages(ticket) {
        match snapshot_transfer::fetch(dialer, raft, machine, leader, ticket)? {
            Fetched::Whole(snapshot) => return Ok(snapshot),
            // The majority may need this member, and then one page would stop all databases.
            Fetched::LeaderIsDamaged => tracing::warn!(
                "the leader {} has a damaged page, so this node takes its snapshot into the page \
                 file (format 2)",
                leader.address
            ),
        }
    }

    page_transfer::fetch(dialer, raft, machine, leader, ticket)
}
