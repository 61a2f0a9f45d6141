//! Adapters for other crates, most behind a feature of their name.

#[cfg(feature = "deadpool")]
pub mod deadpool;
#[cfg(feature = "tokio")]
pub mod driver;
#[cfg(feature = "tokio")]
mod migration_lease;
#[cfg(feature = "refinery")]
pub mod refinery;

/// Returns true if a step of a migration may succeed later: the database is locked, or the leader
/// has changed. The history tells whether a COMMIT without a reply has taken effect.
#[cfg(feature = "tokio")]
pub fn may_pass(error: &crate::Error) -> bool {
    use crate::{ErrorKind, FailureKind};
    let is_locked = matches!(
        error.failure_kind(),
        Some(FailureKind::Busy | FailureKind::BusySnapshot)
    );
    let has_failed_over = error.is_retryable() && error.kind() != ErrorKind::Timeout;
    is_locked
        || error.is_commit_ambiguous()
        || has_failed_over && error.kind() != ErrorKind::NoLeader
}
