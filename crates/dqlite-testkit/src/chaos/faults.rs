//! The faults of a run: a list that depends on the seed only.

use std::fmt;
use std::time::Duration;

use fastrand::Rng;

/// Something that happens to nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// The process is killed.
    Kill,
    /// The process is stopped with SIGSTOP and continues later.
    Freeze,
    /// The cable is pulled.
    CutOff,
    /// The nodes do not reach the others, but clients reach all.
    Partition,
    /// The machine disappears: nobody is told that its connections have ended.
    PowerLoss,
    /// The node is stopped as for an upgrade.
    PlannedStop,
    /// The process is killed, and its data is gone.
    LostDisk,
    /// The same for a node with the option `node_id`.
    LostDiskWithId,
    /// No block of the disk is free.
    FullDisk,
    /// All writes to the disk wait.
    StallingDisk,
    /// A client commits a large transaction to another database.
    LargeTransaction,
    /// The process is killed, and blocks of its page file are damaged.
    FlippedBits,
    /// All nodes stand still for most of the time.
    Starvation,
    /// All disks are slow, and a process is killed meanwhile.
    SlowDisks,
}

impl Fault {
    /// All faults.
    pub const ALL: [Self; 14] = [
        Self::Kill,
        Self::Freeze,
        Self::CutOff,
        Self::Partition,
        Self::PowerLoss,
        Self::PlannedStop,
        Self::LostDisk,
        Self::LostDiskWithId,
        Self::FullDisk,
        Self::StallingDisk,
        Self::LargeTransaction,
        Self::FlippedBits,
        Self::Starvation,
        Self::SlowDisks,
    ];

    /// Returns true if it needs a [`Network`](super::network::Network).
    pub fn needs_network(self) -> bool {
        matches!(self, Self::CutOff | Self::Partition | Self::PowerLoss)
    }

    /// Returns true if it needs [`Disks`](super::disks::Disks).
    pub fn needs_disk(self) -> bool {
        matches!(self, Self::FullDisk | Self::StallingDisk | Self::SlowDisks)
    }

    /// Returns true if its victims must be started again.
    pub fn ends_process(self) -> bool {
        matches!(
            self,
            Self::Kill
                | Self::PowerLoss
                | Self::PlannedStop
                | Self::LostDisk
                | Self::LostDiskWithId
                | Self::FlippedBits
                | Self::SlowDisks
        )
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Kill => "killed",
            Self::Freeze => "frozen",
            Self::CutOff => "unplugged",
            Self::Partition => "partition",
            Self::PowerLoss => "power loss",
            Self::PlannedStop => "planned stop",
            Self::LostDisk => "lost disk",
            Self::LostDiskWithId => "lost disk with id",
            Self::FullDisk => "full disk",
            Self::StallingDisk => "stalling disk",
            Self::LargeTransaction => "large transaction",
            Self::FlippedBits => "flipped bits",
            Self::Starvation => "starvation",
            Self::SlowDisks => "slow disks",
        })
    }
}

/// A fault, when it happens, and to whom.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The time before it.
    pub quiet: Duration,
    /// The fault.
    pub fault: Fault,
    /// How long it lasts.
    pub lasts: Duration,
    /// The first victim as distance from the leader; 0 is the leader.
    pub distance: usize,
    /// The number of victims, less than half of the nodes.
    pub victims: usize,
    /// The number of rows of a large transaction.
    pub rows: usize,
}

/// A fault that happened, from its beginning until the cluster was complete again.
#[derive(Clone, Copy, Debug)]
pub struct PastFault {
    /// The kind.
    pub fault: Fault,
    /// True if the leader was its first victim.
    pub hits_leader: bool,
    /// When it began.
    pub from: Duration,
    /// When the cluster was complete again.
    pub until: Duration,
}

/// The faults for this seed. Every kind comes once before any comes again.
#[derive(Debug)]
pub struct Schedule {
    random: Rng,
    faults: Vec<Fault>,
    nodes: usize,
    left: Vec<Fault>,
}

impl Schedule {
    /// Chooses from these faults for a cluster of this size.
    pub fn new(seed: u64, nodes: usize, faults: Vec<Fault>) -> Self {
        Self {
            random: Rng::with_seed(seed),
            faults,
            nodes,
            left: Vec::new(),
        }
    }
}

impl Iterator for Schedule {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        if self.left.is_empty() {
            self.left.clone_from(&self.faults);
            self.random.shuffle(&mut self.left);
        }
        let fault = self.left.pop()?;
        let random = &mut self.random;
        let mut millis = |range| Duration::from_millis(random.u64(range));
        let (quiet, mut lasts) = (millis(300..1500), millis(500..4000));
        // The nodes must have the time to elect a leader under that pressure.
        if matches!(fault, Fault::Starvation | Fault::SlowDisks) {
            lasts += Duration::from_secs(4);
        }
        let hits_leader = random.u8(0..4) > 0;
        let most = match fault {
            Fault::LostDisk | Fault::LostDiskWithId => 1,
            _ => (self.nodes - 1) / 2,
        };
        Some(Step {
            quiet,
            fault,
            lasts,
            distance: if hits_leader {
                0
            } else {
                random.usize(1..self.nodes)
            },
            victims: random.usize(1..=most),
            rows: random.usize(1..=64),
        })
    }
}

/// The option `node_id` of a node. Every second one has it.
pub fn node_id(index: usize) -> Option<u64> {
    index.is_multiple_of(2).then_some(index as u64 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps(seed: u64, nodes: usize) -> Vec<Step> {
        let schedule = Schedule::new(seed, nodes, Fault::ALL.to_vec());
        schedule.take(100 * Fault::ALL.len()).collect()
    }

    #[test]
    fn seed_determines_the_faults() {
        assert_eq!(steps(7, 5), steps(7, 5));
        assert_ne!(steps(7, 5), steps(8, 5));
    }

    #[test]
    fn every_fault_comes_in_turn_and_spares_a_majority() {
        for nodes in [3, 5] {
            let steps = steps(1, nodes);
            for round in steps.chunks(Fault::ALL.len()) {
                for fault in Fault::ALL {
                    assert_eq!(round.iter().filter(|step| step.fault == fault).count(), 1);
                }
            }
            let most = steps.iter().map(|step| step.victims).max();
            assert_eq!(most, Some((nodes - 1) / 2));
            assert!(steps.iter().any(|step| step.distance == 0));
            assert!(steps.iter().any(|step| step.distance == nodes - 1));
        }
    }
}
