//! What a session tells a stream of SQL over HTTP, beyond the wire protocol.
//!
//! [`dqlite_http::Host::connect`] describes the additions. `rows` adds the declared types.

use dqlite_http::{DELAYS_HANDOVER, NEW_STREAM, READ_ONLY, WITHOUT_FOREIGN_KEYS};
use dqlite_proto::session_state::Counters;
use dqlite_proto::{Failure, RequestKind, Response};

use super::{Session, failures};

impl Session<'_> {
    /// Call this for each request, so that no flag outlasts its own.
    pub(super) fn apply_flags(&self, flags: u32) {
        if flags & NEW_STREAM != 0 {
            // The rowid and the counts are those of the stream that had this session before.
            self.executor.set_counters(Counters::NEW);
        }

        let skips_foreign_keys = flags & WITHOUT_FOREIGN_KEYS != 0;
        self.executor.skips_foreign_keys.set(skips_foreign_keys);
        self.executor.is_read_only.set(flags & READ_ONLY != 0);
        self.executor.keeps_pass.set(flags & DELAYS_HANDOVER != 0);
    }

    /// Answers a PREPARE with the columns of the statement, and keeps no statement.
    pub(super) fn describe(&mut self, sql: &str) -> Result<(), Failure> {
        self.log.begin(RequestKind::PREPARE, sql);
        self.confirm()?;

        let Some(statement) = self.executor.prepare(sql)? else {
            return Err(failures::empty_statement());
        };
        self.executor.send_columns(&statement)?;
        self.reply(&Response::Result {
            last_insert_id: 0,
            rows_affected: u64::from(!statement.readonly()),
        })
    }
}
