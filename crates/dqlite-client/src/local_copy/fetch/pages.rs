//! Copies a database that is too large for a dump.
//!
//! One query returns the pages of one state of the database. Only the leader answers queries. Until
//! the query ends, the leader also keeps what has changed since.

use std::io;

use dqlite_proto::Code;

use super::CopyRequest;
use crate::admin::Piece;
use crate::connection::blocking::Connection;
use crate::error::{Error, ErrorKind, Result};
use crate::local_copy::TemporaryFile;
use crate::local_copy::database_file::DatabaseFileWriter;
use crate::transport::nonblocking::Interrupt;

const SIZE: &str = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
const PAGES: &str = "SELECT data FROM sqlite_dbpage ORDER BY pgno";
/// The caller may interrupt the copy after so many pages.
const PAGES_PER_LOOK: usize = 1024;

/// Returns true if the node refused a dump because of its size.
pub(super) fn is_needed(error: &Error) -> bool {
    error.kind() == ErrorKind::Rejected && error.code() == Some(Code::TOOBIG)
}

/// Writes all pages to a file. Returns it with its size.
pub(super) fn receive(
    request: &CopyRequest,
    connection: &mut Connection,
    interrupt: Interrupt<'_>,
) -> Result<(TemporaryFile, u64)> {
    let address = connection.address().to_owned();
    let size = connection.query_scalar::<i64>(SIZE, ())?;
    let size = u64::try_from(size).unwrap_or(0);
    let mut writer =
        DatabaseFileWriter::begin(&request.directory).map_err(|error| request.unwritten(error))?;
    let mut take = |piece| writer.take(piece).map_err(|error| request.unwritten(error));
    let name = request.config.database.clone();
    take(Piece::File { name, size })?;
    let mut arrived = 0;
    for (number, row) in connection.query_stream(PAGES, ())?.enumerate() {
        let page: Vec<u8> = row?.get(0)?;
        arrived += page.len() as u64;
        take(Piece::Bytes(page.into()))?;
        if number.is_multiple_of(PAGES_PER_LOOK) {
            request.report(arrived, size.max(arrived));
            if interrupt() {
                return Err(Error::interrupted());
            }
        }
    }
    request.report(arrived, arrived);
    let finished = writer.finish().map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => Error::connect(&address, error),
        _ => request.unwritten(error),
    })?;
    finished.ok_or_else(|| Error::connect(&address, "the database is empty"))
}
