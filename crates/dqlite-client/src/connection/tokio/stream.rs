//! Result rows and live queries as `futures` streams.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use futures_core::stream::FusedStream;

use super::{Rows, Watch};
use crate::error::Result;
use crate::types::row::Row;

type Waiting<'c> = Pin<Box<dyn Future<Output = (Rows<'c>, Result<Option<Row>>)> + Send + 'c>>;

impl<'c> Rows<'c> {
    /// Converts the rows to a [`Stream`]. It reads from the server only when it is polled and all
    /// received rows have been returned. It ends after the first error. Dropping it ends the query.
    ///
    /// ```
    /// use dqlite_client::{Connection, Result};
    /// use futures_util::TryStreamExt;
    ///
    /// # async fn example(connection: &mut Connection) -> Result<()> {
    /// let rows = connection.query_stream("SELECT size FROM file", ()).await?;
    /// let sizes = rows.into_stream().and_then(async |row| row.get::<i64>(0));
    /// let total: i64 = sizes.try_fold(0, async |sum, size| Ok(sum + size)).await?;
    /// # Ok(()) }
    /// ```
    pub fn into_stream(self) -> RowStream<'c> {
        RowStream(StreamState::Rows(self))
    }
}

/// The rows of a query as a stream; see [`Rows::into_stream`].
pub struct RowStream<'c>(StreamState<'c>);

#[expect(
    clippy::large_enum_variant,
    reason = "it moves once for each reply, not for each row"
)]
enum StreamState<'c> {
    Rows(Rows<'c>),
    Waiting(Waiting<'c>),
    Over,
}

impl Stream for RowStream<'_> {
    type Item = Result<Row>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut waiting = match std::mem::replace(&mut self.0, StreamState::Over) {
            StreamState::Over => return Poll::Ready(None),
            StreamState::Waiting(waiting) => waiting,
            StreamState::Rows(mut rows) => {
                if let Some(row) = rows.take_ready() {
                    self.0 = StreamState::Rows(rows);
                    return Poll::Ready(Some(Ok(row)));
                }
                Box::pin(async move {
                    let row = rows.next().await;
                    (rows, row)
                })
            }
        };

        match waiting.as_mut().poll(cx) {
            Poll::Pending => {
                self.0 = StreamState::Waiting(waiting);
                Poll::Pending
            }
            Poll::Ready((rows, Ok(Some(row)))) => {
                self.0 = StreamState::Rows(rows);
                Poll::Ready(Some(Ok(row)))
            }
            Poll::Ready((_, row)) => Poll::Ready(row.transpose()),
        }
    }
}

impl FusedStream for RowStream<'_> {
    fn is_terminated(&self) -> bool {
        matches!(self.0, StreamState::Over)
    }
}

impl std::fmt::Debug for RowStream<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RowStream").finish_non_exhaustive()
    }
}

type NextResult = Pin<Box<dyn Future<Output = (Watch, Result<Vec<Row>>)> + Send>>;

impl Watch {
    /// Converts the live query to a [`Stream`] of its results. The stream never ends: after an
    /// error, the next item continues.
    pub fn into_stream(self) -> WatchStream {
        WatchStream(self.into_next())
    }

    fn into_next(mut self) -> NextResult {
        Box::pin(async move {
            let result = self.recv().await;
            (self, result)
        })
    }
}

/// The results of a live query as a stream; see [`Watch::into_stream`].
pub struct WatchStream(NextResult);

impl Stream for WatchStream {
    type Item = Result<Vec<Row>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll(cx).map(|(watch, result)| {
            self.0 = watch.into_next();
            Some(result)
        })
    }
}

impl std::fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WatchStream").finish_non_exhaustive()
    }
}
