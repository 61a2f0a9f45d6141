//! SQLite's own functions behind our exports.

use std::sync::OnceLock;

use libdqlite_sys::{Library, Sqlite};

use super::{page_size, partial_commit, raft_send};

static REAL: OnceLock<Sqlite> = OnceLock::new();

/// Stores the addresses of the original functions. Only the first call has an effect.
pub fn install(library: &Library) {
    REAL.get_or_init(|| {
        if !partial_commit::install(library.sqlite()) {
            tracing::warn!("SQLite is already in use: a statement with OR FAIL can end the node");
        }
        *library.sqlite()
    });
    raft_send::install(library);
    super::follower_open::install(library);
    super::snapshot_read::install(library);
    super::snapshot_write::install(library);
    page_size::set_engine_range(library.extent());
}

/// Returns `None` before the engine is loaded; nothing calls the hooks then.
pub(in crate::engine) fn sqlite() -> Option<&'static Sqlite> {
    REAL.get()
}
