//! The ways in which a leader ends.

use std::time::Duration;

use super::FOR_EVER;
use crate::simulation::scenario::pick;
use crate::simulation::{Event, World};

/// Each mishap lasts at most one of these times. An election begins after 1.5 s.
const DURATIONS_MS: [u64; 3] = [300, 2500, 5000];
/// A late mishap follows one in 7 commits, within this time.
const LATE_ODDS: u8 = 7;
const MAX_LATENESS: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug)]
enum Mishap {
    Kill,
    PowerLoss,
    /// All members start again, from their snapshots.
    Blackout,
    Freeze,
    /// Only clients reach the leader.
    Partition,
    /// The same while raft's thread stands still, so the leader never learns of its successor.
    UnnoticedPartition,
    /// A follower misses entries, and may need a snapshot.
    AbsentFollower,
    Handover,
    /// A new cluster gets the rows of a backup.
    Restore,
}

const MISHAPS: [Mishap; 13] = [
    Mishap::Kill,
    Mishap::Kill,
    Mishap::PowerLoss,
    Mishap::Blackout,
    Mishap::Blackout,
    Mishap::Freeze,
    Mishap::Partition,
    Mishap::UnnoticedPartition,
    Mishap::AbsentFollower,
    Mishap::Handover,
    Mishap::Handover,
    Mishap::Handover,
    Mishap::Restore,
];

impl World {
    /// Lets a mishap follow one of `odds` requests, within about the time of a commit.
    pub(super) fn plan_mishap(&mut self, server: usize, odds: u8) {
        if self.random.u8(..odds) == 0 {
            let delay = self.draw_time((self.scenario.write_time + self.scenario.latency) * 2);
            self.plan(delay, Event::Mishap(server));
        }
    }

    /// Returns true if the reply to a commit gets lost, and a mishap follows much later. Further
    /// entries and a snapshot may cover the commit by then.
    pub(super) fn plan_late_mishap(&mut self, server: usize) -> bool {
        let loses_reply = self.failovers.mishaps_left > 0 && self.random.u8(..LATE_ODDS) == 0;
        if loses_reply {
            let delay = self.draw_time(MAX_LATENESS);
            self.plan(delay, Event::Mishap(server));
        }
        loses_reply
    }

    pub(in crate::simulation) fn inject_mishap(&mut self, server: usize) {
        if self.failovers.mishaps_left == 0 || self.failovers.backup.is_some() {
            return;
        }
        self.failovers.mishaps_left -= 1;

        let mishap = pick(&mut self.random, &MISHAPS);
        let limit = Duration::from_millis(pick(&mut self.random, &DURATIONS_MS));
        let time = self.draw_time(limit);
        self.trace(format_args!("{mishap:?}: server {server}, {time:?}"));

        let (until, members) = (self.now + time, self.scenario.members);
        let stalls = &mut self.servers[server].stalls;
        match mishap {
            Mishap::Kill => self.kill_with_links(server, time),
            Mishap::PowerLoss => self.turn_off(server, time),
            Mishap::Blackout => (0..members).for_each(|server| self.turn_off(server, time / 4)),
            Mishap::Freeze => stalls.process = stalls.process.max(until),
            Mishap::Partition => self.isolate(server, until),
            Mishap::UnnoticedPartition => {
                let until = until + limit;
                stalls.raft = stalls.raft.max(until);
                self.isolate(server, until);
            }
            Mishap::AbsentFollower => self.isolate((server + 1) % members, until),
            Mishap::Handover => self.begin_handover(server),
            Mishap::Restore => self.back_up_and_stop(),
        }
    }

    fn kill_with_links(&mut self, server: usize, time: Duration) {
        self.reset_links(server);
        self.kill(server, time);
    }

    fn isolate(&mut self, server: usize, until: Duration) {
        for other in (0..self.scenario.members).filter(|other| *other != server) {
            self.network.link(server, other).cut = until;
            self.network.link(other, server).cut = until;
        }
    }

    /// The backup must have each row that a client knows, because an older one may lose rows.
    fn back_up_and_stop(&mut self) {
        let positions = self.servers.iter().map(|it| it.status().applied);
        if positions.max() < Some(self.history.position) {
            return;
        }

        self.count("restore");
        self.failovers.backup = Some(self.newest_rows());
        (0..self.scenario.members).for_each(|server| self.kill_with_links(server, FOR_EVER));
    }
}
