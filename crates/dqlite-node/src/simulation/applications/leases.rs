//! Programs that compete for one lease.
//!
//! Tokens must rise. No former holder may commit. A holder that runs must keep the lease, unless
//! the leader stalls; a failover is no excuse.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use dqlite_client::coordination::lease::{self as sql, Observation, Seen, Step};
use dqlite_client::coordination::{millis, renewal_interval};
use dqlite_store::Access;
use dqlite_store::rusqlite::params;

use super::session::Session;
use super::{Environment, Lost, Mishap, TTL};

const DATABASE: (&str, Access) = ("leases", Access::ReadWrite);
const NAME: &str = "scheduler";

/// What all holders have seen.
#[derive(Default)]
pub(super) struct Ledger {
    /// The holder of each token.
    tokens: BTreeMap<i64, i64>,
    /// Until when each holder was frozen or dead.
    absences: BTreeMap<i64, Duration>,
}

struct Holder<'a> {
    environment: &'a Environment,
    ledger: &'a RefCell<Ledger>,
    id: i64,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    /// Its token must be above this one.
    Waiting(i64),
    Holding(i64),
    Releasing,
    Ended,
}

pub(super) async fn create_table(environment: &Environment, _: &RefCell<Ledger>) {
    let create = async |session: &Session<'_>| session.query(sql::SCHEMA, &[]).await.map(drop);
    environment.in_sessions(DATABASE, create).await;
}

/// Waits for the lease and holds it for a while, each time as a new holder.
pub(super) async fn hold(environment: &Environment, ledger: &RefCell<Ledger>) {
    while !environment.is_ending() {
        let mut holder = Holder {
            environment,
            ledger,
            id: environment.draw_id(),
            state: State::Waiting(ledger.borrow().newest_token()),
        };
        let run = async |session: &Session<'_>| holder.run(session).await;
        environment.in_sessions(DATABASE, run).await;
    }
}

impl Holder<'_> {
    async fn run(&mut self, session: &Session<'_>) -> Result<(), Lost> {
        loop {
            self.state = match self.state {
                State::Waiting(before) => {
                    let token = self.observe(session).await?;
                    assert!(token > before, "the token {token} follows {before}");
                    let first = *(self.ledger.borrow_mut().tokens.entry(token)).or_insert(self.id);
                    assert_eq!(first, self.id, "the token {token} has two holders");
                    State::Holding(token)
                }
                State::Holding(token) => self.use_lease(session, token).await?,
                State::Releasing => {
                    session.query(sql::RELEASE, params![NAME, self.id]).await?;
                    State::Ended
                }
                State::Ended => return Ok(()),
            };
        }
    }

    /// Waits for the lease, and returns its token.
    async fn observe(&self, session: &Session<'_>) -> Result<i64, Lost> {
        let mut observation = Observation::new(self.id);
        loop {
            let rows = session.query(sql::READ, params![NAME]).await?;
            let seen = rows.first().map_or_else(Seen::default, |row| Seen {
                token: row.get(0),
                holder: row.get(1),
                ttl_ms: row.get(2),
                renewals: row.get(3),
            });
            let now = self.environment.now();
            match observation.step(seen, self.environment.origin + now) {
                Step::Renew => {
                    if session.changes(sql::RENEW, params![NAME, self.id]).await? {
                        return Ok(seen.token);
                    }
                }
                Step::Take => {
                    let params = params![NAME, self.id, millis(TTL), seen.token, seen.renewals];
                    if session.changes(sql::TAKE, params).await? {
                        seen.holder.inspect(|it| self.check_takeover(*it, now));
                        return Ok(seen.token + 1);
                    }
                }
                Step::PassLock => drop(session.query(sql::PASS_LOCK, &[]).await?),
                Step::Wait(time) => session.wait_for_commit(time).await?,
            }
        }
    }

    /// Checks that something has kept the former holder from renewing during the last ttl.
    fn check_takeover(&self, former: i64, decided_at: Duration) {
        let absence = self.ledger.borrow().absences.get(&former).copied();
        let excuse = absence.max(self.environment.stalled_at());
        assert!(
            excuse >= Some(decided_at.saturating_sub(TTL)),
            "a running holder has lost its lease at {decided_at:?}"
        );
        self.environment.counts.borrow_mut().takeovers += 1;
    }

    /// Commits one transaction under the lease, which also renews it.
    async fn use_lease(&mut self, session: &Session<'_>, token: i64) -> Result<State, Lost> {
        let environment = self.environment;
        self.risk_mishap().await?;
        if !session.begin(sql::RENEW, params![NAME, self.id]).await? {
            return Ok(State::Ended);
        }
        self.risk_mishap().await?;
        let newest = self.ledger.borrow().newest_token();
        session.query("COMMIT", &[]).await?;
        assert_eq!(token, newest, "a former holder has committed");
        environment.sleep(renewal_interval(TTL)).await;
        if environment.is_ending() || environment.one_in(12) {
            return Ok(State::Releasing);
        }
        Ok(State::Holding(token))
    }

    async fn risk_mishap(&mut self) -> Result<(), Lost> {
        let absent_until = |time| self.ledger.borrow_mut().absences.insert(self.id, time);
        match self.environment.draw_mishap() {
            None => {}
            Some(Mishap::Frozen(time)) => {
                absent_until(self.environment.now() + time);
                self.environment.sleep(time).await;
            }
            Some(Mishap::Killed) => {
                absent_until(Duration::MAX);
                self.state = State::Ended;
                return Err(Lost);
            }
        }
        Ok(())
    }
}

impl Ledger {
    fn newest_token(&self) -> i64 {
        self.tokens.last_key_value().map_or(0, |(token, _)| *token)
    }
}
