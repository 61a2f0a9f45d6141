//! The reserve file, the fallback and the snapshot files. All methods here wait for the disk.

use std::io;
use std::time::{Duration, Instant};

use dqlite_log::names::{self, RESERVE, SPARE_PREFIX, SegmentName};
use dqlite_log::{SPARES, is_lack_of_space, snapshot};
use dqlite_store::Store;

use super::DiskSpace;
use super::state::{Fetch, FileSizes};

/// The pause after the fallback could not be removed. Each attempt reads the newest snapshot.
const FALLBACK_RETRY_DELAY: Duration = Duration::from_secs(5);

impl DiskSpace {
    /// Measures the free space. Returns how many more bytes the page file can take.
    pub(crate) fn measure(&self) -> u64 {
        self.disk.measure_free_bytes(|| self.directory.free_bytes());
        self.page_file_room()
    }

    /// Measures the free space, and how much of that space the log will take back.
    pub(super) fn measure_with_segments(&self) {
        // The reserve of the page file has a margin for these segments.
        let mut missing_bytes = 0;
        if !self.page_file.is_used() {
            let is_open = |name: &str| SegmentName::parse(name).is_some_and(SegmentName::is_open);
            let open_bytes = self.bytes_of_files(is_open).min(self.sizes.segment_bytes);
            let usual_bytes = (1 + SPARES as u64) * self.sizes.segment_bytes;
            missing_bytes = usual_bytes.saturating_sub(open_bytes + self.spare_bytes());
        }
        self.state.lock().missing_segment_bytes = missing_bytes;

        // In this order, a segment that appears in between counts twice, instead of not at all.
        self.measure();
    }

    /// Adjusts the reserve file and the fallback to the free space. Call this regularly.
    pub(crate) fn maintain(&self) {
        // A running snapshot does the same when it ends.
        let Some(_files) = self.files.try_lock() else {
            return;
        };

        let writes = self.raft.disk_writes();
        let log_lacks_space = writes.failure.is_some_and(|failure| failure.lacks_space);
        if log_lacks_space {
            self.remove_reserve();
        }
        let lacks_segments = self.state.lock().missing_segment_bytes > 0;
        if log_lacks_space || self.is_short() {
            // The last measurement may have failed, and a full disk causes no other.
            self.measure_files();
            self.remove_fallback();
        } else if lacks_segments {
            // The first entry after a start creates all segments. A follower allocates nothing,
            // so it would not notice this, and would report too little room to its leader.
            self.measure_with_segments();
        }

        // A failed snapshot needs all space for its next attempt.
        let fetch = self.state.lock().fetch;
        if !log_lacks_space
            && fetch != Fetch::UsesReserve
            && writes.failed_snapshot_bytes.is_none()
            && let Err(reason) = self.resize_reserve()
        {
            // The log removes the file if a truncation needs the space.
            self.measure_files();
            tracing::debug!("reserve space for the next snapshot: {reason}");
        }
    }

    /// Runs `write`, which writes a snapshot of so much data. It may use the reserve.
    pub(in crate::replica) fn store_snapshot(
        &self,
        store: &Store,
        data_bytes: u64,
        write: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<()> {
        let _files = self.files.lock();
        self.write_with_reserve(store, write)?;

        // A node that takes a snapshot has the entries, and no longer catches up.
        store.forget_partial_copy();
        {
            let mut state = self.state.lock();
            state.fetch = Fetch::NeedsNoReserve;
            state.record_snapshot(data_bytes);
            state.fallback_removable = Some(Instant::now());
        }
        self.measure_files();
        Ok(())
    }

    /// Runs `write`, which may use the reserve. It must leave the room for the next snapshot.
    pub(in crate::replica) fn store_with_reserve<T>(
        &self,
        store: &Store,
        write: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        let _files = self.files.lock();
        self.write_with_reserve(store, write)
    }

    /// Runs `fetch`, which stores the pages of the leader's snapshot.
    ///
    /// An attempt that lacks space gets the reserve if the snapshot `shrinks` the data.
    /// Otherwise a member that has missed a drop would keep the dropped database for ever, because
    /// the few changed pages of the other databases do not fit beside it. On a full disk, the
    /// first attempt gets the reserve: the next offer may already have new data.
    pub(in crate::replica) fn fetch_pages<T>(
        &self,
        store: &Store,
        shrinks: bool,
        fetch: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        // The transfer may take long, so it does not hold the lock `files`.
        let has_lacked_space = self.state.lock().fetch == Fetch::HasLackedSpace;
        let is_full = self.measure() < self.sizes.small_entry_bytes();
        let uses_reserve = shrinks && (is_full || has_lacked_space);
        if uses_reserve {
            let _files = self.files.lock();
            self.state.lock().fetch = Fetch::UsesReserve;
            self.remove_reserve();
        }

        let fetched = fetch();
        match &fetched {
            // A partial copy must not keep the space of the reserve. If the leader has died, the
            // node needs that space to store its vote.
            Err(reason) if uses_reserve || is_lack_of_space(reason) => {
                store.forget_partial_copy();
                self.free_for_catching_up(store);
                self.state.lock().fetch = Fetch::HasLackedSpace;
            }
            _ => self.state.lock().fetch = Fetch::NeedsNoReserve,
        }
        fetched
    }

    /// If the disk is full, frees space and tries once more. The caller holds the lock `files`, so
    /// that `maintain` does not take the reserve back between the attempts.
    fn write_with_reserve<T>(
        &self,
        store: &Store,
        write: impl Fn() -> io::Result<T>,
    ) -> io::Result<T> {
        match write() {
            Err(reason) if is_lack_of_space(&reason) && self.free_all(store) => write(),
            written => written,
        }
    }

    /// Measures how much data the leader's snapshot can write. It gets the space of the reserve
    /// file and of the spare segments.
    pub(in crate::replica) fn room_for_snapshot(&self, is_paged: bool) -> u64 {
        let page_file_room = self.measure();
        let room = if is_paged {
            page_file_room
        } else {
            self.disk.free_bytes()
        };

        let reserve_bytes = self.state.lock().file_sizes.reserve;
        let removable = reserve_bytes + self.spare_bytes();

        // The margin is for the description and the root.
        let room = room.saturating_add(removable);
        room.saturating_sub(self.sizes.small_entry_bytes())
    }

    /// Makes room after the leader's snapshot has not fit. This leaves the reserve file alone.
    pub(in crate::replica) fn free_for_catching_up(&self, store: &Store) {
        if let Some(_files) = self.files.try_lock() {
            self.remove_fallback();
        }
        self.sweep(store);
    }

    /// Returns true if that has gained any space.
    fn free_all(&self, store: &Store) -> bool {
        let before = self.measure();

        store.forget_partial_copy();
        self.remove_reserve();
        self.remove_fallback();
        self.sweep(store);

        self.measure() > before
    }

    fn sweep(&self, store: &Store) {
        // The regular sweeps report their errors.
        if self.page_file.has_garbage().unwrap_or(true) {
            let _ = store.sweep();
        }
    }

    fn remove_fallback(&self) {
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.fallback_removable.take_if(|it| *it <= now).is_none() {
            return;
        }
        drop(state);

        if let Err(reason) = snapshot::remove_fallback(&*self.directory) {
            tracing::warn!("the older snapshot and its log stay on the full disk: {reason}");
            self.state.lock().fallback_removable = Some(Instant::now() + FALLBACK_RETRY_DELAY);
        }
        self.measure_files();
    }

    fn remove_reserve(&self) {
        if self.state.lock().file_sizes.reserve == 0 {
            return;
        }

        if let Err(reason) = self.directory.remove(RESERVE) {
            tracing::warn!("the reserved space cannot be used: {reason}");
        }
        self.measure_files();
    }

    fn resize_reserve(&self) -> io::Result<()> {
        let statistics = self.statistics(&self.state.lock(), &self.raft.status());
        let wanted = statistics.wanted_reserve(self.sizes);

        // The file keeps its size from one snapshot to the next, so a busy node extends it only a
        // few times. It shrinks only after a drop of data in format 1.
        let usual_bytes = self.sizes.checkpoint_bytes() + 2 * self.sizes.segment_bytes;
        if statistics.reserved > wanted + usual_bytes {
            let truncated = self.directory.edit(RESERVE)?.truncate(wanted);
            self.measure_files();
            return truncated;
        }

        // The spare segments come first. A part of the reserve still takes a smaller snapshot.
        let spare_bytes = statistics.free.saturating_sub(2 * self.sizes.segment_bytes);
        let possible = statistics.reserved.saturating_add(spare_bytes);
        let step = self.sizes.small_entry_bytes();
        let wanted = wanted.min(possible - possible % step);
        if wanted <= statistics.reserved || statistics.free == u64::MAX {
            return Ok(());
        }

        let file = if statistics.reserved == 0 {
            self.directory.create(RESERVE)?
        } else {
            self.directory.edit(RESERVE)?
        };
        let allocated = file.allocate(wanted);
        self.measure_files();
        allocated
    }

    /// A file that cannot be measured counts as empty, until the next call.
    pub(super) fn measure_files(&self) {
        let size = |name: &str| self.directory.open(name).and_then(|file| file.size());
        let mut snapshots = names::snapshots(&self.directory.list().unwrap_or_default());
        let mut next_snapshot_bytes = || match snapshots.pop_last() {
            Some(name) => size(&name.data()).unwrap_or(0),
            None => 0,
        };

        let file_sizes = FileSizes {
            reserve: size(RESERVE).unwrap_or(0),
            newest_snapshot: next_snapshot_bytes(),
            older_snapshot: next_snapshot_bytes(),
        };
        self.state.lock().file_sizes = file_sizes;
        self.measure_with_segments();
    }

    fn spare_bytes(&self) -> u64 {
        self.bytes_of_files(|name| name.starts_with(SPARE_PREFIX))
    }

    /// A file that cannot be measured counts as empty.
    fn bytes_of_files(&self, counts: impl Fn(&str) -> bool) -> u64 {
        let mut bytes = 0;
        for name in self.directory.list().unwrap_or_default() {
            if counts(&name) {
                let file = self.directory.open(&name);
                bytes += file.and_then(|file| file.size()).unwrap_or(0);
            }
        }
        bytes
    }
}
