//! Renews a lease, or the claim of a job, in the background.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::companion::{Companion, is_transient, pause};
use super::mode::Background;
use crate::config::Config;
use crate::coordination::{renewal_interval, renewal_timeout};
use crate::error::Result;
use crate::{clock, params};

/// A row that names this holder. The renewals end when this value is dropped.
#[derive(Debug)]
pub(super) struct Hold {
    /// Until when nobody takes the row over; `None` once somebody has.
    until: Arc<Mutex<Option<Instant>>>,
    _renewals: Background,
}

impl Hold {
    /// Starts to renew a row that was taken at `since` or later. `renew` takes `name` and `holder`.
    pub(super) fn new(
        config: &Config,
        renew: &'static str,
        (name, holder): (&str, i64),
        (since, ttl): (Instant, Duration),
    ) -> Result<Self> {
        let until = Arc::new(Mutex::new(Some(since + ttl)));
        let renewal = Renewal {
            companion: Companion::new(&config.clone().with_timeout(renewal_timeout(ttl))),
            sql: renew,
            name: name.to_owned(),
            holder,
            ttl,
            until: Arc::downgrade(&until),
        };
        Ok(Self {
            until,
            _renewals: Background::start("dqlite-renewal", renewal.run())?,
        })
    }

    /// Returns true if the last renewal is more recent than the ttl.
    pub(super) fn is_held(&self) -> bool {
        lock(&self.until).is_some_and(|until| clock::now() < until)
    }

    /// Takes note that the row has another holder.
    pub(super) fn lose(&self) {
        *lock(&self.until) = None;
    }
}

struct Renewal {
    companion: Companion,
    sql: &'static str,
    name: String,
    holder: i64,
    ttl: Duration,
    until: Weak<Mutex<Option<Instant>>>,
}

impl Renewal {
    async fn run(mut self) {
        Background::pause(renewal_interval(self.ttl)).await;
        while self.until.strong_count() > 0 {
            let sent = clock::now();
            let params = params![self.name, self.holder];
            let is_renewed = match self.companion.run(self.sql, params).await {
                Ok(result) => result.done.rows_affected > 0,
                Err(error) => {
                    tracing::debug!(target: "dqlite", name = self.name, %error, "renewal failed");
                    if is_transient(&error) {
                        pause().await;
                    } else {
                        Background::pause(renewal_interval(self.ttl)).await;
                    }
                    continue;
                }
            };
            if let Some(shared) = self.until.upgrade() {
                let mut until = lock(&shared);
                *until = until.and(is_renewed.then_some(sent + self.ttl));
            }
            if !is_renewed {
                return;
            }
            Background::pause(renewal_interval(self.ttl)).await;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the id of a new holder.
pub(super) fn new_holder() -> i64 {
    fastrand::i64(1..)
}
