//! Former names, which only programs for earlier versions need.

use dqlite_proto::outcome::{Progress, RequestContext};

#[cfg(feature = "tokio")]
use crate::TransactionFuture;
use crate::{BatchResult, Error, ExecResult};

// Rust cannot deprecate a re-export.
pub use crate::transaction::retry_policy as rerun;
pub use crate::{admin as cluster, circuit_breaker as breaker};

/// The former name of [`ExecResult`].
#[deprecated(note = "renamed to `ExecResult`")]
pub type Done = ExecResult;

/// The former name of [`BatchResult`].
#[deprecated(note = "renamed to `BatchResult`")]
pub type Many = BatchResult;

/// The former name of [`TransactionFuture`].
#[cfg(feature = "tokio")]
#[deprecated(note = "renamed to `TransactionFuture`")]
pub type Work<'t, T, E = Error> = TransactionFuture<'t, T, E>;

/// The module of each of these types re-exports its former name.
pub(crate) mod items {
    /// The former name of `NodeView`.
    #[deprecated(note = "renamed to `NodeView`")]
    pub type Standing = crate::admin::NodeView;

    /// The former name of `InMemoryNodeStore`.
    #[deprecated(note = "renamed to `InMemoryNodeStore`")]
    pub type Memory = crate::node_store::InMemoryNodeStore;

    /// The former name of `ProbeAnswer`.
    #[deprecated(note = "renamed to `ProbeAnswer`")]
    pub type Answer = crate::search::ProbeAnswer;

    /// The former name of `AttemptError`.
    #[deprecated(note = "renamed to `AttemptError`")]
    pub type Fault = crate::transaction::retry_policy::AttemptError;

    /// The former name of `RetryState`.
    #[deprecated(note = "renamed to `RetryState`")]
    pub type Rerun = crate::transaction::retry_policy::RetryState;
}

impl Error {
    /// The former name of [`after_loss`](Self::after_loss).
    #[deprecated(note = "renamed to `after_loss`")]
    #[doc(hidden)]
    #[must_use]
    pub fn judged(self, progress: Progress, call: RequestContext) -> Self {
        self.after_loss(progress, call)
    }
}
