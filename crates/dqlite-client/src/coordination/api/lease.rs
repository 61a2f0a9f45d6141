//! Leases: waiting for one, transactions under it, and its release.

use std::time::Duration;

use super::companion::{Companion, pause};
use super::mode::{calls, complete, example, output};
use super::owner::{Owner, new_id};
use super::queue::sized;
use super::renewer::{Hold, Renewer};
use super::{Connection, GenericClient, Pool, Transaction, Watch, awaitable, guarded, tables};
use crate::config::Config;
use crate::coordination::REPEAT_TIMEOUT;
use crate::coordination::calls::{Call, Finish};
use crate::coordination::holder::Holder;
use crate::coordination::{MAX_REPEAT_PAUSE, lease};
use crate::error::Result;
use crate::types::value::ToParam;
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
    hold: Hold,
    owner: Owner,
}

/// Defines the methods that wait for a lease. `$config` finds the configuration in `$this`.
macro_rules! lease_methods {
    ($this:ident => $config:expr) => {
        /// Waits until this caller is the only holder of the lease with this name. If its renewals
        /// stop, a waiter takes the lease over after `ttl`. The wait continues during failovers.
        pub fn lease(&self, name: &str, ttl: Duration) -> output!(Lease) {
            let $this = self;
            let waiter = waiter($config, name, ttl);
            complete(async move {
                let lease = acquire(waiter, None).await?;
                Ok(lease.expect("a wait without a deadline ends with the lease"))
            })
        }

        /// Like [`lease`](Self::lease), but returns `None` after `timeout`. A dead holder's lease
        /// ends in two steps, a quarter of its ttl apart, which separate calls can take.
        pub fn try_lease(
            &self,
            name: &str,
            ttl: Duration,
            timeout: Duration,
        ) -> output!(Option<Lease>) {
            let $this = self;
            complete(acquire(waiter($config, name, ttl), Some(timeout)))
        }
    };
}

impl Connection {
    lease_methods!(connection => &connection.core.config);

    calls!(
        /// Returns a live query for the holder of a lease. Each result has no row while the lease
        /// is free, and else one with `token`, `process` and the published `value`.
        pub async fn watch_lease(&mut self, name: &str) -> Result<Watch> {
            tables::query(self, lease::SCHEMA, lease::HOLDER, params![name]).await?;
            awaitable(self.watch(lease::HOLDER, (name,))).await
        }
    );
}

impl Pool {
    lease_methods!(pool => pool.config());
}

impl Lease {
    /// A number that rises with each holder. Other systems can use it to refuse a former holder.
    pub const fn token(&self) -> i64 {
        self.owner.holder.number
    }

    /// Returns true if the last renewal is more recent than the ttl. The process may be paused
    /// right after this call; only [`transaction`](Self::transaction) is safe against that.
    pub fn is_held(&self) -> bool {
        !self.owner.renewer.is_inherited() && self.hold.is_held()
    }

    /// Begins a transaction that can commit only while the lease is held. Returns an error of kind
    /// `LeaseLost` if it has another holder. `connection` must be one to the same database.
    pub fn transaction<'c>(&self, connection: &'c mut Connection) -> output!(Transaction<'c>) {
        complete(async move {
            let holder = &self.owner.holder;
            let begun = guarded::begin(connection.handle(), holder, REPEAT_TIMEOUT).await?;
            begun.ok_or_else(|| {
                self.hold.lose();
                self.owner.lost()
            })
        })
    }

    /// Stores a value that [others can watch](Connection::watch_lease) while this holder has the
    /// lease. Returns an error of kind `LeaseLost` if the lease has another holder.
    pub fn publish(&self, db: &mut impl GenericClient, value: impl ToParam + Send) -> output!(()) {
        complete(async move {
            let holder = &self.owner.holder;
            let id = holder.id();
            let params = params![holder.name, id, sized(&value)?];
            match awaitable(db.execute(lease::PUBLISH, params))
                .await?
                .rows_affected
            {
                0 => Err(self.owner.lost()),
                _ => Ok(()),
            }
        })
    }

    calls!(
        /// Returns true as soon as [`is_held`](Self::is_held) is false, and false after `timeout`.
        pub async fn wait_until_lost(&self, timeout: Duration) -> bool {
            let deadline = clock::after(timeout);
            while self.is_held() && clock::now() < deadline {
                pause(MAX_REPEAT_PAUSE).await;
            }
            !self.is_held()
        }

        /// Releases the lease, which wakes the next waiter. After an error the lease expires.
        ///
        /// Dropping a lease does the same, but with tokio it does so in a task, which the end of
        /// the runtime can cut short.
        pub async fn release(mut self) -> Result<()> {
            self.owner.end(Call::Release).await.map(drop)
        }
    );
}

fn waiter(config: &Config, name: &str, ttl: Duration) -> Owner {
    Owner::new(
        Holder::of_lease(name, ttl, new_id(), clock::now()),
        Renewer::new(config).into(),
    )
}

async fn acquire(mut owner: Owner, timeout: Option<Duration>) -> Result<Option<Lease>> {
    owner.holder.check()?;
    let (mut companion, call) = (
        Companion::new(&owner.renewer.config),
        Call::Acquire(timeout),
    );
    if companion.drive(&mut owner.holder, call).await? != Finish::Done {
        return Ok(None);
    }
    let hold = owner.renewer.hold(&owner.holder)?;
    Ok(Some(Lease { hold, owner }))
}
