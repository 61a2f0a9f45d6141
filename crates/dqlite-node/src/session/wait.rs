//! Answers WAIT; see [`dqlite_proto::wait`].

use std::sync::Arc;
use std::task::Waker;
use std::time::{Duration, Instant};

use dqlite_proto::Failure;
use dqlite_proto::encoding::Reader;
use dqlite_proto::wait::{IN_TRANSACTION, MAX_WAIT, Waited};

use super::Session;
use super::failures::refused;
use crate::channel::Wakeup;

impl Session<'_> {
    pub(super) fn wait(&self, body: &mut Reader<'_>) -> Result<(), Failure> {
        let (index, timeout_ms) = self.checked(body.u64().and_then(|it| Ok((it, body.u64()?))))?;
        if self.executor.in_transaction() {
            return Err(refused(IN_TRANSACTION));
        }
        self.confirm()?;
        let raft = &self.executor.replica.raft;
        raft.want_commits();
        let deadline = Instant::now() + Duration::from_millis(timeout_ms).min(MAX_WAIT);
        let has_happened = match (index, timeout_ms) {
            (0, 0) => false,
            (0, _) => self.wait_for_commit(deadline)?,
            _ => (raft.wait_for(deadline, |status| status.has_applied(index))).is_some(),
        };
        self.reply(&Waited::reply(has_happened, raft.status().committed))
    }

    fn wait_for_commit(&self, deadline: Instant) -> Result<bool, Failure> {
        let wakeup = Wakeup::new().map(Arc::new);
        let wakeup = wakeup.map_err(|why| refused(format!("the node cannot wait: {why}")))?;
        let connection = self.executor.connection;
        let Some(watch) = connection.watch(Waker::from(Arc::clone(&wakeup))) else {
            return Ok(true);
        };
        // Leadership may have ended before the watch began.
        if connection.is_over() {
            return Ok(true);
        }
        self.executor.channel.sleep(&wakeup, deadline);
        Ok(watch.has_ended())
    }
}
