//! Looks at each message before raft gets it, and guards the log of a follower.

use std::cell::Cell;
use std::io;
use std::time::{Duration, Instant};

use dqlite_log::message::{AppendEntries, AppendResult, Frame, Message, RequestVote};
use dqlite_log::{EntryKind, Position};

use super::Driver;
use crate::followers::features;
use crate::read_index::ReadMessage;
use crate::read_permit::message::PermitMessage;
use crate::stamp::LeaseRequest;
use crate::status::Peer;

/// A leader repeats a refused message with every heartbeat, so refusals are logged only at this
/// interval.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// What a node keeps while it follows a leader, or waits for one.
#[derive(Default)]
pub(super) struct Following {
    /// When raft has last got a message of a leader, by its own clock.
    leader_heard: Cell<Duration>,
    /// The term and the id of the last leader whose message raft has got.
    pub(super) last_leader: Cell<(u64, u64)>,
    /// True while raft gets a heartbeat that the driver has made. Nobody waits for its answer.
    pub(super) is_own_heartbeat: Cell<bool>,
    /// The term of a leader, and the last entry that this log is known to share with it.
    matched: Cell<(u64, u64)>,
    /// When this node first wanted to ask for votes in the present election.
    pub(super) candidate_since: Cell<Option<Instant>>,
    /// The last request of this node for pre-votes, and when it was made.
    pub(super) pre_vote: Cell<Option<(RequestVote, Instant)>>,
    /// The term in which this node has last let another candidate go first, and until when.
    pub(super) gives_way: Cell<Option<(u64, Instant)>>,
    /// Until then this node asks for commit notices.
    pub(super) wants_commits_until: Cell<Option<Instant>>,
    refusal_logged: Cell<Option<Instant>>,
}

impl Driver {
    /// Takes a message of another node.
    pub(crate) fn receive(&self, sender: &Peer, frame: Frame) {
        self.host.heard_from(sender.id);
        if !self.is_running() {
            return;
        }

        let message = match frame.message() {
            Ok(message) => message,
            Err(reason) => return self.refuse_message(sender, &reason),
        };
        if let Err(reason) = self.check_message(&message) {
            return self.refuse_message(sender, &reason);
        }
        if self.is_from_rival(sender, &message) {
            return;
        }

        match message {
            Message::AppendEntries(message) => self.receive_entries(sender, message),
            Message::AppendResult(answer) => self.receive_result(sender, answer),
            Message::InstallSnapshot(header, _) => {
                self.hold_snapshot(sender, header, frame.into_data());
            }
            Message::RequestVote(request) => self.receive_candidate(sender, request),
            Message::VoteResult(answer) => {
                if self.may_count(answer) {
                    self.deliver(sender, &message);
                }
            }
            Message::TimeoutNow(..) => {
                if self.may_take_over() {
                    self.deliver(sender, &message);
                }
            }
        }
    }

    pub(crate) fn refuse_message(&self, sender: &Peer, reason: &io::Error) {
        let now = self.host.instant();
        let logged = &self.following.refusal_logged;
        if logged
            .get()
            .is_none_or(|at| now - at >= REFUSAL_LOG_INTERVAL)
        {
            logged.set(Some(now));
            tracing::error!("a message from {} is refused: {reason}", sender.address);
        }
    }

    /// When raft has last got a message of a leader, by its own clock.
    pub(crate) const fn leader_heard(&self) -> Duration {
        self.following.leader_heard.get()
    }

    /// Gives raft a message.
    pub(super) fn deliver(&self, sender: &Peer, message: &Message<'_>) {
        self.raft.deliver(self, sender, message);
    }

    /// Tells raft of a commit that the leader of the present term has reported, by the heartbeat
    /// that the leader could have sent. The next real message may come a heartbeat interval later.
    pub(super) fn commit_up_to(&self, reported: u64) {
        // An entry that this log does not share with the leader may be one of a former leader.
        let term = self.raft.term();
        let index = reported
            .min(self.matched_index(term))
            .min(self.raft.last_stored());
        if index <= self.raft.commit_index() {
            return;
        }

        let (Some(leader), Some(entry_term)) = (self.raft.leader(), self.raft.term_of(index))
        else {
            return;
        };
        let heartbeat = AppendEntries {
            term,
            previous: Position {
                term: entry_term,
                index,
            },
            committed: index,
            entries: Vec::new(),
        };

        self.following.is_own_heartbeat.set(true);
        self.deliver(&leader, &Message::AppendEntries(heartbeat));
        self.following.is_own_heartbeat.set(false);
    }

    /// Rule 11. The last entry that this log is known to share with the leader of `term`.
    ///
    /// Raft takes all that it has stored for the leader's as soon as one message fits. But entries
    /// of a former leader can lie after a message that is only a part of the leader's log. So
    /// neither an answer nor the commit index may pass this index.
    pub(super) fn matched_index(&self, term: u64) -> u64 {
        // Each leader has all committed entries.
        let committed = self.raft.commit_index();
        match self.following.matched.get() {
            (leader_term, index) if leader_term == term => index.max(committed),
            _ => committed,
        }
    }

    /// A newer term replaces the match of an older one. Within a term, the index only grows, so a
    /// late message takes nothing back.
    pub(super) fn record_match(&self, term: u64, index: u64) {
        let matched = &self.following.matched;
        matched.set(matched.get().max((term, index)));
    }

    /// Rule 19. Refuses messages on which raft would abort, and entries that the state machine
    /// cannot apply.
    fn check_message(&self, message: &Message<'_>) -> io::Result<()> {
        match message {
            Message::AppendEntries(message) => {
                self.check_leader(message.term)?;
                self.check_entries(message)
            }
            Message::InstallSnapshot(header, _) => self.check_leader(header.term),
            // A pre-vote asks for the next term, and no request asks for a later one.
            Message::VoteResult(vote) if vote.is_granted && vote.term > self.raft.term() + 1 => {
                let reason = format!("nobody has asked for a vote in term {}", vote.term);
                Err(io::Error::other(reason))
            }
            _ => Ok(()),
        }
    }

    fn check_leader(&self, term: u64) -> io::Result<()> {
        if term == self.raft.term() && self.is_elected() {
            let reason = format!("both nodes claim to lead in term {term}");
            return Err(io::Error::other(reason));
        }
        Ok(())
    }

    /// An entry that is stored and committed can never be refused again. It would stop this node at
    /// each start.
    fn check_entries(&self, message: &AppendEntries<'_>) -> io::Result<()> {
        for (index, entry) in (message.previous.index + 1..).zip(&message.entries) {
            if entry.kind == EntryKind::Command
                && let Err(reason) = self.machine.check(entry.data)
            {
                return Err(io::Error::other(format!("entry {index}: {reason}")));
            }
        }
        Ok(())
    }

    /// The messages that the driver adds to raft travel as answers.
    fn receive_result(&self, sender: &Peer, result: AppendResult) {
        if let Some(message) = ReadMessage::decode(&result) {
            self.receive_read_message(sender, message);
        } else if let Some((term, message)) = PermitMessage::decode(&result) {
            self.receive_permit_message(sender, term, message);
        } else if let Some((term, request)) = LeaseRequest::decode(&result) {
            self.lease.receive_request(term, request);
            if request.answers_questions {
                self.reads.note_answering_leader(term);
            }
            if request.grants_permits {
                self.holding.note_granting_leader(term);
            }
        } else {
            self.receive_answer(sender, result);
        }
    }

    /// Takes the answer of a follower.
    fn receive_answer(&self, sender: &Peer, mut answer: AppendResult) {
        // An answer of an older term says nothing about this leadership, and one of a newer term
        // ends it. Raft handles both.
        if self.is_elected() && answer.term == self.raft.term() {
            self.note_answer(sender.id, &answer);
            answer = self.limit_answer(sender, answer);
        }
        self.deliver(sender, &Message::AppendResult(answer));
    }

    fn note_answer(&self, id: u64, answer: &AppendResult) {
        self.confirm_lease(id, answer.features);
        self.notice_lost_log(id, answer);

        let now = self.host.instant();
        let is_first_answer = self.with_follower(id, |follower| follower.note_answer(answer, now));
        self.continue_promotion(id);
        self.update_offer(id, answer, is_first_answer);

        if answer.features & features::WANTS_ENTRY != 0 {
            self.want_entry();
        }
    }

    /// Takes entries or a heartbeat of a leader.
    fn receive_entries(&self, sender: &Peer, mut message: AppendEntries<'_>) {
        if !self.skip_compacted(&mut message) {
            return;
        }

        // A deposed leader gets no promise. Raft only tells it the newer term.
        let AppendEntries { term, previous, .. } = message;
        if term < self.raft.term() {
            return self.deliver(sender, &Message::AppendEntries(message));
        }

        // The promise comes first, because raft's answer returns the stamp that proves it.
        self.following.leader_heard.set(self.host.now());
        self.following.last_leader.set((term, sender.id));
        self.extend_promise(term);

        // Two logs that have one entry in common also have all entries before it in common. So a
        // message that continues this log proves a match up to its own end, and no further.
        let continues_log =
            previous.index == 0 || self.raft.term_of(previous.index) == Some(previous.term);
        if continues_log {
            self.postpone_truncation(&mut message);
            self.record_match(term, previous.index + message.entries.len() as u64);
        }
        message.committed = message.committed.min(self.matched_index(term));

        self.deliver(sender, &Message::AppendEntries(message));
    }

    /// Rule 14. Removes the entries that would replace others while an append is unfinished. The
    /// leader sends them again.
    fn postpone_truncation(&self, message: &mut AppendEntries<'_>) {
        if !self.write_queue.has_appends() {
            return;
        }

        let mut entries = (message.previous.index + 1..).zip(&message.entries);
        let first_conflict = entries.position(|(index, entry)| {
            let own_term = self.raft.term_of(index);
            own_term.is_some_and(|own_term| own_term != entry.term)
        });
        if let Some(kept) = first_conflict {
            message.entries.truncate(kept);
        }
    }

    /// Rule 13. Removes the entries that are applied here from a message that begins with the first
    /// entry. Returns false if the message must be dropped.
    fn skip_compacted(&self, message: &mut AppendEntries<'_>) -> bool {
        if message.previous.index > 0 {
            return true;
        }
        let has_dropped_first = self.raft.last_index() > 0 && self.raft.term_of(1).is_none();
        if !has_dropped_first {
            return true;
        }

        // Applied entries are committed, so they are the same in the message.
        let applied = self.raft.last_applied();
        let Some(term) = self.raft.term_of(applied) else {
            return false;
        };

        // A message without later entries becomes a heartbeat. Without an answer, a leader that
        // still has entry 1 would repeat the message for ever.
        let skipped = usize::try_from(applied).unwrap_or(usize::MAX);
        message.entries.drain(..skipped.min(message.entries.len()));
        message.previous = Position {
            term,
            index: applied,
        };
        true
    }
}
