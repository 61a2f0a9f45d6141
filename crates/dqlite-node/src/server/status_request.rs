//! Answers STATUS.

use std::time::{Duration, Instant};

use dqlite_control::status::{Commit, DiskTest};
use dqlite_proto::{Response, status_reply};
use dqlite_raft::Status;

use super::Shared;
use super::permission::Permission;
use super::status_document;
use crate::replica::Replica;

/// A client cannot keep its thread waiting for longer.
const MAX_COMMIT_TIMEOUT: Duration = Duration::from_secs(30);
/// By then a disk counts as stalled.
const MAX_TEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The status document, or its public part. Unless `commit_timeout` is zero, a leader first tries
/// to commit, and any other node tests its disk.
pub(super) fn answer(
    shared: &Shared,
    replica: Option<&Replica>,
    commit_timeout: Duration,
    permission: &Permission,
) -> Response {
    // The trial comes first, so that the document shows its effect.
    let (mut committed, mut tested) = (None, None);
    if let Some(replica) = replica.filter(|_| !commit_timeout.is_zero()) {
        if replica.raft.status().is_elected() {
            committed = Some(commit(replica, commit_timeout.min(MAX_COMMIT_TIMEOUT)));
        } else {
            tested = Some(test_disk(replica, commit_timeout.min(MAX_TEST_TIMEOUT)));
        }
    }

    let mut status = status_document::document(&shared.state, &shared.security, replica);
    (status.commit, status.disk_test) = (committed, tested);

    let json = if permission.administers() {
        status.to_json()
    } else {
        status.public_json(permission.may_read_all())
    };
    status_reply::encode(json.to_string())
}

/// Commits an empty entry, and describes the result.
fn commit(replica: &Replica, timeout: Duration) -> Commit {
    let (begun, before) = (Instant::now(), replica.raft.status().committed);
    let error = match replica.barrier_within(timeout) {
        Some(Ok(())) => {
            // Raft publishes its positions a moment later, and the document must show this entry.
            let is_shown = |status: &Status| status.committed > before;
            replica.raft.wait_for(begun + timeout, is_shown);
            None
        }
        Some(Err(error)) => Some(error.to_string()),
        None => Some(format!("no commit within {} ms", timeout.as_millis())),
    };
    Commit {
        took_ms: begun.elapsed().as_secs_f64() * 1e3,
        error,
    }
}

fn test_disk(replica: &Replica, timeout: Duration) -> DiskTest {
    let took = replica.disk.test(timeout);
    DiskTest {
        took_ms: took.map(|took| took.as_secs_f64() * 1e3),
    }
}
