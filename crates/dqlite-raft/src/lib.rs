//! A safe interface to the raft of Canonical's libdqlite.
//!
//! This crate is a part of the executable `dqlite`. It has no interface for programs, and may
//! change in any version.
//!
//! Consensus is libdqlite's. It does all input and output through callbacks, which this crate
//! serves with the files and messages of `dqlite-log`:
//!
//! ```text
//! any thread ─► Raft ─► calls ─► driver ◄─► libdqlite ◄─► raft in C
//!                ▲                │ │ ├──► StateMachine
//!                └──── Status ────┘ │ └──► Host: clocks, new streams
//!                                   ▼
//!                  writes and messages, for the event loop or a Simulation
//! ```
//!
//! The driver decides, and queues writes and messages. The event loop carries them out with threads
//! and sockets. A [`Simulation`] takes the place of the loop, so a test decides what happens when.
//!
//! Only the module `libdqlite` touches the C library. The driver is safe code, and
//! `driver/rules.rs` lists the rules that it adds to raft. `driver/lease.rs` explains what stops
//! the reads of a deposed leader, and `read_permit` how a follower reads without asking.

mod boot_clock;
mod compaction;
mod disk_room;
mod disk_writes;
mod driver;
mod error;
mod event_loop;
mod follower_lease;
mod followers;
mod handle;
mod interface;
#[expect(unsafe_code, reason = "the C interface of raft")]
mod libdqlite;
#[expect(unsafe_code, reason = "calls of the C library")]
pub mod memory_advice;
mod offer_cost;
mod patience;
#[expect(unsafe_code, reason = "two calls of the C library")]
mod process;
mod promise;
mod read_index;
mod read_permit;
mod simulation;
mod spreading;
mod stamp;
mod status;
mod stream;
mod waker;

pub use boot_clock::boot_time;
pub use compaction::{Compaction, Expansion};
pub use disk_room::DiskRoom;
pub use disk_writes::{DiskFitness, DiskWrites, PendingWrite, WriteFailure};
pub use dqlite_raft_sys::{UNPINNED_LIBDQLITE, VERSION};
pub use error::Error;
pub use followers::PART_BYTES;
pub use handle::Raft;
pub use interface::{
    Change, Config, Content, Differences, Done, Host, Snapshot, SnapshotTicket, StateMachine,
    WholeEntries,
};
pub use patience::Pressure;
pub use process::{exit_now, limit_heaps, release_free_memory, release_large_blocks};
pub use read_index::Confirmation;
pub use read_permit::PermitStatistics;
pub use simulation::{Packet, Simulation};
pub use status::{Congestion, Member, Peer, ReadPermit, Role, State, Status, Topology};
pub use stream::{Stream, plain_stream};
