//! Leases: waiting for one, transactions under it, and its release.

use std::time::{Duration, Instant};

use super::companion::{Companion, is_transient, pause};
use super::hold::{Hold, Renewer, new_holder};
use super::mode::{calls, clean_up, complete, example, output};
use super::{Connection, Pool, Transaction, guarded};
use crate::config::Config;
use crate::coordination::lease::{self as sql, Observation, Seen, Step};
use crate::coordination::{check_name, check_ttl, millis, renewal_timeout};
use crate::error::{Error, Result};
use crate::{clock, params};

/// A lease, which has one holder at a time in the whole cluster. It is renewed in the background on
/// a connection of its own, and released when it is dropped.
///
#[doc = example! {
    tokio:
    /// let lease = connection.lease("scheduler", Duration::from_secs(10)).await?;
    /// let mut transaction = lease.transaction(connection).await?;
    /// transaction.execute("DELETE FROM t", ()).await?;
    /// transaction.commit().await?;
    /// lease.release().await?;
    blocking:
    /// let lease = connection.lease("scheduler", Duration::from_secs(10))?;
    /// let mut transaction = lease.transaction(connection)?;
    /// transaction.execute("DELETE FROM t", ())?;
    /// transaction.commit()?;
    /// lease.release()?;
}]
#[derive(Debug)]
pub struct Lease {
    token: i64,
    hold: Hold,
    holder: Holder,
}

/// Defines the methods that wait for a lease. `$config` finds the configuration in `$this`.
macro_rules! lease_methods {
    ($this:ident => $config:expr) => {
        /// Waits until this caller is the only holder of the lease with this name. If its renewals
        /// stop, a waiter takes the lease over after `ttl`. The wait continues during failovers.
        pub fn lease(&self, name: &str, ttl: Duration) -> output!(Lease) {
            let $this = self;
            let holder = Holder::new($config, name, ttl);
            complete(async move {
                let lease = holder.acquire(None).await?;
                Ok(lease.expect("a wait without a deadline ends with the lease"))
            })
        }

        /// Like [`lease`](Self::lease), but returns `None` after `timeout`. Taking over from a
        /// holder that has died needs a timeout above that holder's ttl.
        pub fn try_lease(
            &self,
            name: &str,
            ttl: Duration,
            timeout: Duration,
        ) -> output!(Option<Lease>) {
            let $this = self;
            complete(Holder::new($config, name, ttl).acquire(Some(clock::after(timeout))))
        }
    };
}

impl Connection {
    lease_methods!(connection => &connection.core.config);
}

impl Pool {
    lease_methods!(pool => pool.config());
}

impl Lease {
    /// A number that rises with each holder. Other systems can use it to refuse a former holder.
    pub const fn token(&self) -> i64 {
        self.token
    }

    /// Returns true if the last renewal is more recent than the ttl. The process may be paused
    /// right after this call; only [`transaction`](Self::transaction) is safe against that.
    pub fn is_held(&self) -> bool {
        self.hold.is_held()
    }

    /// Begins a transaction that can commit only while the lease is held. Returns an error of kind
    /// `LeaseLost` if it has another holder. `connection` must be one to the same database.
    pub fn transaction<'c>(&self, connection: &'c mut Connection) -> output!(Transaction<'c>) {
        complete(async move {
            let (Holder { name, id, .. }, token) = (&self.holder, self.token);
            let begun = guarded::begin(connection, sql::RENEW, params![name, id]).await?;
            begun.ok_or_else(|| {
                self.hold.lose();
                let text = format!("the lease {name:?} with token {token} has another holder");
                Error::lease_lost(text)
            })
        })
    }

    calls!(
        /// Releases the lease, which wakes the next waiter. After an error the lease expires.
        ///
        /// Dropping a lease does the same, but with tokio it does so in a task, which the end of
        /// the runtime can cut short.
        pub async fn release(mut self) -> Result<()> {
            self.holder.release().await
        }
    );
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.hold.is_inherited() {
            // The holder is dropped next, and would release the parent's lease.
            self.holder.taken_at = None;
        }
    }
}

/// One who wants a lease or holds it.
#[derive(Debug)]
struct Holder {
    config: Config,
    name: String,
    id: i64,
    ttl: Duration,
    /// When the last attempt to take the lease was sent. From then on the row may name this holder.
    taken_at: Option<Instant>,
}

impl Holder {
    fn new(config: &Config, name: &str, ttl: Duration) -> Self {
        Self {
            config: config.clone(),
            name: name.to_owned(),
            id: new_holder(),
            ttl,
            taken_at: None,
        }
    }

    async fn acquire(mut self, deadline: Option<Instant>) -> Result<Option<Lease>> {
        check_name("the name of a lease", &self.name)?;
        check_ttl(self.ttl)?;
        let mut companion = Companion::new(&self.config);
        let token = loop {
            match self.observe(&mut companion, deadline).await {
                Err(error) if error.is_no_table() => {
                    companion.repeat(sql::SCHEMA, params![]).await?;
                }
                Err(error)
                    if is_transient(&error) && deadline.is_none_or(|at| clock::now() < at) =>
                {
                    pause().await;
                }
                result => break result?,
            }
        };
        let (Some(token), Some(since)) = (token, self.taken_at) else {
            return Ok(None);
        };
        let renewer = Renewer::start(&self.config, sql::RENEW, &self.name, self.ttl)?;
        Ok(Some(Lease {
            token,
            hold: renewer.hold(self.id, since),
            holder: self,
        }))
    }

    /// Watches the row in one session. Returns the token, or `None` after the deadline.
    async fn observe(
        &mut self,
        companion: &mut Companion,
        deadline: Option<Instant>,
    ) -> Result<Option<i64>> {
        let mut observation = Observation::new(self.id);
        loop {
            let seen = match companion
                .run(sql::READ, params![self.name])
                .await?
                .rows
                .first()
            {
                None => Seen::default(),
                Some(row) => Seen {
                    token: row.get(0)?,
                    holder: row.get(1)?,
                    ttl_ms: row.get(2)?,
                    renewals: row.get(3)?,
                },
            };
            let now = clock::now();
            let left = deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(now));
            match observation.step(seen, now) {
                Step::Renew => {
                    self.taken_at = Some(now);
                    let params = params![self.name, self.id];
                    if companion.run(sql::RENEW, params).await?.done.rows_affected > 0 {
                        return Ok(Some(seen.token));
                    }
                }
                Step::Take => {
                    self.taken_at = Some(now);
                    let ttl = millis(self.ttl);
                    let params = params![self.name, self.id, ttl, seen.token, seen.renewals];
                    if companion.run(sql::TAKE, params).await?.done.rows_affected > 0 {
                        return Ok(Some(seen.token.saturating_add(1)));
                    }
                }
                _ if left.is_zero() => return Ok(None),
                Step::PassLock => drop(companion.run(sql::PASS_LOCK, params![]).await?),
                Step::Wait(time) => companion.wait(time.min(left)).await?,
            }
        }
    }

    /// Returns the work of a release, which the caller or a task then does.
    fn release(&mut self) -> impl Future<Output = Result<()>> + Send + use<> {
        self.taken_at = None;
        let config = self.config.clone().with_timeout(renewal_timeout(self.ttl));
        let (name, id) = (self.name.clone(), self.id);
        async move {
            let mut companion = Companion::new(&config);
            companion.repeat(sql::RELEASE, params![name, id]).await?;
            Ok(())
        }
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        if self.taken_at.is_some() {
            let release = self.release();
            // Without the release, the lease expires.
            clean_up(async { drop(release.await) });
        }
    }
}
