//! Looks at each message before raft gets it.

use std::io;
use std::time::Duration;

use dqlite_log::message::{AppendEntries, AppendResult, Frame, Message};
use dqlite_log::{EntryKind, Position};
use dqlite_raft_sys as sys;

use super::{Driver, Phase};
use crate::followers::features;
use crate::status::Peer;

/// A leader repeats a refused message with every heartbeat, so refusals are logged only so often.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

impl Driver {
    /// Takes a message of another node.
    pub(crate) fn receive(&self, sender: &Peer, frame: Frame) {
        self.host.heard_from(sender.id);
        if self.phase.get() != Phase::Running {
            return;
        }
        match frame
            .message()
            .and_then(|it| self.check_message(&it).map(|()| it))
        {
            Err(reason) => self.refuse_message(sender, &reason),
            Ok(Message::InstallSnapshot(header, _)) => {
                self.hold_snapshot(sender, header, frame.into_data());
            }
            Ok(Message::AppendEntries(message)) => self.receive_entries(sender, message),
            Ok(Message::AppendResult(request)) if request.term == 0 => {
                self.lease.receive_request(&request);
            }
            Ok(message @ Message::AppendResult(answer)) => {
                self.note_answer(sender.id, &answer);
                self.deliver(sender, &message);
            }
            Ok(Message::RequestVote(request)) => self.receive_candidate(sender, request),
            Ok(Message::VoteResult(answer)) if !self.may_count(answer) => {}
            Ok(Message::TimeoutNow(..)) if !self.may_take_over() => {}
            Ok(message) => self.deliver(sender, &message),
        }
    }

    pub(crate) fn refuse_message(&self, sender: &Peer, reason: &io::Error) {
        let now = self.host.instant();
        if self
            .refusal_logged
            .get()
            .is_none_or(|at| now - at >= REFUSAL_LOG_INTERVAL)
        {
            self.refusal_logged.set(Some(now));
            tracing::error!("a message from {} is refused: {reason}", sender.address);
        }
    }

    /// The flags for an answer to the leader.
    pub(super) fn features(&self) -> u64 {
        let flag = |is_set: bool, flag: u64| if is_set { flag } else { 0 };
        let is_paused = self.is_paused() || self.write_queue.append_bytes() >= self.pause_bytes();
        features::TICKETS
            | features::PAGED_TICKETS
            | features::MATCHED_INDEX
            | flag(is_paused, features::PAUSED)
            | flag(self.is_receiving_snapshot(), features::RECEIVING_SNAPSHOT)
            | flag(self.waits_for_entry(), features::WANTS_ENTRY)
            | flag(self.is_unwritable(), features::UNWRITABLE)
            | flag(self.wants_commit_notices(), features::WANTS_COMMITS)
    }

    /// The last entry that this log is known to share with the leader of `term`.
    ///
    /// Raft takes all that it has stored for the leader's as soon as one message fits. But entries
    /// of a former leader can lie behind a message that is only a part of the leader's log. So
    /// neither an answer nor the commit index may pass this index.
    pub(super) fn matched_index(&self, term: u64) -> u64 {
        let matched = Some(self.matched.get()).filter(|(leader_term, _)| *leader_term == term);
        matched
            .map_or(0, |(_, index)| index)
            .max(self.read(|raft| raft.commit_index))
    }

    pub(super) fn record_match(&self, term: u64, index: u64) {
        self.matched.update(|matched| matched.max((term, index)));
    }

    /// Refuses entries that the state machine cannot apply, and messages on which raft would abort.
    fn check_message(&self, message: &Message<'_>) -> io::Result<()> {
        let term = self.read(|raft| raft.current_term);
        let check_leader = |leader_term| {
            if leader_term == term && self.is_elected() {
                return Err(io::Error::other(format!(
                    "both nodes claim to lead in term {term}"
                )));
            }
            Ok(())
        };
        match message {
            Message::InstallSnapshot(header, _) => check_leader(header.term),
            Message::AppendEntries(message) => {
                check_leader(message.term)?;
                let entries = (message.previous.index + 1..).zip(&message.entries);
                entries
                    .filter(|(_, it)| it.kind == EntryKind::Command)
                    .try_for_each(|(index, it)| {
                        let checked = self.machine.check(it.data);
                        checked
                            .map_err(|reason| io::Error::other(format!("entry {index}: {reason}")))
                    })
            }
            Message::VoteResult(vote) if vote.is_granted && vote.term > term + 1 => Err(
                io::Error::other(format!("nobody has asked for a vote in term {}", vote.term)),
            ),
            _ => Ok(()),
        }
    }

    fn note_answer(&self, id: u64, answer: &AppendResult) {
        if self.read(|raft| (raft.state, raft.current_term)) != (sys::RAFT_LEADER, answer.term) {
            return;
        }
        self.confirm_lease(id, answer.features);
        self.notice_lost_log(id, answer);
        let is_back = self.with_follower(id, |it| it.features.replace(answer.features).is_none());
        if answer.rejected == 0 {
            self.with_follower(id, |it| it.stored = answer.last_index);
        }
        self.continue_promotion(id);
        self.update_offer(id, answer, is_back);
        if answer.features & features::WANTS_ENTRY != 0 {
            self.want_entry();
        }
    }

    fn receive_entries(&self, sender: &Peer, mut message: AppendEntries<'_>) {
        if !self.skip_compacted(&mut message) {
            return;
        }
        let AppendEntries { term, previous, .. } = message;
        if term >= self.read(|raft| raft.current_term) {
            self.leader_heard.set(self.host.now());
            self.extend_promise(term);
            if previous.index == 0 || self.term_of(previous.index) == Some(previous.term) {
                self.postpone_truncation(&mut message);
                self.record_match(term, previous.index + message.entries.len() as u64);
            }
            message.committed = message.committed.min(self.matched_index(term));
        }
        self.deliver(sender, &Message::AppendEntries(message));
    }

    /// Removes the entries that would replace others while an append is unfinished; the leader
    /// sends them again. Raft would count an entry as stored twice if the entry were removed and
    /// came back before the end of its first write.
    fn postpone_truncation(&self, message: &mut AppendEntries<'_>) {
        let mut entries = (message.previous.index + 1..).zip(&message.entries);
        if self.write_queue.has_appends()
            && let Some(kept) = entries
                .position(|(index, it)| self.term_of(index).is_some_and(|own| own != it.term))
        {
            message.entries.truncate(kept);
        }
    }

    /// Removes the entries that are applied here from a message that begins with the first entry.
    /// Raft takes a log that has dropped that entry for an empty one, and appends them again.
    /// Returns false if the message has no others.
    fn skip_compacted(&self, message: &mut AppendEntries<'_>) -> bool {
        if message.previous.index > 0 || self.last_index() == 0 || self.term_of(1).is_some() {
            return true;
        }
        let index = self.read(|raft| raft.last_applied);
        let Some(skipped @ 1..) = usize::try_from(index)
            .ok()
            .filter(|it| *it < message.entries.len())
        else {
            return false;
        };
        let term = message.entries[skipped - 1].term;
        message.previous = Position { term, index };
        message.entries.drain(..skipped);
        true
    }
}
