//! The pages that a transaction has written: in memory, or in a [`Spill`].

use std::collections::BTreeMap;

use super::spill::Spill;
use crate::checked_file::CheckedFile;
use crate::error::Error;
use crate::page::pool::Page;

/// Pages by their numbers. Only a spill can fail.
pub(crate) enum Written {
    Memory(BTreeMap<u32, Page>),
    Spilled(Spill),
}

impl Written {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Memory(pages) => pages.len(),
            Self::Spilled(spill) => spill.len(),
        }
    }

    pub(crate) fn contains(&self, number: u32) -> bool {
        match self {
            Self::Memory(pages) => pages.contains_key(&number),
            Self::Spilled(spill) => spill.contains(number),
        }
    }

    /// The lowest page after this one.
    pub(crate) fn next_after(&self, number: u32) -> Option<u32> {
        match self {
            Self::Memory(pages) => Some(*pages.range(number.checked_add(1)?..).next()?.0),
            Self::Spilled(spill) => spill.next_after(number),
        }
    }

    pub(crate) fn get(&self, number: u32) -> Result<Option<Page>, Error> {
        match self {
            Self::Memory(pages) => Ok(pages.get(&number).cloned()),
            Self::Spilled(spill) => spill.read(number).map_err(Error::Spill),
        }
    }

    pub(crate) fn insert(&mut self, number: u32, page: Page) -> Result<(), Error> {
        match self {
            Self::Memory(pages) => drop(pages.insert(number, page)),
            Self::Spilled(spill) => spill.write(number, &page).map_err(Error::Spill)?,
        }
        Ok(())
    }

    pub(crate) fn remove(&mut self, number: u32) {
        match self {
            Self::Memory(pages) => drop(pages.remove(&number)),
            Self::Spilled(spill) => spill.remove(number),
        }
    }

    /// Removes the pages after this one.
    pub(crate) fn truncate(&mut self, page_count: u32) {
        match self {
            Self::Memory(pages) => pages.retain(|number, _| *number <= page_count),
            Self::Spilled(spill) => spill.truncate(page_count),
        }
    }

    /// Moves the pages from memory to this file. After an error they are still in memory.
    pub(crate) fn move_to(&mut self, file: CheckedFile) -> Result<(), Error> {
        let Self::Memory(pages) = self else {
            unreachable!("a transaction spills once");
        };

        let mut spill = Spill::new(file);
        for (number, page) in pages {
            spill.write(*number, page).map_err(Error::Spill)?;
        }
        *self = Self::Spilled(spill);
        Ok(())
    }
}
