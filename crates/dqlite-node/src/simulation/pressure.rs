//! Runs in which all machines are slow together. A leader must emerge while that lasts.
//!
//! A run has slow disks, starved processes, or both. It then loses its leader, or gets the usual
//! [`faults`](super::faults). Afterwards, the election timeouts must shrink again.

use std::time::Duration;

use super::history::History;
use super::scenario::{SERVERS, Versions, pick};
use super::{Event, FAULTS_DURATION, Phase, World};

/// A starved process runs for this time between two stalls, as under a quota of CPU.
const RUNNING_TIME: Duration = Duration::from_millis(20);
/// The longest timeout halves four times, each after 30 s, and on a clock that may be slow.
const RELAXED_AFTER: Duration = Duration::from_mins(5);

/// What slows all servers. The default is no pressure.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Slowness {
    /// The time of a sync, give or take a fifth.
    sync: Duration,
    /// A starved process stands still for at most this time, again and again.
    stall: Duration,
}

pub(super) fn run(seed: u64, is_traced: bool) -> History {
    // Even seeds have no applications, whose leases would need longer times.
    let mut world = World::new(seed * 2, Versions::of_seed(seed), is_traced);
    world.scenario.members = world.scenario.members.max(3);
    world.scenario.permit_versions = world.scenario.versions;
    world.scenario.splits_messages = false;
    world.scenario.spill_pages = None;
    world.form_cluster();
    world.plan(Duration::ZERO, Event::FreshRead);

    world.begin_pressure();
    let time = world.draw_time(FAULTS_DURATION);
    world.run_for(time);
    if world.random.u8(..3) == 0 {
        world.begin_faults();
        world.run_for(FAULTS_DURATION);
        world.end_faults();
    } else {
        world.lose_leader();
    }

    world.history.expect_new_writes();
    world.run_until("no leader commits under pressure", |world| {
        world.history.has_new_writes()
    });

    world.trace(format_args!("the pressure ends"));
    world.slowness = Slowness::default();
    world.end_faults();
    world.history.expect_new_writes();
    world.run_until("the cluster has not recovered", World::is_complete);

    // An idle cluster takes most of the time of a run.
    world.phase = Phase::Quiet;
    if seed.is_multiple_of(8) {
        world.check_that_timeouts_shrink();
    }
    world.finish()
}

impl World {
    /// The time of a sync; `None` while the disks are as fast as usual.
    pub(super) fn draw_slow_sync(&mut self) -> Option<Duration> {
        let sync = self.slowness.sync;
        (!sync.is_zero()).then(|| sync.mul_f64(0.8 + 0.4 * self.random.f64()))
    }

    pub(super) fn starve(&mut self, server: usize) {
        if self.slowness.stall.is_zero() {
            return;
        }

        let stall = self.draw_time(self.slowness.stall);
        let stalls = &mut self.servers[server].stalls;
        stalls.process = stalls.process.max(self.now + stall);
        self.plan(stall + RUNNING_TIME, Event::Starve(server));
    }

    fn begin_pressure(&mut self) {
        let times_ms = [(200, 0), (400, 0), (700, 0), (0, 500), (0, 900), (300, 400)];
        let (sync_ms, stall_ms) = pick(&mut self.random, &times_ms);
        self.slowness = Slowness {
            sync: Duration::from_millis(sync_ms),
            stall: Duration::from_millis(stall_ms),
        };

        self.trace(format_args!("{:?}", self.slowness));
        for server in 0..SERVERS {
            self.starve(server);
        }
    }

    /// The leader stays away until the pressure has ended.
    fn lose_leader(&mut self) {
        let is_leader = |world: &Self, server: usize| world.servers[server].status().is_elected();
        let Some(leader) = (0..SERVERS).find(|server| is_leader(self, *server)) else {
            return;
        };
        // Roles may be changing, because starved members miss their probes.
        if !self.survives_loss_of(leader) {
            return;
        }

        self.trace(format_args!("loses the leader, server {leader}"));
        self.history.counts.faults += 1;
        let for_ever = Duration::from_hours(1);
        if self.random.bool() {
            self.kill(leader, for_ever);
        } else {
            self.turn_off(leader, for_ever);
        }
    }

    fn check_that_timeouts_shrink(&mut self) {
        let (configured, deadline) = (self.times().election, self.now + RELAXED_AFTER);
        let is_patient = |world: &Self| {
            let mut servers = world.servers.iter();
            servers.any(|it| it.status().election_timeout > configured)
        };

        while is_patient(self) {
            assert!(self.now < deadline, "an election timeout stays long");
            self.run_for(Duration::from_secs(1));
        }
    }
}
