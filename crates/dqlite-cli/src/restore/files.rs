//! The databases of a collection as files, one after the other.
//!
//! The databases of an archive share its files. So many of them are rebuilt together, in a batch,
//! and wait on the disk for their turn.

use std::collections::BTreeMap;
use std::fs;

use dqlite_archive::{IfBehind, RestoredFile, WholePoint};

use super::collection::Collection;
use crate::cli::failure::Result;
use crate::cli::progress::{Progress, Unit};
use crate::file::input::Input;
use crate::file::partial::PartialDirectory;
use crate::file::space::{MAX_BYTES_IN_MEMORY, Place};
use crate::system;

/// The size of a batch if the free space is not known.
const DEFAULT_BATCH_BYTES: u64 = 1 << 30;

pub(super) struct Files<'a> {
    collection: &'a Collection,
    /// The databases after the last one that was opened.
    coming: &'a [&'a str],
    if_behind: IfBehind,
    place: Place<'a>,
    /// The databases of the batch that were not opened yet.
    rebuilt: BTreeMap<&'a str, dqlite_archive::Result<RestoredFile>>,
    directory: Option<PartialDirectory>,
}

impl<'a> Files<'a> {
    /// Takes the databases in the order in which they will be opened.
    pub(super) fn new(
        collection: &'a Collection,
        names: &'a [&'a str],
        if_behind: IfBehind,
        place: Place<'a>,
    ) -> Self {
        Self {
            collection,
            coming: names,
            if_behind,
            place,
            rebuilt: BTreeMap::new(),
            directory: None,
        }
    }

    /// A database as a file, which has matched its checksums and lasts until the next call. Also
    /// says which commits the file lacks, if it is older than the point of an archive.
    pub(super) fn open(
        &mut self,
        database: &str,
        progress: &mut Progress,
    ) -> Result<(Input, Option<String>)> {
        let point = match self.collection {
            Collection::Set(set) => {
                let file = set.checked_file(database, progress)?;
                return Ok((Input::open(&file, progress)?, None));
            }
            Collection::Point(point) => point,
        };

        let position = self.coming.iter().position(|name| *name == database);
        let names = &self.coming[position.expect("databases are opened in their order")..];
        self.coming = &names[1..];
        if !self.rebuilt.contains_key(database) {
            self.rebuild_batch(point, names, progress)?;
        }
        let file = self.rebuilt.remove(database).expect("the batch has it")?;

        // The file is removed with its input, and so are the files that SQLite creates beside it.
        let directory = PartialDirectory::beside(&file.path)?;
        let path = directory.path().join("restored.db");
        fs::rename(&file.path, &path)?;
        let name = format!("{database} at {}", file.restored.time);
        let input = Input::of(name.as_ref(), path, Some(directory))?;
        file.check(&input.path)?;
        Ok((input, file.restored.lack))
    }

    /// Rebuilds as many of the first databases as the disk allows.
    fn rebuild_batch(
        &mut self,
        point: &WholePoint,
        names: &[&'a str],
        progress: &mut Progress,
    ) -> Result<()> {
        // What is left of the last batch must not count as used space.
        self.rebuilt.clear();
        self.directory = None;
        let place = (self.place)(point.bytes_of(names[0]))?;
        let directory = self.directory.insert(place).path();

        // The other half is for what is made of the files, and for other programs.
        let mut limit = system::free_bytes(directory).map_or(DEFAULT_BATCH_BYTES, |free| free / 2);
        if system::is_in_memory(directory) {
            limit = limit.min(MAX_BYTES_IN_MEMORY);
        }
        let sizes = names.iter().map(|name| point.bytes_of(name));
        let names = &names[..batch_length(sizes, limit)];

        progress.begin("reading the archive", Unit::Bytes, 0);
        let on_progress = &mut |done, total| progress.set(done, total);
        let files = point.restore(names, self.if_behind, directory, on_progress);
        self.rebuilt.extend(names.iter().copied().zip(files));
        Ok(())
    }
}

/// How many of the first databases fit within the limit. A larger one is a batch of its own.
fn batch_length(sizes: impl Iterator<Item = u64>, limit: u64) -> usize {
    let mut sum = 0;
    let fitting = sizes.take_while(|bytes| {
        sum += bytes;
        sum <= limit
    });
    fitting.count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_has_what_fits_and_at_least_one_database() {
        for (limit, length) in [(0, 1), (6, 1), (7, 2), (15, 2), (16, 3), (100, 4)] {
            assert_eq!(batch_length([3, 4, 9, 1].into_iter(), limit), length);
        }
    }
}
