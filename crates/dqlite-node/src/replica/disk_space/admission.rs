//! Admits a transaction or a draft if it fits on the disks, and lets it wait for room.
//!
//! Upstream nodes and earlier versions do not report their space.

use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_store::{DiskClaim, Error, PAGE_BYTES};

use super::{Demand, DiskSpace, Disks, Refusal, room};

/// A transaction measures the disk each time that it has grown by so much.
const MEASURE_BYTES: u64 = 1 << 20;
/// A transaction waits so long for more room to appear. An idle node needs a second for a snapshot.
const QUIET_TIMEOUT: Duration = Duration::from_secs(2);
/// The snapshot that is running, and the next one, which has all earlier entries.
const AWAITED_SNAPSHOTS: u32 = 2;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl DiskSpace {
    /// Raises the claim of a transaction, if it fits here and on a majority of the voters.
    pub(in crate::replica) fn claim(
        &self,
        claim: &mut DiskClaim,
        bytes: u64,
        grows: bool,
    ) -> Result<(), Error> {
        // Near the limit, the last look is too old: the log may have prepared a segment since.
        let is_first_page = bytes == PAGE_BYTES as u64;
        if bytes.is_multiple_of(MEASURE_BYTES) || (is_first_page && self.is_short()) {
            self.measure_with_segments();
        }

        // The claim counts before it is checked, so two transactions cannot miss each other.
        let check = |claim: &mut DiskClaim| {
            let claimed_by_others = self.resize_claim(claim, bytes);
            self.check(bytes, grows, claimed_by_others)
        };
        if check(claim).is_ok() {
            return Ok(());
        }

        let demand = if grows || bytes > self.sizes.small_entry_bytes() {
            Demand::Space
        } else {
            Demand::SmallChange
        };

        // A waiting transaction claims nothing, or many would keep each other waiting.
        self.wait_for_room(demand, || {
            check(claim).inspect_err(|_| *claim = DiskClaim::default())
        })
    }

    /// Fails unless a draft with so many new pages fits. It claims nothing: each piece does that.
    pub(in crate::replica) fn admit_draft(
        &self,
        bytes: u64,
        grows: bool,
        disks: Disks,
    ) -> Result<(), Error> {
        let check = || {
            let status = self.raft.status();
            let own = self.figures(&status).room(self.sizes);
            for (room, is_own) in [(own, true), (status.followers_room, false)] {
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
        };

        // The space of the last large transaction may be about to return.
        self.measure_with_segments();
        check().or_else(|_| self.wait_for_room(Demand::Space, check))
    }

    /// Returns the size of the other claims that count against this one.
    fn resize_claim(&self, claim: &mut DiskClaim, bytes: u64) -> u64 {
        // A large transaction leaves a margin, so its claim need not stop the small ones.
        if bytes <= self.sizes.small_entry_bytes() {
            return claim.resize(&self.small_claims, bytes);
        }
        claim.resize(&self.large_claims, bytes) + self.small_claims.load(Relaxed)
    }

    fn check(&self, bytes: u64, grows: bool, claimed_by_others: u64) -> Result<(), Error> {
        let status = self.raft.status();
        let own = self.figures(&status).room(self.sizes);
        for (room, is_own) in [(own, true), (status.followers_room, false)] {
            let room_bytes = room.bytes(grows).saturating_sub(claimed_by_others);
            if bytes > room_bytes {
                return Err(Error::LacksDiskSpace {
                    is_own,
                    grows,
                    room_bytes,
                });
            }
        }
        Ok(())
    }

    /// Repeats `check` while snapshots and sweeps free space. The node frees all that it can
    /// meanwhile.
    fn wait_for_room(
        &self,
        demand: Demand,
        mut check: impl FnMut() -> Result<(), Error>,
    ) -> Result<(), Error> {
        let began = Instant::now();
        let mut quiet_until = began;
        let waits = self.recent_refusal(demand).is_none();
        if waits {
            quiet_until += QUIET_TIMEOUT;
        }

        // The transaction holds its write lock meanwhile, and other databases can cause snapshots
        // without end. So it waits only for those that free the space of earlier transactions.
        let mut awaited_snapshots = if waits { AWAITED_SNAPSHOTS } else { 0 };
        let mut was_pending = false;

        self.waiters.fetch_add(1, Relaxed);
        let result = loop {
            self.measure_with_segments();
            let (result, now) = (check(), Instant::now());
            let is_pending = self.raft.status().has_pending_snapshot;
            if was_pending && !is_pending {
                awaited_snapshots = awaited_snapshots.saturating_sub(1);
            }
            if is_pending && awaited_snapshots > 0 {
                quiet_until = now + QUIET_TIMEOUT;
            }
            was_pending = is_pending;

            if result.is_ok() || now >= quiet_until.min(began + self.sizes.snapshot_timeout) {
                break result;
            }
            thread::sleep(POLL_INTERVAL);
        };
        self.waiters.fetch_sub(1, Relaxed);

        if let Err(Error::LacksDiskSpace { is_own, grows, .. }) = result {
            // Only a wait renews the time. Otherwise steady refusals would end all waits for ever.
            let last_refusal = &mut self.refusals.lock()[demand as usize];
            let time = match *last_refusal {
                Some((_, time)) if !waits => time,
                _ => Instant::now(),
            };
            *last_refusal = Some((Refusal { is_own, grows }, time));
        }
        result
    }
}
