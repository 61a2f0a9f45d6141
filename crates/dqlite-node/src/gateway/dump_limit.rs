//! Refuses a dump for which the node has no memory.
//!
//! *Engine*: it builds a dump in memory as a whole. Our clients read the database with a query if
//! its dump is too large.

use dqlite_proto::wire::Reader;
use dqlite_proto::{Code, Failure};

use crate::engine::local_reads::database_bytes;
use crate::memory_budget::{Need, has_room};

/// Smaller dumps are never refused.
const SMALL_BYTES: u64 = 16 << 20;

/// The answer to a DUMP with this body, unless the engine may answer it.
pub(super) fn refusal(body: &[u8]) -> Option<Failure> {
    let bytes = database_bytes(Reader::new(body).text().ok()?);
    (bytes >= SMALL_BYTES && !has_room(bytes, Need::Growth)).then(|| Failure {
        code: Code::TOOBIG,
        message: format!(
            "refused: a dump is built in memory as a whole, and the node has no room for {} MiB \
             more (memory_limit_bytes); `dqlite backup` copies the database from the leader in \
             pieces",
            bytes >> 20
        ),
    })
}
