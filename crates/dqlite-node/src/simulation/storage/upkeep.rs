//! Does the work of the threads that look after the disk and the files, with their decisions.

use std::io;
use std::time::{Duration, Instant};

use dqlite_log::{Directory as _, SimulatedDirectory};
use dqlite_proto::Role;
use dqlite_raft::{Change, DiskFitness};
use dqlite_store::{BlockRequest, CheckPosition, TargetDatabase};

use super::SEGMENT_BYTES;
use crate::replica::repairs::Members;
use crate::resources::disk_health::INTERVAL;
use crate::resources::disk_health::assessment::{Problem, Test, TestResult};
use crate::resources::disk_health::succession::{Report, successor};
use crate::simulation::clients::NoInterrupt;
use crate::simulation::process::{Process, Upkeep};
use crate::simulation::{Step, World};

/// The assessment of a disk compares its free space with real segments.
const SCALE: u64 = dqlite_log::SEGMENT_BYTES / SEGMENT_BYTES;
/// The pause after a round of repairs that has rewritten pages, or has failed.
const REPAIR_PAUSE: Duration = Duration::from_millis(300);
const HANDOVER_PAUSE: Duration = Duration::from_secs(1);

/// The other members during one round of repairs.
struct Peers<'a> {
    world: &'a World,
    server: usize,
    /// The leader that has rewritten pages in this round, and the position of its entry.
    rewritten: Option<(usize, u64)>,
}

impl Upkeep {
    /// Lets the daily check of all pages come now.
    pub(super) const fn request_check(&mut self) {
        self.has_checked_pages = false;
    }

    pub(super) fn has_problem(&self, is_such: fn(&Problem) -> bool) -> bool {
        self.problem.as_ref().is_some_and(is_such)
    }
}

impl World {
    pub(in crate::simulation) fn keep_up(&mut self, server: usize) {
        self.plan_step(INTERVAL, server, Step::Upkeep);
        self.assess_disk(server);
        self.leave_bad_disk(server);

        // The files have a thread of their own, with a longer interval.
        if self.random.u8(..3) == 0 {
            self.servers[server].running().machine.host.space.maintain();
            self.repair(server);
            self.sweep(server);
        }
    }

    /// Returns true if a session refuses each statement that writes.
    pub(in crate::simulation) fn refuses_writes(&mut self, server: usize) -> bool {
        let process = self.servers[server].running();
        let is_blocked = !process.raft.disk_writes().blocking_voters.is_empty();
        self.storage.is_some()
            && (is_blocked || process.upkeep.has_problem(Problem::refuses_writes))
    }

    fn assess_disk(&mut self, server: usize) {
        let server = &mut self.servers[server];
        let (now, directory) = (server.instant(self.now), server.disk.directory.clone());
        let process = server.running();
        process.machine.host.space.measure();

        let evidence = &mut process.upkeep.evidence;
        evidence.writes = process.raft.disk_writes();
        evidence.free_bytes = directory.free_bytes().map(|bytes| bytes * SCALE);
        if let Some(bytes) = &mut evidence.writes.failed_snapshot_bytes {
            *bytes *= SCALE;
        }
        if evidence.next_test(now) == Some(Test::Reserve) {
            evidence.record(test_reservation(&directory, now));
        }

        process.upkeep.problem = evidence.problem(now);
        process.host.state().fitness = match &process.upkeep.problem {
            None => DiskFitness::Sound,
            Some(problem) if problem.fails_writes() => DiskFitness::Unwritable,
            Some(_) => DiskFitness::Doubtful,
        };
    }

    /// Lets a leader hand over to a voter with a better disk.
    fn leave_bad_disk(&mut self, server: usize) {
        let process = self.process(server);
        let (status, upkeep) = (process.raft.status(), &process.upkeep);
        let Some(problem) = &upkeep.problem else {
            return;
        };
        if !status.is_elected() || self.now < upkeep.next_handover {
            return;
        }

        let mut reports = Vec::new();
        for voter in self.servers[server].members() {
            if voter.role != Role::Voter || voter.id == process.own.id {
                continue;
            }
            let other = self.reach(server, &voter.address);
            let other = other.and_then(|it| self.servers[it].process.as_ref());
            let report = match other.map(|it| (it, &it.upkeep.problem)) {
                Some((other, None)) => Report::Sound(other.raft.status().stored),
                Some((_, Some(problem))) if problem.is_lack_of_space() => Report::Full,
                _ => Report::Unfit,
            };
            reports.push((voter.id, report));
        }

        if let Some(id) = successor(problem, status.committed, &reports) {
            process.raft.change(Change::Transfer(id), Box::new(drop));
            self.servers[server].running().upkeep.next_handover = self.now + HANDOVER_PAUSE;
        }
    }

    fn repair(&mut self, server: usize) {
        let process = self.servers[server].running();
        let store = &process.machine.store;
        if !store.page_file().is_used() || self.now < process.upkeep.next_repair {
            return;
        }
        if !std::mem::replace(&mut process.upkeep.has_checked_pages, true) {
            store.snapshot().check(&CheckPosition::default(), u32::MAX);
        }

        let machine = &self.process(server).machine;
        let mut peers = Peers {
            world: self,
            server,
            rewritten: None,
        };
        let round = machine.host.damage.repair(&machine.store, &mut peers);
        let rewritten = peers.rewritten;
        for name in machine.host.damage.names() {
            self.history.expect_damage(&name, &"a node reports damage");
        }
        self.trace(format_args!("server {server}: {round:?}, {rewritten:?}"));
        self.history.counts.repairs += round.repaired.len() as u64;

        let upkeep = &mut self.servers[server].running().upkeep;
        if round.is_stuck || rewritten.is_some() {
            upkeep.next_repair = self.now + REPAIR_PAUSE;
        }
        if let Some((leader, position)) = rewritten {
            upkeep.rewritten_position = position;
            self.history.counts.rewrites += 1;
            self.settle(leader);
        }
    }

    fn sweep(&mut self, server: usize) {
        let store = &self.process(server).machine.store;
        let has_garbage = store.page_file().has_garbage();
        if !has_garbage.expect("the disk is in memory") {
            return;
        }

        let swept = store.sweep();
        let may_fail = !self.history.damaged.is_empty();
        assert!(swept.is_ok() || may_fail, "a sweep has failed: {swept:?}");
        self.history.counts.sweeps += 1;
    }

    fn process(&self, server: usize) -> &Process {
        let process = self.servers[server].process.as_ref();
        process.expect("steps end with their process")
    }

    /// The other members that get the log, and that answer this server.
    fn answering_peers(&self, server: usize) -> Vec<&Process> {
        let mut peers = Vec::new();
        for member in self.servers[server].members() {
            let reached = self.reach(server, &member.address);
            if let Some(peer) = reached.filter(|it| *it != server && member.role != Role::Spare) {
                peers.extend(&self.servers[peer].process);
            }
        }
        peers
    }
}

/// Tests whether the disk has room for a small segment.
fn test_reservation(directory: &SimulatedDirectory, began: Instant) -> TestResult {
    let has_room = directory
        .free_bytes()
        .is_none_or(|free| free >= SEGMENT_BYTES / 32);
    TestResult {
        test: Test::Reserve,
        began,
        took: has_room.then_some(Duration::ZERO),
    }
}

impl Members for Peers<'_> {
    fn ask(&mut self, request: &BlockRequest) -> Vec<Vec<u8>> {
        let peers = self.world.answering_peers(self.server).into_iter();
        let answers = peers.flat_map(|it| it.machine.store.snapshot().read_blocks(request));
        answers.collect()
    }

    /// Waits neither for the peers nor for the commit, because they run in this thread.
    fn rewrite(&mut self, request: &BlockRequest) -> io::Result<bool> {
        let (world, own) = (self.world, self.world.process(self.server));
        if own.raft.status().applied < own.upkeep.rewritten_position {
            return Err(io::Error::other("this node lags behind the leader"));
        }
        let leader = own.raft.topology().leader;
        let leader = leader.and_then(|leader| world.reach(self.server, &leader.address));
        let leader = leader.ok_or(io::ErrorKind::NotConnected)?;

        let process = world.process(leader);
        let status = process.raft.status();
        let ask_peers = |lacking: BlockRequest| {
            let mut answers = Vec::new();
            for peer in world.answering_peers(leader) {
                peer.raft.want_commits();
                if peer.own.id != own.own.id && peer.raft.status().applied >= status.committed {
                    answers.extend(peer.machine.store.snapshot().read_blocks_or_marks(&lacking));
                }
            }
            answers.into_iter()
        };

        let target = TargetDatabase {
            store: &process.machine.store,
            name: str::from_utf8(&request.database).expect("the clients have chosen the name"),
            busy_timeout: Duration::ZERO,
            interrupt: &NoInterrupt,
        };
        let numbers: Vec<u32> = request.indexes.iter().map(|index| index + 1).collect();
        let entry = target.rewrite(&numbers, ask_peers);
        let is_rewritten = entry.map_err(io::Error::other)?.is_some();
        if is_rewritten {
            self.rewritten = Some((leader, status.log_end() + 1));
        }
        Ok(is_rewritten)
    }
}
