//! Job queues: putting jobs, waiting for them, and inspecting them.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::ValueRef;

use super::companion::Companion;
use super::job::Job;
use super::mode::{calls, complete, example, output};
use super::owner::{Owner, new_id};
use super::renewer::Renewer;
use super::{Connection, GenericClient, Pool, awaitable};
use crate::config::Config;
use crate::coordination::calls::{Call, Finish};
use crate::coordination::holder::Holder;
use crate::coordination::queue::{self as sql, PutOptions, QueueOptions};
use crate::coordination::record::JobRecord;
use crate::coordination::{check_name, millis};
use crate::error::{Error, Result};
use crate::types::from_row::FromRow as _;
use crate::types::row::Row;
use crate::types::value::ToParam;
use crate::{clock, params};

/// A job queue in a database. Each worker needs a value of its own, for example a clone.
///
/// [`get`](Self::get) waits on a connection that belongs to this value. The other methods use the
/// connection or transaction that they are given, and so take part in that transaction.
///
#[doc = example! {
    tokio:
    /// let mut queue = connection.queue("mail");
    /// queue.put(connection, "ada@example.com").await?;
    /// while let Some(job) = queue.get(Duration::from_secs(5)).await? {
    ///     let address: String = job.payload()?;
    ///     let mut transaction = job.transaction(connection).await?;
    ///     transaction.execute("INSERT INTO t (name) VALUES (?)", (address,)).await?;
    ///     transaction.commit().await?;
    /// }
    blocking:
    /// let mut queue = connection.queue("mail");
    /// queue.put(connection, "ada@example.com")?;
    /// while let Some(job) = queue.get(Duration::from_secs(5))? {
    ///     let address: String = job.payload()?;
    ///     let mut transaction = job.transaction(connection)?;
    ///     transaction.execute("INSERT INTO t (name) VALUES (?)", (address,))?;
    ///     transaction.commit()?;
    /// }
}]
#[derive(Debug)]
pub struct Queue {
    companion: Companion,
    /// The holder of the next job. It outlives a dropped `get`, so the next `get` finds a job that
    /// the dropped one has claimed.
    next: Owner,
}

impl Connection {
    /// Returns the job queue with this name; nothing is sent.
    pub fn queue(&self, name: &str) -> Queue {
        Queue::new(&self.core.config, name)
    }
}

impl Pool {
    /// Returns the job queue with this name; nothing is sent.
    pub fn queue(&self, name: &str) -> Queue {
        Queue::new(self.config(), name)
    }
}

impl Queue {
    /// Sets how this worker treats its jobs.
    #[must_use]
    pub const fn with_options(mut self, options: QueueOptions) -> Self {
        self.next.holder.options = options;
        self
    }

    /// Adds a job and returns its id. Python reads a text as JSON, if it is valid JSON.
    pub fn put(&self, db: &mut impl GenericClient, payload: impl ToParam + Send) -> output!(i64) {
        complete(async move {
            let id = self.insert(db, &payload, PutOptions::default()).await?;
            id.ok_or_else(|| Error::usage("a trigger or an index has refused the job"))
        })
    }

    /// Like [`put`](Self::put), with a delay, a priority or a key. Returns `None` if the key is in
    /// use.
    pub fn put_with(
        &self,
        db: &mut impl GenericClient,
        payload: impl ToParam + Send,
        options: PutOptions<'_>,
    ) -> output!(Option<i64>) {
        complete(async move { self.insert(db, &payload, options).await })
    }

    /// Adds or changes a schedule. It gives one job whenever the time since 1970 in UTC is `offset`
    /// after a multiple of `every`, however many processes make this call.
    pub fn schedule(
        &self,
        db: &mut impl GenericClient,
        name: &str,
        payload: impl ToParam + Send,
        every: Duration,
        offset: Duration,
    ) -> output!(()) {
        complete(async move {
            check_name("the name of a schedule", name)?;
            sql::check_period(every)?;
            let params = params![
                self.name(),
                name,
                sized(&payload)?,
                millis(every),
                millis(offset)
            ];
            self.add(db, sql::SCHEDULE, params).await.map(drop)
        })
    }

    calls!(
        /// Waits for the next job and claims it; returns `None` after `timeout`. The wait continues
        /// during failovers.
        pub async fn get(&mut self, timeout: Duration) -> Result<Option<Job>> {
            let (holder, call) = (&mut self.next.holder, Call::Acquire(Some(timeout)));
            holder.check()?;
            let finish = self.companion.drive(holder, call).await?;
            let (Finish::Done, Some(row)) = (finish, self.companion.row.take()) else {
                return Ok(None);
            };
            if self.next.renewer.is_inherited() {
                self.next.renewer = Renewer::new(&self.next.renewer.config).into();
            }
            let holder = mem::replace(holder, holder.successor(new_id()));
            Job::new(holder, Arc::clone(&self.next.renewer), row).map(Some)
        }

        /// Removes a schedule. Returns false if there is none with this name.
        pub async fn unschedule(&self, db: &mut impl GenericClient, name: &str) -> Result<bool> {
            self.change(db, sql::UNSCHEDULE, &name).await
        }

        /// Returns a job, unless it was deleted or has left the history.
        pub async fn find(
            &self,
            db: &mut impl GenericClient,
            id: i64,
        ) -> Result<Option<JobRecord>> {
            Ok(self.records(db, sql::FIND, id).await?.pop())
        }

        /// Returns up to `limit` jobs whose last attempt has failed, the newest first.
        pub async fn dead_letters(
            &self,
            db: &mut impl GenericClient,
            limit: u32,
        ) -> Result<Vec<JobRecord>> {
            self.records(db, sql::DEAD_LETTERS, limit.into()).await
        }

        /// Gives a dead letter new attempts. Returns false if it is none, or if its key is in use.
        pub async fn retry(&self, db: &mut impl GenericClient, id: i64) -> Result<bool> {
            self.change(db, sql::RETRY, &id).await
        }

        /// Removes a job; a worker that runs it cannot complete it. Returns false if there is none.
        pub async fn delete(&self, db: &mut impl GenericClient, id: i64) -> Result<bool> {
            self.change(db, sql::DELETE, &id).await
        }
    );

    fn new(config: &Config, name: &str) -> Self {
        let holder = Holder::of_job(name, QueueOptions::default(), new_id(), clock::now());
        Self {
            companion: Companion::new(config),
            next: Owner::new(holder, config),
        }
    }

    fn name(&self) -> &str {
        &self.next.holder.name
    }

    async fn insert(
        &self,
        db: &mut impl GenericClient,
        payload: &dyn ToParam,
        options: PutOptions<'_>,
    ) -> Result<Option<i64>> {
        if let Some(key) = options.key {
            check_name("the key of a job", key)?;
        }
        let (payload, delay) = (sized(payload)?, millis(options.delay));
        let params = params![self.name(), payload, options.priority, delay, options.key];
        let row = self.add(db, sql::PUT, params).await?;
        row.map(|row| row.get(0)).transpose()
    }

    /// Runs a statement that adds a row, and creates the table if it is missing.
    async fn add(
        &self,
        db: &mut impl GenericClient,
        statement: &str,
        params: &[&dyn ToParam],
    ) -> Result<Option<Row>> {
        check_name("the name of a queue", self.name())?;
        match awaitable(db.query_opt(statement, params)).await {
            Err(error) if error.is_no_table() => {}
            result => return result,
        }
        let mut transaction = awaitable(db.transaction()).await?;
        awaitable(transaction.execute_batch(sql::SCHEMA)).await?;
        awaitable(transaction.commit()).await?;
        awaitable(db.query_opt(statement, params)).await
    }

    async fn change(
        &self,
        db: &mut impl GenericClient,
        statement: &str,
        which: &dyn ToParam,
    ) -> Result<bool> {
        match awaitable(db.execute(statement, (self.name(), which))).await {
            Err(error) if error.is_no_table() => Ok(false),
            result => Ok(result?.rows_affected > 0),
        }
    }

    async fn records(
        &self,
        db: &mut impl GenericClient,
        query: &str,
        number: i64,
    ) -> Result<Vec<JobRecord>> {
        match awaitable(db.query(query, (self.name(), number))).await {
            Err(error) if error.is_no_table() => Ok(Vec::new()),
            rows => rows?.iter().map(JobRecord::from_row).collect(),
        }
    }
}

impl Clone for Queue {
    /// Returns the same queue, for another worker.
    fn clone(&self) -> Self {
        Self::new(&self.next.renewer.config, self.name()).with_options(self.next.holder.options)
    }
}

/// Returns a payload if it is within the limit.
fn sized(payload: &dyn ToParam) -> Result<&dyn ToParam> {
    if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = payload.to_param()?.as_ref() {
        sql::check_payload(bytes.len())?;
    }
    Ok(payload)
}
