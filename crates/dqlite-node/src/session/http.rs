//! What a session tells a stream of SQL over HTTP, beyond the wire protocol.
//!
//! [`dqlite_http::Host::connect`] describes the additions. `rows` adds the declared types.

use dqlite_proto::{Failure, RequestKind, Response};
use dqlite_store::Counts;

use super::{Session, failures};

impl Session<'_> {
    /// Forgets the rowid and the counts of the stream that had this session before.
    pub(super) fn begin_stream(&self) {
        let connection = self.executor.connection;
        connection.set_last_insert_rowid(0);
        connection
            .change_counts()
            .set(connection.sqlite(), Counts::default());

        // The statistics count changed rows from the last total that they have seen.
        self.executor.take_statistics(false);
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
