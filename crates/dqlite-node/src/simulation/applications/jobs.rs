//! Programs that put jobs and work on them. The effect of a job is two rows in a tracked table.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use dqlite_client::internal::changes;
use dqlite_client::internal::coordination::calls::{Call, Ending, Finish};
use dqlite_client::internal::coordination::holder::Holder;
use dqlite_client::internal::coordination::millis;
use dqlite_client::internal::coordination::queue::{QueueOptions, SCHEMA, attempts, statements};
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
const EFFECTS_OF: &str = "SELECT 1 FROM effects WHERE job = ?1";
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
    holder: Holder,
    /// The state outlives a session.
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    Acquiring,
    Working,
    /// The worker has lost the reply to its commit, or gives the job back.
    Ending,
}

pub(super) async fn create_tables(environment: &Environment, ledger: &RefCell<Ledger>) {
    let mut script = vec![CREATE.to_owned()];
    script.extend(changes::sql::track("effects", Some("effects")).expect("a table"));
    let create = async |session: &Session<'_>| {
        session.migrate(SCHEMA).await?;
        for statement in &script {
            session.query(statement, &[]).await?;
        }
        pass_position_on(session, ledger).await
    };
    (environment.in_sessions(DATABASE, Access::ReadWrite, create)).await;
}

/// Puts jobs and works on them. At the end it waits until the queue is empty.
pub(super) async fn work(environment: &Environment, ledger: &RefCell<Ledger>) {
    let (id, now) = (environment.draw_id(), environment.instant());
    let mut worker = Worker {
        environment,
        ledger,
        holder: Holder::of_job(QUEUE, options(), id, now),
        state: State::Acquiring,
    };
    worker.acquire(Duration::ZERO);
    let run = async |session: &Session<'_>| worker.run(session).await;
    (environment.in_sessions(DATABASE, Access::ReadWrite, run)).await;
    ledger.borrow_mut().ended_workers += 1;
}

impl Worker<'_> {
    async fn run(&mut self, session: &Session<'_>) -> Result<(), Lost> {
        loop {
            let mut is_empty = false;
            let observe = |statement: &str, row: &[Option<i64>]| {
                if statement == attempts::LOOK {
                    is_empty = row[4..6] == [None, None];
                }
            };
            match (self.state, session.drive(&mut self.holder, observe).await?) {
                (State::Acquiring, Finish::Done) => self.state = State::Working,
                (State::Acquiring, _) if self.environment.is_ending() && is_empty => {
                    return pass_position_on(session, self.ledger).await;
                }
                (State::Acquiring, _)
                    if !self.environment.is_ending() && !self.environment.one_in(3) =>
                {
                    self.acquire(Duration::ZERO);
                    self.put(session).await?;
                }
                (State::Acquiring, _) => self.acquire(MAX_DELAY),
                (State::Working, _) if self.environment.one_in(16) => self.end(Call::Release),
                (State::Working, _) => {
                    self.complete(session).await?;
                    self.forget_job();
                    pass_position_on(session, self.ledger).await?;
                }
                (State::Ending, Finish::CompletedBefore) => {
                    let rows = session
                        .query(EFFECTS_OF, params![self.holder.number])
                        .await?;
                    assert_eq!(rows.len(), ROWS_OF_A_JOB, "a lost commit counts as done");
                    self.forget_job();
                }
                (State::Ending, _) => self.forget_job(),
            }
        }
    }

    async fn put(&self, session: &Session<'_>) -> Result<(), Lost> {
        let delay = millis(self.environment.draw_time(MAX_DELAY));
        let params = params![QUEUE, Null, self.environment.one_in(3), delay, Null];
        let rows = session.query(statements::PUT, params).await?;
        self.ledger.borrow_mut().put.insert(rows[0].get(0));
        Ok(())
    }

    /// Commits the effects of a job with its completion.
    async fn complete(&mut self, session: &Session<'_>) -> Result<(), Lost> {
        self.risk_mishap().await?;
        if self.environment.one_in(3) {
            self.holder.begin(Call::Renew, self.environment.instant());
            session.drive(&mut self.holder, |_, _| ()).await?;
        }
        if !session.begin(&self.holder).await? {
            self.environment.counts.borrow_mut().lost_jobs += 1;
            return Ok(());
        }
        for _ in 0..ROWS_OF_A_JOB {
            session
                .query(ADD_EFFECT, params![self.holder.number])
                .await?;
        }
        self.risk_mishap().await?;
        session
            .query("COMMIT", &[])
            .await
            .map(drop)
            .inspect_err(|_| {
                self.end(Call::Settle {
                    ending: Ending::Failure("the commit was lost".to_owned()),
                    is_in_doubt: true,
                });
            })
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
        self.holder = self.holder.successor(self.environment.draw_id());
        self.acquire(Duration::ZERO);
    }

    fn acquire(&mut self, timeout: Duration) {
        let call = Call::Acquire(Some(timeout));
        self.holder.begin(call, self.environment.instant());
        self.state = State::Acquiring;
    }

    fn end(&mut self, call: Call) {
        self.holder.begin(call, self.environment.instant());
        self.state = State::Ending;
    }
}

/// No job becomes a dead letter or leaves the history.
fn options() -> QueueOptions {
    let options = QueueOptions::default()
        .with_ttl(TTL)
        .with_backoff(MAX_DELAY / 10);
    options.with_attempts(u32::MAX).with_history(u32::MAX)
}

async fn pass_position_on(session: &Session<'_>, ledger: &RefCell<Ledger>) -> Result<(), Lost> {
    let effects = session.query(COUNT_EFFECTS, &[]).await?[0].get(0);
    let position = (session.position()?, effects);
    if effects >= ledger.borrow().position.1 {
        ledger.borrow_mut().position = position;
    }
    Ok(())
}
