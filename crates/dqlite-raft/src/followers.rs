//! What a leader decides about each follower: what to send, and how long its answers count. PURE.

use std::time::{Duration, Instant};

use dqlite_log::message::{AppendResult, MAX_DATA_BYTES};

use crate::disk_room::DiskRoom;
use crate::follower_lease::FollowerLease;
use crate::interface::Differences;

/// A node drops messages with more entries.
const MAX_MESSAGE_ENTRIES: usize = 250_000;
/// A follower that lacks more gets it in several messages.
pub const PART_BYTES: u64 = 64 << 20;
const PART_ENTRIES: usize = 1 << 16;
/// Copies of smaller messages do no harm, and heartbeats hardly wait behind them.
pub(crate) const LARGE_BYTES: u64 = 1 << 20;
/// More is not queued for a follower that does not read.
const MAX_QUEUED_BYTES: u64 = MAX_DATA_BYTES;
const MAX_QUEUED_MESSAGES: u32 = 4096;
/// The least time that a follower gets to store a large message and to answer.
const MIN_ANSWER_TIME: Duration = Duration::from_secs(1);
/// For its answer, a follower gets this many times as long as the transmission took.
const ANSWER_FACTOR: u32 = 4;
/// A follower whose disk is almost full gets an entry that the others have not committed by then.
const MAX_WITHHOLD_TIME: Duration = Duration::from_millis(500);
/// The time without progress after which the log is no longer kept for a follower.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// Flags in the answers of our followers. Upstream nodes send none, and ignore them. The bits 8 to
/// 30 have a [`DiskRoom`].
pub(crate) mod features {
    /// The follower returns the leader's stamps, in the bits above this flag.
    pub(crate) const STAMPS: u64 = 1 << 39;
    /// The follower fetches snapshots by ticket.
    pub(crate) const TICKETS: u64 = 1 << 32;
    /// The follower is fetching or installing a snapshot.
    pub(crate) const RECEIVING_SNAPSHOT: u64 = 1 << 33;
    /// The follower needs another entry, because raft begins a snapshot only after it has applied
    /// one.
    pub(crate) const WANTS_ENTRY: u64 = 1 << 34;
    /// The follower's writes fail. Raft would repeat the entries at once after each failure.
    pub(crate) const UNWRITABLE: u64 = 1 << 35;
    /// The follower's clients wait for commits.
    pub(crate) const WANTS_COMMITS: u64 = 1 << 36;
    /// The follower acknowledges and commits only what it has compared with the leader's log.
    pub(crate) const MATCHED_INDEX: u64 = 1 << 37;
    /// The follower fetches only the pages that it lacks.
    pub(crate) const PAGED_TICKETS: u64 = 1 << 38;
    /// The follower wants no more entries until it has written its snapshot or its log.
    pub(crate) const PAUSED: u64 = 1 << 31;
    /// The follower is paused because its snapshots fail, so waiting does not help.
    pub(crate) const LOG_FULL: u64 = 1 << 7;
    /// The follower can apply entries with differences.
    pub(crate) const TAKES_DIFFERENCES: u64 = 1 << 6;
    /// The follower also lets the leader write new ones.
    pub(crate) const WANTS_DIFFERENCES: u64 = 1 << 5;
    /// The follower inherits the grants of read permits if it becomes the leader.
    pub(crate) const PERMITS: u64 = 1 << 4;
}

/// How many of the missing entries, given by term and size, form the next message. `None` if they
/// cannot be sent, so that the follower needs a snapshot.
///
/// Upstream followers take all that they have stored for the leader's once a message fits. So their
/// message must not end before it has replaced all entries of former leaders: it reaches at least
/// an entry of `least_term`, the current term. For our followers that is 0. This is rule 12.
pub(crate) fn entries_to_send(
    least_term: u64,
    part_bytes: u64,
    entries: impl Iterator<Item = (u64, u64)>,
) -> Option<usize> {
    let (mut count, mut bytes, mut last_term) = (0, 0, 0);
    for (entry_term, size) in entries {
        // The first entry is sent whatever its size.
        let is_full = count > 0 && (bytes + size > part_bytes || count >= PART_ENTRIES);
        if is_full && last_term >= least_term {
            break;
        }
        count += 1;
        bytes += size;
        last_term = entry_term;
    }

    if bytes > MAX_DATA_BYTES || count > MAX_MESSAGE_ENTRIES {
        return None;
    }
    Some(count)
}

/// The time until which a majority has confirmed the leader, given the time of each other voter.
///
/// The leader counts, too. Of five voters it needs two others, so with the times 1, 3, 4 and 9 the
/// result is 4.
pub(crate) fn confirmed_by_majority(mut others: Vec<Option<Duration>>) -> Option<Duration> {
    // `None` comes first, as the earliest time.
    others.sort_unstable();
    others.get(others.len() / 2).copied().flatten()
}

/// The highest index that a majority has reached, given the index of each voter.
pub(crate) fn reached_by_majority(mut indexes: Vec<u64>) -> u64 {
    indexes.sort_unstable();
    let middle = indexes.len().saturating_sub(1) / 2;
    indexes.get(middle).copied().unwrap_or(0)
}

/// What this node knows about another one, besides what raft knows.
#[derive(Debug, Default)]
pub(crate) struct Follower {
    /// The flags of its last answer. `None` after a broken stream: another program may listen now.
    pub(crate) features: Option<u64>,
    pub(crate) lease: FollowerLease,
    /// The last entry that it has reported as stored.
    stored: u64,
    /// The commit index of the last notice that it got.
    noticed: u64,
    /// The messages that wait for its stream. They outlast a term.
    queued_messages: u32,
    queued_bytes: u64,
    queued_large_messages: u32,
    last_large: Option<LargeMessage>,
    /// While it gets the entries after its snapshot: the last one that it has, and since when.
    catch_up: Option<(u64, Instant)>,
    /// The index after which entries were last withheld, and since when.
    withheld: Option<(u64, Instant)>,
    /// The last uncommitted entry with differences that it could not get, and since when.
    refused: Option<(u64, Instant)>,
    /// When it has last answered, and the room that it had then. Both outlast its stream.
    answered: Option<Instant>,
    pub(crate) last_room: DiskRoom,
}

#[derive(Clone, Copy, Debug)]
struct LargeMessage {
    previous_index: u64,
    queued: Instant,
    /// When the system had taken all of it.
    written: Option<Instant>,
}

impl Follower {
    /// Forgets what belongs to an earlier term.
    pub(crate) fn begin_term(&mut self) {
        self.lease = FollowerLease::default();
        self.features = None;
        self.stored = 0;
        self.noticed = 0;
        self.last_large = None;
        self.catch_up = None;
        self.withheld = None;
        self.refused = None;
    }

    /// Records an answer of this term. Returns true if it is the first one in the term, or the
    /// first since the stream to the follower has ended.
    pub(crate) fn note_answer(&mut self, answer: &AppendResult, now: Instant) -> bool {
        let is_first = self.features.is_none();
        self.features = Some(answer.features);
        self.answered = Some(now);

        // A member that takes no entries has no room, whatever it tells.
        self.last_room = if self.is_unwritable() || self.has_full_log() {
            DiskRoom::NONE
        } else {
            DiskRoom::decode(answer.features)
        };

        if answer.rejected == 0 {
            self.stored = answer.last_index;
        }
        is_first
    }

    /// The follower has installed a snapshot up to this index. The leader may have taken newer ones
    /// meanwhile, and only needs a moment to take the next.
    pub(crate) const fn begin_catch_up(&mut self, index: u64, now: Instant) {
        self.catch_up = Some((index, now));
    }

    /// The follower has stored the log up to this index. Catching up ends at the leader's
    /// `snapshot`.
    pub(crate) fn catch_up(&mut self, index: u64, snapshot: u64, now: Instant) {
        self.catch_up = match self.catch_up {
            _ if index >= snapshot => None,
            Some((before, _)) if index > before => Some((index, now)),
            unchanged => unchanged,
        };
    }

    /// The index after which the log must stay, as long as the follower makes progress.
    pub(crate) fn needs_log_after(&self, now: Instant) -> Option<u64> {
        match self.catch_up {
            Some((index, since)) if now - since < CATCH_UP_TIMEOUT => Some(index),
            _ => None,
        }
    }

    /// `None` if that is not known.
    pub(crate) fn returns_stamps(&self) -> Option<bool> {
        self.features.map(|it| it & features::STAMPS != 0)
    }

    /// `None` while the follower has not answered on its present stream.
    pub(crate) fn knows_permits(&self) -> Option<bool> {
        self.features.map(|it| it & features::PERMITS != 0)
    }

    /// The last entry that the follower has reported as stored in this term.
    pub(crate) const fn stored(&self) -> u64 {
        self.stored
    }

    /// From when on a read renews the lease from this follower. `None` if the follower cannot be
    /// reached, or is an upstream node, whose long lease the heartbeats renew.
    pub(crate) fn renewal_time(&self) -> Option<Duration> {
        if !self.has_feature(features::STAMPS) || self.is_congested() {
            return None;
        }
        Some(self.lease.renewal_time())
    }

    /// Returns true if the follower should be told of this commit now, and records the notice. A
    /// follower can apply only what it has stored.
    pub(crate) fn take_commit_notice(&mut self, committed: u64) -> bool {
        let is_wanted = self.has_feature(features::WANTS_COMMITS);
        let is_due = is_wanted && self.stored == committed && self.noticed < committed;
        if is_due {
            self.noticed = committed;
        }
        is_due
    }

    /// Returns true if a message may end at any entry; see [`entries_to_send`].
    pub(crate) fn takes_any_part(&self) -> bool {
        self.has_feature(features::MATCHED_INDEX)
    }

    /// `None` while the follower has not answered on its present stream.
    pub(crate) fn differences(&self) -> Option<Differences> {
        let flags = self.features?;
        Some(if flags & features::TAKES_DIFFERENCES == 0 {
            Differences::Refused
        } else if flags & features::WANTS_DIFFERENCES == 0 {
            Differences::Tolerated
        } else {
            Differences::Wanted
        })
    }

    /// Records that the follower cannot get this uncommitted entry. Returns for how long.
    pub(crate) fn note_refusal(&mut self, index: u64, now: Instant) -> Duration {
        let since = match self.refused {
            Some((refused, since)) if refused == index => since,
            _ => now,
        };
        self.refused = Some((index, since));
        now - since
    }

    pub(crate) fn is_unwritable(&self) -> bool {
        self.has_feature(features::UNWRITABLE)
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.has_feature(features::PAUSED)
    }

    pub(crate) fn has_full_log(&self) -> bool {
        self.has_feature(features::LOG_FULL)
    }

    /// Returns true if the follower has stored the log up to `committed`, takes entries, and has
    /// room for a transaction of this size.
    pub(crate) fn is_ready_for(&self, committed: u64, bytes: u64) -> bool {
        let has_room = self.disk_room().is_some_and(|it| it.change_bytes >= bytes);
        has_room && self.stored >= committed && !self.is_unwritable() && !self.has_full_log()
    }

    /// Returns true if an uncommitted entry after this index may wait for the other followers.
    /// They may have frozen since their last answer, so the wait ends.
    pub(crate) fn may_withhold(&mut self, previous_index: u64, now: Instant) -> bool {
        let since = match self.withheld {
            Some((index, since)) if index == previous_index => since,
            _ => now,
        };
        self.withheld = Some((previous_index, since));
        now - since < MAX_WITHHOLD_TIME
    }

    /// Returns true if the follower has answered on its present stream, and within this time.
    pub(crate) fn has_answered_within(&self, time: Duration, now: Instant) -> bool {
        self.features.is_some() && self.answered.is_some_and(|at| now - at < time)
    }

    /// The last entry that the follower has stored, if it can store more and has answered within
    /// this time.
    pub(crate) fn progress(&self, time: Duration, now: Instant) -> Option<u64> {
        let takes_entries = !self.is_unwritable() && !self.has_full_log();
        (takes_entries && self.has_answered_within(time, now)).then_some(self.stored)
    }

    /// `None` while the follower has not answered.
    pub(crate) fn disk_room(&self) -> Option<DiskRoom> {
        self.features.map(DiskRoom::decode)
    }

    /// Returns true if so much waits for the stream that all further messages are dropped.
    pub(crate) const fn is_congested(&self) -> bool {
        self.queued_bytes >= MAX_QUEUED_BYTES || self.queued_messages >= MAX_QUEUED_MESSAGES
    }

    /// Returns true if entries of this size wait for the stream. The queue keeps them in memory
    /// after the log has dropped them.
    pub(crate) const fn has_queued(&self, bytes: u64) -> bool {
        self.queued_bytes >= bytes
    }

    pub(crate) const fn has_large_message_queued(&self) -> bool {
        self.queued_large_messages > 0
    }

    /// Returns true if large entries after this index are on their way, and the follower may still
    /// answer. Until it does, raft repeats them with every heartbeat.
    pub(crate) fn awaits(&self, previous_index: u64, now: Instant) -> bool {
        let is_same = |last: LargeMessage| last.previous_index == previous_index;
        self.last_large.is_some_and(is_same) && self.awaits_large_message(now)
    }

    /// Returns true while the follower has not answered a large message.
    pub(crate) fn awaits_large_message(&self, now: Instant) -> bool {
        let Some(last) = self.last_large else {
            return false;
        };
        let Some(written) = last.written else {
            return true;
        };

        let transmission_time = written - last.queued;
        now - written < MIN_ANSWER_TIME.max(transmission_time * ANSWER_FACTOR)
    }

    /// Records a message with this many bytes of entries after this index, or of a snapshot.
    pub(crate) fn queue(&mut self, previous_index: u64, bytes: u64, now: Instant) {
        self.queued_messages += 1;
        self.queued_bytes += bytes;
        if bytes >= LARGE_BYTES {
            self.queued_large_messages += 1;
            self.last_large = Some(LargeMessage {
                previous_index,
                queued: now,
                written: None,
            });
        }
    }

    /// The stream to the follower has ended. Messages may be lost, and another program may listen
    /// now.
    pub(crate) const fn forget_stream(&mut self) {
        self.last_large = None;
        self.features = None;
    }

    /// Records that such a message was written, or lost.
    pub(crate) fn dequeue(&mut self, bytes: u64, now: Instant) {
        assert!(
            self.queued_messages > 0 && self.queued_bytes >= bytes,
            "a message is released twice"
        );
        self.queued_messages -= 1;
        self.queued_bytes -= bytes;
        if bytes >= LARGE_BYTES {
            self.queued_large_messages -= 1;
        }

        // The time for the answer begins when the last large message has left.
        if self.queued_large_messages == 0
            && let Some(last) = &mut self.last_large
        {
            last.written.get_or_insert(now);
        }
    }

    /// Returns true if the last answer had this flag.
    fn has_feature(&self, flag: u64) -> bool {
        self.features.is_some_and(|flags| flags & flag != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_long_backlog_is_sent_in_parts() {
        let entries = [(5, 40 * MIB), (5, 20 * MIB), (5, 20 * MIB)];
        assert_eq!(entries_to_send(5, PART_BYTES, entries.into_iter()), Some(2));
        assert_eq!(
            entries_to_send(5, PART_BYTES, [(5, 400 * MIB), (5, 8)].into_iter()),
            Some(1)
        );
        assert_eq!(entries_to_send(5, PART_BYTES, [].into_iter()), Some(0));
    }

    #[test]
    fn only_a_part_for_upstream_must_reach_an_entry_of_the_current_term() {
        let entries = [(3, 60 * MIB), (4, 60 * MIB), (5, 8), (5, 8)];
        assert_eq!(entries_to_send(5, PART_BYTES, entries.into_iter()), Some(3));
        let entries = [(4, 300 * MIB), (4, 300 * MIB), (5, 8)];
        assert_eq!(entries_to_send(5, PART_BYTES, entries.into_iter()), None);
        assert_eq!(entries_to_send(0, PART_BYTES, entries.into_iter()), Some(1));
    }

    #[test]
    fn the_leader_counts_for_its_majority() {
        let at = |seconds| Some(Duration::from_secs(seconds));
        assert_eq!(confirmed_by_majority(vec![at(1)]), at(1));
        assert_eq!(confirmed_by_majority(vec![at(2), None]), at(2));
        assert_eq!(confirmed_by_majority(vec![at(3), None, at(1)]), at(1));
        assert_eq!(
            confirmed_by_majority(vec![at(4), at(3), None, at(1)]),
            at(3)
        );
        assert_eq!(confirmed_by_majority(vec![at(4), None, None, None]), None);
    }

    #[test]
    fn majority_of_an_even_number_is_more_than_half() {
        assert_eq!(reached_by_majority(vec![9, 3]), 3);
        assert_eq!(reached_by_majority(vec![9, 3, 5]), 5);
        assert_eq!(reached_by_majority(vec![9, 3, 5, 7]), 5);
    }

    #[test]
    fn the_log_stays_until_a_follower_reaches_the_newest_snapshot_or_stalls() {
        let (mut follower, start) = (Follower::default(), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        follower.catch_up(5, 30, start);
        assert_eq!(follower.needs_log_after(start), None);
        follower.begin_catch_up(10, start);
        follower.catch_up(20, 30, after(20));
        follower.catch_up(20, 30, after(40));
        assert_eq!(follower.needs_log_after(after(49)), Some(20));
        assert_eq!(follower.needs_log_after(after(50)), None);
        follower.catch_up(30, 30, after(41));
        assert_eq!(follower.needs_log_after(after(41)), None);
    }

    #[test]
    fn a_large_message_is_repeated_only_if_it_is_lost_or_unanswered() {
        let (mut follower, start) = (Follower::default(), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        follower.queue(7, 2 * MIB, start);
        assert!(follower.awaits(7, after(100)) && !follower.awaits(6, start));
        follower.dequeue(2 * MIB, after(1));
        assert!(follower.awaits(7, after(4)) && !follower.awaits(7, after(5)));
        follower.queue(7, 2 * MIB, after(5));
        follower.dequeue(2 * MIB, after(5));
        follower.forget_stream();
        assert!(!follower.awaits(7, after(5)));
    }
}
