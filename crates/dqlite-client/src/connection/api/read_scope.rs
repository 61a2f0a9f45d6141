//! Reads that share one confirmation, at the level `fresh`.

use std::ops::{Deref, DerefMut};

use super::Connection;

/// A connection whose reads share one confirmation; see [`Connection::read_scope`].
#[derive(Debug)]
pub struct ReadScope<'c>(&'c mut Connection);

impl Connection {
    /// Begins a scope, which lasts until the result is dropped.
    ///
    /// At the level [`Fresh`](crate::Consistency::Fresh), the reads of a scope see every write that
    /// was acknowledged before this call. They can miss a later write of another process for
    /// 100 ms, and only one read in that time can wait. At other levels, a scope has no effect.
    pub const fn read_scope(&mut self) -> ReadScope<'_> {
        self.core.decider.begin_scope();
        ReadScope(self)
    }
}

impl Deref for ReadScope<'_> {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        self.0
    }
}

impl DerefMut for ReadScope<'_> {
    fn deref_mut(&mut self) -> &mut Connection {
        self.0
    }
}

impl Drop for ReadScope<'_> {
    fn drop(&mut self) {
        self.0.core.decider.end_scope();
    }
}
