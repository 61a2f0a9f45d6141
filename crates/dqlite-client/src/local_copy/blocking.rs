//! Local copies with blocking calls.

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::LocalCopy;
use crate::address::Address;
use crate::config::Config;
use crate::error::Result;
use crate::local_copy::fetch::{CopyRequest, Progress};
use crate::transport::nonblocking::never;

/// Creates local copies of the configured database; see the [module page](super).
///
/// Clones share the latest copy. Callers that need a newer one wait until it is complete. The
/// configuration's `connect_timeout` limits the search for a node, its `timeout` each wait for
/// data.
#[derive(Clone, Debug)]
pub struct LocalCopies {
    request: CopyRequest,
    latest: Arc<Mutex<Option<LocalCopy>>>,
    /// Locked while a copy is made.
    making: Arc<Mutex<()>>,
}

impl LocalCopies {
    /// Sends and writes nothing before the first call. The directory must exist.
    pub fn new(config: &Config, directory: impl AsRef<Path>) -> Self {
        Self {
            request: CopyRequest::new(config, directory.as_ref()),
            latest: Arc::default(),
            making: Arc::default(),
        }
    }

    /// Copies only from this node.
    #[must_use]
    pub fn from_node(mut self, node: Address) -> Self {
        self.request.node = Some(node);
        self.latest = Arc::default();
        self
    }

    /// Copies only from a node that has every write that was acknowledged before the call. This
    /// needs a leader. The leader itself is copied if no follower has caught up.
    #[must_use]
    pub fn with_acknowledged_writes(mut self) -> Self {
        self.request.is_current = true;
        self.latest = Arc::default();
        self
    }

    /// Calls `progress` with the bytes that have arrived and their total, for each copy anew.
    #[must_use]
    pub fn with_progress(mut self, progress: impl Fn(u64, u64) + Send + Sync + 'static) -> Self {
        self.request.progress = Some(Progress(Arc::new(progress)));
        self
    }

    /// Returns the latest copy if it is not older than `age`, else a new one.
    ///
    /// The age is the time since the node was asked. The node itself may lag behind the leader; see
    /// [`Lag`](super::Lag). After an error [`latest`](Self::latest) still returns the previous
    /// copy.
    pub fn no_older_than(&self, age: Duration) -> Result<LocalCopy> {
        if let Some(copy) = self.younger_than(age) {
            return Ok(copy);
        }
        let _making = lock(&self.making);
        // Another caller may have made a copy in the meantime.
        self.younger_than(age).map_or_else(|| self.make(), Ok)
    }

    /// Makes a new copy.
    pub fn refresh(&self) -> Result<LocalCopy> {
        let _making = lock(&self.making);
        self.make()
    }

    /// The latest copy of any age. Sends nothing.
    pub fn latest(&self) -> Option<LocalCopy> {
        lock(&self.latest).clone()
    }

    fn younger_than(&self, age: Duration) -> Option<LocalCopy> {
        self.latest().filter(|copy| copy.age() <= age)
    }

    fn make(&self) -> Result<LocalCopy> {
        let copy = self.request.fetch(&mut never)?;
        *lock(&self.latest) = Some(copy.clone());
        Ok(copy)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
