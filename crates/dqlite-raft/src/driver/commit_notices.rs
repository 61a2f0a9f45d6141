//! Tells followers of a commit at once, if their clients wait for one.
//!
//! Raft tells them with the next entries or the next heartbeat. An earlier heartbeat costs two
//! messages for each commit of an idle cluster, so a follower asks for it in its answers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Driver;

/// How long a follower goes on asking after its clients last did.
const WANTED_TIME: Duration = Duration::from_secs(10);

impl Driver {
    /// Returns true if the next answer of this follower asks for notices.
    pub(super) fn wants_commit_notices(&self) -> bool {
        let now = self.host.instant();
        let wanted_until = &self.following.wants_commits_until;
        if self.shared.wants_commits.swap(false, Ordering::Relaxed) {
            wanted_until.set(Some(now + WANTED_TIME));
        }
        wanted_until.get().is_some_and(|until| now < until)
    }

    pub(super) fn send_commit_notices(&self) {
        // No notice is sent while entries are uncommitted: their commit brings the next one.
        let committed = self.raft.commit_index();
        if !self.may_propose() || committed != self.raft.last_index() {
            return;
        }

        for member in self.published.members().iter() {
            let is_due = match self.followers.borrow_mut().get_mut(&member.id) {
                Some(follower) => follower.take_commit_notice(committed),
                None => false,
            };
            if is_due {
                self.send_early_heartbeat(member.into());
            }
        }
    }
}
