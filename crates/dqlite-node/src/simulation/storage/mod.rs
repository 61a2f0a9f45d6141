//! Runs in which a fault of the storage lasts. They check what must work meanwhile.
//!
//! Each run has one [`Trouble`], and a third database, [`bulk`], which is large for its disks.
//! Crashes and partitions come and go beside the trouble. They end before a promise is checked,
//! and the trouble does not. One member may stay down, too.
//!
//! The log and the disks have about a 64th of their real sizes.

mod bulk;
mod damage;
mod full_disks;
mod rare_orders;
mod upkeep;
mod waits;

use std::time::Duration;

use dqlite_raft::State;

use self::bulk::Bulk;
use super::scenario::{Fault, SERVERS, pick};
use super::{CONDITION_INTERVAL, RECOVERY_TIMEOUT, World};

const SEGMENT_BYTES: u64 = 128 << 10;

/// These faults leave the files as they are, so they cannot add to the damage.
const PASSING_FAULTS: [Fault; 8] = [
    Fault::Kill,
    Fault::PowerLoss,
    Fault::Blackout,
    Fault::Partition,
    Fault::LateMessages,
    Fault::FrozenProcess,
    Fault::StalledDisk,
    Fault::Handover,
];

/// Full disks meet nodes before, during and after their migration to the page file.
const THRESHOLDS: [&[u64]; 5] = [
    &[0],
    &[0],
    &[200 << 10],
    &[0, 200 << 10, u64::MAX],
    NO_PAGE_FILE,
];
const NO_PAGE_FILE: &[u64] = &[u64::MAX];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    /// The data grows until the disks are full.
    SmallDisks,
    /// Another program takes all free space, and keeps it.
    OtherProgram,
    Damage,
    /// All nodes fail to read their page files for some time.
    ReadErrors,
}

const TROUBLES: [Trouble; 6] = [
    Trouble::SmallDisks,
    Trouble::SmallDisks,
    Trouble::OtherProgram,
    Trouble::Damage,
    Trouble::Damage,
    Trouble::ReadErrors,
];

pub(super) struct Storage {
    /// The clients of the small databases send this share of their requests.
    pub(super) request_share: f64,
    bulk: Bulk,
}

impl World {
    /// Forms a cluster, and takes it through one trouble. The disks are sound afterwards.
    pub(super) fn run_with_lasting_fault(&mut self) {
        let trouble = pick(&mut self.random, &TROUBLES);
        self.adapt_scenario(trouble);
        self.storage = Some(Storage {
            request_share: 1.0,
            bulk: Bulk::default(),
        });
        let has_holes = self.random.u8(..3) > 0;
        if !has_holes {
            for server in &self.servers {
                server.disk.directory.refuse_holes();
            }
        }
        self.form_cluster();

        // An idle cluster makes no checkpoint by chance.
        let request_share = pick(&mut self.random, &[0.0, 0.2]);
        self.storage().request_share = request_share;
        self.trace(format_args!(
            "{trouble:?}, holes: {has_holes}, requests: {request_share}"
        ));
        match trouble {
            Trouble::SmallDisks => self.outgrow_disks(),
            Trouble::OtherProgram => self.lose_free_space(),
            Trouble::Damage => self.suffer_damage(),
            Trouble::ReadErrors => self.suffer_read_errors(),
        }

        self.storage().request_share = 1.0;
        for server in &self.servers {
            server.disk.directory.set_capacity(None);
        }
    }

    fn adapt_scenario(&mut self, trouble: Trouble) {
        let (scenario, random) = (&mut self.scenario, &mut self.random);
        scenario.members = pick(random, &[1, 3, 3, 3, 3, 4]);
        scenario.faults.retain(|it| PASSING_FAULTS.contains(it));
        scenario.fault_interval = Duration::from_millis(pick(random, &[400, 1500]));
        scenario.splits_messages = false;

        let log_bytes = pick(random, &[96 << 10, 256 << 10]);
        scenario.segment_bytes = SEGMENT_BYTES;
        scenario.log_bytes = Some(log_bytes);
        scenario.pause_bytes = log_bytes / pick(random, &[1, 2]);

        if matches!(trouble, Trouble::SmallDisks | Trouble::OtherProgram) {
            scenario.thresholds = pick(random, &THRESHOLDS);
        } else {
            // Damage needs stored pages.
            scenario.thresholds = &[0];
            let threshold = scenario.config.snapshot_threshold.min(6);
            scenario.config.snapshot_threshold = threshold;
            scenario.config.snapshot_trailing = threshold + 1;
        }
    }

    fn storage(&mut self) -> &mut Storage {
        self.storage.as_mut().expect("the run has a lasting fault")
    }

    /// Repeats an attempt until it succeeds, and panics if that takes too long.
    fn insist(&mut self, failure: &str, mut attempt: impl FnMut(&mut Self) -> bool) {
        self.trace(format_args!("rules out that {failure}"));
        let deadline = self.now + RECOVERY_TIMEOUT;
        while !attempt(self) {
            assert!(self.now < deadline, "{failure}: {:#?}", self.servers);
            self.run_for(CONDITION_INTERVAL);
        }
    }

    /// The leader of the newest term, if it serves clients.
    fn leader(&self) -> Option<usize> {
        let newest = (0..SERVERS).max_by_key(|server| {
            let status = self.servers[*server].status();
            (status.term, status.state == State::Leader)
        });
        newest.filter(|it| {
            let server = &self.servers[*it];
            server.status().state == State::Leader && server.stalls.raft_until() <= self.now
        })
    }

    /// The running servers that get the log.
    fn replicas(&self) -> Vec<usize> {
        let is_replica = |server: &usize| {
            let server = &self.servers[*server];
            server.process.is_some() && self.holds_data(server)
        };
        (0..SERVERS).filter(is_replica).collect()
    }

    fn draw_member(&mut self) -> usize {
        let members: Vec<usize> = (0..self.scenario.members).collect();
        pick(&mut self.random, &members)
    }

    /// In some runs, stops a member other than `spared` until [`Self::start_all`].
    fn maybe_keep_one_off(&mut self, spared: Option<usize>) {
        let server = self.draw_member();
        if self.scenario.members >= 3 && Some(server) != spared && self.random.bool() {
            self.trace(format_args!("keeps server {server} off"));
            self.servers[server].is_kept_off = true;
            self.kill(server, Duration::ZERO);
        }
    }

    fn start_all(&mut self) {
        for server in 0..SERVERS {
            self.servers[server].is_kept_off = false;
            self.turn_on(server);
        }
    }

    /// Waits until the running replicas have all that is committed now, and no offer is left.
    fn await_replicas(&mut self) {
        self.insist("no leader is elected", |world| world.leader().is_some());
        let leader = self.leader().expect("it was just found");
        let position = self.servers[leader].status().committed;

        self.insist("a member does not catch up", |world| {
            let has_applied = |it: &usize| world.servers[*it].status().applied >= position;
            world.replicas().iter().all(has_applied)
        });
        self.insist("an offer outlives its transfer", |world| !world.has_offer());
    }

    fn has_offer(&self) -> bool {
        let processes = || self.servers.iter().flat_map(|it| &it.process);
        let mut members = self.replicas().into_iter();
        members.any(|member| {
            let member = self.servers[member].process.as_ref().expect("it runs");
            member.ticket.is_some_and(|ticket| {
                processes().any(|it| it.raft.offered(member.own.id, ticket).is_some())
            })
        })
    }
}
