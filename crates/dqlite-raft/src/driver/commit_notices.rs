//! Tells followers of a commit at once, if their clients wait for one.
//!
//! Raft tells them with the next entries or the next heartbeat. An earlier heartbeat costs two
//! messages for each commit of an idle cluster, so a follower asks for it in its answers.

use std::ptr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlite_raft_sys as sys;

use super::Driver;
use crate::memory;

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

    /// A heartbeat must name the end of the log, so none is sent while entries are uncommitted.
    pub(super) fn send_commit_notices(&self) {
        let (term, committed) = self.read(|raft| (raft.current_term, raft.commit_index));
        if !self.may_propose() || committed != self.last_index() {
            return;
        }
        for member in self.members.borrow().iter() {
            let is_due = (self.followers.borrow_mut().get_mut(&member.id))
                .is_some_and(|follower| follower.take_commit_notice(committed));
            if is_due && let Ok(address) = memory::c_string(member.address.as_str()) {
                let append_entries = sys::raft_append_entries {
                    version: 0,
                    term,
                    prev_log_index: committed,
                    // An established leader has appended an entry of its own.
                    prev_log_term: term,
                    leader_commit: committed,
                    entries: ptr::null_mut(),
                    n_entries: 0,
                };
                let message = sys::raft_message {
                    kind: sys::RAFT_IO_APPEND_ENTRIES,
                    server_id: member.id,
                    server_address: address.as_ptr(),
                    body: sys::raft_message_body { append_entries },
                };
                // SAFETY: a message without data. Libdqlite copies the address.
                unsafe { self.send_entries(message, Box::new(|_| ())) };
            }
        }
    }
}
