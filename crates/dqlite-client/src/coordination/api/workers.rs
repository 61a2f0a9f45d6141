//! The connections that the clones of a queue share, so that idle workers need no socket each.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::companion::Companion;
use super::errors::is_transient;
use super::mode::Semaphore;
use super::renewer::{Renewer, lock};
use crate::clock;
use crate::config::Config;
use crate::coordination::calls::{Call, Finish};
use crate::coordination::holder::Holder;
use crate::coordination::{MAX_CLAIMING_CALLS, REPEAT_TIMEOUT};
use crate::error::Result;
use crate::types::row::Row;

#[derive(Debug)]
pub(super) struct Workers {
    pub(super) renewer: Arc<Renewer>,
    idle: Mutex<Vec<Companion>>,
    claiming: Semaphore,
    /// One call waits on the node, and the others wait for that call.
    waiting: Semaphore,
}

impl Workers {
    pub(super) fn new(config: &Config) -> Arc<Self> {
        Arc::new(Self {
            renewer: Renewer::new(config).into(),
            idle: Mutex::default(),
            claiming: Semaphore::new(MAX_CLAIMING_CALLS),
            waiting: Semaphore::new(1),
        })
    }

    /// Waits for a job, and returns the reply to its claim.
    pub(super) async fn claim(
        &self,
        holder: &mut Holder,
        timeout: Duration,
    ) -> Result<Option<Row>> {
        let deadline = clock::after(timeout);
        let left = || deadline.saturating_duration_since(clock::now());
        let turn = self.claiming.acquire(REPEAT_TIMEOUT).await;
        let claimed = self.drive(holder, Duration::ZERO).await;
        drop(turn);
        let goes_on = claimed.as_ref().map_or_else(is_transient, Option::is_none);
        if !goes_on || left().is_zero() {
            return claimed;
        }
        let Some(_turn) = self.waiting.acquire(left()).await else {
            return Ok(None);
        };
        self.drive(holder, left()).await
    }

    async fn drive(&self, holder: &mut Holder, timeout: Duration) -> Result<Option<Row>> {
        let idle = lock(&self.idle).pop();
        let mut companion = idle.unwrap_or_else(|| Companion::new(&self.renewer.config));
        let finish = companion
            .drive(holder, Call::Acquire(Some(timeout)))
            .await?;
        let row = companion.row.take().filter(|_| finish == Finish::Done);
        lock(&self.idle).push(companion);
        Ok(row)
    }
}
