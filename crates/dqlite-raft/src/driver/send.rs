//! Decides which of raft's messages are sent, and completes them.
//!
//! Raft expects messages to be lost. So the driver can drop any message, and raft is told that each
//! one was sent: rule 18.

use dqlite_log::message::{AppendEntries, AppendResult, Message};
use dqlite_log::{EntryKind, Position};

use super::differences::Delivery;
use super::send_queue::{Data, Outgoing};
use super::{Driver, Phase};
use crate::disk_room::DiskRoom;
use crate::followers::{Follower, LARGE_BYTES, entries_to_send, features};
use crate::interface::Differences;
use crate::libdqlite::LentMessage;
use crate::status::Peer;

/// Raft collects at most about this many entries with each heartbeat for a silent member.
pub(super) const MAX_REPEATED_ENTRIES: usize = 1024;

impl Driver {
    /// The messages since the last call. Each must come back through a `SendQueue`.
    pub(crate) fn take_messages(&self) -> Vec<(Peer, Outgoing)> {
        self.outbox.take()
    }

    /// The stream to this node has ended, or could not be opened.
    pub(crate) fn stream_ended(&self, id: u64) {
        self.with_follower(id, Follower::forget_stream);
    }

    /// Takes a message of raft, within its callback.
    pub(super) fn send_message(&self, recipient: Peer, lent: LentMessage) {
        match *lent.message() {
            // Only this kind has data of raft, and keeps the loan until it is written.
            Message::AppendEntries(_) => return self.send_entries(recipient, lent),
            Message::AppendResult(_) if self.following.is_own_heartbeat.get() => {}
            Message::AppendResult(answer) => {
                let answer = self.complete_answer(answer);
                self.transmit(recipient, &Message::AppendResult(answer));
            }
            // Raft's snapshot is empty. The member gets an offer instead.
            Message::InstallSnapshot(..) => self.offer_snapshot(recipient),
            Message::RequestVote(request) => {
                if self.may_ask_for_votes(request) {
                    self.transmit(recipient, lent.message());
                }
            }
            Message::VoteResult(answer) => {
                let answer = self.complete_vote(recipient.id, answer);
                self.transmit(recipient, &Message::VoteResult(answer));
            }
            Message::TimeoutNow(..) => {
                if self.prepare_successor(&recipient) {
                    self.transmit(recipient, lent.message());
                }
            }
        }
        self.return_later(lent);
    }

    /// Sends a heartbeat of the leader before raft would.
    pub(super) fn send_early_heartbeat(&self, recipient: Peer) {
        if self.with_follower(recipient.id, |it| it.is_congested()) {
            return;
        }

        // The leader has appended an entry of its own, so its log ends in its term.
        let (term, index) = (self.raft.term(), self.raft.last_index());
        debug_assert_eq!(self.raft.term_of(index), Some(term));
        let log_end = Position { term, index };
        self.send_heartbeat(recipient, term, log_end, self.raft.commit_index());
    }

    /// Sends a message without data, unless too much already waits for the recipient.
    pub(super) fn transmit(&self, recipient: Peer, message: &Message<'_>) {
        if !self.with_follower(recipient.id, |it| it.is_congested()) {
            self.enqueue(recipient, message.encode_header(), Data::None);
        }
    }

    /// Puts a message into the outbox.
    pub(super) fn enqueue(&self, recipient: Peer, header: Vec<u8>, data: Data) {
        self.store_new_term();
        if matches!(self.phase.get(), Phase::Failed | Phase::Closing) {
            if let Data::Entries(lent) = data {
                self.return_later(lent);
            }
            return;
        }

        let (id, previous_index) = (recipient.id, data.previous_index());
        let message = Outgoing::new(id, header, data);
        self.with_follower(id, |follower| {
            follower.queue(previous_index, message.data_bytes, self.host.instant());
        });
        if message.data_bytes >= LARGE_BYTES {
            self.host.sending_large_message(id, true);
        }
        self.outbox.borrow_mut().push((recipient, message));
    }

    /// Takes back a message that was written or dropped. Not for callbacks.
    pub(super) fn release_message(&self, message: Outgoing) {
        let (id, data_bytes) = (message.recipient, message.data_bytes);
        let is_still_sending = self.with_follower(id, |follower| {
            follower.dequeue(data_bytes, self.host.instant());
            follower.has_large_message_queued()
        });
        if data_bytes >= LARGE_BYTES {
            self.host.sending_large_message(id, is_still_sending);
        }

        if let Data::Entries(lent) = message.data {
            self.raft.return_message(self, lent);
        }
    }

    /// `with` must not use the driver's followers, or call raft.
    pub(super) fn with_follower<T>(&self, id: u64, with: impl FnOnce(&mut Follower) -> T) -> T {
        with(self.followers.borrow_mut().entry(id).or_default())
    }

    /// Adds to raft's answer what only the driver knows.
    fn complete_answer(&self, mut answer: AppendResult) -> AppendResult {
        answer.features |= self.features() | self.lease.features(answer.term);

        // Rule 11. The leader counts this index for its commits.
        if answer.rejected == 0 {
            answer.last_index = answer.last_index.min(self.matched_index(answer.term));
        }
        answer
    }

    /// The flags for an answer to the leader: what this node can do, and what it needs now.
    fn features(&self) -> u64 {
        let mut flags = features::TICKETS | features::PAGED_TICKETS | features::MATCHED_INDEX;
        flags |= self.machine.disk_room().encode();
        flags |= match self.machine.differences() {
            Differences::Refused => 0,
            Differences::Tolerated => features::TAKES_DIFFERENCES,
            Differences::Wanted => features::TAKES_DIFFERENCES | features::WANTS_DIFFERENCES,
        };
        if self.is_log_full() {
            flags |= features::LOG_FULL;
        }
        if self.wants_no_entries() {
            flags |= features::PAUSED;
        }
        if self.machine.knows_permits() {
            flags |= features::PERMITS;
        }
        if self.is_receiving_snapshot() {
            flags |= features::RECEIVING_SNAPSHOT;
        }
        if self.waits_for_entry() {
            flags |= features::WANTS_ENTRY;
        }
        if self.is_unwritable() {
            flags |= features::UNWRITABLE;
        }
        if self.wants_commit_notices() {
            flags |= features::WANTS_COMMITS;
        }
        flags
    }

    /// Returns true while this follower must write its snapshot or its log first.
    pub(super) fn wants_no_entries(&self) -> bool {
        self.is_log_full()
            || self.is_paused()
            || self.write_queue.append_bytes() >= self.pause_bytes()
    }

    /// Raft puts all entries that a follower lacks into one message, however many they are. The
    /// follower gets all of them, the first ones, only a heartbeat, or nothing.
    fn send_entries(&self, recipient: Peer, mut lent: LentMessage) {
        let Message::AppendEntries(message) = lent.message() else {
            unreachable!("the caller has looked at the kind");
        };

        let is_congested = self.with_follower(recipient.id, |it| it.is_congested());
        if is_congested || !self.may_replicate(recipient.id, message) {
            return self.return_later(lent);
        }

        let (term, committed) = (message.term, message.committed);
        self.stop_repeating_entries(recipient.id, message.entries.len());
        let mut count = self.choose_entry_count(&recipient, message);
        match self.plan_delivery(&recipient, message, count) {
            Delivery::Unchanged => {}
            Delivery::Withheld => count = 0,
            Delivery::Substituted(header, data) => {
                let data = Data::Substitutes(data, message.previous.index);
                self.return_later(lent);
                return self.enqueue(recipient, header, data);
            }
        }

        if count == 0
            && let Some(last) = message.entries.last()
        {
            // A heartbeat takes their place, and must not keep raft's entries.
            let log_end = Position {
                term: last.term,
                index: message.previous.index + message.entries.len() as u64,
            };
            self.return_later(lent);
            return self.send_heartbeat(recipient, term, log_end, committed);
        }

        lent.truncate_entries(count);
        self.request_lease_if_due(&recipient, term);
        self.enqueue(
            recipient,
            lent.message().encode_header(),
            Data::Entries(lent),
        );
    }

    /// The number of entries that the follower gets now. If it can never get them, it is offered a
    /// snapshot.
    fn choose_entry_count(&self, recipient: &Peer, message: &AppendEntries<'_>) -> usize {
        let (now, pause_bytes) = (self.host.instant(), self.pause_bytes());
        let (has_full_log, room) =
            self.with_follower(recipient.id, |it| (it.has_full_log(), it.disk_room()));
        let room = room.unwrap_or(DiskRoom::UNLIMITED);
        let room_bytes = room.change_bytes.max(self.small_entry_bytes());

        // If the majority needs a follower with a full log, the host refuses all writes but those
        // that free space. The follower must get these, or its log stays full for ever.
        let is_needed = has_full_log && self.blocking_voters().contains(&recipient.address);

        if let Some(first) = message.entries.first() {
            let bytes = self.size_for_follower(first);
            let wanted_bytes = bytes + self.kept_room_bytes();
            let is_spared = first.kind == EntryKind::Command
                && room.change_bytes < wanted_bytes
                && self.has_majority_with_room(wanted_bytes);

            // The others have committed what this follower has no room for. The present state may
            // need less space, as after a drop, so the follower gets that instead.
            let previous_index = message.previous.index;
            let is_committed = previous_index < message.committed;
            if is_committed && (is_spared || bytes > room_bytes || (has_full_log && !is_needed)) {
                self.offer_snapshot(recipient.clone());
                return 0;
            }
            if is_spared
                && self.with_follower(recipient.id, |it| it.may_withhold(previous_index, now))
            {
                return 0;
            }
        }

        let (wants_entries, takes_any_part) = self.with_follower(recipient.id, |follower| {
            let is_paused = follower.is_paused() && !is_needed;
            let is_busy = is_paused || follower.has_queued(pause_bytes);
            let is_repetition = follower.awaits(message.previous.index, now);
            let wants_entries = !is_busy && !is_repetition && !follower.is_unwritable();
            (wants_entries, follower.takes_any_part())
        });

        // Rule 12.
        let least_term = if takes_any_part { 0 } else { message.term };
        // A follower that lags gets one part with each heartbeat, so a part must not be small.
        let part_bytes = pause_bytes.max(LARGE_BYTES).min(room_bytes);
        let part_bytes = part_bytes.min(self.config.message_bytes);
        let sizes = message
            .entries
            .iter()
            .map(|entry| (entry.term, self.size_for_follower(entry)));

        match entries_to_send(least_term, part_bytes, sizes) {
            Some(count) if wants_entries => count,
            Some(_) => 0,
            None => {
                self.offer_snapshot(recipient.clone());
                0
            }
        }
    }

    /// Rule 28. Lets raft go on from the end of its log for a member that does not answer. Once the
    /// member answers, it tells raft where its own log ends.
    fn stop_repeating_entries(&self, id: u64, count: usize) {
        if count <= MAX_REPEATED_ENTRIES || self.with_follower(id, |it| it.features.is_some()) {
            return;
        }

        self.defer(move |driver| {
            if driver.is_elected() {
                driver.raft.forget_progress(id);
            }
        });
    }

    /// An entry of this size fits into the space that a log has reserved.
    const fn small_entry_bytes(&self) -> u64 {
        self.config.segment_bytes / 8
    }

    /// A heartbeat of the driver names the end of the leader's log. An earlier entry could fit a
    /// log that continues with entries of a former leader; see rule 12.
    fn send_heartbeat(&self, recipient: Peer, term: u64, log_end: Position, committed: u64) {
        let heartbeat = Message::AppendEntries(AppendEntries {
            term,
            previous: log_end,
            committed,
            entries: Vec::new(),
        });
        self.request_lease_if_due(&recipient, term);
        self.enqueue(recipient, heartbeat.encode_header(), Data::None);
    }

    /// Raft cannot take a message back within the callback that lends it.
    fn return_later(&self, lent: LentMessage) {
        self.defer(move |driver| driver.raft.return_message(driver, lent));
    }
}
