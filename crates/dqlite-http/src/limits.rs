//! The limits that the manual names.

use std::time::Duration;

/// For an idle transaction that others wait for. HTTP does not tell that its client has gone.
pub(crate) const BLOCKING_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest wait for the write lock. A writer must outlast an abandoned transaction.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(15);
pub(crate) const IDLE_STREAM_TIMEOUT: Duration = Duration::from_mins(5);
/// Balancers keep a connection for 60 s. The side that sends requests must close first.
pub(crate) const IDLE_CONNECTION_TIMEOUT: Duration = Duration::from_secs(75);
/// For the statements of a request. A cursor does not count the waits for its reader.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);
/// How long a request waits for a leader that has room for it.
pub(crate) const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) const MAX_BODY_BYTES: usize = 16 << 20;
/// The size of a relayed request: its body, and room for its other fields.
pub const MAX_PIPELINE_BYTES: u64 = (MAX_BODY_BYTES + SMALL_BYTES) as u64;
pub(crate) const MAX_RESPONSE_BYTES: usize = 64 << 20;
/// What the bodies and the responses of all requests may have together. The holders of write
/// locks have one more body.
pub(crate) const MAX_ALL_BODIES_BYTES: usize = 2 * MAX_BODY_BYTES;
const MAX_ALL_RESPONSES_BYTES: usize = 4 * MAX_RESPONSE_BYTES;
/// A body or a response up to this size does not count there, so large ones cannot keep it out.
pub(crate) const SMALL_BYTES: usize = 128 << 10;

/// The requests and steps of one body.
pub(crate) const MAX_STEPS: usize = 100_000;
pub(crate) const MAX_CONDITION_DEPTH: usize = 32;
pub(crate) const MAX_STORED_TEXTS: usize = 1024;
pub(crate) const MAX_STORED_BYTES: usize = 1 << 20;

/// What the responses may have together on a node with this memory limit. One always fits.
pub(crate) fn all_responses_bytes(memory_limit: Option<u64>) -> usize {
    let quarter = memory_limit.and_then(|limit| usize::try_from(limit / 4).ok());
    quarter
        .unwrap_or(usize::MAX)
        .clamp(MAX_RESPONSE_BYTES, MAX_ALL_RESPONSES_BYTES)
}
