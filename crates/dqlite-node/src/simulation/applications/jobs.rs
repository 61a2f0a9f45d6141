//! Programs that put jobs and work on them. The effect of a job is two rows in a tracked table.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use dqlite_client::changes;
use dqlite_client::coordination::millis;
use dqlite_client::coordination::queue::{self as sql, Failure, QueueOptions};
use dqlite_store::Access;
use dqlite_store::rusqlite::params;
use dqlite_store::rusqlite::types::Null;

use super::session::Session;
use super::{Environment, Lost, Mishap, TTL};

pub(super) const DATABASE: &str = "jobs";
pub(super) const ROWS_OF_A_JOB: usize = 2;
const QUEUE: &str = "mail";
const CREATE: &str = "CREATE TABLE IF NOT EXISTS effects (number INTEGER PRIMARY KEY, job)";
const ADD_EFFECT: &str = "INSERT INTO effects (job) VALUES (?1)";
const COUNT_EFFECTS: &str = "SELECT count(*) FROM effects";
/// The longest delay of a job, and the pause after its first failed attempt.
const MAX_DELAY: Duration = Duration::from_millis(100);

/// What all workers have seen.
#[derive(Default)]
pub(super) struct Ledger {
    /// The jobs whose PUT was acknowledged.
    pub(super) put: BTreeSet<i64>,
    /// The last position that a worker has passed on, and the effects that it has seen there.
    pub(super) position: (String, i64),
    pub(super) ended_workers: usize,
}

struct Worker<'a> {
    environment: &'a Environment,
    ledger: &'a RefCell<Ledger>,
    claim: i64,
    /// The job of that claim. It outlives a session.
    job: Option<i64>,
}

pub(super) async fn create_tables(environment: &Environment, ledger: &RefCell<Ledger>) {
    let schema = dqlite_proto::sql::statements(sql::SCHEMA);
    let mut script: Vec<_> = schema
        .map(|it| sql::SCHEMA[it.start..it.end()].to_owned())
        .collect();
    script.push(CREATE.to_owned());
    script.extend(changes::sql::track("effects", Some("effects")).expect("a table"));
    let create = async |session: &Session<'_>| {
        for statement in &script {
            session.query(statement, &[]).await?;
        }
        pass_position_on(session, ledger).await
    };
    (environment.in_sessions((DATABASE, Access::ReadWrite), create)).await;
}

/// Puts jobs and works on them. At the end it waits until the queue is empty.
pub(super) async fn work(environment: &Environment, ledger: &RefCell<Ledger>) {
    let mut worker = Worker {
        environment,
        ledger,
        claim: environment.draw_id(),
        job: None,
    };
    let run = async |session: &Session<'_>| worker.run(session).await;
    (environment.in_sessions((DATABASE, Access::ReadWrite), run)).await;
    ledger.borrow_mut().ended_workers += 1;
}

impl Worker<'_> {
    async fn run(&mut self, session: &Session<'_>) -> Result<(), Lost> {
        loop {
            if let Some(job) = self.job {
                self.complete(session, job).await?;
                self.forget_job();
                pass_position_on(session, self.ledger).await?;
            }
            let due_in_ms = look(session).await?;
            match (due_in_ms, sql::wait_after(due_in_ms)) {
                (None, _) if self.environment.is_ending() => {
                    return pass_position_on(session, self.ledger).await;
                }
                (_, Some(_)) if !self.environment.is_ending() && self.environment.one_in(2) => {
                    self.put(session).await?;
                }
                (_, Some(time)) => session.wait_for_commit(time.min(MAX_DELAY)).await?,
                (_, None) => {
                    let params = params![QUEUE, self.claim, millis(TTL)];
                    let rows = session.query(sql::CLAIM, params).await?;
                    self.job = rows.first().map(|row| row.get(0));
                }
            }
        }
    }

    async fn put(&self, session: &Session<'_>) -> Result<(), Lost> {
        let delay = millis(self.environment.draw_time(MAX_DELAY));
        let params = params![QUEUE, Null, self.environment.one_in(3), delay, Null];
        let rows = session.query(sql::PUT, params).await?;
        self.ledger.borrow_mut().put.insert(rows[0].get(0));
        Ok(())
    }

    /// Commits the effects of a job with its completion. After a lost reply it tries that again.
    async fn complete(&mut self, session: &Session<'_>, job: i64) -> Result<(), Lost> {
        self.risk_mishap().await?;
        if self.environment.one_in(3) {
            let params = params![QUEUE, self.claim];
            session.query(sql::RENEW, params).await?;
        }
        let params = params![QUEUE, self.claim, options().history, Null];
        if !session.begin(sql::COMPLETE, params).await? {
            self.environment.counts.borrow_mut().lost_jobs += 1;
            return Ok(());
        }
        for _ in 0..ROWS_OF_A_JOB {
            session.query(ADD_EFFECT, params![job]).await?;
        }
        self.risk_mishap().await?;
        session.query("COMMIT", &[]).await.map(drop)
    }

    async fn risk_mishap(&mut self) -> Result<(), Lost> {
        match self.environment.draw_mishap() {
            None => {}
            Some(Mishap::Frozen(time)) => self.environment.sleep(time).await,
            Some(Mishap::Killed) => {
                self.forget_job();
                return Err(Lost);
            }
        }
        Ok(())
    }

    fn forget_job(&mut self) {
        (self.claim, self.job) = (self.environment.draw_id(), None);
    }
}

/// No job becomes a dead letter or leaves the history.
fn options() -> QueueOptions {
    let options = QueueOptions::default().with_backoff(MAX_DELAY / 10);
    options.with_attempts(u32::MAX).with_history(u32::MAX)
}

/// Handles expired claims, and returns the time until a job is due.
async fn look(session: &Session<'_>) -> Result<Option<i64>, Lost> {
    loop {
        let row = &session.query(sql::LOOK, params![QUEUE]).await?[0];
        let Some(claim) = row.get::<Option<i64>>(1) else {
            return Ok(row.get(0));
        };
        let due_at: i64 = row.get(3);
        if row.get(4) {
            let failure = Failure::of(row.get(2), &options());
            let params = params![QUEUE, claim, failure.number, sql::EXPIRED, due_at];
            session.query(failure.sql, params).await?;
        } else {
            let params = params![QUEUE, claim, due_at];
            session.query(sql::WARN, params).await?;
        }
    }
}

async fn pass_position_on(session: &Session<'_>, ledger: &RefCell<Ledger>) -> Result<(), Lost> {
    let effects = session.query(COUNT_EFFECTS, &[]).await?[0].get(0);
    let position = (session.position()?, effects);
    if effects >= ledger.borrow().position.1 {
        ledger.borrow_mut().position = position;
    }
    Ok(())
}
