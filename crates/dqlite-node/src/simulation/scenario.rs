//! The settings of one run. Each run has only some kinds of faults, so that these meet often.

use std::time::Duration;

use dqlite_store::PAGE_BYTES;
use fastrand::Rng;
use serde_json::json;

use crate::config::NodeConfig;
use crate::replica::sizes::Sizes;

/// The most members of a cluster.
pub(super) const SERVERS: usize = 5;
/// The lease is correct while no clock is off by more than this part.
pub(super) const TOLERATED_DRIFT: f64 = 0.04;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The process ends, and its port is closed.
    Kill,
    /// The machine stops silently, and loses the writes that are not synchronized.
    PowerLoss,
    /// That happens to all machines.
    Blackout,
    LostDisk,
    /// This and the next two affect one direction or both.
    Partition,
    LostMessages,
    LateMessages,
    /// A firewall resets the connections to a running node, and refuses new ones.
    Rejection,
    FrozenProcess,
    /// Raft's thread stands still, and the node explains that to the others.
    BusyRaft,
    StalledDisk,
    /// A few calls fail, and may have a part of their effect.
    FailingDisk,
    FullDisk,
    FlippedBit,
    /// The directory is copied over an older copy of itself.
    OldCopy,
    /// `dqlite convert` runs on the stopped node.
    Convert,
    AddMember,
    RemoveMember,
    Handover,
}

const FAULTS: [Fault; 20] = [
    Fault::Kill,
    Fault::PowerLoss,
    Fault::Blackout,
    Fault::LostDisk,
    Fault::Partition,
    Fault::Partition,
    Fault::LostMessages,
    Fault::LateMessages,
    Fault::FrozenProcess,
    Fault::BusyRaft,
    Fault::StalledDisk,
    Fault::FailingDisk,
    Fault::FullDisk,
    Fault::FlippedBit,
    Fault::OldCopy,
    Fault::AddMember,
    Fault::RemoveMember,
    Fault::Handover,
    Fault::Rejection,
    Fault::Convert,
];

/// What goes wrong with the receipts of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReceiptFault {
    None,
    SmallTables,
    /// Some processes write no trailers, and answer no questions.
    OlderMembers,
    /// An entry reaches a member without its trailer, as after an upstream node rewrote it.
    LostTrailers,
}

const RECEIPT_FAULTS: [ReceiptFault; 5] = [
    ReceiptFault::None,
    ReceiptFault::None,
    ReceiptFault::SmallTables,
    ReceiptFault::OlderMembers,
    ReceiptFault::LostTrailers,
];

/// The data begins with less than 20 KiB, and exceeds that in most runs.
const THRESHOLDS: [&[u64]; 4] = [&[u64::MAX], &[0], &[20 << 10], &[0, 28 << 10, u64::MAX]];

/// How a node with an empty directory gets its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ids {
    Drawn,
    /// It has the option `node_id`.
    Configured,
    /// The same without a list of nodes, so it can ask nobody before it starts.
    Unchecked,
}

/// What the members do with entries that have differences, or with read permits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Versions {
    /// No member writes any.
    Older,
    Current,
    /// Each process is drawn. An older one starts only on a directory without differences, and
    /// otherwise a current one with the option `whole_pages`.
    Mixed,
}

impl Versions {
    /// Each kind of run comes with each of these.
    pub(super) const fn of_seed(seed: u64) -> Self {
        match seed / 8 % 4 {
            0 | 1 => Self::Current,
            2 => Self::Mixed,
            _ => Self::Older,
        }
    }
}

/// What the clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    Usual,
    /// More writes, many more fresh reads, and changes of the schema.
    ForPermits,
}

#[expect(clippy::struct_excessive_bools, reason = "each is drawn on its own")]
pub(super) struct Scenario {
    /// The size of the cluster at the beginning.
    pub(super) members: usize,
    pub(super) config: NodeConfig,
    pub(super) ids: Ids,
    pub(super) faults: Vec<Fault>,
    /// The longest of these times, while no fault makes them longer.
    pub(super) fault_interval: Duration,
    pub(super) latency: Duration,
    pub(super) write_time: Duration,
    pub(super) segment_bytes: u64,
    /// Each process takes one of these thresholds for its page file.
    pub(super) thresholds: &'static [u64],
    pub(super) pause_bytes: u64,
    /// A checkpoint is due after so much log, unless the run has the default.
    pub(super) log_bytes: Option<u64>,
    /// A transaction spills with so many pages, unless the run has the default.
    pub(super) spill_pages: Option<u64>,
    /// The client of the large database waits for room on the disks. Otherwise it is refused.
    pub(super) waits_for_room: bool,
    group_commit: bool,
    compresses_snapshots: bool,
    pub(super) has_applications: bool,
    pub(super) versions: Versions,
    /// Which processes know read permits. `Mixed` draws that for each process.
    pub(super) permit_versions: Versions,
    pub(super) load: Load,
    /// Each message has one entry, so a member catches up only while the clients pause.
    pub(super) splits_messages: bool,
    /// Only the short runs have receipts.
    pub(super) receipt_fault: Option<ReceiptFault>,
    pub(super) drift: f64,
}

impl Scenario {
    pub(super) fn draw(random: &mut Rng, has_applications: bool, versions: Versions) -> Self {
        let threshold = pick(random, &[3, 12, 1024]);
        let group_commit = random.u8(..4) > 0;
        let compresses_snapshots = random.bool();
        let options = json!({
            "address": "simulated:1",
            "data_dir": "/simulated",
            "snapshot_threshold": threshold,
            "snapshot_trailing": threshold + 1,
            "offline_after": pick(random, &[0.6, 2.0]),
        });
        let config = NodeConfig::from_options(options.as_object().expect("an object"));
        Self {
            members: pick(random, &[2, 3, 3, 3, 3, 3, 4, 5]),
            config: config.expect("valid options"),
            ids: pick(random, &[Ids::Drawn, Ids::Configured, Ids::Unchecked]),
            faults: FAULTS.into_iter().filter(|_| random.bool()).collect(),
            fault_interval: Duration::from_millis(pick(random, &[150, 400, 900])),
            latency: Duration::from_micros(pick(random, &[200, 2000, 20_000])),
            write_time: Duration::from_micros(pick(random, &[300, 3000, 30_000])),
            segment_bytes: pick(random, &[5, 11, 32, 64]) << 10,
            thresholds: pick(random, &THRESHOLDS),
            pause_bytes: pick(random, &[20 << 10, 1 << 30]),
            log_bytes: None,
            spill_pages: None,
            waits_for_room: false,
            group_commit,
            compresses_snapshots,
            has_applications,
            versions,
            permit_versions: Versions::Older,
            load: Load::Usual,
            splits_messages: !has_applications && random.bool(),
            receipt_fault: None,
            drift: pick(random, &[0.0, TOLERATED_DRIFT, TOLERATED_DRIFT, 0.5]),
        }
    }

    /// Makes this the scenario of a short run about failovers.
    pub(super) fn shorten(&mut self, random: &mut Rng) {
        // Heartbeats take most of a run's time. Elections and drains should need only a few.
        self.config.network_latency_ms = 100;
        self.members = pick(random, &[1, 3, 3, 3]);
        self.versions = pick(random, &[Versions::Current, Versions::Mixed]);
        self.receipt_fault = Some(pick(random, &RECEIPT_FAULTS));

        self.faults.clear();
        self.has_applications = false;
        self.splits_messages = false;
        self.thresholds = &[u64::MAX];
        self.segment_bytes = 11 << 10;
        self.spill_pages = (random.u8(..8) == 0).then_some(1);
    }

    pub(super) const fn is_short(&self) -> bool {
        self.receipt_fault.is_some()
    }

    /// The sizes of a process with the smallest cache.
    pub(super) fn sizes(&self, threshold_bytes: u64) -> Sizes {
        let config = NodeConfig {
            page_file_threshold_bytes: Some(threshold_bytes),
            page_cache_bytes: Some(0),
            ..self.config.clone()
        };
        let mut sizes = Sizes::new(&config, None).pausing_after(self.pause_bytes);
        sizes.group_commit = self.group_commit;
        sizes.compresses_snapshots = self.compresses_snapshots;
        if let Some(bytes) = self.log_bytes {
            sizes = sizes.with_log_of(bytes);
        }
        if let Some(pages) = self.spill_pages {
            sizes.spill_bytes = pages * PAGE_BYTES as u64;
            sizes.draft_window_bytes = 2 * sizes.spill_bytes;
        }
        sizes.segment_bytes = self.segment_bytes;
        sizes.disk_reserve_bytes = 6 * self.segment_bytes;
        sizes.snapshot_timeout = Duration::ZERO;
        sizes
    }

    pub(super) fn draw_clock_rate(&self, random: &mut Rng) -> f64 {
        1.0 + self.drift * (2.0 * random.f64() - 1.0)
    }

    /// Returns true if the clocks are as good as the lease assumes.
    pub(super) fn has_good_clocks(&self) -> bool {
        self.drift <= TOLERATED_DRIFT
    }
}

impl std::fmt::Debug for Scenario {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Scenario")
            .field("members", &self.members)
            .field("snapshot_threshold", &self.config.snapshot_threshold)
            .field("thresholds", &self.thresholds)
            .field("pause_bytes", &self.pause_bytes)
            .field("log_bytes", &self.log_bytes)
            .field("spill_pages", &self.spill_pages)
            .field("waits_for_room", &self.waits_for_room)
            .field("versions", &self.versions)
            .field("permit_versions", &self.permit_versions)
            .field("voters", &self.config.voters)
            .field("latency", &self.latency)
            .field("ids", &self.ids)
            .field("faults", &self.faults)
            .field("receipt_fault", &self.receipt_fault)
            .field("drift", &self.drift)
            .finish_non_exhaustive()
    }
}

pub(super) fn pick<T: Copy>(random: &mut Rng, choices: &[T]) -> T {
    // Unlike `usize`, this draws the same numbers on all platforms.
    choices[random.u32(..u32::try_from(choices.len()).expect("a short list")) as usize]
}
