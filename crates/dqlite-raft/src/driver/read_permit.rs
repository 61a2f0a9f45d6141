//! Holds a read permit as a follower. [`crate::read_permit`] has the rules.

use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlite_log::message::Message;
use dqlite_log::{Entry, EntryKind};

use super::Driver;
use crate::read_permit::holder::{LINGER, Tenure};
use crate::read_permit::message::PermitMessage;
use crate::status::{Peer, ReadPermit};

#[derive(Default)]
pub(super) struct Holding {
    /// `None` while this node wants no permit, or cannot hold one.
    tenure: RefCell<Option<Tenure>>,
    /// Until then the readers of this node want a permit.
    wanted_until: Cell<Duration>,
    /// The term whose leader has said that it grants permits.
    granting_term: Cell<u64>,
    /// True once this node has begun to stop.
    pub(super) is_stopping: Cell<bool>,
}

impl Holding {
    /// The leader of this term grants permits.
    pub(super) fn note_granting_leader(&self, term: u64) {
        self.granting_term.update(|known| known.max(term));
    }

    pub(super) fn permit(&self) -> Option<ReadPermit> {
        self.tenure.borrow().as_ref().map(Tenure::permit)
    }

    /// When the next request is due.
    pub(super) fn wake_time(&self) -> Option<Duration> {
        self.tenure.borrow().as_ref().map(Tenure::wake_time)
    }

    /// The leader of this term has committed its log up to this index.
    pub(super) fn note_commit(&self, term: u64, index: u64) {
        if let Some(tenure) = &mut *self.tenure.borrow_mut()
            && tenure.term == term
        {
            tenure.committed = tenure.committed.max(index);
        }
    }

    fn take_grant(&self, term: u64, (id, number): (u32, u32), log_end: u64) {
        if let Some(tenure) = &mut *self.tenure.borrow_mut()
            && tenure.term == term
        {
            tenure.take_grant(id, number, log_end);
        }
    }
}

impl Driver {
    pub(super) fn receive_permit_message(&self, sender: &Peer, term: u64, message: PermitMessage) {
        match message {
            PermitMessage::Grant {
                tenure,
                number,
                log_end,
            } => self.holding.take_grant(term, (tenure, number), log_end),
            PermitMessage::Commit { index } => self.holding.note_commit(term, index),
            PermitMessage::NoGrants { log_end } => self.grants.note_none(term, log_end),
            _ => self.receive_as_grantor(sender, term, message),
        }
    }

    /// Asks, reports, applies the commits that the leader has told, and returns the permit. The
    /// status must be published before the messages leave.
    pub(super) fn hold_permit(&self) {
        let now = self.host.boot_time();
        if self.shared.wants_permit.swap(false, Ordering::Relaxed) {
            self.holding.wanted_until.set(now + LINGER);
        }

        let is_wanted = now < self.holding.wanted_until.get() && self.can_hold_permit();
        let Some(leader) = is_wanted.then(|| self.raft.leader()).flatten() else {
            return self.return_permit();
        };

        let term = self.raft.term();
        let received = self.matched_index(term).min(self.raft.last_index());
        let (message, committed) = {
            let mut tenure = self.holding.tenure.borrow_mut();
            let begin = || Tenure::new(self.random.borrow_mut().u32(..), leader.clone(), term);
            let tenure = tenure.get_or_insert_with(begin);
            assert_eq!(tenure.term, term, "a tenure outlasts its term");
            (tenure.advance(received, now), tenure.committed)
        };

        if let Some(message) = message {
            self.send_permit_message(leader, term, message);
        }
        self.commit_up_to(committed);
    }

    /// Rule 34. Call this as soon as raft has begun a new term. Callbacks may call it.
    pub(super) fn drop_permit(&self) {
        if self.holding.tenure.take().is_some() {
            self.shared.update(|status| status.permit = None);
        }
    }

    /// Puts the entries that raft appends in doubt, from index `first` on.
    pub(super) fn announce_entries(&self, first: u64, entries: &[Entry<&[u8]>]) {
        // A node without readers does not look at the entries.
        if self.holding.tenure.borrow().is_none() {
            let last = first + entries.len() as u64 - 1;
            return self.machine.announce_unknown(last);
        }

        for (index, entry) in (first..).zip(entries) {
            let command = (entry.kind == EntryKind::Command).then_some(entry.data);
            self.machine.announce(index, command);
        }
    }

    pub(super) fn send_permit_message(&self, recipient: Peer, term: u64, message: PermitMessage) {
        self.transmit(recipient, &Message::AppendResult(message.encode(term)));
    }

    /// A member that takes no entries would let each commit wait until the end of its grant.
    fn can_hold_permit(&self) -> bool {
        self.machine.knows_permits()
            && !self.holding.is_stopping.get()
            && self.holding.granting_term.get() == self.raft.term()
            && self.can_ask_leader()
            && !self.is_receiving_snapshot()
            && !self.wants_no_entries()
            && !self.is_unwritable()
    }

    fn return_permit(&self) {
        if let Some(tenure) = self.holding.tenure.take() {
            let term = tenure.term;
            let (leader, message) = tenure.finish();
            self.send_permit_message(leader, term, message);
        }
    }
}
