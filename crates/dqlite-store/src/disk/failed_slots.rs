//! Remembers over a restart in which slots a read has failed.
//!
//! No tree reaches the bad sector of a dropped database, so no check would find it again. The first
//! sweep after a start would free its slot, and the next checkpoint would lose a page there.
//!
//! The file has a u32 for each slot, and is only a hint: a sweep reads each such slot again before
//! it frees the slot. So wrong numbers do no harm, and no error of this file fails a sweep. While
//! the file cannot be read, it stays as it is, and a sweep reads all slots that it frees.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering;

use dqlite_log::replace_file;

use super::blocks::{Blocks, check_access, offset};
use super::file::{PageFile, Swept};
use super::space::Slots;
use crate::page::pool::PAGE_BYTES;
use crate::sync::lock;

/// The number of adjacent slots that a sweep without the list reads in one call.
const SLOTS_PER_READ: u32 = 64;

impl PageFile {
    /// The name of the file with the slots in which a read has failed.
    pub const FAILED_SLOTS: &str = "failed-slots";

    /// Saves the slots in which a read has failed, if they have changed. Each sweep does that, too.
    pub fn save_failed_slots(&self) {
        check_access();
        let Some(blocks) = self.blocks() else { return };

        let mut swept = lock(&self.swept);
        self.recall_failed_slots(blocks, &mut swept);
        self.write_failed_slots(blocks, &mut swept);
    }

    /// Takes the slots that cannot be read out of the garbage of a sweep, and saves them.
    pub(super) fn spare_failed_slots(
        &self,
        blocks: &Blocks,
        swept: &mut Swept,
        garbage: &mut Slots,
    ) {
        self.recall_failed_slots(blocks, swept);
        if swept.saved_slots.is_none() {
            find_failed_slots(blocks, garbage);
        }

        blocks.keep_bad_sectors(garbage);
        self.write_failed_slots(blocks, swept);
    }

    /// Adds the slots of the former process, once. After an error, the next call tries again.
    fn recall_failed_slots(&self, blocks: &Blocks, swept: &mut Swept) {
        if swept.saved_slots.is_some() {
            return;
        }

        let end = self.slots.load(Ordering::Relaxed);
        let saved = match self.read_failed_slots(end) {
            Ok(saved) => saved,
            Err(reason) if reason.kind() == ErrorKind::NotFound => Vec::new(),
            Err(_) => return,
        };

        let mut failed = lock(&blocks.failed_slots);
        for bytes in saved.as_chunks().0 {
            // The set has a bit for each slot, so a damaged number could take 512 MiB.
            let slot = u32::from_le_bytes(*bytes);
            if (1..end).contains(&slot) {
                failed.insert(slot);
            }
        }
        swept.saved_slots = Some(saved);
    }

    /// After an error, as on a full disk, the next call tries again.
    fn write_failed_slots(&self, blocks: &Blocks, swept: &mut Swept) {
        // A file that was not read yet may have slots that this process does not know.
        let Some(saved) = &swept.saved_slots else {
            return;
        };

        let failed = lock(&blocks.failed_slots).clone();
        let bytes: Vec<u8> = failed.iter().flat_map(u32::to_le_bytes).collect();
        if *saved == bytes {
            return;
        }

        if self.replace_failed_slots(&bytes).is_ok() {
            swept.saved_slots = Some(bytes);
        }
    }

    fn read_failed_slots(&self, max_count: u32) -> io::Result<Vec<u8>> {
        let file = self.directory.open(Self::FAILED_SLOTS)?;
        let max_bytes = u64::from(max_count) * size_of::<u32>() as u64;
        let length = usize::try_from(file.size()?.min(max_bytes)).map_err(io::Error::other)?;

        let mut bytes = vec![0; length];
        file.read_at(&mut bytes, 0)?;
        Ok(bytes)
    }

    fn replace_failed_slots(&self, bytes: &[u8]) -> io::Result<()> {
        if bytes.is_empty() {
            return self.directory.remove(Self::FAILED_SLOTS);
        }

        replace_file(&*self.directory, Self::FAILED_SLOTS, bytes)
    }
}

/// Reads all these slots, and notes those of each read that fails.
fn find_failed_slots(blocks: &Blocks, slots: &Slots) {
    let mut bytes = Vec::new();
    for run in slots.runs() {
        for first in run.clone().step_by(SLOTS_PER_READ as usize) {
            let count = (run.end - first).min(SLOTS_PER_READ);
            bytes.resize(count as usize * PAGE_BYTES, 0);
            if blocks.uncached.read_at(&mut bytes, offset(first)).is_ok() {
                continue;
            }

            // The error may pass, so another sweep follows.
            blocks.has_garbage.store(true, Ordering::Relaxed);
            let mut failed = lock(&blocks.failed_slots);
            for slot in first..first + count {
                failed.insert(slot);
            }
        }
    }
}
