//! Lets a follower without a [permit](crate::read_permit) answer a read that misses no commit.
//!
//! ```text
//! follower B   A read arrives. B asks the leader: question 7.
//! leader A     A has its lease, so no other node has committed anything. A answers: 7, index 120.
//! follower B   B applies its log up to 120, and wakes the reader.
//! ```
//!
//! 1. **Only a question that was sent after the read arrived counts.** Reads that arrive together
//!    share a question. The next question does not wait for the answer.
//! 2. **The lease must cover the arrival of the question.** A leader has a lease only once it is
//!    established, so its commit index includes all commits of earlier leaders.
//! 3. **The follower needs no clock.** An answer names its question, and the numbers of a process
//!    begin at random. A frozen or restarted follower can find old answers in its sockets.
//!
//! A holder of a permit asks, too, if it must wait for an entry in doubt. On a quick network with
//! slow disks, the answer comes long before the commit of that entry.
//!
//! A leader says in its lease requests that it answers questions. The readers of an upstream
//! leader's followers are refused at once. [`crate::read_index`] has the messages.

use std::cell::{Cell, RefCell};
use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlite_log::message::Message;

use super::Driver;
use crate::interface::Done;
use crate::read_index::{Confirmation, MAX_FIRST_NUMBER, Questions, ReadMessage};
use crate::status::{Peer, State};

/// A leader without a lease keeps at most this many questions, and refuses the others.
const MAX_HELD_QUESTIONS: usize = 4096;

struct Reader {
    /// The reader needs no answer once this entry is applied.
    enough: Option<u64>,
    done: Done<Confirmation>,
}

#[derive(Default)]
pub(super) struct Reads {
    /// The readers that have arrived since the last question.
    arrived: RefCell<Vec<Reader>>,
    questions: RefCell<Questions<Reader>>,
    last_number: Cell<Option<u64>>,
    /// The term whose leader has said that it answers questions.
    answering_term: Cell<u64>,
    /// The questions of followers that this node has not answered yet.
    held: RefCell<Vec<HeldQuestion>>,
}

struct HeldQuestion {
    follower: Peer,
    number: u64,
    term: u64,
    /// By [`Host::boot_time`](crate::Host::boot_time).
    arrived: Duration,
}

impl Reads {
    pub(super) fn add_reader(&self, enough: Option<u64>, done: Done<Confirmation>) {
        self.arrived.borrow_mut().push(Reader { enough, done });
    }

    /// The leader of this term answers questions.
    pub(super) fn note_answering_leader(&self, term: u64) {
        self.answering_term.update(|known| known.max(term));
    }
}

impl Driver {
    pub(super) fn receive_read_message(&self, sender: &Peer, message: ReadMessage) {
        match message {
            ReadMessage::Question { number, term } => self.hold_question(sender, number, term),
            ReadMessage::Answer { number, index } => {
                let deadline = self.host.instant() + self.patience.get().timeout_without_disk();
                (self.reads.questions.borrow_mut()).answer(number, index, deadline);
            }
        }
    }
}

// The follower's side.
impl Driver {
    /// Asks for the readers that have arrived, and wakes those that wait no longer.
    pub(super) fn serve_readers(&self) {
        let can_ask = self.can_ask_leader();
        self.shared.can_ask_leader.store(can_ask, Ordering::Relaxed);

        let mut readers = self.reads.arrived.take();
        self.wake_satisfied(&mut readers);
        if !readers.is_empty() {
            self.ask_leader(readers);
        }
        if self.reads.questions.borrow().is_empty() {
            return;
        }

        if can_ask {
            let committed = self.reads.questions.borrow().committed(self.raft.term());
            self.commit_up_to(committed);
        }

        for readers in self.reads.questions.borrow_mut().readers() {
            self.wake_satisfied(readers);
        }

        let term = can_ask.then(|| self.raft.term());
        let (applied, now) = (self.raft.last_applied(), self.host.instant());
        let decided = (self.reads.questions.borrow_mut()).take_decided(applied, term, now);
        for (reader, confirmation) in decided {
            (reader.done)(confirmation);
        }
    }

    /// Wakes the readers whose entries in doubt are applied.
    fn wake_satisfied(&self, readers: &mut Vec<Reader>) {
        let applied = self.raft.last_applied();
        let is_satisfied = |it: &mut Reader| it.enough.is_some_and(|index| index <= applied);
        for reader in readers.extract_if(.., is_satisfied) {
            (reader.done)(Confirmation::Confirmed);
        }
    }

    pub(super) fn can_ask_leader(&self) -> bool {
        self.state() == State::Follower
            && self.raft.leader_id() != 0
            && self.reads.answering_term.get() == self.raft.term()
            && !self.needs_snapshot()
    }

    fn ask_leader(&self, readers: Vec<Reader>) {
        let leader = self.can_ask_leader().then(|| self.raft.leader());
        let Some(leader) = leader.flatten() else {
            for reader in readers {
                (reader.done)(Confirmation::Refused);
            }
            return;
        };

        let number = match self.reads.last_number.get() {
            Some(last) => last + 1,
            None => self.random.borrow_mut().u64(..MAX_FIRST_NUMBER),
        };
        self.reads.last_number.set(Some(number));

        let term = self.raft.term();
        let deadline = self.host.instant() + self.election_timeout();
        (self.reads.questions.borrow_mut()).add(number, term, deadline, readers);
        self.send_read_message(leader, ReadMessage::Question { number, term });
    }
}

// The leader's side.
impl Driver {
    fn hold_question(&self, follower: &Peer, number: u64, term: u64) {
        let mut held = self.reads.held.borrow_mut();
        if held.len() >= MAX_HELD_QUESTIONS {
            let index = None;
            return self.send_read_message(follower.clone(), ReadMessage::Answer { number, index });
        }

        held.push(HeldQuestion {
            follower: follower.clone(),
            number,
            term,
            arrived: self.host.boot_time(),
        });
        // A question renews the lease as a read of this node does.
        self.want_lease();
    }

    /// Answers the questions that the lease covers, and refuses those that it will not cover.
    pub(super) fn answer_questions(&self) {
        let mut held = self.reads.held.take();
        if held.is_empty() {
            return;
        }

        let (lease_end, now) = (self.lease_end(), self.host.boot_time());
        held.retain(|question| {
            // The follower commits by the log of the leader of its term, so no other may answer.
            let is_asked_leader = self.is_elected() && question.term == self.raft.term();
            let is_covered = lease_end.is_some_and(|end| question.arrived < end);
            let may_wait = now < question.arrived + self.election_timeout();

            let index = match (is_asked_leader, is_covered) {
                (true, true) => Some(self.raft.commit_index()),
                (true, false) if may_wait => return true,
                _ => None,
            };
            let (follower, number) = (question.follower.clone(), question.number);
            self.send_read_message(follower, ReadMessage::Answer { number, index });
            false
        });
        self.reads.held.replace(held);
    }

    fn send_read_message(&self, recipient: Peer, message: ReadMessage) {
        self.transmit(recipient, &Message::AppendResult(message.encode()));
    }
}
