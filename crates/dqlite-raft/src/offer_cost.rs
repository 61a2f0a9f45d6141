//! Decides when an offer keeps too much of the leader's disk. PURE.
//!
//! An offer keeps the pages that later entries have replaced or dropped. Ending the offer costs the
//! member a new attempt, so a leader with room lets each transfer run to its end.

use crate::disk_room::DiskRoom;

/// What the leader's state looks like at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StateSizes {
    /// See [`StateMachine::data_bytes`](crate::StateMachine::data_bytes).
    pub(crate) data_bytes: u64,
    /// The sum of the backlogs of all entries that this process has applied.
    pub(crate) changed_bytes: u64,
}

/// The most that only the offer still has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OfferCost {
    last_seen: StateSizes,
    dropped_bytes: u64,
    replaced_bytes: u64,
}

impl OfferCost {
    pub(crate) const fn new(sizes: StateSizes) -> Self {
        Self {
            last_seen: sizes,
            dropped_bytes: 0,
            replaced_bytes: 0,
        }
    }

    /// Call this often, so that the growth of one database does not hide the drop of another.
    pub(crate) const fn update(&mut self, sizes: StateSizes) {
        self.dropped_bytes += self.last_seen.data_bytes.saturating_sub(sizes.data_bytes);
        self.replaced_bytes += sizes.changed_bytes - self.last_seen.changed_bytes;
        self.last_seen = sizes;
    }

    /// A few freed pages do not count, because a new offer ends the ticket that is on its way.
    pub(crate) const fn has_dropped_data(self, segment_bytes: u64) -> bool {
        self.dropped_bytes > segment_bytes
    }

    /// Returns true if the offer keeps a drop from making room, or is about to stop updates.
    pub(crate) fn is_too_high(self, room: DiskRoom, segment_bytes: u64) -> bool {
        let is_full = room.growth_bytes < 2 * segment_bytes;
        (is_full && self.has_dropped_data(segment_bytes))
            || self.replaced_bytes > room.change_bytes.max(segment_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT_BYTES: u64 = 8;

    fn is_too_high(history: &[(u64, u64)], change_bytes: u64, growth_bytes: u64) -> bool {
        let sizes = |&(data_bytes, changed_bytes)| StateSizes {
            data_bytes,
            changed_bytes,
        };
        let mut cost = OfferCost::new(sizes(&history[0]));
        for moment in history {
            cost.update(sizes(moment));
        }

        let room = DiskRoom {
            change_bytes,
            growth_bytes,
        };
        cost.is_too_high(room, SEGMENT_BYTES)
    }

    #[test]
    fn drop_ends_an_offer_on_a_full_disk_although_other_data_has_grown() {
        let history = [(60, 0), (120, 60), (60, 60)];
        assert!(is_too_high(&history, 100, 0));
        assert!(!is_too_high(&history, 100, 50));
    }

    #[test]
    fn updates_end_an_offer_before_they_have_used_all_room() {
        let history = [(100, 500), (100, 540)];
        assert!(is_too_high(&history, 30, 0));
        assert!(!is_too_high(&history, 50, 0));
    }

    #[test]
    fn few_changes_end_no_offer() {
        assert!(!is_too_high(&[(100, 0), (95, 5)], 0, 0));
    }
}
