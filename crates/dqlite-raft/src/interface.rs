//! What raft needs from the program that runs it.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_log::Entry;
pub use dqlite_log::snapshot::Content;
use dqlite_log::snapshot::Pace;

use crate::compaction::{Compaction, Expansion};
use crate::disk_room::DiskRoom;
use crate::disk_writes::DiskFitness;
use crate::status::{Peer, Role, Topology};
use crate::stream::Stream;

/// Takes the result of an operation. The callback may run on any thread, and must not block.
pub type Done<T> = Box<dyn FnOnce(T) + Send>;

/// Entries with whole pages in place of their differences, by index.
pub type WholeEntries = BTreeMap<u64, Entry>;

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node.
    pub own: Peer,
    /// The directory of the log and the snapshots, which must exist.
    pub directory: PathBuf,
    /// Creates a cluster of this node if the directory is empty.
    pub bootstrap: bool,
    /// A leader sends a message at least this often.
    pub heartbeat: Duration,
    /// A follower waits between one and two of these for a message, and longer under pressure. No
    /// lease is longer.
    pub election_timeout: Duration,
    /// Compresses new snapshots. Both formats are read.
    pub compress_snapshots: bool,
    /// The size of a segment of the log, usually [`dqlite_log::SEGMENT_BYTES`].
    pub segment_bytes: u64,
    /// A follower that lacks more gets several messages; usually [`PART_BYTES`](crate::PART_BYTES).
    pub message_bytes: u64,
}

/// A change of the members or of the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a spare.
    Add(Peer),
    /// Changes the role of a member. A new voter must catch up first.
    Assign(u64, Role),
    /// Removes a member.
    Remove(u64),
    /// Makes another voter the leader; 0 lets raft choose one.
    Transfer(u64),
}

/// What a node does with entries that have differences. Upstream nodes refuse them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Differences {
    /// No such entry may reach the node.
    Refused,
    /// The node applies such entries, but no leader may write new ones.
    Tolerated,
    /// A leader may write such entries.
    Wanted,
}

/// The whole state of a state machine after some entry. A snapshot never changes. Its content is
/// what any other node can read.
pub trait Snapshot: Content + Any {
    /// Returns true if a member should fetch only the pages that it lacks.
    fn is_paged(&self) -> bool {
        false
    }
    /// The bytes that the disk must take for this snapshot.
    fn unstored_bytes(&self) -> u64 {
        self.size()
    }
    /// Makes the state durable outside raft's files, and returns the content for the snapshot file.
    /// With `None`, that file gets the whole state.
    fn checkpoint(&self, _pace: &dyn Pace) -> io::Result<Option<Vec<u8>>> {
        Ok(None)
    }
    /// Returns true if a part of a loaded snapshot is lost. An older one may be better then.
    fn is_damaged(&self) -> bool {
        false
    }
    /// The names of the damaged parts. This may take long.
    fn lost_parts(&self) -> BTreeSet<Vec<u8>> {
        BTreeSet::new()
    }
    /// Runs `write`, which does the checkpoint and writes the snapshot file. A state machine that
    /// can free space does that here, and may call `write` again.
    fn store(&self, write: &dyn Fn() -> io::Result<()>) -> io::Result<()> {
        write()
    }
    /// Makes this the state of its state machine.
    fn install(&self);
}

/// What is replicated. Raft's thread calls all functions but those that read a snapshot.
pub trait StateMachine: Send + Sync {
    /// Tells the term of the `lead` that follows.
    fn prepare_to_lead(&self, _term: u64) {}
    /// This node leads, and has applied all older entries.
    fn lead(&self);
    /// The entries from `next_entry` that are not applied yet may or may not be committed. No
    /// more are taken before the next `lead`.
    fn follow(&self);
    /// Makes the next entries wait. Raft asks again at this time, or after
    /// [`Raft::wake`](crate::Raft::wake).
    fn delay_until(&self) -> Option<Instant> {
        None
    }
    /// The next entry to propose. Call [`Raft::wake`](crate::Raft::wake) when there is one.
    /// Its size is a multiple of 8, and not 0. It may have differences only if all `members` want
    /// them.
    fn next_entry(&self, members: Differences) -> Option<Box<dyn Content>>;
    /// Checks an entry from another node before it enters the log.
    fn check(&self, entry: &[u8]) -> io::Result<()>;
    /// Returns true if the machine keeps the announced entries for its readers. Otherwise the node
    /// neither holds, grants nor inherits read permits, like an upstream node.
    fn knows_permits(&self) -> bool {
        false
    }
    /// The log has got this entry, and has lost any later ones. Barriers and changes of the members
    /// have no `command`.
    fn announce(&self, _index: u64, _command: Option<&[u8]>) {}
    /// The log now ends at this index, and any entry that is not applied may change anything.
    fn announce_unknown(&self, _log_end: u64) {}
    /// Applies a committed entry completely, or not at all.
    fn apply(&self, index: u64, entry: &[u8]) -> io::Result<Expansion>;
    /// Tells the index of the entry that `apply` has just applied.
    fn record_entry(&self, _index: u64, _entry: &[u8]) {}
    /// A number that tells a checked entry from other writes. It is the same on all nodes, with
    /// differences and with whole pages.
    fn fingerprint(&self, _entry: &[u8]) -> u64 {
        0
    }
    /// Tells the last index of the snapshot that has just become the state.
    fn record_snapshot(&self, _index: u64) {}
    /// What this node does with differences. That never changes while raft runs.
    fn differences(&self) -> Differences {
        Differences::Refused
    }
    /// The size of the pages of an entry with differences; `None` for any other entry. This must be
    /// fast.
    fn expanded_bytes(&self, _entry: &[u8]) -> Option<u64> {
        None
    }
    /// Returns false for an entry that upstream nodes cannot apply. A snapshot replaces it at once,
    /// so that neither a new member nor an upstream node gets it.
    fn is_portable(&self, _entry: &[u8]) -> bool {
        true
    }
    /// The current state. This must be fast.
    fn snapshot(&self) -> Arc<dyn Snapshot>;
    /// Reads and checks the snapshot of another node, without changing the current state.
    fn read_snapshot(&self, input: &mut dyn Read) -> io::Result<Arc<dyn Snapshot>>;
    /// Reads a snapshot file of this node. The file may be the result of a checkpoint.
    fn load_snapshot(&self, input: &mut dyn Read) -> io::Result<Arc<dyn Snapshot>> {
        self.read_snapshot(input)
    }
    /// When to take a snapshot, and how much of the log to keep.
    fn compaction(&self) -> Compaction;
    /// The size of the present state. A leader asks for it with each heartbeat while it offers a
    /// snapshot.
    fn data_bytes(&self) -> u64 {
        0
    }
    /// How large a transaction the disk can take. This must be fast.
    fn disk_room(&self) -> DiskRoom {
        DiskRoom::UNLIMITED
    }
}

/// Names a snapshot that a leader holds for a member; see [`Raft::offered`](crate::Raft::offered).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotTicket {
    /// The last entry in the snapshot.
    pub index: u64,
    /// The size of the snapshot.
    pub bytes: u64,
    /// True if the member may ask for single pages, instead of the whole content.
    pub is_paged: bool,
}

/// The clock and the network of a node. Raft's thread calls these functions; none may block.
pub trait Host: Send + Sync {
    /// The time for raft's timeouts. The clock never goes back.
    fn now(&self) -> Duration;
    /// The time for the lease and for promises. Only a test has another than the system's.
    fn boot_time(&self) -> Duration {
        crate::boot_clock::boot_time()
    }
    /// The time for all else. Only a simulation has another than the system's.
    fn instant(&self) -> Instant {
        Instant::now()
    }
    /// Opens a stream to another node. The other node gives its end to
    /// [`accept`](crate::Raft::accept).
    fn connect(&self, recipient: &Peer, done: Done<io::Result<Box<dyn Stream>>>);
    /// Fetches the snapshot of a ticket from the leader.
    fn fetch(
        &self,
        leader: &Peer,
        ticket: SnapshotTicket,
        done: Done<io::Result<Arc<dyn Snapshot>>>,
    );
    /// Reads those of these stored entries that have differences, and gives them whole pages.
    /// During this call, the last entry in the state machine is `applied`, which is an earlier one.
    fn expand(
        &self,
        _applied: u64,
        _indexes: RangeInclusive<u64>,
        done: Done<io::Result<WholeEntries>>,
    ) {
        done(Err(io::ErrorKind::Unsupported.into()));
    }
    /// Returns true if the process may use this many more bytes for a moment.
    fn has_room(&self, bytes: u64) -> bool;
    /// Returns true if the process may keep more log than its limits say.
    fn has_spare_memory(&self) -> bool {
        self.has_room(0)
    }
    /// Returns true while the node needs the end of the running snapshot: for memory, disk space, a
    /// repair or its stop. The thread that writes the snapshot calls this.
    fn awaits_snapshot(&self) -> bool {
        false
    }
    /// The state of the disk; see [`Raft::disk_writes`](crate::Raft::disk_writes).
    fn disk(&self) -> DiskFitness {
        DiskFitness::Sound
    }
    /// The leader or the members have changed.
    fn topology_changed(&self, topology: &Topology);
    /// A message of this node has arrived.
    fn heard_from(&self, id: u64);
    /// A large message to this node has begun or ended. Heartbeats wait behind it.
    fn sending_large_message(&self, id: u64, is_sending: bool);
    /// A member that knows no tickets needs a snapshot of this size, which cannot be sent.
    fn cannot_catch_up(&self, member: &Peer, bytes: u64);
    /// The data of a snapshot is about to be written. Tests hold the writing thread here.
    fn writing_snapshot(&self) {}
    /// Raft has stopped for good, after an error of the disk or of the state machine.
    fn failed(&self, reason: crate::Error);
}
