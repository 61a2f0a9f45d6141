//! Renews leases and the claims of jobs in the background. The Python package uses the blocking
//! mode, whose threads need no interpreter.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};
use std::{mem, process};

use super::companion::Companion;
use super::mode::Background;
use crate::clock;
use crate::config::Config;
use crate::coordination::calls::Call;
use crate::coordination::holder::Holder;
use crate::coordination::renewal_interval;
use crate::error::Result;

/// The expiry of a hold; `None` once the hold is lost.
type Expiry = Mutex<Option<Instant>>;
/// The holders with one ttl, in the order of their next renewals.
type Schedule = Mutex<VecDeque<(Holder, Weak<Expiry>)>>;

/// The threads or tasks that renew holds. They end when this value is dropped.
#[derive(Debug)]
pub struct Renewer {
    pub(super) config: Config,
    process: u32,
    loops: Mutex<Vec<Loop>>,
}

/// Each ttl has its own loop, because a renewal may block for half of its ttl.
#[derive(Debug)]
struct Loop {
    ttl: Duration,
    schedule: Arc<Schedule>,
    background: Background,
}

/// A row that is renewed until this value or its [`Renewer`] is dropped.
#[derive(Debug)]
pub struct Hold(Arc<Expiry>);

impl Renewer {
    /// Starts nothing yet.
    pub fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
            process: process::id(),
            loops: Mutex::default(),
        }
    }

    /// Starts to renew the row that `holder` has just acquired. The loop needs no wake-up, because
    /// none of its pauses is longer than the interval of renewals.
    pub fn hold(&self, holder: &Holder) -> Result<Hold> {
        let (ttl, expiry) = (holder.options.ttl, Arc::new(holder.held_until().into()));
        let entry = (holder.clone(), Arc::downgrade(&expiry));
        let mut loops = lock(&self.loops);
        // A task ends with its runtime.
        loops.retain(|it| {
            (!wanted(&it.schedule).is_empty() || it.ttl == ttl) && !it.background.has_ended()
        });
        if let Some(running) = loops.iter().find(|it| it.ttl == ttl) {
            lock(&running.schedule).push_back(entry);
        } else {
            let schedule = Arc::new(Mutex::new([entry].into()));
            let work = renew(Companion::new(&self.config), Arc::downgrade(&schedule), ttl);
            loops.push(Loop {
                ttl,
                schedule,
                background: Background::start("dqlite-renewal", work)?,
            });
        }
        Ok(Hold(expiry))
    }

    /// Returns true in a forked child, which must leave all rows to its parent.
    pub(super) fn is_inherited(&self) -> bool {
        self.process != process::id()
    }
}

impl Drop for Renewer {
    fn drop(&mut self) {
        if self.is_inherited() {
            // The threads do not exist in a forked child, so they cannot be woken or detached.
            mem::forget(mem::take(&mut self.loops));
        }
    }
}

impl Hold {
    /// Returns true if the last renewal is more recent than the ttl. Not for a forked child.
    pub fn is_held(&self) -> bool {
        lock(&self.0).is_some_and(|until| clock::now() < until)
    }

    /// Takes note that the row has another holder.
    pub(super) fn lose(&self) {
        *lock(&self.0) = None;
    }
}

async fn renew(mut companion: Companion, weak: Weak<Schedule>, ttl: Duration) {
    while let Some(schedule) = weak.upgrade() {
        // The entry stays in the schedule meanwhile, so that the loop does not count as idle.
        let (first, now) = (wanted(&schedule).front().cloned(), clock::now());
        let pause = match first {
            None => {
                companion.close();
                renewal_interval(ttl)
            }
            Some((holder, _))
                if let Some(at) = holder.renew_at()
                    && at > now =>
            {
                at - now
            }
            Some((mut holder, expiry)) => {
                if let Err(error) = companion.drive(&mut holder, Call::Renew).await {
                    tracing::debug!(target: "dqlite", name = holder.name, %error, "renewal failed");
                }
                reschedule(&schedule, holder, expiry);
                continue;
            }
        };
        drop(schedule);
        Background::pause(pause).await;
    }
}

fn reschedule(schedule: &Schedule, holder: Holder, expiry: Weak<Expiry>) {
    if let Some(expiry) = expiry.upgrade() {
        let mut until = lock(&expiry);
        *until = until.and(holder.held_until());
    }
    let mut entries = lock(schedule);
    entries.pop_front_if(|(_, first)| first.ptr_eq(&expiry));
    if holder.may_hold() {
        let position = entries.partition_point(|(other, _)| other.renew_at() <= holder.renew_at());
        entries.insert(position, (holder, expiry));
    }
}

/// Locks a schedule, and removes the holds that were dropped.
fn wanted(schedule: &Schedule) -> MutexGuard<'_, VecDeque<(Holder, Weak<Expiry>)>> {
    let mut entries = lock(schedule);
    entries.retain(|(_, expiry)| expiry.strong_count() > 0);
    entries
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
