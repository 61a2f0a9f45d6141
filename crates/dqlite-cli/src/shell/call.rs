//! Waits for one statement of the shell, until its end or Ctrl-C.

use std::pin::pin;
use std::sync::Arc;

use dqlite_client::proto::sql::{Statement, StatementKind};
use dqlite_client::{Connection, Error, Outcome, Row};
use tokio::sync::Notify;

use super::interrupt::Running;
use super::parameters::Bound;
use super::progress::ProgressLine;
use crate::cli::failure::{Failure, Result};

/// Receives the rows of a statement.
pub(crate) type OnRow<'r> = &'r mut dyn FnMut(&Row) -> Result<()>;

/// Reasons why a statement ended early.
pub(super) enum Stop {
    Client(Error),
    /// The receiver of the rows failed.
    Output(Failure),
    /// Ctrl-C has ended the statement, which has committed nothing.
    Interrupted,
    /// Ctrl-C came too late for a write.
    Completed,
    /// The server has not answered a write after Ctrl-C.
    Unanswered,
}

/// One attempt at a statement.
pub(super) struct Call<'a> {
    pub(super) statement: &'a Statement<'a>,
    pub(super) sql: &'a str,
    pub(super) values: &'a Bound,
    pub(super) running: &'a Running<'a>,
}

impl Call<'_> {
    /// Runs the statement, and counts its rows in `seen`. Returns the number of changed rows.
    pub(super) async fn run(
        &self,
        connection: &mut Connection,
        progress: ProgressLine<'_>,
        seen: &mut u64,
        on_row: OnRow<'_>,
    ) -> Result<Option<u64>, Stop> {
        let end = Arc::new(Notify::new());
        connection.set_early_deadline(Some(Arc::clone(&end)));

        let result = if self.statement.returns_rows() {
            let rows = self.read_rows(connection, &end, progress, seen, on_row);
            rows.await.map(|()| None)
        } else {
            let executed = connection.execute(self.sql, self.values.clone());
            let done = self.first_answer(executed, &end, progress).await;
            done.map(|done| Some(done.rows_affected))
        };

        // A notification that came too late must not end the next call.
        connection.set_early_deadline(None);
        result
    }

    async fn read_rows(
        &self,
        connection: &mut Connection,
        end: &Notify,
        progress: ProgressLine<'_>,
        seen: &mut u64,
        on_row: OnRow<'_>,
    ) -> Result<(), Stop> {
        let start = async {
            let mut rows = connection
                .query_stream(self.sql, self.values.clone())
                .await?;
            let first = rows.next().await?;
            Ok((rows, first))
        };
        let (mut rows, mut next) = self.first_answer(start, end, progress).await?;

        // A write has made all its changes before it returns the first row.
        let stop = if self.statement.kind.counts_rows() {
            Stop::Completed
        } else {
            Stop::Interrupted
        };
        while let Some(row) = next {
            if self.running.was_pressed() {
                return Err(stop);
            }
            *seen += 1;
            on_row(&row).map_err(Stop::Output)?;

            next = tokio::select! {
                biased;
                row = rows.next() => row.map_err(Stop::Client)?,
                () = self.running.pressed() => return Err(stop),
            };
        }
        Ok(())
    }

    /// Shows the progress until the server answers. `end` is the early deadline of the connection.
    async fn first_answer<T>(
        &self,
        answer: impl Future<Output = Result<T, Error>>,
        end: &Notify,
        progress: ProgressLine<'_>,
    ) -> Result<T, Stop> {
        let mut answer = pin!(answer);
        tokio::select! {
            biased;
            answer = &mut answer => return answer.map_err(Stop::Client),
            () = self.running.pressed() => {}
            never = progress.show() => match never {},
        }
        if !self.statement.may_write() && self.statement.kind != StatementKind::Commit {
            return Err(Stop::Interrupted);
        }

        // Only the server knows whether the interrupt has preceded the commit.
        end.notify_one();
        Err(match answer.await {
            Ok(_) => Stop::Completed,
            Err(error) if error.outcome() == Outcome::Unknown => Stop::Unanswered,
            Err(_) => Stop::Interrupted,
        })
    }
}
