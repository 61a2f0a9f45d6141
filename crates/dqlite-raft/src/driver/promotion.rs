//! Makes a member a voter, and gives up as soon as the member is gone: rule 25.
//!
//! Raft refuses all other changes during a promotion, and has no call that cancels one. But raft
//! ends a promotion whose round of catching up is too long. So the limit becomes 0 for a silent
//! member.

use std::time::Duration;

use super::Driver;
use crate::error::Error;
use crate::libdqlite::Completion;
use crate::status::Role;

/// The limit for a member that answers; as in libdqlite.
const ROUND_TIMEOUT: Duration = Duration::from_secs(50);
/// The number of election timeouts without an answer after which a member is gone.
const SILENT_TIMEOUTS: u32 = 3;
/// A member gets at least the time to accept a stream.
const MIN_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A member cannot answer while a large message is on its way, so its time grows by this factor.
const LARGE_MESSAGE_FACTOR: u32 = 10;

/// A member that catches up to become a voter.
#[derive(Clone, Copy)]
pub(super) struct Promotion {
    member: u64,
    /// By raft's clock. The promotion's beginning counts as an answer.
    last_answer: Duration,
}

impl Driver {
    pub(super) fn promote(&self, id: u64, report: impl Completion<Self>) {
        // Raft would refuse this too, but the refusal would end the record of the running one.
        if self.leadership.promotion.get().is_some() {
            return report(self, Err(Error::Busy));
        }

        self.record_promotion(id);
        self.raft
            .assign_role(self, id, Role::Voter, |driver, result| {
                driver.leadership.promotion.set(None);
                report(driver, result);
            });
    }

    /// The member that catches up to become a voter.
    pub(super) fn promoted_member(&self) -> Option<u64> {
        self.leadership.promotion.get().map(|it| it.member)
    }

    /// Records an answer of this member.
    pub(super) fn continue_promotion(&self, id: u64) {
        let promotion = self.leadership.promotion.get();
        if promotion.is_some_and(|promotion| promotion.member == id) {
            self.record_promotion(id);
            self.raft.set_catch_up_round_timeout(ROUND_TIMEOUT);
        }
    }

    /// Lets raft end the promotion of a silent member with its next tick.
    pub(super) fn limit_promotion(&self) {
        let Some(promotion) = self.leadership.promotion.get() else {
            return;
        };

        let mut timeout = MIN_ANSWER_TIMEOUT.max(self.config.election_timeout * SILENT_TIMEOUTS);
        let now = self.host.instant();
        if self.with_follower(promotion.member, |it| it.awaits_large_message(now)) {
            timeout *= LARGE_MESSAGE_FACTOR;
        }

        let is_gone = self.host.now().saturating_sub(promotion.last_answer) >= timeout;
        let round_timeout = if is_gone {
            Duration::ZERO
        } else {
            ROUND_TIMEOUT
        };
        self.raft.set_catch_up_round_timeout(round_timeout);
    }

    fn record_promotion(&self, member: u64) {
        self.leadership.promotion.set(Some(Promotion {
            member,
            last_answer: self.host.now(),
        }));
    }
}
