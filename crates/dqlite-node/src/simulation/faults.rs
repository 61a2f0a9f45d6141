//! Injects faults, and repairs them.

use std::time::Duration;

use dqlite_proto::Role;
use dqlite_raft::Change;

use super::disk::Disk;
use super::network::Link;
use super::scenario::{Fault, SERVERS, pick};
use super::server::{Duty, Server, Stalls};
use super::{Event, Phase, Step, World};

/// Each fault lasts at most one of these times.
const DURATIONS_MS: [u64; 3] = [60, 700, 2500];
/// Late messages need at most so much longer.
const MAX_LATENESS: Duration = Duration::from_millis(600);

impl World {
    pub(super) fn begin_faults(&mut self) {
        self.phase = Phase::Faults;
        self.plan(Duration::ZERO, Event::Fault(None));
    }

    pub(super) fn inject_fault(&mut self, server: Option<usize>) {
        if self.phase != Phase::Faults || self.scenario.faults.is_empty() {
            return;
        }
        let fault = pick(&mut self.random, &self.scenario.faults);
        let (server, other) = (
            server.unwrap_or_else(|| self.draw_server()),
            self.draw_server(),
        );
        let time = self.draw_duration();
        // Faults often meet on one server.
        let (pause, next) = (
            self.draw_time(self.scenario.fault_interval),
            self.random.bool(),
        );
        self.plan(pause, Event::Fault(next.then_some(server)));
        self.trace(format_args!(
            "{fault:?}: servers {server} and {other}, {time:?}"
        ));
        self.history.counts.faults += 1;
        let until = self.now + time;
        let stalls = &mut self.servers[server].stalls;
        match fault {
            Fault::Kill => self.kill(server, time),
            Fault::PowerLoss => self.turn_off(server, time),
            Fault::Blackout => (0..SERVERS).for_each(|server| {
                let time = self.draw_duration();
                self.turn_off(server, time);
            }),
            Fault::LostDisk => self.lose_disk(server, time),
            Fault::Partition => self.break_links(server, other, |link| link.cut = until),
            Fault::LostMessages => self.break_links(server, other, |link| link.lossy = until),
            Fault::LateMessages => {
                let lateness = self.draw_time(MAX_LATENESS);
                self.break_links(server, other, |link| link.late = (until, lateness));
            }
            Fault::Rejection => self.raise_firewall(server, until),
            Fault::FrozenProcess => stalls.process = stalls.process.max(until),
            Fault::BusyRaft => stalls.raft = stalls.raft.max(until),
            Fault::StalledDisk => stalls.disk = stalls.disk.max(until),
            Fault::FailingDisk => self.break_disk(server),
            Fault::FullDisk => {
                self.servers[server].disk.fill(&mut self.random);
                self.plan(time, Event::FreeSpace(server));
            }
            Fault::FlippedBit => self.flip_bit(server, time),
            Fault::OldCopy => self.copy_directory(server, time),
            Fault::Convert => self.convert_directory(server, time),
            Fault::AddMember => self.add_member(),
            Fault::RemoveMember => self.remove_member(server),
            Fault::Handover => self.hand_over(server, other),
        }
    }

    /// Ends the passing faults of network and disks, and starts the servers. Stalls end by
    /// themselves.
    pub(super) fn end_faults(&mut self) {
        self.phase = Phase::Recovery;
        self.network.repair();
        for server in 0..SERVERS {
            self.servers[server].disk.directory.heal();
            self.turn_on(server);
        }
    }

    /// Starts a server that is used and off.
    pub(super) fn turn_on(&mut self, number: usize) {
        let server = &mut self.servers[number];
        if server.is_on || server.is_kept_off || server.duty == Duty::Unused {
            return;
        }
        server.is_on = true;
        server.starts += 1;
        if let Some(id) = server.id {
            self.start_raft(number, id);
        }
        self.trace(format_args!("starts {:?}", self.servers[number]));
        if !self.scenario.is_short() {
            self.begin_membership(number);
        }
    }

    /// Cuts the power of a server for some time.
    pub(super) fn turn_off(&mut self, server: usize, time: Duration) {
        self.end_process(server, time);
        self.servers[server].disk.directory.lose_power();
    }

    /// Ends the process with any part of its pending writes, and plans the next start.
    fn end_process(&mut self, number: usize, time: Duration) {
        let server = &mut self.servers[number];
        if let Some(process) = server.process.take() {
            server.disk.stored = process.raft.status().stored;
            // The commits of its sessions are dropped below, and must not publish anything.
            process.machine.store.follow();
            process.simulation.crash(&server.disk.directory);
        }
        (server.is_on, server.stalls) = (false, Stalls::default());
        server.starts += 1;
        // No client learns the outcome of its request.
        std::mem::take(&mut self.sessions[number]);
        std::mem::take(&mut self.fresh_sessions[number]);
        std::mem::take(&mut self.yielding[number]);
        self.end_sessions(number);
        self.plan(time, Event::TurnOn(number));
    }

    pub(super) fn erase(&mut self, server: usize) {
        let server = &mut self.servers[server];
        (server.id, server.disk) = (None, Disk::new(&mut self.random));
    }

    /// Changes the link to the other server, or all links from the server, to it, or both.
    fn break_links(&mut self, server: usize, other: usize, change: impl Fn(&mut Link)) {
        let all = 0..SERVERS;
        let (outgoing, incoming) = match self.random.u8(..4) {
            0 => (other..other + 1, 0..0),
            1 => (all, 0..0),
            2 => (0..0, all),
            _ => (all.clone(), all),
        };
        self.trace(format_args!(
            "affects links to {outgoing:?}, from {incoming:?}"
        ));
        outgoing.for_each(|to| change(self.network.link(server, to)));
        incoming.for_each(|from| change(self.network.link(from, server)));
    }

    /// Rejects most of the other servers. The firewall may also drop what the server sends.
    fn raise_firewall(&mut self, server: usize, until: Duration) {
        let drops_output = self.random.u8(..4) > 0;
        for other in (0..SERVERS).filter(|other| *other != server) {
            if self.random.u8(..8) > 0 {
                self.reject(other, server, until);
            }
            if drops_output {
                self.network.link(server, other).cut = until;
            }
        }
    }

    /// Resets the connections of one server to another, and refuses new ones.
    pub(super) fn reject(&mut self, from: usize, to: usize, until: Duration) {
        self.network.link(from, to).refused = until;
        self.reset_link(from, to);
    }

    pub(super) fn kill(&mut self, server: usize, time: Duration) {
        for other in (0..SERVERS).filter(|other| *other != server) {
            if self.network.connects(server, other, self.now) {
                self.reset_link(other, server);
            }
        }
        self.end_process(server, time);
    }

    /// Ends the failure detector's connection from one server to another.
    fn reset_link(&mut self, from: usize, to: usize) {
        let id = self.servers[to].process.as_ref().map(|it| it.own.id);
        if let (Some(id), Some(_)) = (id, &self.servers[from].process) {
            let delay = self.draw_time(self.scenario.latency * 3);
            self.plan_step(delay, from, Step::LinkEnded(id));
        }
    }

    /// The disk fails a few calls. If transactions spill, it may lose a write in silence instead.
    fn break_disk(&mut self, server: usize) {
        self.history.has_failing_disk = true;

        let disk = &mut self.servers[server].disk;
        if self.scenario.spill_pages.is_some() && self.random.bool() {
            disk.spoil_temporary_file(&mut self.random);
        } else {
            disk.fail_some_calls(&mut self.random);
        }
    }

    fn lose_disk(&mut self, server: usize, time: Duration) {
        if self.survives_loss_of(server) {
            self.turn_off(server, time);
            self.discard_data(server);
        }
    }

    /// A node whose data the loader refuses, or whose page no peer has any more, moves the data
    /// aside, and joins again.
    fn flip_bit(&mut self, server: usize, time: Duration) {
        if self.survives_loss_of(server) {
            self.turn_off(server, time);
            if self.servers[server].disk.flip_bit(&mut self.random) || !self.repair_pages(server) {
                self.discard_data(server);
            }
        }
    }

    fn discard_data(&mut self, server: usize) {
        self.trace(format_args!("loses the disk of {:?}", self.servers[server]));
        self.history.counts.lost_disks += 1;
        self.lost_id = self.servers[server].id;
        let votes = self.servers[server].role_among(&self.history.members) == Some(Role::Voter);
        self.history.lost_voter = self.lost_id.filter(|_| votes);
        self.erase(server);
    }

    /// Takes the first copy or the second. The first has only committed entries, because the loader
    /// refuses a directory with two versions of an entry.
    fn copy_directory(&mut self, number: usize, time: Duration) {
        let server = &mut self.servers[number];
        let is_idle = server
            .process
            .as_ref()
            .is_some_and(|it| !it.simulation.is_writing());
        if server.disk.old_copy.is_some() {
            self.turn_off(number, time);
            self.servers[number].disk.merge_old_copy();
        } else if is_idle
            && !server.disk.is_faulty
            && server.status().stored == server.status().committed
        {
            server.disk.old_copy = Some(server.disk.directory.files());
        }
    }

    fn add_member(&mut self) {
        if let Some(unused) = self.servers.iter().position(|it| it.duty == Duty::Unused) {
            self.install(unused);
        }
    }

    pub(super) fn remove_member(&mut self, server: usize) {
        if self.survives_loss_of(server) && self.history.members.len() > 3 {
            self.servers[server].duty = Duty::Leaving;
        }
    }

    pub(super) fn hand_over(&mut self, server: usize, successor: usize) {
        if let Some(process) = &self.servers[server].process {
            let id = self.servers[successor].id.filter(|_| successor != server);
            let transfer = Change::Transfer(id.unwrap_or(0));
            process.raft.change(transfer, Box::new(drop));
            // A leader whose thread waits for the disk gives up without it.
            if self.servers[server].stalls.raft > self.now {
                process.raft.resign(|| process.machine.store.follow());
            }
            self.settle(server);
        }
    }

    /// Returns true if the cluster has three voters, and has got over the last loss of a member.
    pub(super) fn survives_loss_of(&self, server: usize) -> bool {
        let members = &self.history.members;
        let is_leaving = |it: &Server| it.duty == Duty::Leaving;
        let voters = members.iter().filter(|it| it.role == Role::Voter);
        voters.count() >= 3
            && self.holds_data(&self.servers[server])
            && members.iter().all(|it| Some(it.id) != self.lost_id)
            && !self.servers.iter().any(is_leaving)
    }

    /// A used server. A leader is drawn more often.
    fn draw_server(&mut self) -> usize {
        let used = (0..SERVERS).filter(|it| self.servers[*it].duty != Duty::Unused);
        let leaders = used
            .clone()
            .filter(|it| self.servers[*it].status().is_elected());
        let choices: Vec<usize> = used.chain(leaders).collect();
        pick(&mut self.random, &choices)
    }

    fn draw_duration(&mut self) -> Duration {
        let limit = pick(&mut self.random, &DURATIONS_MS);
        self.draw_time(Duration::from_millis(limit))
    }
}
