//! Job queues: putting jobs, waiting for them, and inspecting them.

use std::time::{Duration, Instant};

use dqlite_proto::FailureKind;

use super::companion::{Companion, is_transient, pause};
use super::hold::{Renewer, new_holder};
use super::job::{Attempt, Job, sized};
use super::mode::{calls, complete, example, output};
use super::{Connection, GenericClient, Pool, awaitable};
use crate::config::Config;
use crate::coordination::queue::{self as sql, Failure, PutOptions, QueueOptions};
use crate::coordination::record::JobRecord;
use crate::coordination::{REPEAT_TIMEOUT, check_name, millis};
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
    name: String,
    options: QueueOptions,
    companion: Companion,
    /// The id of the next claim. It changes only with a job, so that a claim whose reply was lost,
    /// or whose call was dropped, gives its job to the next attempt.
    claim: i64,
    /// True if a claim is worth trying without a look. A look never waits for the write lock.
    expects_job: bool,
    /// It starts with the first job.
    renewer: Option<Renewer>,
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
        self.options = options;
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
                self.name,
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
            check_name("the name of a queue", &self.name)?;
            self.options.check()?;
            let deadline = clock::after(timeout);
            let mut give_up_at = None;
            loop {
                let error = match self.next_job(deadline).await {
                    Err(error) if is_transient(&error) => error,
                    result => return result,
                };
                let now = clock::now();
                if error.failure_kind() == Some(FailureKind::Busy) && now >= deadline {
                    return Ok(None);
                }
                if now >= *give_up_at.get_or_insert(deadline.max(now + REPEAT_TIMEOUT)) {
                    return Err(error);
                }
                pause().await;
            }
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
        Self {
            name: name.to_owned(),
            options: QueueOptions::default(),
            companion: Companion::new(config),
            claim: new_holder(),
            expects_job: false,
            renewer: None,
        }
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
        let params = params![self.name, payload, options.priority, delay, options.key];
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
        check_name("the name of a queue", &self.name)?;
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
        match awaitable(db.execute(statement, (&self.name, which))).await {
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
        match awaitable(db.query(query, (&self.name, number))).await {
            Err(error) if error.is_no_table() => Ok(Vec::new()),
            rows => rows?.iter().map(JobRecord::from_row).collect(),
        }
    }

    async fn next_job(&mut self, deadline: Instant) -> Result<Option<Job>> {
        loop {
            if self.expects_job
                && let Some(job) = self.claim().await?
            {
                return Ok(Some(job));
            }
            let wait = self.look().await?;
            self.expects_job = wait.is_none();
            let left = deadline.saturating_duration_since(clock::now());
            match wait {
                None => {}
                Some(_) if left.is_zero() => return Ok(None),
                Some(time) => self.companion.wait(time.min(left)).await?,
            }
        }
    }

    async fn claim(&mut self) -> Result<Option<Job>> {
        let (since, ttl) = (clock::now(), millis(self.options.ttl));
        let params = params![self.name, self.claim, ttl];
        let Some(row) = self.companion.run(sql::CLAIM, params).await?.first_row() else {
            return Ok(None);
        };
        let attempt = Attempt {
            config: self.companion.config.clone(),
            queue: self.name.clone(),
            options: self.options,
            claim: std::mem::replace(&mut self.claim, new_holder()),
            id: row.get(0)?,
            number: row.get(1)?,
        };
        self.expects_job = row.get(3)?;
        let hold = self.renewer()?.hold(attempt.claim, since);
        Ok(Some(Job::new(attempt, row, hold)))
    }

    fn renewer(&mut self) -> Result<&Renewer> {
        let ttl = self.options.ttl;
        let renewer = match self.renewer.take().filter(|renewer| renewer.serves(ttl)) {
            Some(renewer) => renewer,
            None => Renewer::start(&self.companion.config, sql::RENEW, &self.name, ttl)?,
        };
        Ok(self.renewer.insert(renewer))
    }

    /// Handles expired claims. Returns the time to wait for a commit; `None` if a job is due.
    async fn look(&mut self) -> Result<Option<Duration>> {
        loop {
            let row = match self.companion.run(sql::LOOK, params![self.name]).await {
                // Its creation ends the wait.
                Err(error) if error.is_no_table() => return Ok(sql::wait_after(None)),
                result => result?.only_row()?,
            };
            let Some(claim) = row.get::<Option<i64>>(1)? else {
                return Ok(sql::wait_after(row.get(0)?));
            };
            let (name, due_at) = (&self.name, row.get::<i64>(3)?);
            if row.get::<bool>(4)? {
                let failure = Failure::of(row.get(2)?, &self.options);
                let params = params![name, claim, failure.number, sql::EXPIRED, due_at];
                self.companion.run(failure.sql, params).await?;
            } else {
                let params = params![name, claim, due_at];
                self.companion.run(sql::WARN, params).await?;
            }
        }
    }
}

impl Clone for Queue {
    /// Returns the same queue, for another worker.
    fn clone(&self) -> Self {
        Self::new(&self.companion.config, &self.name).with_options(self.options)
    }
}
