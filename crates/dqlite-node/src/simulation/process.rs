//! The parts of a running node, and the host that gives its raft the simulated time.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fmt, io};

use dqlite_raft::{
    Config, DiskFitness, Done, Error, Host, Peer, Raft, Role, Simulation, Snapshot, SnapshotTicket,
    Stream, Topology, WholeEntries,
};
use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};

use super::disk::Disk;
use super::padding::PaddedMachine;
use super::pages::check_roots;
use super::receipts::ProcessReceipts;
use super::scenario::{Scenario, Versions, pick};
use crate::failure_detector::detector::Detector;
use crate::failure_detector::evidence::VoterEvidence;
use crate::replica::clock::RaftClock;
use crate::replica::machine::Machine;
use crate::replica::outcomes::Outcomes;
use crate::replica::raft_config;
use crate::resources::disk_health::assessment::{Evidence, Problem};

/// What the threads of one process that look after its storage remember.
#[derive(Default)]
pub(super) struct Upkeep {
    pub(super) evidence: Evidence,
    pub(super) problem: Option<Problem>,
    pub(super) has_checked_pages: bool,
    pub(super) next_repair: Duration,
    pub(super) next_handover: Duration,
    /// The position of the last entry that the leader has rewritten for this node.
    pub(super) rewritten_position: u64,
}

pub(super) struct Process {
    pub(super) own: Peer,
    pub(super) raft: Raft,
    pub(super) simulation: Simulation,
    pub(super) machine: Arc<Machine>,
    pub(super) host: Arc<SimulatedHost>,
    padded: Arc<PaddedMachine>,
    /// True if it has a log, or has accepted a stream that brings one.
    pub(super) has_stream: bool,
    pub(super) detector: Detector,
    /// The number of the detector's next look.
    pub(super) looks: u64,
    /// When its next tick would come without a stall.
    pub(super) tick_due: Duration,
    /// When raft is woken next, apart from its ticks.
    pub(super) wake_due: Duration,
    /// The number of raft's syncs whose time has been planned.
    pub(super) timed_syncs: u64,
    /// True while the end of a write is planned.
    pub(super) is_writing: bool,
    /// The last entry whose pages were compared with those of the other replicas.
    pub(super) compared: u64,
    /// The states that a slow reader holds.
    pub(super) long_read: dqlite_store::Snapshot,
    pub(super) upkeep: Upkeep,
    /// The ticket that it has fetched last.
    pub(super) ticket: Option<SnapshotTicket>,
}

pub(super) struct SimulatedHost {
    origin: Instant,
    state: Mutex<HostState>,
    machine: Arc<Machine>,
}

pub(super) struct HostState {
    now: Duration,
    pub(super) clock: RaftClock,
    /// When raft's thread last ran.
    pub(super) read_at: Duration,
    pub(super) topology: Topology,
    heard: BTreeMap<u64, Duration>,
    pub(super) excused: BTreeMap<u64, Duration>,
    pub(super) fetches: Vec<Fetch>,
    pub(super) fitness: DiskFitness,
    /// Why raft has just stopped.
    pub(super) failure: Option<Error>,
    /// How often raft has just asked for entries with whole pages.
    pub(super) substitutions: u64,
}

impl HostState {
    fn new(now: Duration) -> Self {
        Self {
            now,
            clock: RaftClock::new(),
            read_at: now,
            topology: Topology::default(),
            heard: BTreeMap::new(),
            excused: BTreeMap::new(),
            fetches: Vec::new(),
            fitness: DiskFitness::Sound,
            failure: None,
            substitutions: 0,
        }
    }
}

/// A snapshot that the node wants from its leader.
pub(super) struct Fetch {
    pub(super) leader: Peer,
    pub(super) ticket: SnapshotTicket,
    pub(super) done: Done<io::Result<Arc<dyn Snapshot>>>,
}

impl Process {
    /// `origin` and `now` are those of the server's clock.
    pub(super) fn start(
        scenario: &Scenario,
        own: Peer,
        disk: &Disk,
        (origin, now): (Instant, Duration),
        mut random: Rng,
    ) -> Self {
        let (raft, config) = (Raft::default(), &scenario.config);
        let sizes = scenario.sizes(pick(&mut random, scenario.thresholds));
        let directory = Arc::new(disk.directory.clone());
        let machine = Arc::new(Machine::new(sizes, raft.clone(), Arc::default(), directory));
        machine
            .host
            .members
            .ask_with(own.id, Box::new(|_, _| Ok(true)));
        check_roots(disk);
        let wants_differences = match scenario.versions {
            Versions::Older => false,
            Versions::Current => true,
            Versions::Mixed => random.u8(..3) > 0,
        };
        if scenario.versions != Versions::Older {
            disk.check_mark(&own);
        }

        let host = Arc::new(SimulatedHost {
            origin,
            state: Mutex::new(HostState::new(now)),
            machine: Arc::clone(&machine),
        });
        let config = Config {
            segment_bytes: scenario.segment_bytes,
            message_bytes: if scenario.splits_messages {
                1
            } else {
                dqlite_raft::PART_BYTES
            },
            ..raft_config(config, sizes, own.clone(), config.data_dir.clone())
        };
        let padded = Arc::new(PaddedMachine::new(&machine, scenario, random.fork()));
        let directory = disk.directory.clone();
        let simulation = raft
            .simulate(config, padded.clone(), host.clone(), directory, random)
            .expect("a node starts on its own disk");
        machine.choose_differences(wants_differences);
        assert!(
            raft.status().stored >= disk.stored,
            "a start has lost stored entries"
        );
        Self {
            has_stream: raft.status().stored > 0,
            own,
            raft,
            simulation,
            machine,
            host,
            padded,
            detector: Detector::default(),
            looks: 0,
            tick_due: Duration::MAX,
            wake_due: Duration::ZERO,
            timed_syncs: 0,
            is_writing: false,
            compared: 0,
            long_read: dqlite_store::Snapshot::default(),
            upkeep: Upkeep::default(),
            ticket: None,
        }
    }

    pub(super) fn receipts(&self) -> &ProcessReceipts {
        (self.padded.receipts.as_ref()).expect("only a short run asks")
    }

    pub(super) fn outcomes(&self) -> &Outcomes {
        self.receipts().outcomes(&self.machine)
    }
}

impl SimulatedHost {
    pub(super) fn set_time(&self, now: Duration) {
        self.state().now = now;
    }

    pub(super) fn state(&self) -> MutexGuard<'_, HostState> {
        self.state.lock()
    }
}

impl HostState {
    pub(super) fn leader(&self) -> Option<u64> {
        self.topology.leader.as_ref().map(|leader| leader.id)
    }

    /// The signs of the other voters; none unless this node votes.
    pub(super) fn evidence(&self, own: u64) -> Vec<VoterEvidence> {
        let voters = self
            .topology
            .members
            .iter()
            .filter(|it| it.role == Role::Voter);
        let votes = voters.clone().any(|voter| voter.id == own);
        let others = voters.filter(|voter| votes && voter.id != own);
        let evidence = others.map(|voter| VoterEvidence {
            id: voter.id,
            message: self.heard.get(&voter.id).copied(),
            excused: self.excused.get(&voter.id).copied(),
        });
        evidence.collect()
    }
}

impl Host for SimulatedHost {
    fn now(&self) -> Duration {
        let state = &mut *self.state();
        state.read_at = state.now;
        state.clock.read(state.now)
    }

    fn boot_time(&self) -> Duration {
        self.state().now
    }

    fn instant(&self) -> Instant {
        self.origin + self.state().now
    }

    fn connect(&self, _: &Peer, _: Done<io::Result<Box<dyn Stream>>>) {
        unreachable!("a simulation has no streams");
    }

    fn fetch(
        &self,
        leader: &Peer,
        ticket: SnapshotTicket,
        done: Done<io::Result<Arc<dyn Snapshot>>>,
    ) {
        self.state().fetches.push(Fetch {
            leader: leader.clone(),
            ticket,
            done,
        });
    }

    fn expand(
        &self,
        applied: u64,
        indexes: RangeInclusive<u64>,
        done: Done<io::Result<WholeEntries>>,
    ) {
        self.state().substitutions += 1;
        done(self.machine.plan_expansion(applied, indexes)());
    }

    fn has_room(&self, _: u64) -> bool {
        true
    }

    fn disk(&self) -> DiskFitness {
        self.state().fitness
    }

    fn topology_changed(&self, topology: &Topology) {
        self.state().topology = topology.clone();
    }

    fn heard_from(&self, id: u64) {
        let state = &mut *self.state();
        state.heard.insert(id, state.now);
    }

    fn sending_large_message(&self, _: u64, _: bool) {}

    fn cannot_catch_up(&self, member: &Peer, _: u64) {
        panic!("{member:?} knows tickets, and gets none");
    }

    fn failed(&self, reason: Error) {
        self.state().failure = Some(reason);
    }
}

impl fmt::Debug for Fetch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of {}", self.ticket, self.leader.id)
    }
}
