//! Short runs in which all followers hold read permits, and faults aim at the holders.
//!
//! A run has three or five voters, stand-bys, and clocks that drift as far as they may. It also has
//! the usual [`faults`](super::faults). Each eighth run has large transactions, and each fourth has
//! processes that know no permits.

use std::time::Duration;

use dqlite_raft::{Change, Role};

use super::history::History;
use super::scenario::{Load, SERVERS, TOLERATED_DRIFT, Versions, pick};
use super::{Event, Phase, World};

const FAULTS_DURATION: Duration = Duration::from_millis(1500);
const MAX_AMBUSH_PAUSE: Duration = Duration::from_millis(700);
/// An ambush lasts at most this time, which is longer than a grant.
const MAX_AMBUSH_TIME: Duration = Duration::from_millis(300);

/// What happens to a holder.
#[derive(Clone, Copy, Debug)]
enum Ambush {
    CutOff,
    /// The leader's messages are late, so grants arrive after their time.
    LateGrants,
    /// Raft's thread stands still, and the readers go on.
    BusyRaft,
    /// Several entries are in doubt at once.
    SlowDisk,
    Restart,
}

/// What happens to the leader at the same time.
#[derive(Clone, Copy, Debug)]
enum Sequel {
    Nothing,
    Handover,
    Kill,
    /// The leader begins to make the holder a spare, and then dies or hands over.
    Demotion,
}

pub(super) fn run(seed: u64, is_traced: bool) -> History {
    // Multiples of 8 have neither applications nor large transactions.
    let mut world = World::new(seed * 8, Versions::of_seed(seed), is_traced);
    world.aim_at_permits(seed);
    world.form_cluster();

    // In some runs, the readers begin only among the faults, as during a handover without grants.
    let first_read = if seed.is_multiple_of(5) {
        world.draw_time(FAULTS_DURATION)
    } else {
        Duration::ZERO
    };
    world.plan(first_read, Event::FreshRead);
    world.run_for(Duration::from_millis(100));
    world.begin_faults();
    world.plan(Duration::ZERO, Event::Ambush);
    world.run_for(FAULTS_DURATION);
    world.end_faults();

    world.history.expect_new_writes();
    world.run_until("the cluster has not recovered", World::is_complete);
    world.run_until(
        "a member confirms no read",
        World::has_fresh_reads_everywhere,
    );

    world.phase = Phase::Quiet;
    world.finish()
}

impl World {
    /// No entry may be committed that the holder of a permit does not have in doubt.
    ///
    /// This is stricter than the checks of the reads, which may miss a short violation.
    pub(super) fn check_permits(&mut self, server: usize) {
        let committed = self.servers[server].status().committed;
        self.history.committed = self.history.committed.max(committed);
        if !self.scenario.has_good_clocks() {
            return;
        }

        for holder in &self.servers {
            if let Some(permit) = holder.status().permit_at(holder.clock(self.now)) {
                assert!(
                    permit.received >= self.history.committed,
                    "entry {} is committed beside the {permit:?} of {holder:?}",
                    self.history.committed
                );
            }
        }
    }

    pub(super) fn ambush_holder(&mut self) {
        if self.phase != Phase::Faults {
            return;
        }
        let pause = self.draw_time(MAX_AMBUSH_PAUSE);
        self.plan(pause, Event::Ambush);

        let has_permit = |server: &usize| {
            let server = &self.servers[*server];
            server.status().permit_at(server.clock(self.now)).is_some()
        };
        let holders: Vec<usize> = (0..SERVERS).filter(has_permit).collect();
        let leader = (0..SERVERS).find(|it| self.servers[*it].status().is_elected());
        let (Some(leader), false) = (leader, holders.is_empty()) else {
            return;
        };

        let holder = pick(&mut self.random, &holders);
        self.history.counts.faults += 1;
        self.strike_holder(holder, leader);
        self.strike_leader(holder, leader);
    }

    fn aim_at_permits(&mut self, seed: u64) {
        let (scenario, random) = (&mut self.scenario, &mut self.random);
        scenario.load = Load::ForPermits;
        scenario.permit_versions = match seed % 4 {
            3 => Versions::Mixed,
            _ => Versions::Current,
        };
        scenario.spill_pages = (seed % 8 == 5).then_some(1);
        scenario.splits_messages = false;

        (scenario.members, scenario.config.voters) =
            pick(random, &[(3, 3), (3, 3), (4, 3), (5, 3), (5, 5)]);
        scenario.latency = Duration::from_micros(pick(random, &[200, 2000, 8000]));
        scenario.write_time = Duration::from_micros(pick(random, &[300, 3000, 15_000]));
        scenario.fault_interval = Duration::from_millis(pick(random, &[400, 2000]));

        // Two clocks at opposite ends of the tolerance leave a permit the least margin.
        scenario.drift = TOLERATED_DRIFT;
        for server in &mut self.servers {
            server.clock_rate = 1.0 + TOLERATED_DRIFT * pick(random, &[-1.0, 0.0, 1.0]);
        }
    }

    fn strike_holder(&mut self, holder: usize, leader: usize) {
        let ambushes = [
            Ambush::CutOff,
            Ambush::CutOff,
            Ambush::LateGrants,
            Ambush::BusyRaft,
            Ambush::SlowDisk,
            Ambush::Restart,
        ];
        let ambush = pick(&mut self.random, &ambushes);
        let time = self.draw_time(MAX_AMBUSH_TIME);
        self.trace(format_args!("{ambush:?}: server {holder}, {time:?}"));

        let until = self.now + time;
        let stalls = &mut self.servers[holder].stalls;
        match ambush {
            Ambush::CutOff => {
                for other in 0..SERVERS {
                    self.network.link(holder, other).cut = until;
                    self.network.link(other, holder).cut = until;
                }
            }
            Ambush::LateGrants => self.network.link(leader, holder).late = (until, time / 2),
            Ambush::BusyRaft => stalls.raft = stalls.raft.max(until),
            Ambush::SlowDisk => stalls.disk = stalls.disk.max(until),
            Ambush::Restart => self.kill(holder, time / 8),
        }
    }

    fn strike_leader(&mut self, holder: usize, leader: usize) {
        let sequels = [
            Sequel::Nothing,
            Sequel::Nothing,
            Sequel::Handover,
            Sequel::Kill,
            Sequel::Demotion,
        ];
        let sequel = pick(&mut self.random, &sequels);
        let successor = pick(&mut self.random, &[0, 1, 2, 3, 4]);
        self.trace(format_args!("{sequel:?}: server {leader}"));

        match sequel {
            Sequel::Nothing => {}
            Sequel::Handover => self.hand_over(leader, successor),
            Sequel::Kill => self.kill(leader, MAX_AMBUSH_TIME),
            Sequel::Demotion => self.demote(holder, leader),
        }
    }

    /// A leader that survives hands over as soon as the change is committed.
    fn demote(&mut self, holder: usize, leader: usize) {
        let Some(id) = self.servers[holder].id else {
            return;
        };
        let raft = self.servers[leader].running().raft.clone();

        // The roles of the cluster never leave it fewer than three voters.
        let members = raft.topology().members;
        let other_voters = members
            .iter()
            .filter(|it| it.role == Role::Voter && it.id != id);
        if other_voters.count() < 3 {
            return;
        }

        let next = raft.clone();
        let hand_over = move |_| next.change(Change::Transfer(0), Box::new(drop));
        raft.change(Change::Assign(id, Role::Spare), Box::new(hand_over));
        self.settle(leader);

        if self.random.bool() {
            self.kill(leader, MAX_AMBUSH_TIME);
        }
    }
}
