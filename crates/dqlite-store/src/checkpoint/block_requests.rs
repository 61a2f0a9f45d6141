//! Answers another member's requests for blocks, for its catch-up or its repairs.

use std::io;

use crate::disk::TreePosition;
use crate::error::in_database;
use crate::format::snapshot::Snapshot;
use crate::page::pool::{PAGE_BYTES, Page, new_page};

/// The most blocks in one request.
pub const MAX_REQUESTED_BLOCKS: usize = 256;

/// Takes the place of a lost block in an answer. It has a wrong checksum.
pub(crate) const LOST_MARK: [u8; PAGE_BYTES] = [0xf1; PAGE_BYTES];

/// Some blocks of one level of a database's tree. Level 0 has the pages, from index 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockRequest {
    /// The name of the database.
    pub database: Vec<u8>,
    /// The level of all blocks.
    pub level: u8,
    /// The index of each block in its level.
    pub indexes: Vec<u32>,
}

impl Snapshot {
    /// The requested blocks, one after the other. Only a stored snapshot has inner nodes.
    pub fn read_blocks(&self, request: &BlockRequest) -> io::Result<Vec<u8>> {
        self.read_blocks_with(request, Err)
    }

    /// The same, with a mark in place of each block that cannot be read.
    pub fn read_blocks_or_marks(&self, request: &BlockRequest) -> io::Result<Vec<u8>> {
        self.read_blocks_with(request, |_| Ok(Some(new_page(&LOST_MARK))))
    }

    fn read_blocks_with(
        &self,
        request: &BlockRequest,
        on_damage: fn(io::Error) -> io::Result<Option<Page>>,
    ) -> io::Result<Vec<u8>> {
        let lacking = || io::Error::other("no such block");
        let state = self.state(&request.database).ok_or_else(lacking)?;
        let level = request.level;

        let read_block = |&index: &u32| match state.base() {
            // The largest index wraps to page 0, which no state has.
            _ if level == 0 => state.page_or_stored_first_page(index.wrapping_add(1)),
            Some(base) if level <= base.top().position.level => {
                base.read(TreePosition { level, index }).map(Some)
            }
            _ => Ok(None),
        };

        // All blocks are read before an error ends the request, so that one round of repairs gets
        // all their damage. Otherwise each attempt of the member would find only the next block.
        let reads: Vec<_> = request.indexes.iter().map(read_block).collect();

        let mut bytes = Vec::with_capacity(reads.len() * PAGE_BYTES);
        for read in reads {
            let found =
                read.or_else(|reason| on_damage(in_database(&request.database, &reason)))?;
            let block = found.ok_or_else(lacking)?;
            bytes.extend_from_slice(block.as_slice());
        }
        Ok(bytes)
    }
}
