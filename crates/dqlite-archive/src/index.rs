//! The hash and the location of every page at one point. PURE.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::capture::Change;
use crate::error::{Error, Result};
use crate::record::Record;

/// The databases by name.
#[derive(Debug, Default)]
pub(crate) struct Index(pub(crate) BTreeMap<String, Database>);

#[derive(Debug, Default)]
pub(crate) struct Database {
    pub(crate) checksum: u64,
    /// In the order of the database file.
    pub(crate) pages: Vec<Entry>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Entry {
    pub(crate) hash: u64,
    /// The file and the slot; `None` while the page is on its way to the archive.
    pub(crate) location: Option<(Arc<str>, u32)>,
}

impl Index {
    /// Moves on to the point of this record. After an error the index is useless.
    pub(crate) fn apply(&mut self, record: &Record) -> Result<()> {
        let mut file: Arc<str> = Arc::default();
        let mut locations = record.locations().map(|(name, slot)| {
            if *file != *name {
                file = name.into();
            }
            (Arc::clone(&file), slot)
        });
        let wrong = |change: &Change| {
            let (name, time) = (&change.name, record.point.time);
            Error::Damaged(format!("the checksum of {name} at {time} is wrong"))
        };
        let mut added = record.page_count();
        for change in &record.changes {
            let database = self.0.entry(change.name.clone()).or_default();
            // Each new page is listed, so a wrong size cannot exhaust the memory.
            let growth = u64::from(change.page_count).saturating_sub(database.pages.len() as u64);
            added = added.checked_sub(growth).ok_or_else(|| wrong(change))?;
            database
                .apply(change, &mut locations)
                .ok_or_else(|| wrong(change))?;
        }
        for change in &record.changes {
            if self.0.get(&change.name).map(|it| it.checksum) != Some(change.checksum) {
                return Err(wrong(change));
            }
        }
        self.0.retain(|_, database| !database.pages.is_empty());
        Ok(())
    }

    /// What must be recorded to get from here to these databases.
    pub(crate) fn changes_to(&self, mut databases: Vec<Change>) -> Vec<Change> {
        databases.sort_by(|one, other| one.name.cmp(&other.name));
        let is_gone = |name: &&String| databases.binary_search_by(|it| it.name.cmp(name)).is_err();
        let dropped = self.0.keys().filter(is_gone).map(|name| Change {
            name: name.clone(),
            ..Change::default()
        });
        let mut changes: Vec<Change> = dropped.collect();
        for mut change in databases {
            if let Some(known) = self.0.get(&change.name) {
                if known.checksum == change.checksum {
                    continue;
                }
                let hash_of = |number| Some(known.pages.get(position(number)?)?.hash);
                let is_new = |&(number, hash): &(u32, u64)| hash_of(number) != Some(hash);
                change.pages.retain(is_new);
            }
            changes.push(change);
        }
        changes
    }

    pub(crate) fn checksums(&self) -> impl Iterator<Item = (&String, u64)> {
        self.0.iter().map(|(name, it)| (name, it.checksum))
    }
}

impl Database {
    /// Returns `None` if a page is beyond the end.
    fn apply(
        &mut self,
        change: &Change,
        locations: &mut impl Iterator<Item = (Arc<str>, u32)>,
    ) -> Option<()> {
        let page_count = change.page_count as usize;
        for removed in self.pages.iter().skip(page_count) {
            self.checksum = self.checksum.wrapping_sub(removed.hash);
        }
        self.pages.resize(page_count, Entry::default());
        for &(number, hash) in &change.pages {
            let entry = self.pages.get_mut(position(number)?)?;
            self.checksum = self.checksum.wrapping_sub(entry.hash).wrapping_add(hash);
            let location = locations.next();
            *entry = Entry { hash, location };
        }
        Some(())
    }
}

fn position(number: u32) -> Option<usize> {
    (number as usize).checked_sub(1)
}
