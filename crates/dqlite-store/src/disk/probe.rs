//! Tells a page file that cannot be read at all from one with bad sectors.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering;

use super::blocks::offset;
use super::file::PageFile;
use crate::page::pool::PAGE_BYTES;

/// A probe reads the tops of trees in this many slots, and then about this many samples of the
/// file.
const TOP_SLOTS: usize = 16;
const SAMPLED_SLOTS: u32 = 64;

impl PageFile {
    /// Fails if the file cannot be read at all, as while its storage is disconnected.
    pub fn probe(&self) -> io::Result<()> {
        let Some(blocks) = self.blocks() else {
            return Ok(());
        };

        // After a large drop, all samples can be holes or bad sectors. A top is never a hole.
        let trees = self.live_trees();
        let tops = trees.iter().rev().flat_map(|tree| tree.top().link.slots());

        // Each probe takes other samples, so the same bad sectors cannot fail all probes.
        let slots = self.slots.load(Ordering::Relaxed);
        let step = (slots / SAMPLED_SLOTS).max(1);
        let first_sample = 1 + self.probes.fetch_add(1, Ordering::Relaxed) % step;
        let samples = (first_sample..slots).step_by(step as usize);

        let mut failure = None;
        for slot in tops.take(TOP_SLOTS).chain(samples) {
            let mut bytes = [0; PAGE_BYTES];
            match blocks.uncached.read_at(&mut bytes, offset(slot)) {
                // The system reads a hole without the disk, so zeros prove nothing.
                Ok(()) if bytes != [0; PAGE_BYTES] => return Ok(()),
                // A file that was cut is damaged, and its disk works.
                Err(reason) if reason.kind() != ErrorKind::UnexpectedEof => failure = Some(reason),
                _ => {}
            }
        }
        failure.map_or(Ok(()), Err)
    }
}
