//! The written pages of a transaction that has outgrown memory, in a temporary file with holes.

use std::io;
use std::sync::Arc;

use crate::checked_file::CheckedFile;
use crate::page::pool::{PAGE_BYTES, Page, PageBuffer};

/// A page has the offset that it has in its database, so memory needs only one bit and
/// a checksum for it. The file has no name, so a crash leaves nothing behind.
pub(crate) struct Spill {
    file: CheckedFile,
    /// Bit n of word w is set if the file has the page 64 w + n.
    words: Vec<u64>,
    pages: usize,
}

impl Spill {
    pub(crate) const fn new(file: CheckedFile) -> Self {
        Self {
            file,
            words: Vec::new(),
            pages: 0,
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.pages
    }

    pub(crate) fn contains(&self, number: u32) -> bool {
        let (index, bit) = place(number);
        self.words.get(index).is_some_and(|word| word & bit != 0)
    }

    /// The lowest page after this one.
    pub(crate) fn next_after(&self, number: u32) -> Option<u32> {
        let first = number.checked_add(1)?;
        let (mut index, bit) = place(first);

        // The bits below the first one do not count.
        let mut word = self.words.get(index)? & !(bit - 1);
        while word == 0 {
            index += 1;
            word = *self.words.get(index)?;
        }
        Some(u32::try_from(index).ok()? * u64::BITS + word.trailing_zeros())
    }

    pub(crate) fn read(&self, number: u32) -> io::Result<Option<Page>> {
        if !self.contains(number) {
            return Ok(None);
        }

        let mut page = PageBuffer::unfilled();
        self.file.read(block_of(number), &mut page)?;
        Ok(Some(Arc::new(page)))
    }

    pub(crate) fn write(&mut self, number: u32, page: &[u8; PAGE_BYTES]) -> io::Result<()> {
        self.file.write(block_of(number), page)?;

        let (index, bit) = place(number);
        if index >= self.words.len() {
            self.words.resize(index + 1, 0);
        }
        self.pages += usize::from(self.words[index] & bit == 0);
        self.words[index] |= bit;
        Ok(())
    }

    /// The page only loses its bit, so this cannot fail.
    pub(crate) fn remove(&mut self, number: u32) {
        if self.contains(number) {
            let (index, bit) = place(number);
            self.words[index] &= !bit;
            self.pages -= 1;
        }
    }

    /// Removes the pages after this one.
    pub(crate) fn truncate(&mut self, page_count: u32) {
        let mut last = page_count;
        while let Some(number) = self.next_after(last) {
            self.remove(number);
            last = number;
        }
    }
}

const fn block_of(number: u32) -> usize {
    number as usize - 1
}

/// The index of a page's word, and its bit in that word.
const fn place(number: u32) -> (usize, u64) {
    ((number / u64::BITS) as usize, 1 << (number % u64::BITS))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use dqlite_log::{Directory as _, SimulatedDirectory};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn spill_equals_a_map(steps in vec((1..300_u32, any::<u8>()), 1..100)) {
            let file = SimulatedDirectory::new(0).create_unnamed().unwrap();
            let mut spill = Spill::new(CheckedFile::new(file, None));
            let mut model = BTreeMap::new();
            for (number, byte) in steps {
                if byte < 8 {
                    spill.truncate(number);
                    model.retain(|other, _| *other <= number);
                } else if byte < 40 {
                    spill.remove(number);
                    model.remove(&number);
                } else {
                    spill.write(number, &[byte; PAGE_BYTES]).unwrap();
                    model.insert(number, byte);
                }
            }

            let (mut found, mut last) = (BTreeMap::new(), 0);
            while let Some(number) = spill.next_after(last) {
                found.insert(number, spill.read(number).unwrap().unwrap()[PAGE_BYTES - 1]);
                last = number;
            }
            prop_assert_eq!(spill.len(), model.len());
            prop_assert_eq!(found, model);
        }
    }
}
