//! Drives a holder on a connection beside those of the caller.

use std::time::Duration;

use dqlite_proto::{FailureKind, Outcome, Retry};

use super::mode::Link;
use crate::clock;
use crate::config::Config;
use crate::connection::shared::ConnectionCore;
use crate::connection::shared::driver::Driver as _;
use crate::consistency::Consistency;
use crate::coordination::calls::{Action, Call, Finish, Trouble};
use crate::coordination::holder::Holder;
use crate::error::{Error, ErrorKind, Result};
use crate::types::row::Row;

/// A connection to the leader that is opened at its first use, and again after an error.
#[derive(Debug)]
pub(super) struct Companion {
    config: Config,
    core: Option<Box<ConnectionCore<Link>>>,
    /// The first row of the last statement.
    pub(super) row: Option<Row>,
}

impl Companion {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            config: config.clone().with_consistency(Consistency::Leader),
            core: None,
            row: None,
        }
    }

    /// Runs a call to its end.
    pub(super) async fn drive(&mut self, holder: &mut Holder, call: Call) -> Result<Finish> {
        holder.begin(call, clock::now());
        loop {
            let error = match self.perform_actions(holder).await {
                Ok(finish) => return Ok(finish),
                Err(error) => error,
            };
            if is_transient(&error) {
                self.close();
            }
            if !holder.recover(trouble(&error), clock::now()) {
                return Err(error);
            }
        }
    }

    pub(super) fn close(&mut self) {
        self.core = None;
    }

    async fn perform_actions(&mut self, holder: &mut Holder) -> Result<Finish> {
        loop {
            let (mut has_changed, mut numbers) = (false, Vec::new());
            match holder.action() {
                Action::Finish(finish) => return Ok(*finish),
                Action::Pause(time) => pause(*time).await,
                Action::Wait(time) => drop(self.open().await?.wait_for_commit(*time).await?),
                Action::Run(statement) => {
                    let core = self.open().await?;
                    let plan = core.plan(statement.sql, &statement.params)?;
                    core.within(statement.timeout.unwrap_or(core.config.timeout));
                    let result = core.run(plan).await?;
                    has_changed = result.done.rows_affected > 0;
                    self.row = result.first_row();
                    if let Some(row) = &self.row {
                        let columns = (0..statement.numbers).map(|column| row.get(column));
                        numbers = columns.collect::<Result<_>>()?;
                    }
                }
            }
            holder.resume(has_changed, &numbers, clock::now());
        }
    }

    async fn open(&mut self) -> Result<&mut ConnectionCore<Link>> {
        let core = match self.core.take() {
            Some(core) => core,
            // Boxed: the search for the leader would make every future large.
            None => Box::new(Box::pin(ConnectionCore::open(&self.config, None)).await?),
        };
        Ok(self.core.insert(core))
    }
}

fn trouble(error: &Error) -> Trouble {
    use ErrorKind::{Connect, Lost, NoLeader, Poison, Timeout};
    match error.kind() {
        _ if error.is_no_table() => Trouble::NoTable,
        _ if error.outcome() == Outcome::Unknown => Trouble::OutcomeUnknown,
        _ if error.failure_kind() == Some(FailureKind::Busy) => Trouble::Busy,
        NoLeader => Trouble::NoLeader,
        Connect | Lost | Poison | Timeout => Trouble::Transient,
        _ if error.retry() == Retry::No => Trouble::Permanent,
        _ => Trouble::Transient,
    }
}

/// Returns true if a statement may succeed later, or on another node.
pub(super) fn is_transient(error: &Error) -> bool {
    !matches!(trouble(error), Trouble::NoTable | Trouble::Permanent)
}

/// Sleeps for a random part of `longest`.
pub(super) async fn pause(longest: Duration) {
    Link::sleep(longest.mul_f64(fastrand::f64())).await;
}
