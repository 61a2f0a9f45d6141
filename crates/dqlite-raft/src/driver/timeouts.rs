//! Gives raft the election timeout that [`Patience`] decides: rule 29.

use std::time::Duration;

use super::Driver;
use crate::libdqlite::RaftState;
use crate::patience::{Delay, Patience};

impl Driver {
    /// The loop has run a timer this late, not counting the time in which it has computed. Call
    /// this before each tick, because the tick may find a timeout that the delay has caused.
    pub(crate) fn note_lateness(&self, lateness: Duration) {
        // Raft's thread has waited for the disk during that part, and not for a CPU.
        let cpu_wait = lateness.saturating_sub(self.disk.blocked_time.take());
        self.note_delay(Delay::Cpu(cpu_wait));
    }

    pub(super) fn note_delay(&self, delay: Delay) {
        self.change_patience(|patience| patience.note_delay(delay, self.host.instant()));
    }

    /// The present election timeout. Promises and the lease must use the configured one.
    pub(super) const fn election_timeout(&self) -> Duration {
        self.patience.get().timeout()
    }

    pub(super) fn is_under_pressure(&self) -> bool {
        self.election_timeout() > self.config.election_timeout
    }

    /// Tells raft of a new timeout. Not for callbacks.
    pub(super) fn adapt_election_timeout(&self) {
        if self.raft.leader_id() != 0 {
            self.change_patience(Patience::note_leader);
        }
        self.change_patience(|patience| patience.relax(self.host.instant()));

        if !self.raft.set_election_timeout(self.election_timeout()) {
            return;
        }

        // A follower draws its random timeout once, and would keep it for the whole term.
        if matches!(
            self.raft.state(),
            RaftState::Follower | RaftState::Candidate
        ) {
            self.raft.reset_election_timer(self);
        }
    }

    pub(super) fn change_patience(&self, change: impl FnOnce(&mut Patience)) {
        let mut patience = self.patience.get();
        change(&mut patience);
        self.patience.set(patience);
    }
}
