//! The part of a lease, a queue and a job that gives up its row when it is dropped.

use std::process;
use std::sync::Arc;

use super::companion::Companion;
use super::mode::clean_up;
use super::renewer::Renewer;
use crate::coordination::REPEAT_TIMEOUT;
use crate::coordination::calls::{Call, Finish};
use crate::coordination::holder::Holder;
use crate::error::{Error, Result};

#[derive(Debug)]
pub(super) struct Owner {
    pub(super) holder: Holder,
    pub(super) renewer: Arc<Renewer>,
    /// The call that a drop makes if the row may name the holder.
    pub(super) on_drop: Option<Call>,
}

impl Owner {
    pub(super) fn new(holder: Holder, renewer: Arc<Renewer>) -> Self {
        Self {
            holder,
            renewer,
            on_drop: Some(Call::Abandon),
        }
    }

    /// Gives up the row with `call`, on a new connection. After an error the hold expires.
    pub(super) async fn end(&mut self, call: Call) -> Result<Finish> {
        self.mark_ended();
        let mut companion = Companion::new(&self.renewer.config);
        companion.drive(&mut self.holder, call).await
    }

    /// Takes note that a drop has nothing left to do.
    pub(super) fn mark_ended(&mut self) {
        self.on_drop = None;
    }

    pub(super) fn lost(&self) -> Error {
        Error::lease_lost(self.holder.loss())
    }
}

impl Drop for Owner {
    fn drop(&mut self) {
        if let Some(call) = self.on_drop.take()
            && self.holder.may_hold()
            && !self.renewer.is_inherited()
        {
            let mut companion = Companion::new(&self.renewer.config);
            let mut holder = self.holder.clone();
            // A blocking drop waits here, and its own thread may hold the write lock.
            holder.lock_timeout = REPEAT_TIMEOUT;
            clean_up(async move { drop(companion.drive(&mut holder, call).await) });
        }
    }
}

/// Returns the id of a new holder. The id depends on the process, because forked children inherit
/// the same generator.
pub(super) fn new_id() -> i64 {
    fastrand::Rng::with_seed(fastrand::u64(..) ^ u64::from(process::id())).i64(1..)
}
