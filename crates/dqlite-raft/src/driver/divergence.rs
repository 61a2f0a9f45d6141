//! Keeps the entries that this node knows as committed from a leader that lacks them: rule 38.
//!
//! The sender of such a message is a *rival*. Raft gets none of its messages, so it neither
//! replaces this log nor wins this node's vote. The host decides which of the two gives way.

use std::cell::{Cell, RefCell};

use dqlite_log::message::{AppendEntries, Message};
use dqlite_log::{CommitHistory, EntryKind, Position, Seen};

use super::Driver;
use crate::status::Peer;

/// What this node knows as committed. Unlike raft's commit index, it outlasts a restart.
#[derive(Default)]
pub(super) struct Commits {
    pub(super) history: RefCell<CommitHistory>,
    /// The last entry of the last installed snapshot. The entries up to there were not applied.
    pub(super) installed_index: Cell<u64>,
}

impl Driver {
    /// Returns true if raft must not get this message.
    pub(super) fn is_from_rival(&self, sender: &Peer, message: &Message<'_>) -> bool {
        if self.shared.rivals.lock().contains(&sender.id) {
            return true;
        }

        // A deposed leader may lack what its successors have committed.
        let lacks_commits = match message {
            Message::AppendEntries(it) => it.term >= self.raft.term() && self.replaces_commits(it),
            Message::InstallSnapshot(it, _) => self.is_excluded(it.snapshot.last),
            _ => false,
        };
        if lacks_commits {
            tracing::error!(
                "the leader {} lacks entries that were committed, so this node does not follow it",
                sender.address
            );
            self.shared.rivals.lock().insert(sender.id);
        }
        lacks_commits
    }

    /// Call this for each command that the state machine has applied.
    pub(super) fn note_write(&self, index: u64, command: &[u8]) {
        self.note_commits_up_to(index - 1);

        if let Some(term) = self.raft.term_of(index) {
            let fingerprint = || self.machine.fingerprint(command);
            let mut history = self.commits.history.borrow_mut();
            history.push(Position { term, index }, Seen::Write, fingerprint);
        }
    }

    /// Shows other threads the part of the history that is on the disk.
    pub(super) fn publish_history(&self) {
        // After a crash, the node must not know a commit of a term that it has forgotten. It would
        // take the leader of its stored term for a rival.
        if !self.is_running() || self.raft.term() != self.disk.term() {
            return;
        }
        self.note_commits_up_to(self.raft.last_applied());

        // Followers can commit an entry before their leader has stored it.
        let history = self.commits.history.borrow();
        let stored = history.last().index.min(self.raft.last_stored());
        let mut published = self.shared.history.lock();
        if stored > published.last().index {
            published.copy_up_to(&history, stored);
        }
    }

    /// Adds the applied entries that the state machine has not seen.
    fn note_commits_up_to(&self, applied: u64) {
        let mut history = self.commits.history.borrow_mut();

        // After a snapshot, the log does not reach back to the last known entry.
        let mut before = applied;
        while before > history.last().index && self.raft.term_of(before).is_some() {
            before -= 1;
        }

        for index in before + 1..=applied {
            let seen = if index > self.commits.installed_index.get() {
                Seen::NoWrite
            } else {
                Seen::OnlyPosition
            };
            if let Some(term) = self.raft.term_of(index) {
                history.push(Position { term, index }, seen, || 0);
            }
        }
    }

    /// Returns true if the log of the sender has another entry in the place of a committed one.
    fn replaces_commits(&self, message: &AppendEntries<'_>) -> bool {
        if self.is_excluded(message.previous) {
            return true;
        }

        let history = self.commits.history.borrow();
        let indexes = message.previous.index + 1..=history.last().index;
        indexes.zip(&message.entries).any(|(index, entry)| {
            let position = Position {
                term: entry.term,
                index,
            };
            let is_other_write = history.fingerprint_of(position).is_some_and(|own| {
                entry.kind != EntryKind::Command || self.machine.fingerprint(entry.data) != own
            });
            is_other_write || self.is_excluded(position)
        })
    }

    /// Returns true if a log with this entry lacks a committed one.
    fn is_excluded(&self, entry: Position) -> bool {
        let history = self.commits.history.borrow();
        match self.raft.term_of(entry.index) {
            Some(term) if entry.index <= history.last().index => term != entry.term,
            _ => history.excludes(entry),
        }
    }
}
