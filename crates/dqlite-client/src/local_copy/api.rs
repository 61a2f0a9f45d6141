//! The source of local copies, in both [modes](crate::mode).

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::mode::{calls, example};
use super::{Lock, fetch, while_locked};
use crate::address::Address;
use crate::config::Config;
use crate::error::Result;
use crate::local_copy::LocalCopy;
use crate::local_copy::fetch::{CopyRequest, Progress};

/// Creates local copies of the configured database; see the [module page](crate::local_copy).
///
/// Clones share the latest copy. Callers that need a newer one wait until it is complete. With
/// tokio, the work runs on the thread pool for blocking calls, and dropping the future cancels the
/// copy. The configuration's `connect_timeout` limits the search for a node, its `timeout` each
/// wait for data.
///
#[doc = example! {
    tokio:
    /// let copies = LocalCopies::new(config, "/var/cache/app");
    /// let copy = match copies.no_older_than(Duration::from_secs(10)).await {
    ///     Ok(copy) => copy,
    ///     // An old copy is better than none, if the reader knows its age.
    ///     Err(error) => copies.latest().ok_or(error)?,
    /// };
    /// println!("{} holds {}", copy.path().display(), copy.stamp());
    blocking:
    /// let copies = LocalCopies::new(config, "/var/cache/app");
    /// let copy = match copies.no_older_than(Duration::from_secs(10)) {
    ///     Ok(copy) => copy,
    ///     // An old copy is better than none, if the reader knows its age.
    ///     Err(error) => copies.latest().ok_or(error)?,
    /// };
    /// println!("{} holds {}", copy.path().display(), copy.stamp());
}]
#[derive(Clone, Debug)]
pub struct LocalCopies {
    request: CopyRequest,
    latest: Arc<Mutex<Option<LocalCopy>>>,
    /// Locked while a copy is made.
    making: Arc<Lock>,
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

    /// Calls `progress` with the bytes that have arrived and their total, for each copy.
    #[must_use]
    pub fn with_progress(mut self, progress: impl Fn(u64, u64) + Send + Sync + 'static) -> Self {
        self.request.progress = Some(Progress(Arc::new(progress)));
        self
    }

    calls!(
        /// Returns the latest copy if it is not older than `age`, else a new one.
        ///
        /// The age is the time since the node was asked. The node itself may lag behind the leader;
        /// see [`Lag`](crate::Lag). After an error [`latest`](Self::latest) still returns the
        /// previous copy.
        pub async fn no_older_than(&self, age: Duration) -> Result<LocalCopy> {
            if let Some(copy) = self.younger_than(age) {
                return Ok(copy);
            }
            // Another caller may make a copy before this one has the lock.
            let make = async {
                match self.younger_than(age) {
                    Some(copy) => Ok(copy),
                    None => self.make().await,
                }
            };
            while_locked(&self.making, make).await
        }

        /// Makes a new copy. Fails if the database was never written to.
        pub async fn refresh(&self) -> Result<LocalCopy> {
            while_locked(&self.making, self.make()).await
        }
    );

    /// The latest copy of any age. Sends nothing.
    pub fn latest(&self) -> Option<LocalCopy> {
        lock(&self.latest).clone()
    }

    fn younger_than(&self, age: Duration) -> Option<LocalCopy> {
        self.latest().filter(|copy| copy.age() <= age)
    }

    async fn make(&self) -> Result<LocalCopy> {
        let copy = fetch(&self.request).await?;
        *lock(&self.latest) = Some(copy.clone());
        Ok(copy)
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
