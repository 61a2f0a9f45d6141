//! The rows of a query, read one by one.

use std::vec;

use super::mode::{Link, example};
use crate::connection::shared::{ConnectionCore, Stream};
use crate::error::Result;
use crate::statement::execution::Plan;
use crate::types::row::Row;

/// The rows of a query, in the order in which they arrive.
///
/// Only one reply (about 4 KiB, or one larger row) and the kernel's buffers are held in memory. The
/// server waits while no rows are read. Each wait has its own deadline. Dropping this value before
/// the last row ends the query.
///
/// A write with RETURNING takes effect only at its end: an error may still undo rows that arrived
/// before it.
///
#[doc = example! {
    tokio:
    /// let mut rows = connection.query_stream("SELECT id FROM t", ()).await?;
    /// while let Some(row) = rows.next().await? {
    ///     println!("{}", row.get::<i64>(0)?);
    /// }
    blocking:
    /// for row in connection.query_stream("SELECT id FROM t", ())? {
    ///     println!("{}", row?.get::<i64>(0)?);
    /// }
}]
#[derive(Debug)]
pub struct Rows<'c> {
    core: &'c mut ConnectionCore<Link>,
    stream: Stream,
    ready: vec::IntoIter<Row>,
}

impl<'c> Rows<'c> {
    pub(super) async fn start(
        core: &'c mut ConnectionCore<Link>,
        plan: Plan<'static>,
    ) -> Result<Self> {
        let stream = core.stream(plan).await?;
        Ok(Self {
            core,
            stream,
            ready: Vec::new().into_iter(),
        })
    }

    /// Returns the next row if it has already arrived.
    #[inline]
    pub(crate) fn take_ready(&mut self) -> Option<Row> {
        self.ready.next()
    }

    /// Returns the next row; `None` after the last one and after an error.
    pub(crate) async fn next_row(&mut self) -> Result<Option<Row>> {
        loop {
            if let Some(row) = self.take_ready() {
                return Ok(Some(row));
            }
            if self.stream.has_ended() {
                return Ok(None);
            }
            let chunk = self.core.next_chunk(&mut self.stream).await?;
            self.ready = chunk.rows.into_iter();
        }
    }
}

impl Drop for Rows<'_> {
    fn drop(&mut self) {
        self.core.detach(&self.stream);
    }
}
