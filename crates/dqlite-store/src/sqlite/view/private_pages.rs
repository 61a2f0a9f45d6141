//! Pages that a connection has written without the write lock.

use std::io;

use crate::commit::transaction::Transaction;
use crate::error::Error;
use crate::host::Host;
use crate::page::pool::{PAGE_BYTES, Page};
use crate::sqlite::limits::memory::Charge;
use crate::state::State;

/// The work on private pages is done twice, so a larger transaction takes the write lock.
const MAX_PAGES: usize = (16 << 20) / PAGE_BYTES;

/// A [`Transaction`] that cannot be committed: this type has no way to its changes.
pub(crate) struct PrivatePages {
    transaction: Transaction,
    /// The pages count for the memory of the session.
    charge: Charge,
}

impl PrivatePages {
    pub(crate) fn new(base: State) -> Self {
        Self {
            transaction: Transaction::new(base, 0),
            charge: Charge::default(),
        }
    }

    pub(crate) fn page_count(&self) -> u32 {
        self.transaction.page_count()
    }

    pub(crate) fn page(&self, number: u32) -> io::Result<Option<Page>> {
        self.transaction.page(number)
    }

    /// Only a write that adds a page is refused, so a rollback cannot fail.
    pub(crate) fn write(
        &mut self,
        number: u32,
        bytes: &[u8; PAGE_BYTES],
        host: &dyn Host,
    ) -> Result<(), Error> {
        let before = self.transaction.written_pages();
        self.transaction.write(number, bytes, host)?;
        let after = self.transaction.written_pages();
        if after <= before {
            return Ok(());
        }

        if after > MAX_PAGES || !self.charge.resize(after * PAGE_BYTES) {
            return Err(Error::LacksMemory);
        }
        Ok(())
    }

    pub(crate) fn truncate(&mut self, page_count: u32) {
        self.transaction.truncate(page_count);
    }
}
