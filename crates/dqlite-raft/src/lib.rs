//! A safe interface to the raft of Canonical's libdqlite.
//!
//! Consensus, the log on the disk and the protocol between nodes are libdqlite's. This crate runs
//! them on one thread, and connects them to a [`StateMachine`] and a [`Host`]:
//!
//! ```text
//! any thread ─► Raft ─► calls ─► driver ◄─► raft ◄─► raft_io: log, snapshots, messages
//!                ▲                 │          │                        │
//!                └──── Status ─────┘     StateMachine        Host: clock, streams
//! ```
//!
//! Raft uses the table `raft_io` for all input and output. These entries of it are ours, and all
//! but `time` and `truncate` call those of libdqlite in turn:
//!
//! | entry | module | why |
//! |---|---|---|
//! | `time` | `driver` | the host's failure detector sets the speed of the clock |
//! | `send` | `driver::send` | limits messages, and drops copies of large ones |
//! | `start` | `driver::receive` | checks entries, and holds a snapshot back until it is complete |
//! | `append` | `driver::write_queue` | passes one change of the log at a time |
//! | `truncate` | `driver::truncation` | stops the node instead of aborting if it fails |
//! | `set_term`, `set_vote` | `driver::disk` | tell the host of slow and failed writes |
//! | `snapshot_get` | `driver::offers` | offers the newest state by a ticket |
//! | `snapshot_put` | `driver::snapshots` | writes a snapshot without a copy of it |
//!
//! The module `replacements` lists the few functions that no table gives access to. A
//! [`Simulation`] takes the place of libdqlite's entries, so that a test decides what happens when.

#[expect(unsafe_code, reason = "a call of the C library")]
mod boot_clock;
mod compaction;
mod disk_writes;
#[expect(unsafe_code, reason = "the C interface of raft")]
mod driver;
mod error;
pub mod file_formats;
pub mod file_names;
mod follower_lease;
mod followers;
mod handle;
#[expect(unsafe_code, reason = "the C library's heap")]
mod heap;
mod interface;
#[expect(unsafe_code, reason = "memory that raft owns or frees")]
mod memory;
#[expect(unsafe_code, reason = "calls of the C library")]
pub mod memory_advice;
#[expect(unsafe_code, reason = "two calls of the C library")]
mod process;
mod promise;
mod read_ahead;
mod replaced_log;
#[expect(unsafe_code, reason = "functions that raft calls instead of its own")]
mod replacements;
mod segment_close;
mod segment_file;
pub mod snapshot_file;
mod snapshot_load;
mod stamp;
mod status;

pub use boot_clock::boot_time;
pub use compaction::Compaction;
pub use disk_writes::{DiskFitness, DiskWrites, PendingWrite, WriteFailure};
pub use dqlite_raft_sys::VERSION;
pub use driver::simulation::{Disk, Message, Random, Simulation};
pub use error::Error;
pub use handle::Raft;
pub use interface::{Change, Config, Content, Done, Host, Snapshot, StateMachine, Ticket};
pub use process::{exit_now, release_free_memory};
pub use replaced_log::Leftovers;
pub use replacements::checksum;
pub use status::{Member, Peer, Role, State, Status, View};
