//! Moves an outdated deferred transaction to the newest state, if its results are the same there.

use dqlite_store::{Connection, Error};

use super::bind::bind;
use super::history::{Digest, History, Query};
use super::rows::{RowsWriter, encode_rows};

/// See [`Connection::upgrade`].
pub(super) fn upgrade(
    connection: &Connection,
    history: &History,
    max_reply_bytes: usize,
) -> Result<(), Error> {
    let is_unchanged = |query: &Query| {
        repeat(connection, query, history.new_digest(), max_reply_bytes) == Some(query.digest)
    };
    let repeat_queries = history.queries().map(|all| || all.iter().all(is_unchanged));
    connection.upgrade(
        history.control().ok_or(Error::BusySnapshot)?,
        repeat_queries,
    )
}

/// Returns the digest of the query's result, unless it fails.
fn repeat(
    connection: &Connection,
    query: &Query,
    mut digest: Digest,
    max_reply_bytes: usize,
) -> Option<u64> {
    let mut statement = connection.sqlite().prepare(&query.sql).ok()?;
    bind(&mut statement, query.params.as_ref(), true).ok()?;
    let when_full = |writer: &mut RowsWriter<'_>| {
        writer.end_part();
        writer.drain(|messages| digest.add(messages));
        Ok(())
    };
    let mut last = Vec::new();
    encode_rows(&mut statement, &mut last, max_reply_bytes, when_full).ok()?;
    digest.add(&last);
    Some(digest.finish())
}
