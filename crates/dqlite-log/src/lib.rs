//! The raft log of dqlite: its files, their loader, and the messages that replicate it.
//!
//! This crate is a part of the executable `dqlite`. It has no interface for programs, and may
//! change in any version.
//!
//! The formats are those of Canonical's libdqlite. This crate knows no consensus and no SQL. It
//! reaches files only through a [`Directory`], and streams only through `Read` and `Write`, so a
//! simulation runs the same code as a node.
//!
//! | item | job |
//! |---|---|
//! | [`load()`] | reads and judges a directory, for the start, `doctor` and `recover` |
//! | [`Loaded::repair`] | cleans up after a crash |
//! | [`Writer`] | appends to the log, and truncates it |
//! | [`Metadata`] | stores the term and the vote |
//! | [`CommitHistory`] | says which entries a node knows as committed, also after a restart |
//! | [`snapshot`] | writes and reads snapshots, and removes the files that they replace |
//! | [`message`] | encodes and decodes the messages between nodes |
//!
//! A disk must keep what it has synced. In a crash it may lose any unsynced sector of 512 bytes and
//! any unsynced change of the directory, in any order. Each order of writes, syncs and renames in
//! this crate follows from that rule, and [`SimulatedDirectory`] has these faults.
//!
//! The examples in the comments shorten the 16 digits in the [`names`] of segments:
//!
//! | example | file |
//! |---|---|
//! | `5-9` | the closed segment with the entries 5 to 9 |
//! | `open-05` | our open segment that begins with entry 5; note the leading zero |
//! | `open-1` | an open segment of libdqlite, whose number is only a counter |

mod block_writer;
mod commit_file;
mod commit_history;
mod damage;
mod directory;
mod encoding;
mod entry;
mod load;
pub mod members;
pub mod message;
mod metadata;
pub mod names;
mod segment;
pub mod snapshot;
mod writer;

pub use block_writer::replace_file;
pub use commit_file::CommitFile;
pub use commit_history::{CommitHistory, Seen};
pub use damage::Damage;
#[cfg(target_os = "linux")]
pub use directory::SystemDirectory;
pub use directory::{
    BadBlock, BadWrite, Directory, File, SimulatedDirectory, is_lack_of_space, read_start,
};
pub use entry::{Entry, EntryKind, Position};
pub use load::{Loaded, LoadedSnapshot, load, load_best};
pub use members::{Member, Role};
pub use metadata::Metadata;
pub use writer::{SEGMENT_BYTES, SPARES, Spares, Writer};
