//! A claimed job, and the ways to end its attempt.

use std::fmt::Display;
use std::ops::{Deref, DerefMut};

use dqlite_proto::{Outcome, Retry, ValueRef};

use super::companion::{Companion, is_transient};
use super::hold::Hold;
use super::mode::{calls, clean_up};
use super::{Connection, Transaction, awaitable, guarded};
use crate::config::Config;
use crate::coordination::queue::{self as sql, Failure, QueueOptions};
use crate::error::{Error, ErrorKind, Result};
use crate::params;
use crate::types::row::Row;
use crate::types::value::{FromValue, ToParam};

/// A job that this worker has claimed. The claim is renewed in the background. Dropping the job
/// without completing it, as `?` does, fails this attempt.
#[derive(Debug)]
pub struct Job {
    attempt: Attempt,
    /// The reply to the claim.
    row: Row,
    /// `None` once the attempt has ended.
    hold: Option<Hold>,
}

/// The transaction of a job: its writes commit together with the completion of the job. Dropping
/// it rolls them back and fails the attempt.
#[derive(Debug)]
pub struct JobTransaction<'c> {
    // It is dropped first, because the failure of the job needs the write lock.
    transaction: Transaction<'c>,
    job: Job,
}

impl Job {
    pub(super) const fn new(attempt: Attempt, row: Row, hold: Hold) -> Self {
        let hold = Some(hold);
        Self { attempt, row, hold }
    }

    /// The id of the job, which is the same in each attempt.
    pub const fn id(&self) -> i64 {
        self.attempt.id
    }

    /// The number of this attempt, from 1.
    pub const fn attempt(&self) -> u32 {
        self.attempt.number
    }

    /// Returns the data that was put.
    pub fn payload<T: FromValue>(&self) -> Result<T> {
        self.row.get(2)
    }

    calls!(
        /// Begins a transaction that also completes the job, so that its writes take effect exactly
        /// once. Returns an error of kind `LeaseLost` if the claim has expired. `connection` must
        /// be one to the same database.
        pub async fn transaction(
            mut self,
            connection: &mut Connection,
        ) -> Result<JobTransaction<'_>> {
            let Attempt {
                queue,
                claim,
                options,
                ..
            } = &self.attempt;
            let params = params![queue, claim, options.history, None::<i64>];
            let Some(transaction) = guarded::begin(connection, sql::COMPLETE, params).await? else {
                let error = self.attempt.lost();
                drop(self.hold.take());
                return Err(error);
            };
            Ok(JobTransaction {
                transaction,
                job: self,
            })
        }

        /// Completes a job that has no writes, with one statement. Returns an error of kind
        /// `LeaseLost` if the claim has expired.
        pub async fn complete(mut self, connection: &mut Connection) -> Result<()> {
            let attempt = &self.attempt;
            let params = params![
                attempt.queue,
                attempt.claim,
                attempt.options.history,
                None::<i64>
            ];
            let result = match awaitable(connection.execute(sql::COMPLETE, params)).await {
                Ok(done) if done.rows_affected > 0 => Ok(()),
                Ok(_) => Err(attempt.lost()),
                Err(error) if is_transient(&error) => {
                    attempt.settle(error, sql::COMPLETE, params).await.map(drop)
                }
                Err(error) => return Err(error),
            };
            drop(self.hold.take());
            result
        }

        /// Fails this attempt. The job runs again after a pause, or becomes a dead letter.
        pub async fn fail(mut self, error: impl Display) -> Result<()> {
            drop(self.hold.take());
            let text = sql::stored_error(&error.to_string());
            self.attempt.clone().fail(text).await
        }

        /// Makes the job a dead letter at once, because further attempts are useless.
        pub async fn reject(mut self, error: impl Display) -> Result<()> {
            self.attempt.options.attempts = self.attempt.number;
            awaitable(self.fail(error)).await
        }
    );
}

impl Drop for Job {
    fn drop(&mut self) {
        if self.hold.take().is_some_and(|hold| !hold.is_inherited()) {
            let text = "the worker dropped the job without completing it";
            let failure = self.attempt.clone().fail(text.to_owned());
            // If that fails, the claim expires.
            clean_up(async { drop(failure.await) });
        }
    }
}

impl JobTransaction<'_> {
    /// The job.
    pub const fn job(&self) -> &Job {
        &self.job
    }

    calls!(
        /// Commits the writes and completes the job. If the reply is lost, this finds out whether
        /// it did. After an error the attempt has failed, unless the outcome is Unknown; in no case
        /// do the writes take effect twice.
        pub async fn commit(self) -> Result<()> {
            let Self {
                transaction,
                mut job,
            } = self;
            let committed = awaitable(transaction.commit()).await;
            let _hold = job.hold.take();
            let Err(error) = committed else {
                return Ok(());
            };
            let (attempt, text) = (&job.attempt, sql::stored_error(&error.to_string()));
            let Failure { sql, number } = Failure::of(attempt.number, &attempt.options);
            let params = params![attempt.queue, attempt.claim, number, text, None::<i64>];
            match attempt.settle(error, sql, params).await? {
                Settled::Before => Ok(()),
                Settled::Now(error) if error.outcome() == Outcome::Unknown => {
                    let text = format!("job {} was not committed; its attempt failed", attempt.id);
                    let failed = Error::new(ErrorKind::Lost, text).with_source(error);
                    Err(failed.with_outcome(Outcome::Refused, Retry::No))
                }
                Settled::Now(error) => Err(error),
            }
        }

        /// Rolls the writes back and fails the attempt; see [`Job::fail`].
        pub async fn fail(self, error: impl Display) -> Result<()> {
            let Self { transaction, job } = self;
            drop(transaction);
            awaitable(job.fail(error)).await
        }
    );
}

impl<'c> Deref for JobTransaction<'c> {
    type Target = Transaction<'c>;

    fn deref(&self) -> &Transaction<'c> {
        &self.transaction
    }
}

impl<'c> DerefMut for JobTransaction<'c> {
    fn deref_mut(&mut self) -> &mut Transaction<'c> {
        &mut self.transaction
    }
}

/// One attempt at a job.
#[derive(Clone, Debug)]
pub(super) struct Attempt {
    pub(super) config: Config,
    pub(super) queue: String,
    pub(super) options: QueueOptions,
    pub(super) claim: i64,
    pub(super) id: i64,
    pub(super) number: u32,
}

/// How an attempt has ended whose completion had an error.
enum Settled {
    /// The completion had taken effect.
    Before,
    /// It had not, because of this error. A later statement has ended the attempt.
    Now(Error),
}

impl Attempt {
    async fn fail(self, text: String) -> Result<()> {
        let Failure { sql, number } = Failure::of(self.number, &self.options);
        let params = params![self.queue, self.claim, number, text, None::<i64>];
        let mut companion = Companion::new(&self.config);
        companion.repeat(sql, params).await.map(drop)
    }

    /// Ends the attempt with `statement`, unless the completion that had `error` took effect. As a
    /// write, it is ordered after that completion.
    async fn settle(
        &self,
        error: Error,
        statement: &str,
        params: &[&dyn ToParam],
    ) -> Result<Settled> {
        let mut companion = Companion::new(&self.config);
        match companion.repeat(statement, params).await {
            Ok(result) if result.done.rows_affected > 0 => return Ok(Settled::Now(error)),
            Ok(_) => {}
            Err(_) => return Err(error),
        }
        let params = params![self.queue, self.claim, self.id];
        let Ok(found) = companion.repeat(sql::HAS_COMPLETED, params).await else {
            return Err(error);
        };
        match found.first_row() {
            Some(row) if row.get::<bool>(0)? => Ok(Settled::Before),
            // The job may have left the history already.
            None if error.outcome() == Outcome::Unknown => Err(error),
            _ => Err(self.lost().with_source(error)),
        }
    }

    fn lost(&self) -> Error {
        Error::lease_lost(format!(
            "attempt {} at job {} of the queue {:?} has expired, or the job was deleted",
            self.number, self.id, self.queue
        ))
    }
}

/// Returns a payload if it is within the limit.
pub(super) fn sized(payload: &dyn ToParam) -> Result<&dyn ToParam> {
    if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = payload.to_param()?.as_ref() {
        sql::check_payload(bytes.len())?;
    }
    Ok(payload)
}
