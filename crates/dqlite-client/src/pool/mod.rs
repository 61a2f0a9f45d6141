//! Connection pools.
//!
//! ```no_run
//! use dqlite_client::{Config, Pool, pool, params};
//!
//! # async fn example() -> dqlite_client::Result<()> {
//! let config = Config::parse("dqlite://h1:9001,h2:9001,h3:9001/app")?;
//! let pool = Pool::new(&config, pool::Options::default().with_max(20))?;
//! let mut connection = pool.get().await?;
//! connection.execute("INSERT INTO t (name) VALUES (?)", params!["one"]).await?;
//! drop(connection); // goes back
//! pool.execute("DELETE FROM t", ()).await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Behaviour
//!
//! - Waiting callers are served in their order. Their number is limited, and each has a deadline.
//!   The most recently returned connection is used first.
//! - A connection has no open transaction and no unfinished reply of an earlier user. One that is
//!   returned in such a state is cleaned up first, or closed. PRAGMAs and temporary tables stay.
//! - When another node becomes the leader, all connections to the former leader are replaced. A
//!   connection is checked first if the leader may have changed, or if it was idle for long.
//! - Dropping the future of [`Pool::get`] has no side effects.
//!
//! A caller opens a connection itself if none is idle and the maximum is not reached. A background
//! task, started with the first use, keeps the minimum number of connections and closes old and
//! idle ones. It ends with the pool. Another task cleans up connections that were returned with
//! unfinished work. [`blocking::Pool`] uses a thread, and the time of the caller, instead.

pub(crate) mod blocking;
mod shared;
pub(crate) mod state;
mod status;
#[cfg(feature = "tokio")]
mod tokio;

use std::time::Duration;

#[cfg(feature = "tokio")]
pub use self::tokio::{Guard, Pool, RetryingPool};
pub use status::Status;

use crate::error::{Error, Result};

/// Limits and timeouts of a pool.
///
/// ```
/// use std::time::Duration;
/// use dqlite_client::pool::Options;
///
/// let options = Options::default().with_max(20).with_acquire_timeout(Duration::from_secs(2));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    pub(crate) limits: state::PoolLimits,
    pub(crate) acquire_timeout: Duration,
}

impl Default for Options {
    /// Up to 10 connections and 1000 waiting callers, 10 s to get a connection. A connection is
    /// replaced after 30 minutes, closed after 10 idle minutes, and checked after 5 idle seconds.
    fn default() -> Self {
        Self {
            limits: state::PoolLimits {
                min: 0,
                max: 10,
                waiting_max: 1000,
                idle_timeout: Duration::from_mins(10),
                lifetime: Duration::from_mins(30),
                check_after: Duration::from_secs(5),
            },
            acquire_timeout: Duration::from_secs(10),
        }
    }
}

impl Options {
    /// The minimum number of connections.
    #[must_use]
    pub const fn with_min(mut self, connections: usize) -> Self {
        self.limits.min = connections;
        self
    }

    /// The maximum number of connections, at least 1.
    #[must_use]
    pub const fn with_max(mut self, connections: usize) -> Self {
        self.limits.max = connections;
        self
    }

    /// The maximum number of waiting callers. Further ones get an error at once.
    #[must_use]
    pub const fn with_waiting_max(mut self, callers: usize) -> Self {
        self.limits.waiting_max = callers;
        self
    }

    /// The timeout for getting a connection, including the time to open one.
    #[must_use]
    pub const fn with_acquire_timeout(mut self, timeout: Duration) -> Self {
        self.acquire_timeout = timeout;
        self
    }

    /// Connections above the minimum are closed after this idle time.
    #[must_use]
    pub const fn with_idle_timeout(mut self, timeout: Duration) -> Self {
        self.limits.idle_timeout = timeout;
        self
    }

    /// The maximum age of a connection. Each one is replaced up to a tenth earlier, so that they do
    /// not all end together.
    #[must_use]
    pub const fn with_lifetime(mut self, lifetime: Duration) -> Self {
        self.limits.lifetime = lifetime;
        self
    }

    /// A connection is checked before use after this idle time.
    #[must_use]
    pub const fn with_check_after(mut self, rest: Duration) -> Self {
        self.limits.check_after = rest;
        self
    }

    fn check(self) -> Result<Self> {
        let limits = self.limits;
        if limits.max == 0 {
            return Err(Error::config(
                "a pool needs a maximum of at least 1 connection",
            ));
        }
        if limits.min > limits.max {
            return Err(Error::config(format!(
                "a pool of at most {} connections cannot keep {}",
                limits.max, limits.min
            )));
        }
        if self.acquire_timeout.is_zero() || limits.lifetime.is_zero() {
            return Err(Error::config(
                "a pool's acquire_timeout and lifetime must be greater than zero",
            ));
        }
        Ok(self)
    }
}
