//! Decides when an offer keeps too much of the leader's disk. PURE.
//!
//! An offer keeps the pages that later entries have replaced or dropped. Ending the offer costs the
//! member a new attempt, so a leader with room lets each transfer run to its end.

use crate::disk_room::DiskRoom;

/// What this process has applied so far.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Changes {
    /// The sum of the backlogs of all entries.
    pub(crate) bytes: u64,
    /// The number of entries that can replace a whole database, whatever their size.
    pub(crate) references: u64,
}

/// The most that only the offer still has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OfferCost {
    /// The changes until the offer was made, and until the last update.
    before: Changes,
    now: Changes,
    /// See [`StateMachine::data_bytes`](crate::StateMachine::data_bytes).
    data_bytes: u64,
    dropped_bytes: u64,
}

impl OfferCost {
    pub(crate) const fn new(changes: Changes, data_bytes: u64) -> Self {
        Self {
            before: changes,
            now: changes,
            data_bytes,
            dropped_bytes: 0,
        }
    }

    /// Call this often, so that the growth of one database does not hide the drop of another.
    pub(crate) const fn update(&mut self, changes: Changes, data_bytes: u64) {
        self.dropped_bytes += self.data_bytes.saturating_sub(data_bytes);
        self.data_bytes = data_bytes;
        self.now = changes;
    }

    /// A few freed pages do not count, because a new offer ends the ticket that is on its way.
    pub(crate) const fn has_dropped_data(self, segment_bytes: u64) -> bool {
        self.dropped_bytes > segment_bytes || self.now.references > self.before.references
    }

    /// Returns true if the offer keeps a drop from making room, or is about to stop updates.
    ///
    /// The sum of the changes cannot be compared with the room: a page that is rewritten all the
    /// time counts each time, and the offer has only one copy of that page.
    pub(crate) const fn is_too_high(self, room: DiskRoom, segment_bytes: u64) -> bool {
        let has_replaced_data = self.now.bytes - self.before.bytes > segment_bytes;
        let stops_growth = room.growth_bytes < 2 * segment_bytes;
        let stops_updates = room.change_bytes < segment_bytes;

        (stops_growth && self.has_dropped_data(segment_bytes))
            || (stops_updates && has_replaced_data)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT_BYTES: u64 = 8;

    /// Each moment of the history has the size of the data, the changed bytes and the references.
    fn is_too_high(history: &[[u64; 3]], change_bytes: u64, growth_bytes: u64) -> bool {
        let mut cost = OfferCost::new(Changes::default(), history[0][0]);
        for &[data_bytes, bytes, references] in history {
            cost.update(Changes { bytes, references }, data_bytes);
        }

        let room = DiskRoom {
            change_bytes,
            growth_bytes,
        };
        cost.is_too_high(room, SEGMENT_BYTES)
    }

    #[test]
    fn drop_ends_an_offer_on_a_full_disk_although_other_data_has_grown() {
        let history = [[60, 0, 0], [120, 60, 0], [60, 60, 0]];
        assert!(is_too_high(&history, 100, 0));
        assert!(!is_too_high(&history, 100, 50));
    }

    #[test]
    fn replaced_database_counts_like_a_dropped_one() {
        let history = [[120, 0, 0], [120, 0, 1]];
        assert!(is_too_high(&history, 100, 0));
        assert!(!is_too_high(&history, 100, 50));
    }

    #[test]
    fn updates_end_an_offer_only_when_their_room_is_nearly_gone() {
        let history = [[100, 0, 0], [100, 5000, 0]];
        assert!(is_too_high(&history, 7, 0));
        assert!(!is_too_high(&history, 50, 0));
    }

    #[test]
    fn few_changes_end_no_offer() {
        assert!(!is_too_high(&[[100, 0, 0], [95, 5, 0]], 0, 0));
    }
}
