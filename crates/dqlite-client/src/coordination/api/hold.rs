//! Renews a lease, or the claims of a worker's jobs, in the background.

use std::collections::VecDeque;
use std::process;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use super::companion::{Companion, is_transient, pause};
use super::mode::Background;
use crate::config::Config;
use crate::coordination::{renewal_interval, renewal_timeout};
use crate::error::Result;
use crate::{clock, params};

/// Until when nobody takes a row over; `None` once somebody has.
type Until = Mutex<Option<Instant>>;
/// The next renewal of each row, the earliest first.
type Schedule = Mutex<VecDeque<Renewal>>;

/// One thread or task for all rows of one name and ttl. It ends with the last [`Hold`] and clone.
#[derive(Clone, Debug)]
pub(super) struct Renewer {
    ttl: Duration,
    schedule: Arc<Schedule>,
    background: Arc<Background>,
}

/// A row that names this holder. Its renewals end when this value is dropped.
#[derive(Debug)]
pub(super) struct Hold {
    until: Arc<Until>,
    process: u32,
    _renewer: Renewer,
}

#[derive(Debug)]
struct Renewal {
    due: Instant,
    holder: i64,
    until: Weak<Until>,
}

impl Renewer {
    /// The statement `renew` takes `name` and a holder.
    pub(super) fn start(
        config: &Config,
        renew: &'static str,
        name: &str,
        ttl: Duration,
    ) -> Result<Self> {
        let schedule = Arc::default();
        let renewals = Renewals {
            companion: Companion::new(&config.clone().with_timeout(renewal_timeout(ttl))),
            sql: renew,
            name: name.to_owned(),
            ttl,
            schedule: Arc::downgrade(&schedule),
        };
        Ok(Self {
            ttl,
            schedule,
            background: Background::start("dqlite-renewal", renewals.run())?.into(),
        })
    }

    /// Returns true if it renews rows with this ttl. A task ends with its runtime.
    pub(super) fn serves(&self, ttl: Duration) -> bool {
        self.ttl == ttl && !self.background.has_ended()
    }

    /// Starts to renew a row that was taken at `since` or later. That needs no wake-up, because no
    /// pause is longer than the interval.
    pub(super) fn hold(&self, holder: i64, since: Instant) -> Hold {
        let until = Arc::new(Mutex::new(Some(since + self.ttl)));
        let mut schedule = lock(&self.schedule);
        schedule.retain(Renewal::is_wanted);
        schedule.push_back(Renewal {
            due: clock::after(renewal_interval(self.ttl)),
            holder,
            until: Arc::downgrade(&until),
        });
        Hold {
            until,
            process: process::id(),
            _renewer: self.clone(),
        }
    }
}

impl Hold {
    /// Returns true if the last renewal is more recent than the ttl.
    pub(super) fn is_held(&self) -> bool {
        !self.is_inherited() && lock(&self.until).is_some_and(|until| clock::now() < until)
    }

    /// Returns true in a forked child, which must leave the row to its parent.
    pub(super) fn is_inherited(&self) -> bool {
        self.process != process::id()
    }

    /// Takes note that the row has another holder.
    pub(super) fn lose(&self) {
        *lock(&self.until) = None;
    }
}

impl Renewal {
    fn is_wanted(&self) -> bool {
        self.until.strong_count() > 0
    }
}

struct Renewals {
    companion: Companion,
    sql: &'static str,
    name: String,
    ttl: Duration,
    schedule: Weak<Schedule>,
}

impl Renewals {
    async fn run(mut self) {
        while let Some(next) = self.take_due() {
            match next {
                Ok(renewal) => self.renew(renewal).await,
                Err(time) => Background::pause(time).await,
            }
        }
    }

    /// Returns a renewal that is due, or the time to wait; `None` after the end of the renewer.
    fn take_due(&mut self) -> Option<Result<Renewal, Duration>> {
        let (schedule, now) = (self.schedule.upgrade()?, clock::now());
        let mut schedule = lock(&schedule);
        schedule.retain(Renewal::is_wanted);
        Some(match schedule.front() {
            Some(first) if first.due > now => Err(first.due - now),
            Some(_) => Ok(schedule.pop_front()?),
            None => {
                self.companion.close();
                Err(renewal_interval(self.ttl))
            }
        })
    }

    /// Renews a row, and schedules the next renewal unless it has another holder.
    async fn renew(&mut self, mut renewal: Renewal) {
        let (sent, params) = (clock::now(), params![self.name, renewal.holder]);
        let mut delay = renewal_interval(self.ttl);
        match self.companion.run(self.sql, params).await {
            Ok(result) => {
                let is_renewed = result.done.rows_affected > 0;
                if let Some(shared) = renewal.until.upgrade() {
                    let mut until = lock(&shared);
                    *until = until.and(is_renewed.then_some(sent + self.ttl));
                }
                if !is_renewed {
                    return;
                }
            }
            Err(error) => {
                tracing::debug!(target: "dqlite", name = self.name, %error, "renewal failed");
                if is_transient(&error) {
                    pause().await;
                    delay = Duration::ZERO;
                }
            }
        }
        renewal.due = clock::after(delay);
        if let Some(schedule) = self.schedule.upgrade() {
            let mut schedule = lock(&schedule);
            let position = schedule.partition_point(|other| other.due <= renewal.due);
            schedule.insert(position, renewal);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the id of a new holder. It depends on the process, because forked children inherit the
/// same generator.
pub(super) fn new_holder() -> i64 {
    fastrand::Rng::with_seed(fastrand::u64(..) ^ u64::from(process::id())).i64(1..)
}
