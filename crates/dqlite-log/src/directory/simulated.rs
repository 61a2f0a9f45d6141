//! A directory in memory that has every fault which the interface allows. A seed repeats a run.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, mem};

use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};

use super::{Directory, File, SECTOR_BYTES};
use crate::encoding::to_usize;

/// A directory in memory. Clones share the files.
#[derive(Clone)]
pub struct SimulatedDirectory(Arc<Mutex<Disk>>);

type Inode = Arc<Mutex<Content>>;

struct Disk {
    random: Rng,
    names: BTreeMap<String, Inode>,
    synced_names: BTreeMap<String, Inode>,
    /// The files that have got a new name, or none, since the last sync of the directory.
    unsynced_names: Vec<(Inode, Option<String>)>,
    /// The number of calls so far that change or sync something, and those that fail.
    changes: u64,
    failing: Range<u64>,
    capacity: Option<usize>,
}

#[derive(Default)]
struct Content {
    bytes: Vec<u8>,
    synced: Vec<u8>,
}

struct SimulatedFile(SimulatedDirectory, Inode);

impl SimulatedDirectory {
    /// An empty directory. The seed decides what faults destroy.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Disk {
            random: Rng::with_seed(seed),
            names: BTreeMap::new(),
            synced_names: BTreeMap::new(),
            unsynced_names: Vec::new(),
            changes: 0,
            failing: 0..0,
            capacity: None,
        })))
    }

    /// The number of calls so far that change or sync something.
    pub fn changes(&self) -> u64 {
        self.0.lock().changes
    }

    /// Lets `skipped` more changes succeed, and then `count` fail. If all fail, the files are those
    /// of a process that has ended at this call.
    pub fn fail_changes(&self, skipped: u64, count: u64) {
        let mut disk = self.0.lock();
        let first = disk.changes + skipped;
        disk.failing = first..first.saturating_add(count);
    }

    /// Leaves only so many free bytes.
    pub fn fill(&self, free_bytes: usize) {
        let mut disk = self.0.lock();
        disk.capacity = Some(disk.used_bytes() + free_bytes);
    }

    /// Ends the failures of calls, and frees space.
    pub fn heal(&self) {
        let mut disk = self.0.lock();
        (disk.failing, disk.capacity) = (0..0, None);
    }

    /// Loses any of the sectors, sizes and names that are not synced.
    pub fn lose_power(&self) {
        let disk = &mut *self.0.lock();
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

    /// The content of all files.
    pub fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let copy = |(name, inode): (&String, &Inode)| (name.clone(), inode.lock().bytes.clone());
        self.0.lock().names.iter().map(copy).collect()
    }

    /// Creates or replaces a file durably, without any fault.
    pub fn put(&self, name: &str, bytes: &[u8]) {
        let (bytes, synced) = (bytes.to_vec(), bytes.to_vec());
        let disk = &mut *self.0.lock();
        let inode = disk.names.entry(name.to_owned()).or_default();
        *inode.lock() = Content { bytes, synced };
        disk.unsynced_names
            .retain(|(it, _)| !Arc::ptr_eq(it, inode));
        set_name(
            &mut disk.synced_names,
            Arc::clone(inode),
            Some(name.to_owned()),
        );
    }

    /// Counts a change, and fails if its turn has come.
    fn change(&self) -> io::Result<MutexGuard<'_, Disk>> {
        let mut disk = self.0.lock();
        disk.changes += 1;
        if disk.failing.contains(&(disk.changes - 1)) {
            return Err(io::Error::other("simulated I/O error"));
        }
        Ok(disk)
    }
}

impl Disk {
    fn used_bytes(&self) -> usize {
        self.names.values().map(|it| it.lock().bytes.len()).sum()
    }

    fn inode(&self, name: &str) -> io::Result<Inode> {
        let missing = || io::Error::new(ErrorKind::NotFound, format!("{name} does not exist"));
        self.names.get(name).cloned().ok_or_else(missing)
    }

    fn rename(&mut self, inode: Inode, name: Option<&str>) {
        let name = name.map(str::to_owned);
        set_name(&mut self.names, Arc::clone(&inode), name.clone());
        self.unsynced_names.push((inode, name));
    }

    fn grow(&self, inode: &Inode, size: usize) -> io::Result<()> {
        let added = size.saturating_sub(inode.lock().bytes.len());
        if added > 0
            && self
                .capacity
                .is_some_and(|it| self.used_bytes() + added > it)
        {
            return Err(ErrorKind::StorageFull.into());
        }
        inode.lock().bytes.append(&mut vec![0; added]);
        Ok(())
    }

    /// Returns true if the call that has just failed is the first to do so. Only that call has a
    /// part of its effect, because a process that has ended makes no later calls.
    const fn is_first_failure(&self) -> bool {
        self.changes - 1 == self.failing.start
    }
}

fn set_name(names: &mut BTreeMap<String, Inode>, inode: Inode, name: Option<String>) {
    names.retain(|_, other| !Arc::ptr_eq(other, &inode));
    names.extend(name.map(|name| (name, inode)));
}

impl Content {
    fn lose_unsynced(&mut self, random: &mut Rng) {
        if self.bytes != self.synced {
            if random.bool() {
                self.synced.resize(self.bytes.len(), 0);
            }
            copy_some_sectors(&self.bytes, &mut self.synced, random);
            self.bytes.clone_from(&self.synced);
        }
    }
}

fn copy_some_sectors(from: &[u8], to: &mut [u8], random: &mut Rng) {
    let share = [0.0, 0.5, 0.9, 1.0][usize::from(random.u8(..4))];
    for (from, to) in from.chunks(SECTOR_BYTES).zip(to.chunks_mut(SECTOR_BYTES)) {
        if random.f64() < share {
            let common = from.len().min(to.len());
            to[..common].copy_from_slice(&from[..common]);
        }
    }
}

impl Directory for SimulatedDirectory {
    fn list(&self) -> io::Result<BTreeSet<String>> {
        Ok(self.0.lock().names.keys().cloned().collect())
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(SimulatedFile(
            self.clone(),
            self.0.lock().inode(name)?,
        )))
    }

    fn edit(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.open(name)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        let inode = Inode::default();
        self.change()?.rename(Arc::clone(&inode), Some(name));
        Ok(Box::new(SimulatedFile(self.clone(), inode)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut disk = self.change()?;
        disk.inode(from).map(|inode| disk.rename(inode, Some(to)))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut disk = self.change()?;
        if let Ok(inode) = disk.inode(name) {
            disk.rename(inode, None);
        }
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut disk = self.change()?;
        disk.synced_names = disk.names.clone();
        disk.unsynced_names.clear();
        Ok(())
    }

    fn block_bytes(&self) -> usize {
        2 * SECTOR_BYTES
    }
}

impl File for SimulatedFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.1.lock().bytes.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let (content, start) = (self.1.lock(), to_usize(offset));
        let bytes = content.bytes.get(start..start + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let (Self(directory, inode), start) = (self, to_usize(offset));
        assert!(
            start.is_multiple_of(SECTOR_BYTES),
            "a write begins within a sector"
        );
        let (result, end) = (directory.change().map(drop), start + bytes.len());
        let mut disk = directory.0.lock();
        if result.is_ok() {
            disk.grow(inode, end)?;
            inode.lock().bytes[start..end].copy_from_slice(bytes);
        } else if disk.is_first_failure() {
            disk.grow(inode, end)?;
            copy_some_sectors(bytes, &mut inode.lock().bytes[start..end], &mut disk.random);
        }
        result
    }

    fn allocate(&self, size: u64) -> io::Result<()> {
        self.0.change()?.grow(&self.1, to_usize(size))
    }

    fn truncate(&self, size: u64) -> io::Result<()> {
        let _disk = self.0.change()?;
        self.1.lock().bytes.truncate(to_usize(size));
        Ok(())
    }

    fn punch_hole(&self, bytes: Range<u64>) -> io::Result<()> {
        let (_disk, mut content) = (self.0.change()?, self.1.lock());
        let end = to_usize(bytes.end).min(content.bytes.len());
        content.bytes[to_usize(bytes.start).min(end)..end].fill(0);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let result = self.0.change().map(drop);
        let (mut disk, content) = (self.0.0.lock(), &mut *self.1.lock());
        if result.is_ok() {
            content.synced.clone_from(&content.bytes);
        } else if disk.is_first_failure() && disk.random.bool() {
            content.lose_unsynced(&mut disk.random);
        }
        result
    }
}

impl fmt::Debug for SimulatedDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.lock().names.keys()).finish()
    }
}

impl fmt::Debug for SimulatedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimulatedFile").finish_non_exhaustive()
    }
}
