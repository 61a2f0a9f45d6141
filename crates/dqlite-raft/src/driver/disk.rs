//! Stores the term and the vote, and tells the host how all writes are getting on.

use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use dqlite_log::{Directory, Metadata, is_lack_of_space};

use super::Driver;
use crate::disk_room::DiskRoom;
use crate::disk_writes::{DiskFitness, WriteFailure};
use crate::error::Error;
use crate::followers::Follower;
use crate::patience::Delay;
use crate::status::Role;

pub(super) struct Disk {
    pub(super) directory: Arc<dyn Directory>,
    /// The term and the vote on the disk.
    metadata: Cell<Metadata>,
    /// A term that raft has begun, and that is not on the disk yet: rule 30.
    unstored_term: Cell<Option<u64>>,
    /// How long raft's thread has waited for terms and votes since the last tick.
    pub(super) blocked_time: Cell<Duration>,
    /// True once this node has tried to create both files for the term and the vote.
    has_tried_both_files: Cell<bool>,
}

impl Disk {
    pub(super) fn new(directory: Arc<dyn Directory>, metadata: Metadata) -> Self {
        Self {
            directory,
            metadata: Cell::new(metadata),
            unstored_term: Cell::new(None),
            blocked_time: Cell::default(),
            has_tried_both_files: Cell::new(false),
        }
    }

    pub(super) const fn term(&self) -> u64 {
        self.metadata.get().term()
    }

    /// The term that raft has last begun, stored or not.
    pub(super) fn newest_term(&self) -> u64 {
        self.unstored_term.get().unwrap_or_else(|| self.term())
    }

    /// The node that has got the vote of the stored term, or 0.
    pub(super) const fn vote(&self) -> u64 {
        self.metadata.get().vote()
    }
}

impl Driver {
    pub(super) fn is_unwritable(&self) -> bool {
        self.host.disk() == DiskFitness::Unwritable
    }

    /// Rule 30. Only notes the term, because a vote often follows in the same step of raft.
    pub(super) fn begin_term(&self, term: u64) {
        self.disk.unstored_term.set(Some(term));
        self.change_patience(|patience| patience.note_new_term(self.host.instant()));
    }

    /// Rule 30. Call this before a message, an entry or another thread can see raft's term.
    pub(super) fn store_new_term(&self) {
        if let Some(term) = self.disk.unstored_term.get() {
            self.store_term_and_vote(term, 0);
        }
    }

    /// Returns true if the term and the vote are durable. Otherwise the node has failed.
    pub(super) fn store_term_and_vote(&self, term: u64, vote: u64) -> bool {
        // A term has one leader only as long as no node goes back, or changes its vote.
        let (old_term, old_vote) = (self.disk.term(), self.disk.vote());
        assert!(
            term >= old_term,
            "the term goes back from {old_term} to {term}"
        );
        assert!(
            term > old_term || old_vote == 0 || old_vote == vote,
            "the vote of term {term} changes from {old_vote} to {vote}"
        );

        self.disk.unstored_term.set(None);
        match self.write_metadata(term, vote) {
            Ok(()) => true,
            Err(reason) => {
                self.fail(Error::Other(format!("store the term {term}: {reason}")));
                false
            }
        }
    }

    /// The term and the vote go to two files in turn. A full disk would stop raft if the next
    /// election had to create the second one, so the vote is written again now.
    pub(super) fn create_both_metadata(&self) {
        // A node that has a stored term counts as a former member of a cluster.
        let stored = self.disk.metadata.get();
        if stored.term() == 0 || self.disk.has_tried_both_files.get() {
            return;
        }

        self.disk.has_tried_both_files.set(true);
        if !stored.has_both_files() {
            // If the write fails, the other file stays valid.
            let _ = self.write_metadata(stored.term(), stored.vote());
        }
    }

    /// Names the voters that take no entries, if the others are no majority. The host then refuses
    /// writes, which would otherwise wait until they time out.
    pub(super) fn publish_blocking_voters(&self) {
        let blocking = self.blocking_voters();
        self.shared.disk_writes.lock().blocking_voters = blocking;
    }

    /// The addresses of the voters that cannot write or have a full log, if a majority needs them.
    pub(super) fn blocking_voters(&self) -> Vec<String> {
        let (members, followers) = (self.published.members(), self.followers.borrow());
        let (mut voters, mut silent_voters) = (0, 0);
        let mut blocking = Vec::new();
        for voter in members.iter().filter(|it| it.role == Role::Voter) {
            voters += 1;
            match followers.get(&voter.id) {
                Some(it) if it.is_unwritable() || it.has_full_log() => {
                    blocking.push(voter.address.clone());
                }
                Some(it) if it.features.is_none() => silent_voters += 1,
                _ => {}
            }
        }

        let others_are_majority = 2 * (blocking.len() + silent_voters) < voters;
        if others_are_majority || !self.is_elected() {
            blocking.clear();
        }
        blocking
    }

    /// Returns true if the leader and the voters with room for this many bytes are a majority.
    pub(super) fn has_majority_with_room(&self, bytes: u64) -> bool {
        let (members, followers) = (self.published.members(), self.followers.borrow());
        let is_ready = |it: &Follower| it.is_ready_for(self.raft.commit_index(), bytes);

        let (mut voters, mut ready) = (0, 0);
        for voter in members.iter().filter(|it| it.role == Role::Voter) {
            voters += 1;
            ready += usize::from(followers.get(&voter.id).is_some_and(is_ready));
        }
        ready >= voters / 2
    }

    /// The room that a follower keeps, unless the majority needs it. After a drop, the follower
    /// needs space for the leader's snapshot beside its own data. A room above that of a small
    /// entry already leaves two segments and the space of the next checkpoint.
    pub(super) const fn kept_room_bytes(&self) -> u64 {
        self.config.segment_bytes / 4
    }

    /// The room on the disks of the followers that this leader needs for a majority.
    pub(super) fn followers_room(&self) -> DiskRoom {
        if !self.is_elected() {
            return DiskRoom::UNLIMITED;
        }

        let (members, followers) = (self.published.members(), self.followers.borrow());
        let (offers, now) = (self.shared.offers.lock(), self.host.instant());
        let mut voters = 0;
        let (mut present, mut absent) = (Vec::new(), Vec::new());
        for voter in members.iter().filter(|it| it.role == Role::Voter) {
            voters += 1;
            let Some(follower) = followers.get(&voter.id) else {
                continue;
            };

            // The room of a voter that has frozen, or needs a snapshot, helps no entry to commit.
            let has_answered = follower.has_answered_within(self.election_timeout(), now);
            if has_answered && !offers.contains_key(&voter.id) {
                present.push(follower.last_room);
            } else {
                absent.push(follower.last_room);
            }
        }

        let needed = voters / 2;
        if present.len() >= needed {
            return DiskRoom::of_majority(&present, needed);
        }

        // An entry must then fit on whichever voter returns first.
        present.extend(absent);
        DiskRoom::of_majority(&present, present.len())
    }

    /// A write begins. `bytes` is 0 for all writes but appends.
    pub(super) fn record_write(&self, bytes: u64) {
        let now = self.host.instant();
        self.shared.disk_writes.lock().begin(bytes, now);
    }

    pub(super) fn record_write_end(&self, bytes: u64, result: &io::Result<()>) {
        let now = self.host.instant();
        let mut writes = self.shared.disk_writes.lock();
        writes.end(bytes, now);

        match result {
            Err(reason) => {
                writes.failure = Some(WriteFailure {
                    at: now,
                    bytes,
                    lacks_space: is_lack_of_space(reason),
                    reason: reason.to_string(),
                });
            }
            // Only an append ends a failure. The other writes can succeed on a full disk.
            Ok(()) if bytes > 0 => writes.failure = None,
            Ok(()) => {}
        }
    }

    /// A write has ended whose time is that of its sync, because it was small.
    pub(super) fn record_sync(&self, time: Duration) {
        self.shared.disk_writes.lock().add_sync(time);
        self.note_delay(Delay::Sync(time));
    }

    fn write_metadata(&self, term: u64, vote: u64) -> io::Result<()> {
        let (mut metadata, began) = (self.disk.metadata.get(), self.host.instant());
        self.record_write(0);
        let stored = metadata.store(&*self.disk.directory, term, vote);
        self.record_write_end(0, &stored);
        self.disk.metadata.set(metadata);

        let time = self.host.instant() - began;
        self.disk.blocked_time.update(|before| before + time);
        self.record_sync(time);
        stored
    }
}
