//! How far the open transaction of a connection has come, for other threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// The progress of one transaction. The default stands for one that has written nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The bytes of the pages that the open transaction has changed.
    pub written_bytes: u64,
    /// The part of them that is replicated; `Some` from the start of a large commit.
    pub replicated_bytes: Option<u64>,
}

/// Shows the progress of a connection without waiting for its statement.
#[derive(Clone, Debug, Default)]
pub struct ProgressProbe(Arc<Counters>);

#[derive(Debug, Default)]
struct Counters {
    written: AtomicU64,
    /// One more than the replicated bytes, or 0 before the commit.
    replicated: AtomicU64,
}

impl ProgressProbe {
    /// The present progress. The replicated bytes never exceed the written ones.
    pub fn get(&self) -> Progress {
        let written_bytes = self.0.written.load(Ordering::Relaxed);
        let replicated = self.0.replicated.load(Ordering::Relaxed).checked_sub(1);

        // The two numbers may be of different transactions, because no lock joins them.
        Progress {
            written_bytes,
            replicated_bytes: replicated.map(|bytes| bytes.min(written_bytes)),
        }
    }

    pub(crate) fn set_written(&self, bytes: u64) {
        self.0.written.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_replicated(&self, bytes: u64) {
        let stored = bytes.saturating_add(1);
        self.0.replicated.store(stored, Ordering::Relaxed);
    }

    pub(crate) fn reset(&self) {
        self.0.replicated.store(0, Ordering::Relaxed);
        self.0.written.store(0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clone_follows_the_writes_the_commit_and_the_end() {
        let probe = ProgressProbe::default();
        let clone = probe.clone();
        let seen = || (clone.get().written_bytes, clone.get().replicated_bytes);

        probe.set_written(8192);
        assert_eq!(seen(), (8192, None));
        probe.set_replicated(0);
        assert_eq!(seen(), (8192, Some(0)));
        probe.set_replicated(9000);
        assert_eq!(seen(), (8192, Some(8192)));
        probe.reset();
        assert_eq!(seen(), (0, None));
    }
}
