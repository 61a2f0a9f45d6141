//! Remembers over a restart in which slots a read has failed.
//!
//! No tree reaches the bad sector of a dropped database, so no check would find it again. The first
//! sweep after a start would free its slot, and the next checkpoint would lose a page there.
//!
//! The file has a u32 for each slot, and is only a hint: a sweep reads each such slot again before
//! it frees the slot. So wrong numbers do no harm, and no error of this file fails a sweep.

use std::io;
use std::sync::atomic::Ordering;

use super::blocks::{Blocks, check_access};
use super::file::{PageFile, Swept};
use crate::sync::lock;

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

    /// Adds the slots of the former process, at the first call.
    pub(super) fn recall_failed_slots(&self, blocks: &Blocks, swept: &mut Swept) {
        if swept.saved_slots.is_some() {
            return;
        }

        let end = self.slots.load(Ordering::Relaxed);
        let saved = self.read_failed_slots(end).unwrap_or_default();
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
    pub(super) fn write_failed_slots(&self, blocks: &Blocks, swept: &mut Swept) {
        let failed = lock(&blocks.failed_slots).clone();
        let bytes: Vec<u8> = failed.iter().flat_map(u32::to_le_bytes).collect();
        if swept.saved_slots.as_ref() == Some(&bytes) {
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

        let file = self.directory.create(Self::FAILED_SLOTS)?;
        file.write_at(bytes, 0)?;
        file.sync()
    }
}
