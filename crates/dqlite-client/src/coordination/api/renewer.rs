//! Renews leases and the claims of jobs in the background. The Python package uses the blocking
//! mode, whose threads need no interpreter.

use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use std::{mem, process};

use dqlite_proto::Value;

use super::companion::Companion;
use super::errors::trouble;
use super::mode::Background;
use crate::clock;
use crate::config::Config;
use crate::coordination::calls::{Action, Call};
use crate::coordination::holder::Holder;
use crate::coordination::renewal_interval;
use crate::error::Result;

/// The most holds in one statement. SQLite takes 32,766 parameters.
const MAX_BATCH: usize = 10_000;

/// The state machine of a hold, which its loop and its owner share.
type Shared = Mutex<Holder>;
/// The holds that one statement renews.
type Schedule = Mutex<Vec<Weak<Shared>>>;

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
    /// A holder of the kind that this loop renews.
    kind: Holder,
    schedule: Arc<Schedule>,
    background: Background,
}

/// A row that is renewed until this value or its [`Renewer`] is dropped.
#[derive(Debug)]
pub struct Hold(Arc<Shared>);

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
    /// none of its pauses is longer than the interval of renewals or the timeout of a job.
    pub fn hold(&self, holder: &Holder) -> Result<Hold> {
        let shared = Arc::new(Mutex::new(holder.clone()));
        let mut loops = lock(&self.loops);
        // A task ends with its runtime.
        loops.retain(|it| {
            (it.kind.renews_with(holder) || !wanted(&it.schedule).is_empty())
                && !it.background.has_ended()
        });

        if let Some(running) = loops.iter().find(|it| it.kind.renews_with(holder)) {
            let mut schedule = lock(&running.schedule);
            if schedule.len() == schedule.capacity() {
                schedule.retain(|it| it.strong_count() > 0);
            }
            schedule.push(Arc::downgrade(&shared));
        } else {
            let schedule = Arc::new(Mutex::new(vec![Arc::downgrade(&shared)]));
            let interval = renewal_interval(holder.options.ttl);
            let longest_pause = interval.min(holder.options.timeout.unwrap_or(interval));
            let companion = Companion::new(&self.config);
            let work = renew(companion, Arc::downgrade(&schedule), longest_pause);
            loops.push(Loop {
                kind: holder.clone(),
                schedule,
                background: Background::start("dqlite-renewal", work)?,
            });
        }
        Ok(Hold(shared))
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
        let until = lock(&self.0).held_until();
        until.is_some_and(|until| clock::now() < until)
    }

    /// Returns true if the row has another holder, or the job has timed out.
    pub fn is_lost(&self) -> bool {
        let holder = lock(&self.0);
        !holder.may_hold() || holder.has_timed_out(clock::now())
    }

    /// Returns true if the job has timed out.
    pub fn has_timed_out(&self) -> bool {
        lock(&self.0).has_timed_out(clock::now())
    }

    /// Takes note that the row has another holder.
    pub(super) fn lose(&self) {
        lock(&self.0).lose();
    }
}

async fn renew(mut companion: Companion, weak: Weak<Schedule>, longest_pause: Duration) {
    while let Some(holds) = weak.upgrade().map(|schedule| wanted(&schedule)) {
        let first = holds.iter().filter_map(|it| lock(it).renew_at()).min();
        let pause = first.map_or(longest_pause, |at| {
            at.saturating_duration_since(clock::now())
        });
        if first.is_none() {
            companion.close();
        }
        if !pause.is_zero() {
            drop(holds);
            Background::pause(pause.min(longest_pause)).await;
        } else if let Err(error) = renew_all(&mut companion, holds).await {
            tracing::debug!(target: "dqlite", %error, "renewal failed");
        }
    }
}

/// Renews all holds when the first is due, so that they share each later statement, too.
///
/// The jobs that have timed out come last. Their statements must not delay the renewals, which keep
/// the transactions of the other holders alive.
async fn renew_all(companion: &mut Companion, holds: Vec<Arc<Shared>>) -> Result<()> {
    let now = clock::now();
    for hold in &holds {
        lock(hold).begin(Call::Renew, now);
    }

    let (timed_out, running): (Vec<_>, Vec<_>) =
        holds.iter().partition(|it| lock(it).has_timed_out(now));
    let renewed = async {
        for batch in running.chunks(MAX_BATCH) {
            renew_batch(companion, batch).await?;
        }
        for hold in timed_out {
            let Action::Run(failure) = lock(hold).action().clone() else {
                continue;
            };
            companion.query(&failure).await?;
            lock(hold).resume(true, &[], clock::now());
        }
        Ok(())
    };

    renewed.await.inspect_err(|error| {
        for hold in &holds {
            lock(hold).recover(trouble(error), clock::now());
        }
    })
}

async fn renew_batch(companion: &mut Companion, holds: &[&Arc<Shared>]) -> Result<()> {
    let holders: Vec<Holder> = holds.iter().map(|it| lock(it).clone()).collect();
    let rows = companion
        .query(&holders[0].renewal_with(holders[1..].iter()))
        .await?;
    let renewed: HashSet<i64> = rows.iter().map(|row| row.get(0)).collect::<Result<_>>()?;
    for hold in holds {
        let mut holder = lock(hold);
        let row = renewed.get(&holder.id()).map(|id| Value::Integer(*id));
        holder.resume(row.is_some(), row.as_slice(), clock::now());
    }
    Ok(())
}

/// Returns the holds of a schedule, and removes those that were dropped or lost.
fn wanted(schedule: &Schedule) -> Vec<Arc<Shared>> {
    let mut entries = lock(schedule);
    entries.retain(|it| it.upgrade().is_some_and(|it| lock(&it).may_hold()));
    entries.iter().filter_map(Weak::upgrade).collect()
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
