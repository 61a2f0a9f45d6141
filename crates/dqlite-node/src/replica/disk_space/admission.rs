//! Admits a transaction or a draft if it fits on the disks, and lets it wait for room.
//!
//! | who | allocates | until |
//! | --- | --- | --- |
//! | a transaction in memory | each page that it writes | its entry is applied |
//! | a spilled transaction | nothing; it grows only while its draft would fit | |
//! | a draft | all its pages, before its first entry | each page is in a piece |
//! | a piece | its pages | its entry is applied |
//!
//! Upstream nodes do not report their space.

use std::thread;
use std::time::Instant;

use dqlite_raft::DiskRoom;
use dqlite_store::{DiskClaim, Error, PAGE_BYTES};

use super::state::{Refusal, State, counts_drafts};
use super::wait::{Decision, Demand, Observation, POLL_INTERVAL, Wait};
use super::{DiskSpace, Disks, room};

/// A transaction measures the disk each time that it has grown by so much.
const MEASURE_BYTES: u64 = 1 << 20;

/// A transaction that waits for room. The node frees all space that it can while there is one.
pub(crate) struct Waiter<'a>(&'a DiskSpace);

impl DiskSpace {
    /// Raises the allocation of a transaction, if it fits here and on a majority of the voters.
    pub(in crate::replica) fn allocate(
        &self,
        allocation: &mut DiskClaim,
        bytes: u64,
        grows: bool,
    ) -> Result<(), Error> {
        let demand = if grows || bytes > self.sizes.small_entry_bytes() {
            Demand::Space
        } else {
            Demand::SmallChange
        };
        self.allocate_entry(allocation, bytes, grows, demand)
    }

    /// The same for the next piece of a draft.
    pub(in crate::replica) fn allocate_piece(
        &self,
        bytes: u64,
        grows: bool,
    ) -> Result<DiskClaim, Error> {
        let mut allocation = DiskClaim::default();
        self.allocate_entry(&mut allocation, bytes, grows, Demand::Piece)?;
        Ok(allocation)
    }

    /// Fails unless a draft with so many new pages fits beside all allocations.
    pub(in crate::replica) fn check_draft(
        &self,
        bytes: u64,
        grows: bool,
        disks: Disks,
    ) -> Result<(), Error> {
        self.admit_draft(|| self.check_draft_in(&self.state.lock(), bytes, grows, disks))
    }

    /// Allocates the space of a large commit, if its draft fits on a majority.
    pub(in crate::replica) fn allocate_draft(
        &self,
        bytes: u64,
        grows: bool,
    ) -> Result<DiskClaim, Error> {
        // One lock covers the check and the allocation, so two drafts cannot miss each other.
        self.admit_draft(|| {
            let mut state = self.state.lock();
            self.check_draft_in(&state, bytes, grows, Disks::Majority)?;
            Ok(state.allocations.add_draft(bytes))
        })
    }

    /// Allocates the space of a restore, if the page file can take it beside all allocations.
    ///
    /// The limit of a large commit would be too strict: it is at most twice the free space, and a
    /// restore after a drop can fill many more free slots.
    pub(crate) fn allocate_restore(&self, bytes: u64) -> Option<DiskClaim> {
        let mut state = self.state.lock();
        let allocated_bytes = state.allocations.total_room_bytes().saturating_mul(2);
        if !self.fits_page_file(bytes.saturating_add(allocated_bytes)) {
            return None;
        }

        // A disk of unknown size takes any size that a client names, which could overflow the sum.
        if self.disk.free_bytes() == u64::MAX {
            return Some(DiskClaim::default());
        }
        Some(state.allocations.add_draft(bytes))
    }

    /// Returns true if a restore or a large commit has allocated space.
    pub(crate) fn has_draft(&self) -> bool {
        self.state.lock().allocations.has_draft()
    }

    pub(crate) fn add_waiter(&self) -> Waiter<'_> {
        self.state.lock().waiters += 1;
        Waiter(self)
    }

    fn allocate_entry(
        &self,
        allocation: &mut DiskClaim,
        bytes: u64,
        grows: bool,
        demand: Demand,
    ) -> Result<(), Error> {
        // Near the limit, the last look is too old: the log may have prepared a segment since.
        let is_first_page = bytes == PAGE_BYTES as u64;
        if bytes.is_multiple_of(MEASURE_BYTES) || (is_first_page && self.is_short()) {
            self.measure_with_segments();
        }

        let mut attempt = || self.try_allocate_entry(allocation, bytes, grows, demand);
        let counts_drafts = counts_drafts(bytes, demand, self.sizes);
        attempt().or_else(|_| self.wait_for_room(demand, counts_drafts, attempt))
    }

    fn try_allocate_entry(
        &self,
        allocation: &mut DiskClaim,
        bytes: u64,
        grows: bool,
        demand: Demand,
    ) -> Result<(), Error> {
        let mut state = self.state.lock();
        let allocations = &mut state.allocations;
        let taken_bytes = allocations.resize_entry(allocation, bytes, demand, self.sizes);

        for (room, is_own) in self.rooms_beside(&state, taken_bytes) {
            let room_bytes = room.bytes(grows);
            if bytes > room_bytes {
                // A waiting transaction has no allocation, or many would keep each other waiting.
                *allocation = DiskClaim::default();
                return Err(Error::LacksDiskSpace {
                    is_own,
                    grows,
                    room_bytes,
                });
            }
        }
        Ok(())
    }

    fn admit_draft<T>(&self, attempt: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
        // The space of the last large transaction may be about to return.
        self.measure_with_segments();
        attempt().or_else(|_| self.wait_for_room(Demand::Space, true, attempt))
    }

    fn check_draft_in(
        &self,
        state: &State,
        bytes: u64,
        grows: bool,
        disks: Disks,
    ) -> Result<(), Error> {
        let taken_bytes = state.allocations.total_room_bytes();
        for (room, is_own) in self.rooms_beside(state, taken_bytes) {
            let room_bytes = room::largest_draft(room, grows, self.sizes);
            if bytes > room_bytes && (is_own || disks == Disks::Majority) {
                return Err(Error::LacksRoomForDraft {
                    is_own,
                    needed_bytes: bytes,
                    room_bytes,
                });
            }
        }
        Ok(())
    }

    /// The room that allocations leave on the own disk (true), and on those of the followers.
    ///
    /// Read the allocations first. One that moves into the backlog in between then counts twice,
    /// instead of not at all.
    fn rooms_beside(&self, state: &State, taken_bytes: u64) -> [(DiskRoom, bool); 2] {
        let left = |room: DiskRoom| DiskRoom {
            change_bytes: room.change_bytes.saturating_sub(taken_bytes),
            growth_bytes: room.growth_bytes.saturating_sub(taken_bytes),
        };

        let status = self.raft.status();
        let own = self.statistics(state, &status).room(self.sizes);
        [(left(own), true), (left(status.followers_room), false)]
    }

    /// Repeats `attempt` while snapshots, sweeps and the ends of drafts free space.
    fn wait_for_room<T>(
        &self,
        demand: Demand,
        counts_drafts: bool,
        mut attempt: impl FnMut() -> Result<T, Error>,
    ) -> Result<T, Error> {
        let last_refusal = *self.state.lock().last_refusal(demand);
        let (failed_at, timeout) = (last_refusal.map(|it| it.time), self.sizes.snapshot_timeout);
        let mut wait = Wait::begin(demand, failed_at, Instant::now(), timeout);

        let waiter = self.add_waiter();
        let (error, time) = loop {
            self.measure_with_segments();
            let error = match attempt() {
                Ok(admitted) => return Ok(admitted),
                Err(error) => error,
            };

            match wait.step(waiter.observe(Instant::now())) {
                Decision::CheckAgain(next) => wait = next,
                Decision::Refuse { failed_at } => break (error, failed_at),
            }
            thread::sleep(POLL_INTERVAL);
        };

        // The disk itself may be large enough. A recorded refusal would start a handover, and that
        // would end the running draft.
        if counts_drafts && self.has_draft() {
            return Err(error);
        }

        // A draft that does not fit says little about the room for smaller transactions.
        if let Error::LacksDiskSpace { is_own, grows, .. } = error {
            let refusal = Refusal {
                is_own,
                grows,
                time,
            };
            *self.state.lock().last_refusal(demand) = Some(refusal);
        }
        Err(error)
    }
}

impl Waiter<'_> {
    pub(crate) fn observe(&self, now: Instant) -> Observation {
        let Self(space) = self;
        Observation {
            now,
            has_pending_snapshot: space.raft.status().has_pending_snapshot,
            has_draft: space.has_draft(),
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.state.lock().waiters -= 1;
    }
}
