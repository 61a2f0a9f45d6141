//! When a transaction moves its pages from memory to a temporary file.
//!
//! A transaction that has spilled is committed through a draft, which only members that know
//! references can apply, and which needs the page file. So a transaction spills in two cases:
//!
//! | case | condition |
//! | --- | --- |
//! | It has [`spill_bytes`](crate::Settings::spill_bytes). | The data needs the page file anyway. |
//! | Memory or an entry is too small for it. | The data and a draft together need the page file. |
//!
//! Otherwise the transaction stays in memory, and has the limits of one entry.

use std::sync::Arc;

use crate::checked_file::CheckedFile;
use crate::commit::transaction::Transaction;
use crate::error::Error;
use crate::page::pool::PAGE_BYTES;
use crate::store::Shared;

/// A transaction spills only if the disks have room for this many times its size. On a disk that is
/// almost full, a large delete must not fail for lack of space for its temporary file.
const ROOM_FACTOR: u64 = 4;

/// What the open transaction has learnt about spilling.
pub(super) enum Spilling {
    /// The size in bytes at which it tries to spill.
    DueAt(u64),
    /// An attempt has failed. It tries again only instead of being refused.
    Refused,
}

impl Spilling {
    pub(super) const fn new(store: &Shared) -> Self {
        Self::DueAt(store.settings.spill_bytes)
    }

    /// Writes a page, and spills the transaction if it has become too large for memory.
    pub(super) fn write(
        &mut self,
        store: &Shared,
        transaction: &mut Transaction,
        number: u32,
        page: &[u8; PAGE_BYTES],
    ) -> Result<(), Error> {
        match transaction.write(number, page, &*store.host) {
            Ok(()) => {
                self.spill_if_due(store, transaction);
                Ok(())
            }
            Err(limit @ (Error::LacksMemory | Error::TransactionTooLarge)) => {
                spill_instead_of(limit, store, transaction)?;
                transaction.write(number, page, &*store.host)
            }
            Err(other) => Err(other),
        }
    }

    fn spill_if_due(&mut self, store: &Shared, transaction: &mut Transaction) {
        let bytes = transaction.written_pages() as u64 * PAGE_BYTES as u64;
        if !matches!(self, Self::DueAt(due) if bytes >= *due) || transaction.has_spilled() {
            return;
        }

        // Small data stays in format 1. But the transaction may still make it large.
        let has_room = store.host.transaction_room_bytes() / ROOM_FACTOR >= bytes;
        if !has_room || !is_paged_with(store, transaction.added_pages()) {
            *self = Self::DueAt(bytes + store.settings.spill_bytes / 4);
            return;
        }

        // The transaction may still fit into an entry.
        if spill(store, transaction).is_err() {
            *self = Self::Refused;
        }
    }
}

/// Spills a transaction that has reached this limit, or fails with the limit.
fn spill_instead_of(
    limit: Error,
    store: &Shared,
    transaction: &mut Transaction,
) -> Result<(), Error> {
    // Without the page file, the draft would need even more memory.
    if !is_paged_with(store, transaction.page_count()) {
        return Err(limit);
    }

    spill(store, transaction).map_err(|reason| match reason {
        Error::Members(members) => Error::CannotSpill {
            limit: Box::new(limit),
            members,
        },
        other => other,
    })
}

/// The members are asked now, so that a transaction does not learn of them only at its commit.
fn spill(store: &Shared, transaction: &mut Transaction) -> Result<(), Error> {
    store.host.check_members().map_err(Error::Members)?;

    let file = store.host.create_spill_file().map_err(Error::Spill)?;
    transaction.spill_to(CheckedFile::new(file, Some(Arc::clone(&store.host))))
}

fn is_paged_with(store: &Shared, more_pages: u32) -> bool {
    store.page_file.is_used()
        || store.is_paged(store.bytes() + u64::from(more_pages) * PAGE_BYTES as u64)
}
