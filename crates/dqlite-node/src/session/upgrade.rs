//! Moves an outdated deferred transaction to the newest state, if its results are the same there.

use dqlite_store::{Connection, Error};

use super::bind::bind;
use super::failures::of_violation;
use super::functions::Functions;
use super::replay::{Digest, Query, Replay};
use super::rows::{RowFormat, RowsWriter, encode_rows};

/// See [`Connection::upgrade`].
pub(super) fn upgrade(
    connection: &Connection,
    functions: &Functions<'_>,
    replay: &Replay,
    format: RowFormat,
) -> Result<(), Error> {
    let is_unchanged = |query: &Query| {
        let repeat = || Ok(repeat(connection, query, replay.new_digest(), format));
        let limited = || connection.limit(false, repeat, of_violation);
        // A query that now needs a function of the client cannot be compared.
        functions.watch(false, limited) == (Ok(Some(query.digest)), false)
    };
    let repeat_queries = replay.queries().map(|all| || all.iter().all(is_unchanged));
    let control = replay.control().ok_or(Error::BusySnapshot)?;
    functions.without_calls(|| connection.upgrade(control, repeat_queries))
}

/// Returns the digest of the query's result, unless it fails.
fn repeat(
    connection: &Connection,
    query: &Query,
    mut digest: Digest,
    format: RowFormat,
) -> Option<u64> {
    let mut statement = connection.sqlite().prepare(&query.sql).ok()?;
    bind(&mut statement, query.params.as_ref(), true).ok()?;
    let when_full = |writer: &mut RowsWriter<'_>| {
        writer.end_part();
        writer.drain(|messages| digest.add(messages));
        Ok(())
    };
    let mut last = Vec::new();
    encode_rows(&mut statement, &mut last, format, when_full).ok()?;
    digest.add(&last);
    Some(digest.finish())
}
