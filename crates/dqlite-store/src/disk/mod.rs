//! The page file: the checkpoints of all databases, in slots of 4 KiB that are never updated.
//!
//! ```text
//! root ─► inner node ─► inner node ─► page      a root is raft's snapshot file; raft's log is the redo log
//! ```
//!
//! A checkpoint writes the changed pages and the inner nodes above them to free slots. Old and new trees
//! share all other blocks. No free list is stored: a *sweep* walks the inner nodes of all trees.
//!
//! These invariants hold:
//!
//! 1. A slot is written only while no tree reaches it. A repair restores the same content.
//! 2. A sweep keeps the trees in memory, and the trees of all roots in the directory.
//! 3. A tree exists only after its blocks are synced, so a retry never trusts a failed sync.
//! 4. Each block is checked against its link before anything uses it.
//! 5. Raft's thread never touches the file, and takes no lock that is held during its I/O.
//! 6. A sweep that meets an error frees nothing.
//!
//! Files that are updated in place would need an undo store for readers, and checksums that survive
//! a crash together with their pages. With `mmap`, an I/O error would be a signal, and the kernel
//! could read a checked page again.

mod blocks;
mod cache;
mod file;
mod link;
mod root;
mod space;
mod sweep;
mod tree;
mod writer;

pub(crate) use self::blocks::forbid_access;
pub use self::file::PageFile;
pub(crate) use self::link::{Block, TreePosition, page_checksum, page_hash};
pub(crate) use self::root::{Root, RootEntry};
pub(crate) use self::tree::Tree;
pub(crate) use self::writer::Update;
