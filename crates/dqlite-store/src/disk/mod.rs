//! The page file: the checkpoints of all databases, in slots of 4 KiB that are never updated.
//!
//! ```text
//! root ─► inner node ─► inner node ─► page
//! ```
//!
//! A *block* is a page or an inner node, and a *slot* is the space for one block in the file. The
//! blocks of one state form a [`tree`], in which each [`link`] names the slots and the checksum of
//! a block. A [`root`] has a link to the top of each database's tree. The root is not in the page
//! file: it is raft's snapshot file, and raft's log is the redo log.
//!
//! The [`writer`] puts the changed pages and the inner nodes above them into free slots, which it
//! gets from the [`space`]. Old and new trees share all other blocks. No free list is stored: a
//! [`sweep`] walks the inner nodes of all trees. Reads pass through [`blocks`] and its [`cache`].
//! [`PageFile`] owns what they all share. [`checkpoint`](crate::checkpoint) has the steps of a
//! checkpoint, and says what a crash at each step leaves.
//!
//! | invariant | kept by |
//! | --- | --- |
//! | 1. A slot is written only while no tree reaches it. | `Space`, `Writer::write_pending` |
//! | 2. A sweep keeps the trees in memory, and those of all roots on disk. | `PageFile::sweep` |
//! | 3. A tree exists only after its blocks are synced. | `PageFile::write` |
//! | 4. Each block is checked against its link before anything uses it. | `Blocks::verify` |
//! | 5. Raft's event loop never touches the file, nor a lock held in its I/O. | `check_access` |
//! | 6. No slot is freed that may lie below an unreadable inner node. | `PageFile::sweep` |
//!
//! A repair is the one exception to 1, and restores the same content. Invariant 4 is about bytes
//! from the disk, so a breach is an error for the caller, and not an assertion. Raft's thread does
//! use the file outside its loop: at the start, and to install the snapshot of a leader.
//!
//! Files that are updated in place would need an undo store for readers, and checksums that survive
//! a crash together with their pages. With `mmap`, an I/O error would be a signal, and the kernel
//! could read a checked page again.

mod blocks;
mod cache;
mod damage_list;
mod failed_slots;
mod file;
mod hashes;
mod link;
mod probe;
mod root;
mod space;
mod sweep;
mod tree;
mod writer;

pub(crate) use self::blocks::forbid_access;
pub use self::file::PageFile;
pub(crate) use self::link::{Block, Link, TreePosition, hash_of_hashes, page_checksum, page_hash};
pub(crate) use self::root::{Root, RootEntry};
pub(crate) use self::tree::Tree;
pub(crate) use self::writer::{PAGE_WORK, Purpose, Update};
