//! A directory in memory that has every fault which the interface allows. A seed repeats a run.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::{fmt, mem};

use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};

use super::{Directory, File, SECTOR_BYTES};
use crate::encoding::to_usize;

/// The share of its sectors that an interrupted write leaves on the disk is one of these.
const WRITTEN_SHARES: [f64; 4] = [0.0, 0.5, 0.9, 1.0];

/// A hole has a multiple of this size.
const HOLE_BYTES: usize = 4096;

/// A directory in memory. Clones share the files.
#[derive(Clone)]
pub struct SimulatedDirectory {
    disk: Arc<Mutex<Disk>>,
}

/// A file, whatever its name. A caller that needs both locks takes that of the disk first.
type Inode = Arc<Mutex<Content>>;

struct Disk {
    random: Rng,
    /// The names that a process sees.
    names: BTreeMap<String, Inode>,
    /// The names at the last sync of the directory.
    synced_names: BTreeMap<String, Inode>,
    /// The files that have got a new name, or none, since the last sync of the directory.
    unsynced_names: Vec<(Inode, Option<String>)>,
    /// The files that never had a name. They take space until they are dropped.
    unnamed: Vec<Weak<Mutex<Content>>>,
    /// A fault for one write to such a file, and the number of writes that precede that write.
    bad_write: Option<(u64, BadWrite)>,
    /// The number of calls so far that change or sync something.
    changes: u64,
    /// The numbers of the calls that fail, counted from 0.
    failing: Range<u64>,
    /// The size of the disk.
    capacity: Option<usize>,
    /// A passing limit on the space that all files take. The free space does not show it.
    quota: Option<usize>,
    punches_holes: bool,
}

/// What is wrong with a block of a file on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadBlock {
    /// It has other bytes until it is written again.
    WrongBytes,
    /// Reads fail until it is written again.
    Unreadable,
    /// Reads fail until it gets other bytes, so a repair in place does not help.
    Unrepairable,
}

/// What becomes of a write that has reported success, and that nobody syncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadWrite {
    /// The write-back fails, so the file has its former bytes there, or zeros.
    Lost,
    /// The written blocks go bad.
    Damaged(BadBlock),
}

#[derive(Default)]
struct Content {
    /// The bytes that a process sees.
    bytes: Vec<u8>,
    /// The bytes at the last sync of the file.
    synced: Vec<u8>,
    /// The numbers of the blocks of [`HOLE_BYTES`] that take no space.
    holes: BTreeSet<usize>,
    /// By the numbers of blocks of the same size.
    bad_blocks: BTreeMap<usize, BadBlock>,
    /// True while the cache of the system has intact copies of the bad blocks.
    hides_bad_blocks: bool,
    fails_reads: bool,
}

struct SimulatedFile {
    directory: SimulatedDirectory,
    inode: Inode,
    is_cached: bool,
}

impl SimulatedDirectory {
    /// An empty directory. The seed decides what faults destroy.
    pub fn new(seed: u64) -> Self {
        let disk = Disk {
            random: Rng::with_seed(seed),
            names: BTreeMap::new(),
            synced_names: BTreeMap::new(),
            unsynced_names: Vec::new(),
            unnamed: Vec::new(),
            bad_write: None,
            changes: 0,
            failing: 0..0,
            capacity: None,
            quota: None,
            punches_holes: true,
        };

        Self {
            disk: Arc::new(Mutex::new(disk)),
        }
    }

    /// The number of calls so far that change or sync something.
    pub fn changes(&self) -> u64 {
        self.disk.lock().changes
    }

    /// Lets `skipped` more changes succeed, and then `count` fail. If all fail, the files are those
    /// of a process that has ended at this call.
    pub fn fail_changes(&self, skipped: u64, count: u64) {
        let mut disk = self.disk.lock();
        let first = disk.changes + skipped;
        disk.failing = first..first.saturating_add(count);
    }

    /// Lets `skipped` more writes to unnamed files succeed. The next one only reports success.
    pub fn spoil_unnamed_write(&self, skipped: u64, bad: BadWrite) {
        self.disk.lock().bad_write = Some((skipped, bad));
    }

    /// Returns true while the write of [`Self::spoil_unnamed_write`] has not come.
    pub fn awaits_unnamed_write(&self) -> bool {
        self.disk.lock().bad_write.is_some()
    }

    /// Lets the files take only this many more bytes, as a quota does.
    pub fn fill(&self, free_bytes: usize) {
        let mut disk = self.disk.lock();
        disk.quota = Some(disk.used_bytes() + free_bytes);
    }

    /// Ends the failures of changes, and the quota.
    pub fn heal(&self) {
        let mut disk = self.disk.lock();
        disk.failing = 0..0;
        disk.bad_write = None;
        disk.quota = None;
    }

    /// The space that all files take.
    pub fn used_bytes(&self) -> usize {
        self.disk.lock().used_bytes()
    }

    /// Gives the disk a size, or an unknown and unlimited one.
    pub fn set_capacity(&self, bytes: Option<usize>) {
        self.disk.lock().capacity = bytes;
    }

    /// Makes this a file system that cannot punch holes.
    pub fn refuse_holes(&self) {
        self.disk.lock().punches_holes = false;
    }

    /// Lets all reads of a file fail, or succeed again.
    pub fn fail_reads(&self, name: &str, fails: bool) {
        if let Ok(inode) = self.disk.lock().inode(name) {
            inode.lock().fails_reads = fails;
        }
    }

    /// Damages each block of 4 KiB in a file that has these bytes, and returns their number. If the
    /// blocks are cached, only uncached reads notice the damage until the cache is evicted.
    pub fn damage(&self, name: &str, bytes: &[u8], bad: BadBlock, is_cached: bool) -> usize {
        let Ok(inode) = self.disk.lock().inode(name) else {
            return 0;
        };
        let content = &mut *inode.lock();
        content.hides_bad_blocks = is_cached;

        let mut count = 0;
        for (number, block) in content.bytes.chunks(HOLE_BYTES).enumerate() {
            if block == bytes {
                content.bad_blocks.insert(number, bad);
                count += 1;
            }
        }
        count
    }

    /// Lets all reads reach the disk, and its bad blocks.
    pub fn evict_cache(&self) {
        for inode in self.disk.lock().names.values() {
            inode.lock().hides_bad_blocks = false;
        }
    }

    /// Loses any of the sectors, sizes and names that are not synced.
    pub fn lose_power(&self) {
        self.evict_cache();
        let disk = &mut *self.disk.lock();

        // Each change of a name survives or not, whatever becomes of the earlier ones.
        for (inode, name) in mem::take(&mut disk.unsynced_names) {
            if disk.random.bool() {
                set_name(&mut disk.synced_names, inode, name);
            }
        }
        disk.names = disk.synced_names.clone();

        for inode in disk.names.values() {
            inode.lock().lose_unsynced(&mut disk.random);
        }
    }

    /// A copy of these files with only what is synced, and so survives any loss of power.
    #[must_use]
    pub fn synced_copy(&self, names: &[&str]) -> Self {
        let (disk, copy) = (self.disk.lock(), Self::new(0));
        for name in names {
            if let Some(inode) = disk.synced_names.get(*name) {
                copy.put(name, &inode.lock().synced);
            }
        }
        copy
    }

    /// The content of all files.
    pub fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let disk = self.disk.lock();

        let mut files = BTreeMap::new();
        for (name, inode) in &disk.names {
            files.insert(name.clone(), inode.lock().bytes.clone());
        }
        files
    }

    /// Creates or replaces a file durably, without any fault.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        let disk = &mut *self.disk.lock();

        let inode = Arc::clone(disk.names.entry(name.to_owned()).or_default());
        *inode.lock() = Content {
            bytes: bytes.to_vec(),
            synced: bytes.to_vec(),
            ..Content::default()
        };

        // Only the name of this file becomes durable.
        let unsynced = &mut disk.unsynced_names;
        unsynced.retain(|(other, _)| !Arc::ptr_eq(other, &inode));
        set_name(&mut disk.synced_names, inode, Some(name.to_owned()));
    }

    /// Locks the disk for a call that has no effect if it fails.
    fn begin_change(&self) -> io::Result<MutexGuard<'_, Disk>> {
        let mut disk = self.disk.lock();
        disk.count_change()?;
        Ok(disk)
    }

    fn file(&self, inode: Inode, is_cached: bool) -> Box<dyn File> {
        Box::new(SimulatedFile {
            directory: self.clone(),
            inode,
            is_cached,
        })
    }
}

impl Disk {
    /// Counts a change, and fails if its turn has come.
    fn count_change(&mut self) -> io::Result<()> {
        let number = self.changes;
        self.changes += 1;

        if self.failing.contains(&number) {
            return Err(io::Error::other("simulated I/O error"));
        }
        Ok(())
    }

    /// Returns true if the call that has just failed is the first to do so. Only that call has a
    /// part of its effect, because a process that has ended makes no later calls.
    const fn is_first_failure(&self) -> bool {
        self.changes - 1 == self.failing.start
    }

    fn used_bytes(&self) -> usize {
        let unnamed = self.unnamed.iter().filter_map(Weak::upgrade);
        let inodes = self.names.values().cloned().chain(unnamed);
        inodes.map(|it| it.lock().used_bytes()).sum()
    }

    /// Counts a write, and returns its fault if its turn has come.
    fn take_bad_write(&mut self, inode: &Inode) -> Option<BadWrite> {
        let is_same = |other: &Weak<_>| other.as_ptr() == Arc::as_ptr(inode);
        if !self.unnamed.iter().any(is_same) {
            return None;
        }

        let (skipped, bad) = self.bad_write.take()?;
        if skipped > 0 {
            self.bad_write = Some((skipped - 1, bad));
            return None;
        }
        Some(bad)
    }

    fn inode(&self, name: &str) -> io::Result<Inode> {
        let missing = || io::Error::new(ErrorKind::NotFound, format!("{name} does not exist"));
        self.names.get(name).cloned().ok_or_else(missing)
    }

    /// Gives a file this name, or removes its name. The change is not durable.
    fn rename(&mut self, inode: Inode, name: Option<&str>) {
        let name = name.map(str::to_owned);
        set_name(&mut self.names, Arc::clone(&inode), name.clone());
        self.unsynced_names.push((inode, name));
    }

    /// Gives these bytes of a file their space, if the disk has it. A gap before them is a hole.
    fn take_space(&self, inode: &Inode, bytes: Range<usize>) -> io::Result<()> {
        // `used_bytes` locks each file, so this file is not locked yet.
        let limit = self.capacity.into_iter().chain(self.quota).min();
        let free = limit.map(|it| it.saturating_sub(self.used_bytes()));

        let mut content = inode.lock();
        let (old_size, old_used) = (content.bytes.len(), content.used_bytes());
        let old_holes = content.holes.clone();

        let touched = bytes.start / HOLE_BYTES..bytes.end.div_ceil(HOLE_BYTES);
        let is_hole = |block: &usize| *block < old_size / HOLE_BYTES && !touched.contains(block);
        content.holes.retain(is_hole);
        content.holes.extend(whole_blocks(old_size..bytes.start));
        if bytes.end > old_size {
            content.bytes.append(&mut vec![0; bytes.end - old_size]);
        }

        if free.is_some_and(|free| content.used_bytes() > old_used + free) {
            content.bytes.truncate(old_size);
            content.holes = old_holes;
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }
}

/// The numbers of the blocks of [`HOLE_BYTES`] that lie within these bytes.
const fn whole_blocks(bytes: Range<usize>) -> Range<usize> {
    bytes.start.div_ceil(HOLE_BYTES)..bytes.end / HOLE_BYTES
}

/// Removes the old name of a file, and gives it the new one, if there is one.
fn set_name(names: &mut BTreeMap<String, Inode>, inode: Inode, name: Option<String>) {
    names.retain(|_, other| !Arc::ptr_eq(other, &inode));
    if let Some(name) = name {
        names.insert(name, inode);
    }
}

impl Content {
    fn used_bytes(&self) -> usize {
        let holes = self.holes.range(..self.bytes.len() / HOLE_BYTES).count();
        self.bytes.len() - holes * HOLE_BYTES
    }

    /// Stores bytes that have their space already.
    fn write(&mut self, start: usize, bytes: &[u8], bad_write: Option<BadWrite>) {
        if bad_write == Some(BadWrite::Lost) {
            return;
        }

        let end = start + bytes.len();
        self.overwrite_bad_blocks(start, bytes);
        self.bytes[start..end].copy_from_slice(bytes);

        if let Some(BadWrite::Damaged(bad)) = bad_write {
            for number in whole_blocks(start..end) {
                self.bad_blocks.insert(number, bad);
            }
        }
    }

    /// Ends the damage that a write of these bytes ends. Call this before the write.
    fn overwrite_bad_blocks(&mut self, start: usize, bytes: &[u8]) {
        let written = whole_blocks(start..start + bytes.len());
        self.bad_blocks.retain(|number, bad| {
            if !written.contains(number) {
                return true;
            }

            let offset = number * HOLE_BYTES;
            let is_same =
                self.bytes[offset..][..HOLE_BYTES] == bytes[offset - start..][..HOLE_BYTES];
            *bad == BadBlock::Unrepairable && is_same
        });
    }

    /// Keeps the old or the new size, and the old or the new content of each sector.
    fn lose_unsynced(&mut self, random: &mut Rng) {
        if self.bytes == self.synced {
            return;
        }

        let keeps_new_size = random.bool();
        if keeps_new_size {
            self.synced.resize(self.bytes.len(), 0);
        }

        copy_some_sectors(&self.bytes, &mut self.synced, random);
        self.bytes.clone_from(&self.synced);
    }
}

fn copy_some_sectors(from: &[u8], to: &mut [u8], random: &mut Rng) {
    let share = WRITTEN_SHARES[usize::from(random.u8(..4))];

    for (from, to) in from.chunks(SECTOR_BYTES).zip(to.chunks_mut(SECTOR_BYTES)) {
        if random.f64() < share {
            let common = from.len().min(to.len());
            to[..common].copy_from_slice(&from[..common]);
        }
    }
}

impl Directory for SimulatedDirectory {
    fn list(&self) -> io::Result<BTreeSet<String>> {
        Ok(self.disk.lock().names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        let inode = self.disk.lock().inode(name)?;
        Ok(self.file(inode, true))
    }

    fn open_uncached(&self, name: &str) -> io::Result<Box<dyn File>> {
        let inode = self.disk.lock().inode(name)?;
        Ok(self.file(inode, false))
    }

    fn edit(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.open(name)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        let inode = Inode::default();
        self.begin_change()?.rename(Arc::clone(&inode), Some(name));
        Ok(self.file(inode, true))
    }

    fn create_unnamed(&self) -> io::Result<Box<dyn File>> {
        let inode = Inode::default();
        let mut disk = self.begin_change()?;
        disk.unnamed.retain(|other| other.strong_count() > 0);
        disk.unnamed.push(Arc::downgrade(&inode));
        Ok(self.file(inode, true))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut disk = self.begin_change()?;
        let inode = disk.inode(from)?;
        disk.rename(inode, Some(to));
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut disk = self.begin_change()?;
        if let Ok(inode) = disk.inode(name) {
            disk.rename(inode, None);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut disk = self.begin_change()?;
        disk.synced_names = disk.names.clone();
        disk.unsynced_names.clear();
        Ok(())
    }

    fn block_bytes(&self) -> usize {
        2 * SECTOR_BYTES
    }

    fn free_bytes(&self) -> Option<u64> {
        let disk = self.disk.lock();
        Some(disk.capacity?.saturating_sub(disk.used_bytes()) as u64)
    }
}

impl File for SimulatedFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.inode.lock().bytes.len() as u64)
    }

    fn used_bytes(&self) -> io::Result<u64> {
        Ok(self.inode.lock().used_bytes() as u64)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.directory.free_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let content = self.inode.lock();
        let start = to_usize(offset);
        let read_error = || io::Error::other("simulated read error");
        if content.fails_reads {
            return Err(read_error());
        }

        let Some(bytes) = content.bytes.get(start..start + buffer.len()) else {
            return Err(ErrorKind::UnexpectedEof.into());
        };
        buffer.copy_from_slice(bytes);
        if self.is_cached && content.hides_bad_blocks {
            return Ok(());
        }

        let touched = start / HOLE_BYTES..(start + buffer.len()).div_ceil(HOLE_BYTES);
        for (number, bad) in content.bad_blocks.range(touched) {
            if *bad != BadBlock::WrongBytes {
                return Err(read_error());
            }
            buffer[(number * HOLE_BYTES).saturating_sub(start)] ^= 1;
        }
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let start = to_usize(offset);
        let end = start + bytes.len();
        assert!(
            start.is_multiple_of(SECTOR_BYTES),
            "a write begins within a sector"
        );

        let mut disk = self.directory.disk.lock();
        let result = disk.count_change();

        if result.is_ok() {
            disk.take_space(&self.inode, start..end)?;
            let bad_write = disk.take_bad_write(&self.inode);
            self.inode.lock().write(start, bytes, bad_write);
        } else if disk.is_first_failure() {
            // A failed write may have written any of its sectors.
            disk.take_space(&self.inode, start..end)?;
            let mut content = self.inode.lock();
            copy_some_sectors(bytes, &mut content.bytes[start..end], &mut disk.random);
        }
        result
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        let disk = self.directory.begin_change()?;
        disk.take_space(&self.inode, 0..to_usize(size))
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        let _disk = self.directory.begin_change()?;
        self.inode.lock().bytes.truncate(to_usize(size));
        Ok(())
    }

    fn punch_hole(&self, bytes: Range<u64>) -> io::Result<()> {
        let disk = self.directory.begin_change()?;
        if !disk.punches_holes {
            return Err(ErrorKind::Unsupported.into());
        }
        let mut content = self.inode.lock();

        let end = to_usize(bytes.end).min(content.bytes.len());
        let start = to_usize(bytes.start).min(end);
        content.bytes[start..end].fill(0);
        content.holes.extend(whole_blocks(start..end));
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut disk = self.directory.disk.lock();
        let result = disk.count_change();

        let content = &mut *self.inode.lock();
        if result.is_ok() {
            content.synced.clone_from(&content.bytes);
        } else if disk.is_first_failure() && disk.random.bool() {
            // A failed sync may drop the changes, and no later sync brings them back.
            content.lose_unsynced(&mut disk.random);
        }
        result
    }
}

impl fmt::Debug for SimulatedDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let disk = self.disk.lock();
        f.debug_set().entries(disk.names.keys()).finish()
    }
}

impl fmt::Debug for SimulatedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedFile").finish_non_exhaustive()
    }
}
