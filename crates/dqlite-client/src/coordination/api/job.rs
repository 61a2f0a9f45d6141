//! A claimed job, and the ways to end its attempt.

use std::fmt::Display;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dqlite_proto::{Outcome, Retry, Value};

use super::errors::is_transient;
use super::mode::{Link, calls};
use super::owner::Owner;
use super::renewer::{Hold, Renewer};
use super::{Connection, Pool, Transaction, awaitable, guarded};
use crate::connection::shared::ConnectionHandle;
use crate::coordination::JOB_LOCK_TIMEOUT;
use crate::coordination::calls::{Call, Ending, Finish};
use crate::coordination::holder::Holder;
use crate::error::{Error, ErrorKind, Result};
use crate::types::row::Row;
use crate::types::value::FromValue;

/// A job that this worker has claimed. The claim is renewed in the background. Dropping the job
/// without completing it, as `?` does, fails this attempt.
#[derive(Debug)]
pub struct Job {
    hold: Hold,
    owner: Owner,
    /// The reply to the claim.
    row: Row,
}

/// The transaction of a job: its writes commit together with the completion of the job. Dropping
/// it rolls them back and fails the attempt.
#[derive(Debug)]
pub struct JobTransaction<'c> {
    // The transaction is dropped first, because the failure of the job needs the write lock.
    transaction: Transaction<'c>,
    job: Job,
}

impl Job {
    pub(super) fn new(holder: Holder, renewer: Arc<Renewer>, row: Row) -> Result<Self> {
        let dropped = "the worker dropped the job without completing it".to_owned();
        Ok(Self {
            hold: renewer.hold(&holder)?,
            owner: Owner {
                holder,
                renewer,
                on_drop: Some(Call::End(Ending::Failure(dropped))),
            },
            row,
        })
    }

    async fn begin(mut self, connection: ConnectionHandle<'_, Link>) -> Result<JobTransaction<'_>> {
        let begun = guarded::begin(connection, &self.owner.holder, JOB_LOCK_TIMEOUT).await?;
        let Some(transaction) = begun else {
            self.owner.mark_ended();
            return Err(self.owner.lost());
        };
        Ok(JobTransaction {
            transaction,
            job: self,
        })
    }

    /// The id of the job, which is the same in each attempt.
    pub const fn id(&self) -> i64 {
        self.owner.holder.number
    }

    /// The number of this attempt, from 1.
    pub const fn attempt(&self) -> u32 {
        self.owner.holder.attempt
    }

    /// When the job first became due, on the leader's clock. For a schedule, the time of this run.
    pub fn due_at(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.owner.holder.due_at_ms.unsigned_abs())
    }

    /// Returns true once the attempt is over: the job was cancelled or deleted, has timed out, or
    /// has gone to another worker. Stop working on it then. The next renewal finds this out.
    pub fn is_cancelled(&self) -> bool {
        self.hold.is_lost()
    }

    /// Returns the data that was put.
    pub fn payload<T: FromValue>(&self) -> Result<T> {
        self.row.get(4)
    }

    calls!(
        /// Begins a transaction that also completes the job, so that its writes take effect exactly
        /// once. Returns an error of kind `LeaseLost` if the claim has expired. `connection` must
        /// be one to the same database.
        pub async fn transaction(self, connection: &mut Connection) -> Result<JobTransaction<'_>> {
            self.begin(connection.handle()).await
        }

        /// Like [`transaction`](Self::transaction), on any connection of a pool.
        pub async fn transaction_in(self, pool: &Pool) -> Result<JobTransaction<'static>> {
            self.begin(pool.handle().await?).await
        }

        /// Completes a job that has no writes, with one statement. Returns an error of kind
        /// `LeaseLost` if the claim has expired.
        pub async fn complete(mut self, connection: &mut Connection) -> Result<()> {
            let guard = self.owner.holder.store(Value::Null);
            let result = match awaitable(connection.execute(&guard.sql, guard.params)).await {
                Ok(done) if done.rows_affected > 0 => Ok(()),
                Ok(_) => Err(self.owner.lost()),
                Err(error) if is_transient(&error) => {
                    let again = Ending::Completion(Value::Null);
                    self.settle(error, again).await.map(drop)
                }
                Err(error) => return Err(error),
            };
            self.owner.mark_ended();
            result
        }

        /// Fails this attempt. The job runs again after a pause, or becomes a dead letter.
        pub async fn fail(mut self, error: impl Display) -> Result<()> {
            let call = Call::End(Ending::Failure(error.to_string()));
            self.owner.end(call).await.map(drop)
        }

        /// Makes the job a dead letter at once, because further attempts are useless.
        pub async fn reject(mut self, error: impl Display) -> Result<()> {
            let call = Call::End(Ending::Rejection(error.to_string()));
            self.owner.end(call).await.map(drop)
        }
    );

    /// Ends the attempt after its completion had `error`. Returns `None` if the completion took
    /// effect nevertheless, and `error` if `ending` has ended the attempt instead.
    async fn settle(&mut self, error: Error, ending: Ending) -> Result<Option<Error>> {
        let is_in_doubt = error.outcome() == Outcome::Unknown;
        match self
            .owner
            .end(Call::Settle {
                ending,
                is_in_doubt,
            })
            .await
        {
            Ok(Finish::CompletedBefore) => Ok(None),
            Ok(Finish::Done) => Ok(Some(error)),
            Ok(Finish::Lost) => Err(self.owner.lost().with_source(error)),
            _ => Err(error),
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
            let Err(error) = awaitable(transaction.commit()).await else {
                job.owner.mark_ended();
                return Ok(());
            };

            let failure = Ending::Failure(error.to_string());
            match job.settle(error, failure).await? {
                None => Ok(()),
                Some(error) if error.outcome() == Outcome::Unknown => {
                    let text = format!("job {} was not committed; its attempt failed", job.id());
                    let failed = Error::new(ErrorKind::Lost, text).with_source(error);
                    Err(failed.with_outcome(Outcome::Refused, Retry::No))
                }
                Some(error) => Err(error),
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
