//! Drives a holder on a connection beside those of the caller.

use std::time::Duration;

use super::Transaction;
use super::errors::{is_transient, trouble};
use super::mode::Link;
use super::tables::migrate;
use crate::clock;
use crate::config::Config;
use crate::connection::shared::driver::Driver as _;
use crate::connection::shared::{ConnectionCore, ConnectionHandle};
use crate::consistency::Consistency;
use crate::coordination::calls::{Action, Call, Finish, Statement};
use crate::coordination::holder::Holder;
use crate::coordination::process_name;
use crate::error::Result;
use crate::statement::execution::StatementResult;
use crate::transaction_state::Behavior;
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
        if matches!(call, Call::Acquire(_)) {
            holder.process = process_name();
        }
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

    /// Runs a statement once, and returns its rows.
    pub(super) async fn query(&mut self, statement: &Statement) -> Result<Vec<Row>> {
        let result = self.run(statement).await.map(|result| result.rows);
        if result.as_ref().is_err_and(is_transient) {
            self.close();
        }
        result
    }

    async fn perform_actions(&mut self, holder: &mut Holder) -> Result<Finish> {
        loop {
            let (mut has_changed, mut values) = (false, Vec::new());
            match holder.action() {
                Action::Finish(finish) => return Ok(*finish),
                Action::Pause(time) => pause(*time).await,
                Action::Wait(time) => drop(self.open().await?.wait_for_commit(*time).await?),
                Action::Migrate(schema) => {
                    let core = ConnectionHandle::Borrowed(self.open().await?);
                    let mut transaction = Transaction::new(core, 0);
                    transaction.core().begin(Behavior::Immediate).await?;
                    Box::pin(migrate(transaction, schema)).await?;
                }
                Action::Run(statement) => {
                    let result = self.run(statement).await?;
                    has_changed = result.done.rows_affected > 0;
                    self.row = result.first_row();
                    if let Some(row) = &self.row {
                        let columns = (0..statement.columns).map(|column| row.get(column));
                        values = columns.collect::<Result<_>>()?;
                    }
                }
            }

            holder.resume(has_changed, &values, clock::now());
        }
    }

    async fn run(&mut self, statement: &Statement) -> Result<StatementResult> {
        let core = self.open().await?;
        let plan = core.plan(&statement.sql, &statement.params)?;
        core.within(statement.timeout.unwrap_or(core.config.timeout));
        core.run(plan).await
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

/// Sleeps for a random part of `longest`.
pub(super) async fn pause(longest: Duration) {
    Link::sleep(longest.mul_f64(fastrand::f64())).await;
}
