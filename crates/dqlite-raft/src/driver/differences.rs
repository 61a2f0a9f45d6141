//! Keeps entries with differences away from members that cannot apply them: rules 26 and 27.
//!
//! Each answer of a follower says what it does with such entries. That counts only as long as the
//! follower's stream, because an upstream node may listen at the address afterwards.
//!
//! | the member refuses an entry that is | and gets |
//! |---|---|
//! | committed | a snapshot |
//! | not committed | nothing at first, because the others usually commit the entry in a moment |
//! | still not committed | a *substitute*: the same entry with whole pages, which the host makes |

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_log::message::{AppendEntries, Message};
use dqlite_log::{Entry, EntryKind};

use super::{Call, Driver};
use crate::followers::Follower;
use crate::interface::{Differences, WholeEntries};
use crate::status::{Peer, Role};

/// The number of heartbeat intervals after which an uncommitted entry gets substitutes.
const PATIENT_HEARTBEATS: u32 = 3;
/// The pause after an attempt to make substitutes has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What a follower gets in place of the entries that were chosen for it.
pub(super) enum Delivery {
    Unchanged,
    Withheld,
    /// The header and the data of a message with substitutes.
    Substituted(Vec<u8>, Vec<u8>),
}

/// The substitutes that the host has made last, for entries that are not committed.
#[derive(Default)]
pub(super) struct Substitutes {
    entries: RefCell<WholeEntries>,
    attempt: Cell<Attempt>,
}

#[derive(Clone, Copy, Default)]
enum Attempt {
    #[default]
    None,
    Running,
    Failed(Instant),
}

impl Driver {
    /// What all members that get the log do with differences. A silent member refuses them.
    pub(super) fn common_differences(&self) -> Differences {
        let (members, followers) = (self.published.members(), self.followers.borrow());
        let (now, promoted) = (self.host.instant(), self.promoted_member());

        let mut common = self.machine.differences();
        for member in members.iter().filter(|it| it.id != self.config.own.id) {
            if member.role == Role::Spare && promoted != Some(member.id) {
                continue;
            }

            let answering = followers
                .get(&member.id)
                .filter(|it| it.has_answered_within(self.config.election_timeout, now));
            let differences = answering.and_then(Follower::differences);
            common = common.min(differences.unwrap_or(Differences::Refused));
        }
        common
    }

    /// The most that an entry takes of a follower's memory and of its next checkpoint. A few
    /// megabytes of differences can change gigabytes of pages.
    pub(super) fn size_for_follower(&self, entry: &Entry<&[u8]>) -> u64 {
        let bytes = entry.data.len() as u64;
        self.expanded_bytes(entry).unwrap_or(0).max(bytes)
    }

    /// Decides what becomes of the first `count` entries of a message.
    pub(super) fn plan_delivery(
        &self,
        recipient: &Peer,
        message: &AppendEntries<'_>,
        count: usize,
    ) -> Delivery {
        let differences = self.with_follower(recipient.id, |it| it.differences());
        if differences.is_some_and(|it| it != Differences::Refused) {
            return Delivery::Unchanged;
        }

        let entries = &message.entries[..count];
        let mut numbered = (message.previous.index + 1..).zip(entries);
        let Some((first, _)) = numbered.find(|(_, it)| self.expanded_bytes(it).is_some()) else {
            return Delivery::Unchanged;
        };

        // The heartbeat that takes the place of the entries asks for an answer.
        if differences.is_none() {
            return Delivery::Withheld;
        }
        if first <= message.committed {
            self.offer_snapshot(recipient.clone());
            return Delivery::Withheld;
        }
        if let Some(substituted) = self.substitute(message, count) {
            return substituted;
        }

        let now = self.host.instant();
        let waited = self.with_follower(recipient.id, |it| it.note_refusal(first, now));
        if waited >= self.config.heartbeat * PATIENT_HEARTBEATS {
            self.make_substitutes(first..=message.previous.index + count as u64);
        }
        Delivery::Withheld
    }

    /// Takes the result of [`Host::expand`](crate::Host::expand).
    pub(super) fn substitutes_made(&self, result: io::Result<WholeEntries>) {
        match result {
            Ok(entries) => {
                self.substitutes.entries.replace(entries);
                self.substitutes.attempt.set(Attempt::None);
            }
            Err(reason) => {
                tracing::error!(
                    "make entries with whole pages for a member: {reason}; if that lasts, \
                     start the other members, or run that member with this version and without \
                     `whole_pages`"
                );
                let failed = Attempt::Failed(self.host.instant());
                self.substitutes.attempt.set(failed);
            }
        }
    }

    /// Frees the substitutes once nobody can need them.
    pub(super) fn forget_substitutes(&self) {
        let (is_elected, committed) = (self.is_elected(), self.raft.commit_index());
        let mut entries = self.substitutes.entries.borrow_mut();
        entries.retain(|index, _| is_elected && *index > committed);
    }

    /// The message with the first `count` entries, if each difference has its substitute.
    fn substitute(&self, message: &AppendEntries<'_>, count: usize) -> Option<Delivery> {
        let substitutes: &BTreeMap<_, _> = &self.substitutes.entries.borrow();

        let mut entries = Vec::new();
        for (index, entry) in (message.previous.index + 1..).zip(&message.entries[..count]) {
            if self.expanded_bytes(entry).is_none() {
                entries.push(*entry);
                continue;
            }

            // The host has read the disk, which may still have had the entry of a former leader.
            let substitute = substitutes.get(&index).filter(|it| it.term == entry.term)?;
            entries.push(substitute.borrowed());
        }

        let substituted = Message::AppendEntries(AppendEntries {
            entries,
            ..*message
        });
        let (header, data) = (substituted.encode_header(), substituted.data().concat());
        Some(Delivery::Substituted(header, data))
    }

    fn make_substitutes(&self, indexes: RangeInclusive<u64>) {
        let may_begin = match self.substitutes.attempt.get() {
            Attempt::None => true,
            Attempt::Running => false,
            Attempt::Failed(time) => self.host.instant() - time >= RETRY_DELAY,
        };

        // The host reads the entries from the disk.
        if may_begin && *indexes.end() <= self.raft.last_stored() {
            self.substitutes.attempt.set(Attempt::Running);
            let shared = Arc::clone(&self.shared);
            let done = Box::new(move |result| shared.post(Call::Expanded(result)));
            self.host.expand(self.raft.last_applied(), indexes, done);
        }
    }

    fn expanded_bytes(&self, entry: &Entry<&[u8]>) -> Option<u64> {
        match entry.kind {
            EntryKind::Command => self.machine.expanded_bytes(entry.data),
            EntryKind::Barrier | EntryKind::Members => None,
        }
    }
}
