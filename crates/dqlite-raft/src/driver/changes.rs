//! Changes of the members, and transfers of the leadership.

use std::sync::Arc;

use super::{Call, Driver};
use crate::error::Error;
use crate::interface::{Change, Done};
use crate::libdqlite::Completion;
use crate::status::{Peer, Role, State};

pub(super) type WaitingChange = (Change, Done<Result<(), Error>>);

impl Driver {
    /// Begins a change. Raft itself refuses it on a follower, and during another change.
    pub(super) fn change(&self, change: Change, done: Done<Result<(), Error>>) {
        match (self.state(), &change) {
            (State::Unavailable, _) => done(Err(Error::NotLeader)),
            // Raft asserts that a member has an id.
            (_, Change::Add(Peer { id: 0, .. })) => {
                done(Err(Error::Other("server ID is not valid".to_owned())));
            }
            (State::Elected, Change::Add(_) | Change::Assign(..) | Change::Remove(_)) => {
                self.change_after_barrier(change, done);
            }
            (State::Leader, Change::Add(_) | Change::Assign(..) | Change::Remove(_))
                if self.grants.are_in_force() =>
            {
                let mut waiting = self.leadership.waiting_changes.borrow_mut();
                waiting.push((change, done));
            }
            _ => self.submit_change(change, done),
        }
    }

    /// Rule 36. No grant is renewed while a change waits, so the wait ends with the last grant.
    pub(super) fn submit_waiting_changes(&self) {
        if self.grants.are_in_force() {
            return;
        }
        for (change, done) in self.leadership.waiting_changes.take() {
            self.change(change, done);
        }
    }

    /// Returns true from the request for a change of the members until its commit.
    pub(super) fn is_changing_members(&self) -> bool {
        !self.leadership.waiting_changes.borrow().is_empty()
            || self.promoted_member().is_some()
            || self.raft.uncommitted_members_index() != 0
    }

    /// Rule 22. A leader must commit an entry of its term before it changes the members. Otherwise
    /// its change and an uncommitted one of a former leader can have separate majorities.
    fn change_after_barrier(&self, change: Change, done: Done<Result<(), Error>>) {
        let shared = Arc::clone(&self.shared);
        self.queue_barrier(Box::new(move |result| match result {
            Ok(()) => shared.post(Call::Change(change, done)),
            // Whatever has become of the barrier, the change has not begun.
            Err(_) => done(Err(Error::NotLeader)),
        }));
    }

    fn submit_change(&self, change: Change, done: Done<Result<(), Error>>) {
        // Whoever gets the result must find the new members in the topology. The topology cannot be
        // read within raft's callback, so the result waits, too.
        let report = |driver: &Self, result| {
            driver.defer(move |driver| {
                driver.publish_topology();
                done(result);
            });
        };

        match change {
            Change::Add(peer) => self.raft.add_member(self, &peer, report),
            Change::Assign(id, Role::Voter) => self.promote(id, report),
            Change::Assign(id, role) => self.raft.assign_role(self, id, role, report),
            Change::Remove(id) => self.raft.remove_member(self, id, report),
            Change::Transfer(id) => self.transfer(id, report),
        }
    }

    fn transfer(&self, id: u64, report: impl Completion<Self>) {
        if self.leadership.is_transferring.get() {
            return report(self, Err(Error::NotLeader));
        }

        // The successor does not wait for the end of the lease. So readers must see that there is
        // none before raft sends its message.
        self.leadership.is_transferring.set(true);
        self.publish_status();

        self.raft.transfer(self, id, |driver, result| {
            driver.leadership.is_transferring.set(false);

            // Raft reports a timeout like a success. Only its state tells them apart.
            let has_timed_out = result.is_ok() && driver.is_elected();
            if has_timed_out {
                driver.suspend_lease();
                report(driver, Err(Error::NotTransferred));
            } else {
                report(driver, result);
            }
        });
    }
}
