//! The way of a transaction from the write lock to raft's verdict.
//!
//! 1. A writer waits in the [`write_lock`] of its database, and then sees the tip. A holder that
//!    only reads may be [`yielding`]. Beside [`row_locks`], it needs the [`whole_lock`] or a turn.
//! 2. A [`transaction`] collects the pages that SQLite has [`written`], and turns them into
//!    [`changes`].
//! 3. The [`database`] publishes the changes: they join a commit group in its [`versions`], and
//!    become the new tip. The write lock usually passes on here, before raft has seen anything.
//! 4. Raft's thread proposes the oldest group as one entry, unless [`delay`] expects more writers.
//! 5. Raft's thread applies the entry. The state of the group becomes the committed state, and the
//!    group gets its [`outcome`].
//! 6. The outcome wakes each statement that waits for the group. [`watchers`] are woken if the
//!    entry has changed a page that they have read. The [`summary`] notes the database for the
//!    work in the background.
//!
//! A large transaction keeps its pages in a [`spill`]. It leaves this way after step 2, and goes on
//! in [`large_commit`](crate::whole::large_commit).
//!
//! If leadership ends between 3 and 5, the write lock closes and all groups end. The outcome of
//! the proposed group is unknown, because another leader may commit its entry. The queued groups
//! never left this node, so they are refused. The next leader tells from its [`receipts`] what has
//! become of the proposed group.

pub(crate) mod changes;
pub(crate) mod database;
pub(crate) mod delay;
pub(crate) mod outcome;
pub(crate) mod progress;
pub(crate) mod receipts;
pub(crate) mod row_locks;
mod spill;
pub(crate) mod summary;
pub(crate) mod transaction;
pub(crate) mod versions;
mod watchers;
pub(crate) mod whole_lock;
pub(crate) mod write_lock;
mod written;
pub(crate) mod yielding;
