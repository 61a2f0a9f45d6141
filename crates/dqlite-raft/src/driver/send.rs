//! Decides which of raft's messages are sent, and completes them.
//!
//! Raft is told that each message was sent. Raft expects messages to be lost, but after a reported
//! failure it forgets how far a member is, and would send a snapshot to one that lacks one entry.

use std::borrow::Cow;

use dqlite_log::Position;
use dqlite_log::message::{AppendEntries, AppendResult, Message};

use super::send_queue::{Outgoing, Sent};
use super::{Driver, Phase};
use crate::followers::{Follower, LARGE_BYTES, entries_to_send};
use crate::status::Peer;

impl Driver {
    /// The messages since the last call. Each must come back through a `SendQueue`.
    pub(crate) fn take_messages(&self) -> Vec<(Peer, Outgoing)> {
        self.outbox.take()
    }

    /// The stream to this node has ended, or could not be opened.
    pub(crate) fn stream_ended(&self, id: u64) {
        self.with_follower(id, Follower::forget_stream);
    }

    /// Takes a message of raft. Its entries are valid until `done` runs.
    pub(super) fn send(&self, recipient: Peer, message: Message<'static>, done: Sent) {
        match message {
            Message::AppendEntries(entries) => {
                return self.send_entries(recipient, entries, Some(done));
            }
            Message::InstallSnapshot(..) => self.offer_snapshot(recipient),
            Message::RequestVote(request)
                if request.is_pre_vote && (self.has_promised() || !self.may_stand()) => {}
            Message::AppendResult(answer) => {
                self.transmit(
                    recipient,
                    &Message::AppendResult(self.complete_answer(answer)),
                );
            }
            Message::VoteResult(answer) => {
                let answer = self.complete_vote(recipient.id, answer);
                self.transmit(recipient, &Message::VoteResult(answer));
            }
            Message::RequestVote(_) | Message::TimeoutNow(..) => self.transmit(recipient, &message),
        }
        self.defer(done);
    }

    fn complete_answer(&self, mut answer: AppendResult) -> AppendResult {
        answer.features |= self.features() | self.lease.features(answer.term);
        if answer.rejected == 0 {
            answer.last_index = answer.last_index.min(self.matched_index(answer.term));
        }
        answer
    }

    /// Sends an early heartbeat of an established leader. The heartbeat names the end of the log;
    /// see `entries_to_send`.
    pub(super) fn send_heartbeat(&self, recipient: Peer) {
        let (term, committed) = self.read(|raft| (raft.current_term, raft.commit_index));
        // An established leader has appended an entry of its own.
        let (index, entries) = (self.last_index(), Vec::new());
        let previous = Position { term, index };
        self.send_entries(
            recipient,
            AppendEntries {
                term,
                previous,
                committed,
                entries,
            },
            None,
        );
    }

    fn send_entries(
        &self,
        recipient: Peer,
        mut message: AppendEntries<'static>,
        mut done: Option<Sent>,
    ) {
        let (now, previous) = (self.host.instant(), message.previous);
        let pause_bytes = self.pause_bytes();
        let (is_congested, is_useless, least_term) = self.with_follower(recipient.id, |it| {
            let is_busy = it.is_paused() || it.has_queued(pause_bytes);
            let is_useless = is_busy || it.awaits(previous.index, now) || it.is_unwritable();
            (
                it.is_congested(),
                is_useless,
                if it.takes_any_part() { 0 } else { message.term },
            )
        });
        if is_congested || !self.may_replicate(recipient.id, &message) {
            return self.report_later(done);
        }
        let sizes = message
            .entries
            .iter()
            .map(|it| (it.term, it.data.len() as u64));
        // A follower that lags gets one part with each heartbeat, so a part must not be small.
        let part_bytes = self.config.message_bytes.min(pause_bytes.max(LARGE_BYTES));
        let count = entries_to_send(least_term, part_bytes, sizes);
        if count.is_none() {
            self.offer_snapshot(recipient.clone());
        }
        let count = count.filter(|_| !is_useless).unwrap_or(0);
        if let (0, Some(last)) = (count, message.entries.last()) {
            // A heartbeat takes their place, and must not keep raft's entries.
            let (term, index) = (last.term, previous.index + message.entries.len() as u64);
            message.previous = Position { term, index };
            self.report_later(done.take());
        }
        message.entries.truncate(count);
        self.request_lease_if_due(&recipient, message.term);
        let message = Message::AppendEntries(message);
        let data = message.data().into_iter().map(Cow::Borrowed);
        self.enqueue(
            recipient,
            (message.encode_header(), data),
            previous.index,
            done,
        );
    }

    /// Sends a message without data.
    pub(super) fn transmit(&self, recipient: Peer, message: &Message<'_>) {
        if !self.with_follower(recipient.id, |it| it.is_congested()) {
            self.enqueue(recipient, (message.encode_header(), None), 0, None);
        }
    }

    /// Queues a message whose data, if it has any, follows the entry `previous_index`.
    pub(super) fn enqueue(
        &self,
        recipient: Peer,
        (header, data): (Vec<u8>, impl IntoIterator<Item = Cow<'static, [u8]>>),
        previous_index: u64,
        done: Option<Sent>,
    ) {
        if matches!(self.phase.get(), Phase::Failed | Phase::Closing) {
            return self.report_later(done);
        }
        let parts: Vec<_> = std::iter::once(header.into()).chain(data).collect();
        let (id, data_bytes) = (
            recipient.id,
            parts[1..].iter().map(|it| it.len() as u64).sum(),
        );
        self.with_follower(id, |it| {
            it.queue(previous_index, data_bytes, self.host.instant());
        });
        if data_bytes >= LARGE_BYTES {
            self.host.sending_large_message(id, true);
        }
        let message = Outgoing {
            recipient: id,
            parts,
            data_bytes,
            done,
        };
        self.outbox.borrow_mut().push((recipient, message));
    }

    /// Takes back a message that was written or dropped.
    pub(super) fn release_message(&self, message: Outgoing) {
        let Outgoing {
            recipient,
            parts,
            data_bytes,
            done,
        } = message;
        drop(parts);
        let is_sending = self.with_follower(recipient, |follower| {
            follower.dequeue(data_bytes, self.host.instant());
            follower.has_large_message_queued()
        });
        if data_bytes >= LARGE_BYTES {
            self.host.sending_large_message(recipient, is_sending);
        }
        if let Some(done) = done {
            done(self);
        }
    }

    fn report_later(&self, done: Option<Sent>) {
        if let Some(done) = done {
            self.defer(done);
        }
    }

    pub(super) fn with_follower<T>(&self, id: u64, with: impl FnOnce(&mut Follower) -> T) -> T {
        with(self.followers.borrow_mut().entry(id).or_default())
    }
}
