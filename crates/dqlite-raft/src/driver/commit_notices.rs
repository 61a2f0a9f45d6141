//! Tells followers of a commit at once, if their clients wait for one.
//!
//! Raft tells them with the next entries or the next heartbeat. An earlier heartbeat costs two
//! messages for each commit of an idle cluster, so a follower asks for it in its answers.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Driver;

/// A follower asks for so long after its clients last did.
const WANTED_TIME: Duration = Duration::from_secs(10);

impl Driver {
    pub(super) fn wants_commit_notices(&self) -> bool {
        let now = self.host.instant();
        if self.shared.wants_commits.swap(false, Ordering::Relaxed) {
            self.wants_commits_until.set(Some(now + WANTED_TIME));
        }
        self.wants_commits_until.get().is_some_and(|it| now < it)
    }

    /// No notice is sent while entries are uncommitted, because their commit brings the next one.
    pub(super) fn send_commit_notices(&self) {
        let committed = self.read(|raft| raft.commit_index);
        if !self.may_propose() || committed != self.last_index() {
            return;
        }
        for member in self.members.borrow().iter() {
            let is_due = (self.followers.borrow_mut().get_mut(&member.id))
                .is_some_and(|follower| follower.take_commit_notice(committed));
            if is_due {
                self.send_heartbeat(member.into());
            }
        }
    }
}
