//! Copies a database that is too large for a dump.
//!
//! One query returns the pages of one state of the database. Until the query ends, the node also
//! keeps what has changed since.

use std::io;
use std::sync::Arc;

use dqlite_proto::Code;

use super::CopyRequest;
use crate::address::Address;
use crate::admin::Piece;
use crate::config::Config;
use crate::connection::blocking::Connection;
use crate::consistency::{Consistency, ReadLevel};
use crate::discovery::node_store::InMemoryNodeStore;
use crate::error::{Error, ErrorKind, Result};
use crate::local_copy::TemporaryFile;
use crate::local_copy::database_file::DatabaseFileWriter;
use crate::transport::nonblocking::Interrupt;

const SIZE: &str = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";
const PAGES: &str = "SELECT data FROM sqlite_dbpage ORDER BY pgno";
/// The number of pages after which the caller may interrupt the copy.
const PAGES_PER_LOOK: usize = 1024;

/// Returns true if the node refused a dump because of its size.
pub(super) fn is_needed(error: &Error) -> bool {
    error.kind() == ErrorKind::Rejected && error.code() == Some(Code::TOOBIG)
}

/// Opens a session that reads what this node has, also without a leader.
pub(super) fn connect_locally(config: &Config, node: &Address) -> Result<Connection> {
    let only_node = Config {
        hosts: vec![node.clone()],
        store: Arc::new(InMemoryNodeStore::default()),
        leader_cache: Arc::default(),
        reads: ReadLevel::default(),
        positions: Arc::default(),
        ..config.clone()
    };
    let connection = Connection::open(&only_node.with_consistency(Consistency::Local))?;
    // The search goes on to the other members if the node refuses the session.
    if connection.address() != node.as_str() {
        return Err(Error::connect(
            node.as_str(),
            "the node refuses local reads",
        ));
    }
    Ok(connection)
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

    if connection.address() != address {
        return Err(Error::connect(
            &address,
            "another node has answered the query",
        ));
    }

    request.report(arrived, arrived);
    let finished = writer.finish().map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => Error::connect(&address, error),
        _ => request.unwritten(error),
    })?;
    finished.ok_or_else(|| Error::connect(&address, "the database is empty"))
}
