//! Makes a member a voter, and gives up as soon as the member is gone.
//!
//! Raft refuses all other changes during a promotion, and has no call that cancels one. But raft
//! ends a promotion whose round of catching up is too long. So the limit becomes 0 for a silent
//! member.

use std::time::Duration;

use dqlite_raft_sys as sys;

use super::{Driver, milliseconds};
use crate::error::Error;

/// The limit for a member that answers; as in libdqlite.
const ROUND_TIMEOUT: Duration = Duration::from_secs(50);
/// A member is gone after so many election timeouts without an answer.
const SILENT_TIMEOUTS: u32 = 3;
/// A member gets at least the time to accept a stream.
const MIN_SILENCE: Duration = Duration::from_secs(1);
/// A member cannot answer while a large message is on its way, and then gets so much longer.
const LARGE_MESSAGE_FACTOR: u32 = 10;

impl Driver {
    pub(super) fn promote(&self, id: u64, report: impl FnOnce(&Self, Result<(), Error>) + 'static) {
        if self.leadership.promotion.get().is_some() {
            return report(self, Err(Error::Busy));
        }
        self.leadership.promotion.set(Some((id, self.host.now())));
        self.request(
            // SAFETY: a running raft, outside of its callbacks, and a request with enough room.
            |request, cb| unsafe {
                sys::raft_assign(self.raft(), request, id, sys::RAFT_VOTER, cb)
            },
            |driver, result| {
                driver.leadership.promotion.set(None);
                report(driver, result);
            },
        );
    }

    /// Records a sign of life of this member.
    pub(super) fn continue_promotion(&self, id: u64) {
        let promotion = &self.leadership.promotion;
        if promotion.get().is_some_and(|(member, _)| member == id) {
            promotion.set(Some((id, self.host.now())));
            self.set_round_timeout(ROUND_TIMEOUT);
        }
    }

    /// Lets raft end the promotion of a silent member with its next tick.
    pub(super) fn limit_promotion(&self) {
        let Some((id, answered)) = self.leadership.promotion.get() else {
            return;
        };
        let mut limit = MIN_SILENCE.max(self.config.election_timeout * SILENT_TIMEOUTS);
        if self.with_follower(id, |it| it.awaits_large_message(self.host.instant())) {
            limit *= LARGE_MESSAGE_FACTOR;
        }
        let is_gone = self.host.now().saturating_sub(answered) >= limit;
        self.set_round_timeout(if is_gone {
            Duration::ZERO
        } else {
            ROUND_TIMEOUT
        });
    }

    fn set_round_timeout(&self, timeout: Duration) {
        // SAFETY: an initialized raft, on its thread. The call only stores the number.
        unsafe { sys::raft_set_max_catch_up_round_duration(self.raft(), milliseconds(timeout)) };
    }
}
