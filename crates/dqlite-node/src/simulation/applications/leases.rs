//! Programs that compete for one lease.
//!
//! Tokens must rise. No former holder may commit. A holder that runs must keep the lease, unless
//! the leader stalls; a failover is no excuse.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use dqlite_client::internal::coordination::calls::{Call, Finish};
use dqlite_client::internal::coordination::holder::Holder;
use dqlite_client::internal::coordination::lease::{self as sql, Seen};
use dqlite_client::internal::coordination::renewal_interval;
use dqlite_store::Access;

use super::session::Session;
use super::{Environment, Lost, Mishap, TTL};

const DATABASE: &str = "leases";
const NAME: &str = "scheduler";

/// What all holders have seen.
#[derive(Default)]
pub(super) struct Ledger {
    /// The holder of each token.
    tokens: BTreeMap<i64, i64>,
    /// Until when each holder was frozen, dead or releasing the lease.
    absences: BTreeMap<i64, Duration>,
}

struct Competitor<'a> {
    environment: &'a Environment,
    ledger: &'a RefCell<Ledger>,
    id: i64,
    holder: Holder,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    /// The holder's token must be above this one.
    Waiting(i64),
    Holding(i64),
    Releasing,
    Ended,
}

pub(super) async fn create_table(environment: &Environment, _: &RefCell<Ledger>) {
    let create = async |session: &Session<'_>| session.migrate(sql::SCHEMA).await;
    environment
        .in_sessions(DATABASE, Access::ReadWrite, create)
        .await;
}

/// Waits for the lease and holds it for a while, each time as a new holder.
pub(super) async fn hold(environment: &Environment, ledger: &RefCell<Ledger>) {
    while !environment.is_ending() {
        let (id, now) = (environment.draw_id(), environment.instant());
        let mut holder = Holder::of_lease(NAME, TTL, id, now);
        holder.begin(Call::Acquire(None), now);
        let mut competitor = Competitor {
            environment,
            ledger,
            id,
            holder,
            state: State::Waiting(ledger.borrow().newest_token()),
        };
        let run = async |session: &Session<'_>| competitor.run(session).await;
        environment
            .in_sessions(DATABASE, Access::ReadWrite, run)
            .await;
    }
}

impl Competitor<'_> {
    async fn run(&mut self, session: &Session<'_>) -> Result<(), Lost> {
        loop {
            self.state = match self.state {
                State::Waiting(before) => {
                    let token = self.acquire(session).await?;
                    assert!(token > before, "the token {token} follows {before}");
                    let first = *(self.ledger.borrow_mut().tokens.entry(token)).or_insert(self.id);
                    assert_eq!(first, self.id, "the token {token} has two holders");
                    State::Holding(token)
                }
                State::Holding(token) => self.use_lease(session, token).await?,
                State::Releasing => {
                    session.drive(&mut self.holder, |_, _| ()).await?;
                    State::Ended
                }
                State::Ended => return Ok(()),
            };
        }
    }

    /// Waits for the lease, and returns its token.
    async fn acquire(&mut self, session: &Session<'_>) -> Result<i64, Lost> {
        let (mut former, mut decided_at) = (None, Duration::ZERO);
        let observe = |statement: &str, row: &[_]| {
            if statement == sql::READ {
                (former, decided_at) = (Seen::of(row).holder, self.environment.now());
            }
        };
        let finish = session.drive(&mut self.holder, observe).await?;
        assert_eq!(finish, Finish::Done, "a wait without a timeout has ended");
        if let Some(former) = former.filter(|former| *former != self.id) {
            self.check_takeover(former, decided_at);
        }
        Ok(self.holder.number)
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

    /// Renews the lease, by itself or with a transaction under the lease.
    async fn use_lease(&mut self, session: &Session<'_>, token: i64) -> Result<State, Lost> {
        let environment = self.environment;
        self.risk_mishap().await?;
        let mut newest = self.ledger.borrow().newest_token();
        if environment.one_in(4) {
            self.holder.begin(Call::Renew, environment.instant());
            if session.drive(&mut self.holder, |_, _| ()).await? == Finish::Lost {
                return Ok(State::Ended);
            }
        } else if session.begin(&self.holder).await? {
            self.risk_mishap().await?;
            newest = self.ledger.borrow().newest_token();
            session.query("COMMIT", &[]).await?;
        } else {
            return Ok(State::Ended);
        }
        assert_eq!(token, newest, "a former holder has committed");
        environment.sleep(renewal_interval(TTL)).await;
        if environment.is_ending() || environment.one_in(12) {
            // A holder no longer renews while its release fails, so a waiter may take over.
            let mut ledger = self.ledger.borrow_mut();
            ledger.absences.insert(self.id, Duration::MAX);
            self.holder.begin(Call::Release, environment.instant());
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
