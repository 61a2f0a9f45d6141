//! Job queues: putting jobs, waiting for them, and inspecting them.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::{Value, ValueRef};

use super::job::Job;
use super::mode::{calls, complete, example, output};
use super::owner::{Owner, new_id};
use super::workers::Workers;
use super::{Connection, GenericClient, Pool, awaitable, tables};
use crate::coordination::holder::Holder;
use crate::coordination::queue::{
    PutOptions, QueueOptions, SCHEMA, check_payload, statements as sql,
};
use crate::coordination::record::JobRecord;
use crate::coordination::schedule::{self, Times};
use crate::coordination::{check_name, millis, now_millis, process_name};
use crate::error::{Error, Result};
use crate::types::from_row::FromRow as _;
use crate::types::row::Row;
use crate::types::value::ToParam;
use crate::{clock, params};

/// A job queue in a database. Each worker needs a value of its own, for example a clone.
///
/// [`get`](Self::get) uses connections that the clones of this value share. The other methods use
/// the connection or transaction that they are given, and so take part in that transaction.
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
    workers: Arc<Workers>,
    /// The holder of the next job. It outlives a dropped `get`, so the next `get` finds a job that
    /// the dropped one has claimed.
    next: Owner,
}

impl Connection {
    /// Returns the job queue with this name; nothing is sent.
    pub fn queue(&self, name: &str) -> Queue {
        Queue::new(Workers::new(&self.core.config), name)
    }
}

impl Pool {
    /// Returns the job queue with this name; nothing is sent.
    pub fn queue(&self, name: &str) -> Queue {
        Queue::new(Workers::new(self.config()), name)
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
    /// after a multiple of `every`, however many processes make this call. A schedule keeps the
    /// priority that Python has stored.
    pub fn schedule(
        &self,
        db: &mut impl GenericClient,
        name: &str,
        payload: impl ToParam + Send,
        every: Duration,
        offset: Duration,
    ) -> output!(()) {
        complete(async move {
            self.define(db, name, &payload, Times::Every(every, offset))
                .await
        })
    }

    /// Like [`schedule`](Self::schedule), with a cron expression such as `0 9 * * MON-FRI` in a
    /// time zone such as `Europe/Berlin`. The syntax is that of Python's `Queue.schedule`.
    pub fn schedule_cron(
        &self,
        db: &mut impl GenericClient,
        name: &str,
        payload: impl ToParam + Send,
        cron: &str,
        zone: &str,
    ) -> output!(()) {
        complete(async move {
            self.define(db, name, &payload, Times::Cron(cron, zone))
                .await
        })
    }

    calls!(
        /// Waits for the next job and claims it; returns `None` after `timeout`. The wait continues
        /// during failovers.
        pub async fn get(&mut self, timeout: Duration) -> Result<Option<Job>> {
            if self.workers.renewer.is_inherited() {
                *self = self.with_workers(Workers::new(&self.workers.renewer.config));
            }
            let holder = &mut self.next.holder;
            holder.check()?;
            let Some(row) = self.workers.claim(holder, timeout).await? else {
                return Ok(None);
            };
            let holder = mem::replace(holder, holder.successor(new_id()));
            Job::new(holder, Arc::clone(&self.workers.renewer), row).map(Some)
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

        /// Makes a waiting or running job a dead letter; see [`Job::is_cancelled`]. Returns false
        /// if there is no such job.
        pub async fn cancel(&self, db: &mut impl GenericClient, id: i64) -> Result<bool> {
            self.change(db, sql::CANCEL, &id).await
        }

        /// Keeps all workers from claiming jobs of this queue. Returns false if it was paused.
        pub async fn pause(&self, db: &mut impl GenericClient) -> Result<bool> {
            self.next.holder.check()?;
            tables::change(db, sql::PAUSE, params![self.name()]).await
        }

        /// Ends a pause. Returns false if there was none.
        pub async fn resume(&self, db: &mut impl GenericClient) -> Result<bool> {
            tables::change(db, sql::RESUME, params![self.name()]).await
        }
    );

    fn new(workers: Arc<Workers>, name: &str) -> Self {
        let holder = Holder::of_job(name, QueueOptions::default(), new_id(), clock::now());
        Self {
            next: Owner::new(holder, Arc::clone(&workers.renewer)),
            workers,
        }
    }

    fn with_workers(&self, workers: Arc<Workers>) -> Self {
        Self::new(workers, self.name()).with_options(self.next.holder.options)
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
        let (payload, delay) = (sized(payload)?, millis(options.delay));
        let params = params![self.name(), payload, options.priority, delay, options.key];
        let rows = self.add(db, options.statement()?, params).await?;
        rows.first().map(|row| row.get(0)).transpose()
    }

    async fn define(
        &self,
        db: &mut impl GenericClient,
        name: &str,
        payload: &dyn ToParam,
        times: Times<'_>,
    ) -> Result<()> {
        check_name("the name of a schedule", name)?;
        let [every, offset, cron, zone] = times.columns(now_millis())?;
        let (queue, payload) = (self.name(), sized(payload)?);

        let params = params![queue, name, every, offset, cron, zone];
        for row in self.add(db, sql::FORMER_TIMES, params).await? {
            let columns = (0..row.len()).map(|column| row.get(column));
            let columns = columns.collect::<Result<Vec<Value>>>()?;
            if let Some(plan) = schedule::plan(&columns, &process_name()) {
                let params: Vec<&dyn ToParam> = plan.params.iter().map(as_param).collect();
                self.add(db, &plan.sql, &params).await?;
            }
        }

        let priority = Value::Null;
        let params = params![queue, name, payload, every, offset, cron, zone, priority];
        self.add(db, sql::SCHEDULE, params).await.map(drop)
    }

    async fn add(
        &self,
        db: &mut impl GenericClient,
        statement: &str,
        params: &[&dyn ToParam],
    ) -> Result<Vec<Row>> {
        check_name("the name of a queue", self.name())?;
        tables::query(db, SCHEMA, statement, params).await
    }

    async fn change(
        &self,
        db: &mut impl GenericClient,
        statements: &[&str],
        which: &dyn ToParam,
    ) -> Result<bool> {
        tables::change(db, statements, params![self.name(), which]).await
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
        self.with_workers(Arc::clone(&self.workers))
    }
}

fn as_param(value: &Value) -> &dyn ToParam {
    value
}

/// Returns a payload if it is within the limit.
pub(super) fn sized(payload: &dyn ToParam) -> Result<&dyn ToParam> {
    if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = payload.to_param()?.as_ref() {
        check_payload(bytes.len())?;
    }
    Ok(payload)
}
