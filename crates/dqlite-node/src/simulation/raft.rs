//! Runs the raft and the failure detector of each server.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use dqlite_raft::{Packet, Peer, State, StateMachine as _};

use super::process::{Fetch, Process};
use super::{Step, World};
use crate::failure_detector::detector::Detector;
use crate::failure_detector::evidence::Observation;
use crate::replica::clock::{BUSY_INTERVALS, RaftTimes};
use crate::replica::store_snapshot::store_offer;

/// The longest time that the bytes of a snapshot need.
const FETCH_TIME: Duration = Duration::from_millis(300);

impl World {
    /// Starts raft on the disk of a server.
    pub(super) fn start_raft(&mut self, number: usize, id: u64) {
        // No stream reaches the new process, even if its sender was silent since the old one ended.
        for other in self.servers.iter().flat_map(|it| &it.process) {
            other.simulation.end_stream(id);
        }

        let server = &mut self.servers[number];
        let address = server.address.clone();
        server.disk.directory.heal();
        server.disk.is_faulty = false;
        server.process = Some(Process::start(
            &self.scenario,
            Peer { id, address },
            &server.disk,
            (server.origin(), server.clock(self.now)),
            self.random.fork(),
        ));
        let first_tick = self.draw_time(self.times().heartbeat);
        self.plan_step(first_tick, number, Step::Tick);
        self.plan_step(first_tick / 2, number, Step::Look(0));
        if self.storage.is_some() {
            self.plan_step(first_tick / 3, number, Step::Upkeep);
        }
        self.settle(number);
    }

    pub(super) fn tick(&mut self, server: usize) {
        // A thread that computes, as in `Fault::BusyRaft`, does not count as late.
        let stalled_until = self.servers[server].stalls.delayed_until().min(self.now);
        let process = self.servers[server].running();
        let lateness = stalled_until.saturating_sub(process.tick_due);
        process.simulation.note_lateness(lateness);
        process.simulation.tick();

        if self.storage.is_none() && !self.scenario.is_short() {
            self.maintain_pages(server);
        }
        let interval = self.servers[server].true_time(self.times().heartbeat);
        self.servers[server].running().tick_due = self.now + interval;
        self.plan_step(interval, server, Step::Tick);
    }

    pub(super) fn receive(&mut self, server: usize, message: Packet) {
        if self.accepts_stream(server, &message.sender) {
            self.servers[server].running().simulation.receive(message);
        }
    }

    pub(super) fn finish_write(&mut self, server: usize) {
        let process = self.servers[server].running();
        process.is_writing = false;
        process.simulation.finish_write();
        process.timed_syncs = process.raft.disk_writes().syncs;
    }

    pub(super) fn finish_fetch(&mut self, server: usize, fetch: Fetch) {
        let process = self.servers[server].running();
        let id = process.own.id;
        process.ticket = Some(fetch.ticket);
        let leader = self.reach(server, &fetch.leader.address);
        let leader = leader.and_then(|leader| self.servers[leader].process.as_ref());
        let offered = leader.and_then(|leader| leader.raft.offered(id, fetch.ticket));
        let (Some(leader), Some(offered)) = (leader, offered) else {
            return (fetch.done)(Err(io::ErrorKind::TimedOut.into()));
        };
        let leader = Arc::clone(&leader.machine.host);
        self.history.counts.snapshots += 1;
        let machine = &self.servers[server].running().machine;
        let ask_member = |request| Vec::from_iter(machine.store.snapshot().read_blocks(&request));
        let fetched = if machine.fetches_pages(fetch.ticket) {
            self.history.counts.paged_snapshots += 1;
            // The connection can break at any request.
            let mut requests = self.random.u8(..24);
            store_offer(&*offered, ask_member).and_then(|(snapshot, root)| {
                machine.catch_up(fetch.ticket, &root, &mut |request: &_| {
                    requests = requests.checked_sub(1).ok_or(io::ErrorKind::TimedOut)?;
                    leader.damage.read_offered_blocks(&snapshot, request)
                })
            })
        } else {
            let bytes = offered.to_bytes();
            let may_fail = !self.history.damaged.is_empty();
            assert!(bytes.is_ok() || may_fail, "the leader has lost a page");
            bytes.and_then(|bytes| machine.read_snapshot(&mut &bytes[..]))
        };

        if let Err(reason) = &fetched {
            self.trace(format_args!("server {server} cannot fetch: {reason}"));
        }
        (fetch.done)(fetched);
    }

    /// Lets raft act on what has happened, plans what it has asked for, and checks the results.
    pub(super) fn settle(&mut self, server: usize) {
        if self.servers[server].stalls.raft_until() > self.now {
            return;
        }
        self.servers[server].set_time(self.now);
        self.sessions[server].continue_commits();
        let Some(mut process) = self.servers[server].process.take() else {
            return;
        };
        self.wait_for_votes(server, &mut process);
        process
            .simulation
            .settle(|message| self.send(server, message));
        self.wait_for_votes(server, &mut process);
        if process.simulation.is_writing() && !process.is_writing {
            process.is_writing = true;
            let slow_sync = self.draw_slow_sync();
            let time = slow_sync.unwrap_or_else(|| self.draw_time(self.scenario.write_time));
            self.plan_step(time, server, Step::FinishWrite);
        }
        self.plan_wake(server, &mut process);
        let fetches = std::mem::take(&mut process.host.state().fetches);
        for fetch in fetches {
            let time = self.draw_time(FETCH_TIME);
            self.plan_step(time, server, Step::FinishFetch(fetch));
        }
        self.history.counts.substitutions +=
            std::mem::take(&mut process.host.state().substitutions);
        if let Some(reason) = process.host.state().failure.take() {
            assert!(
                self.servers[server].disk.is_faulty,
                "raft has stopped: {reason}"
            );
            let time = self.draw_time(self.times().election);
            self.plan_step(time, server, Step::Watchdog);
        }
        if !self.scenario.is_short() {
            self.history.check_replica(&mut process);
        }
        self.servers[server].process = Some(process);
        self.check_leases(server);
        self.check_permits(server);
        self.answer_clients(server);
        self.answer_fresh_reads(server);
        self.run_sessions(server);
    }

    /// Plans the timer for which a real event loop would end its sleep.
    fn plan_wake(&mut self, server: usize, process: &mut Process) {
        let Some(time) = process.simulation.wake_time() else {
            return;
        };
        let own = &self.servers[server];
        let pause = own.true_time(time.saturating_duration_since(own.instant(self.now)));

        // A step that is planned for the same time or earlier plans the next one.
        let is_planned = process.wake_due > self.now;
        if !is_planned || self.now + pause + Duration::from_millis(1) < process.wake_due {
            process.wake_due = self.now + pause;
            self.plan_step(pause, server, Step::Wake);
        }
    }

    /// Raft's thread itself syncs terms and votes. A step takes no time here, so the thread stands
    /// still afterwards, and its messages leave only then.
    fn wait_for_votes(&mut self, server: usize, process: &mut Process) {
        let syncs = process.raft.disk_writes().syncs;
        for _ in std::mem::replace(&mut process.timed_syncs, syncs)..syncs {
            if let Some(time) = self.draw_slow_sync() {
                let stalls = &mut self.servers[server].stalls;
                stalls.vote = stalls.vote.max(self.now) + time;
            }
        }
    }

    /// No former leader may have a lease when its successor takes writes.
    fn check_leases(&self, server: usize) {
        let status = self.servers[server].status();
        if status.state != State::Leader || !self.scenario.has_good_clocks() {
            return;
        }
        for other in &self.servers {
            let former = other.status();
            let has_lease = former.term < status.term && former.has_lease(other.clock(self.now));
            assert!(!has_lease, "a replaced leader has a lease: {other:?}");
        }
    }

    /// Returns false if no stream can be opened. A stream checks its recipient.
    fn send(&mut self, from: usize, message: Packet) -> bool {
        if let Some(vote) = message.vote() {
            self.servers[from].disk.check_vote(vote);
        }

        let Peer { id, address } = &message.recipient;
        let to = self.server_at(address);
        let recipient = self.servers[to].process.as_ref();
        if recipient.is_none_or(|process| process.own.id != *id)
            || self.network.refuses(from, to, self.now)
        {
            return false;
        }
        let sent = self.now.max(self.servers[from].stalls.vote);
        if let Some(delay) = self.network.delay((from, to), sent, &mut self.random) {
            let delay = delay + sent.saturating_sub(self.now);
            self.plan_step(delay, to, Step::Receive(message));
        }
        true
    }

    pub(super) fn look(&mut self, server: usize, number: u64) {
        if number != self.servers[server].running().looks {
            return;
        }
        let decision = self.with_detector(server, Detector::look);
        let now = self.servers[server].clock(self.now);
        let is_busy = self.busy_since(server).is_some();
        let process = self.servers[server].running();
        decision.apply(&mut process.host.state().clock);
        process.looks += 1;
        for id in decision.ask {
            self.ask_voter(server, id, is_busy);
        }
        let pause = self.servers[server].true_time(decision.next.saturating_sub(now));
        self.plan_step(pause, server, Step::Look(number + 1));
    }

    /// Asks a voter whether it is alive and busy.
    fn ask_voter(&mut self, server: usize, id: u64, is_busy: bool) {
        let voter = self.servers.iter().find(|it| it.id == Some(id));
        let Some(voter) = voter.and_then(|voter| self.reach(server, &voter.address)) else {
            return;
        };
        if is_busy || self.busy_since(voter).is_some() {
            let asked = self.servers[server].clock(self.now);
            let time = self.draw_time(self.scenario.latency * 2);
            self.plan_step(time, server, Step::Excuse(id, asked));
        }
    }

    pub(super) fn excuse(&mut self, server: usize, id: u64, until: Duration) {
        let host = &self.servers[server].running().host;
        host.state().excused.insert(id, until);
    }

    pub(super) fn link_ended(&mut self, server: usize, id: u64) {
        // The port of a process that was started again is open.
        let running = self
            .servers
            .iter()
            .position(|it| it.id == Some(id) && it.is_on);
        let is_closed = running.is_none_or(|to| self.network.refuses(server, to, self.now));
        let process = self.servers[server].running();
        let looks = process.looks;
        if is_closed && process.host.state().leader() == Some(id) {
            self.with_detector(server, |detector, seen| detector.leader_ended(id, seen));
            self.look(server, looks);
        }
    }

    fn with_detector<T>(
        &mut self,
        server: usize,
        call: impl FnOnce(&mut Detector, &Observation<'_>) -> T,
    ) -> T {
        let (times, busy_since) = (self.times(), self.busy_since(server));
        let now = self.servers[server].clock(self.now);
        let process = self.servers[server].running();
        let (state, status) = (process.host.state(), process.raft.status());
        let observed = Observation {
            now,
            times: times.under_pressure(&status),
            own: process.own.id,
            term: status.term,
            leader: state.leader(),
            busy_since,
            voters: &state.evidence(process.own.id),
        };
        call(&mut process.detector, &observed)
    }

    /// Since when raft's thread has been busy with one thing, on the clock of its server.
    fn busy_since(&self, server: usize) -> Option<Duration> {
        let server = &self.servers[server];
        let read_at = server.process.as_ref()?.host.state().read_at;
        let is_long = server.clock(self.now) > read_at + self.times().heartbeat * BUSY_INTERVALS;
        (server.stalls.raft.max(server.stalls.vote) > self.now && is_long).then_some(read_at)
    }

    /// The server at this address, if it answers requests of the server `from`.
    pub(super) fn reach(&self, from: usize, address: &str) -> Option<usize> {
        let to = self.server_at(address);
        let answers = self.servers[to].is_on && self.servers[to].stalls.process <= self.now;
        (answers && self.network.connects(from, to, self.now)).then_some(to)
    }

    fn server_at(&self, address: &str) -> usize {
        let found = self.servers.iter().position(|it| it.address == address);
        found.expect("raft knows only the addresses of servers")
    }

    pub(super) fn times(&self) -> RaftTimes {
        RaftTimes::new(self.scenario.config.network_latency_ms)
    }
}
