//! A connection on which a lease or a queue waits and renews, beside those of the caller.

use std::time::Duration;

use dqlite_proto::{Outcome, Retry};

use super::mode::Link;
use crate::clock;
use crate::config::Config;
use crate::connection::shared::ConnectionCore;
use crate::connection::shared::driver::Driver as _;
use crate::consistency::Consistency;
use crate::coordination::{MAX_REPEAT_PAUSE, REPEAT_TIMEOUT};
use crate::error::{Error, ErrorKind, Result};
use crate::statement::execution::StatementResult;
use crate::types::value::ToParam;

/// A connection to the leader that is opened at its first use, and again after it was lost.
#[derive(Debug)]
pub(super) struct Companion {
    pub(super) config: Config,
    core: Option<Box<ConnectionCore<Link>>>,
}

impl Companion {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            config: config.clone().with_consistency(Consistency::Leader),
            core: None,
        }
    }

    /// Runs a statement once. The loss of a session is always reported before the next one begins.
    pub(super) async fn run(
        &mut self,
        sql: &str,
        params: &[&dyn ToParam],
    ) -> Result<StatementResult> {
        let core = match &mut self.core {
            Some(core) => core,
            // Boxed: the search for the leader would make every future large.
            none => none.insert(
                Box::pin(ConnectionCore::open(&self.config, None))
                    .await?
                    .into(),
            ),
        };
        let result = match core.plan(sql, params) {
            Ok(plan) => core.run(plan).await,
            Err(error) => Err(error),
        };
        self.close_after(result)
    }

    /// Runs a statement that may take effect twice, until it has an answer.
    pub(super) async fn repeat(
        &mut self,
        sql: &str,
        params: &[&dyn ToParam],
    ) -> Result<StatementResult> {
        let deadline = clock::after(REPEAT_TIMEOUT);
        loop {
            match self.run(sql, params).await {
                Err(error) if is_transient(&error) && clock::now() < deadline => pause().await,
                result => return result,
            }
        }
    }

    /// Waits until a commit may have changed the result of the last query.
    pub(super) async fn wait(&mut self, time: Duration) -> Result<()> {
        let Some(core) = &mut self.core else {
            return Ok(());
        };
        let result = core.wait_for_commit(time).await.map(drop);
        self.close_after(result)
    }

    pub(super) fn close(&mut self) {
        self.core = None;
    }

    fn close_after<T>(&mut self, result: Result<T>) -> Result<T> {
        if result.as_ref().is_err_and(is_transient) {
            self.close();
        }
        result
    }
}

/// Returns true if a statement may succeed later, or on another node.
pub(super) fn is_transient(error: &Error) -> bool {
    use ErrorKind::{Connect, Lost, NoLeader, Poison, Timeout};
    matches!(error.kind(), Connect | Lost | NoLeader | Poison | Timeout)
        || error.retry() != Retry::No
        || error.outcome() == Outcome::Unknown
}

/// Waits before a statement is repeated.
pub(super) async fn pause() {
    Link::sleep(MAX_REPEAT_PAUSE.mul_f64(fastrand::f64())).await;
}
