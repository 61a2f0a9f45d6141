//! `dqlite restore --into`: databases become the data of a new cluster's first node.
//!
//! The disk may have room for the data only once. SQLite can check a database only as a whole
//! file, so an archive or a compressed backup first becomes such a file in the node's directory.
//! That file then gives its space back while its pages move into the node's page file.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use dqlite::internal::BorrowedDirectory;
use dqlite_archive::IfBehind;
use dqlite_node::HostError;
use dqlite_node::host::offline_restore::{NewData, NewDirectory, needed_bytes};
use rustix::fs::{FallocateFlags, fallocate};
use serde_json::json;

use super::all::{Outcome, combined};
use super::collection::{Collection, advice_for_damage};
use super::files::Files;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::{Progress, Unit, counted, size};
use crate::cli::report::Report;
use crate::file::header::Size;
use crate::file::input::{Content, Input};
use crate::file::partial::PartialDirectory;
use crate::file::source::Source;
use crate::file::space;
use crate::import::pages::Image;

/// A temporary file gives its space back in steps of this size.
const RELEASE_BYTES: u64 = 4 << 20;

/// The node that will have the data. If it is dropped unfinished, its directory is empty again.
pub(crate) struct NewNode<'a> {
    path: &'a Path,
    address: &'a str,
    // The fields are dropped in this order: each has files in the next one.
    data: NewData,
    temporary: PartialDirectory,
    directory: NewDirectory,
    borrowed: BorrowedDirectory,
}

/// Passes on the pages of a temporary file, and frees those that it has passed.
struct Releasing<'a, W> {
    to: W,
    file: &'a File,
    passed_bytes: u64,
    released_bytes: u64,
}

impl<'a> NewNode<'a> {
    /// Locks the directory, and removes what a killed restore has left in it.
    pub(crate) fn open(path: &'a Path, address: &'a str) -> Result<Self> {
        let borrowed = BorrowedDirectory::new(path);
        let opened = NewDirectory::open(path, address).map_err(|error| match error {
            HostError::Locked { .. } => Failure::unsafe_without_force(error),
            _ => Failure::failed(error),
        });
        let Some(directory) = opened? else {
            let path = path.display();
            return Err(Failure::unsafe_without_force(format!(
                "{path} has the data of a node already. Nothing was changed; name a new directory"
            )));
        };

        let temporary = PartialDirectory::within(path)?;
        Ok(Self {
            path,
            address,
            data: NewData::new(temporary.path()).context(path.display())?,
            temporary,
            directory,
            borrowed,
        })
    }

    /// The place for a file that becomes a database of this node. The node's disk is meant for
    /// that much data, while `TMPDIR` may be small.
    pub(crate) fn place(&self) -> impl Fn(u64) -> Result<PartialDirectory> + use<'a> {
        let path = self.path;
        move |bytes| {
            require_room(path, 1, bytes)?;
            Ok(PartialDirectory::within(path)?)
        }
    }

    /// Completes the directory with one database. The node refuses the `revoked` credentials.
    pub(crate) fn restore(
        mut self,
        database: &str,
        input: &Input,
        revoked: &[String],
        progress: &mut Progress,
    ) -> Result<Report> {
        // A temporary file may be on this disk already, and then makes room for its own pages.
        if !input.is_temporary() {
            require_room(self.path, 1, least_bytes(input))?;
        }

        let source = self.sound_source(input, progress)?;
        let image = Image::of(&source.database, &self.place(), progress)?;
        let bytes = self.add(database, &source, image, progress)?;

        let (path, address, next_step) = (self.path, self.address, self.next_step());
        self.finish(revoked)?;

        let seconds = input.opened.elapsed().as_secs_f64();
        let (place, size) = (path.display(), size(bytes));
        Ok(Report {
            text: format!(
                "{place}: the data of a new node with the database {database}, {size}, in \
                 {seconds:.1} s. {next_step}"
            ),
            json: json!({
                "file": input.name, "database": database, "directory": path,
                "address": address, "bytes": bytes, "seconds": seconds,
            }),
        })
    }

    /// Completes the directory with all databases that are readable.
    pub(crate) fn restore_all(
        mut self,
        collection: &Collection,
        revoked: &[String],
        progress: &mut Progress,
    ) -> Result<Outcome> {
        let (names, place) = (collection.names(), self.place());
        let sizes = names.iter().map(|name| least_bytes_in(collection, name));
        let sizes: Vec<u64> = sizes.collect();
        require_room(self.path, names.len() as u64, sizes.iter().sum())?;

        // A new node has nothing to lose, so an older state is better than none.
        let mut files = Files::new(collection, &names, IfBehind::LastState, &place);
        let (mut reports, mut failures, mut behind) = (Vec::new(), Vec::new(), Vec::new());
        let mut total = 0;
        for (&name, least_bytes) in names.iter().zip(sizes) {
            // A node that lacks a database for want of space would stand in the way of a repeat.
            let path = self.path;
            let mut skip = |failure: Failure| -> Result<()> {
                if failure.status != ExitStatus::Damaged {
                    require_room(path, 1, least_bytes)?;
                }
                failures.push((name, failure));
                Ok(())
            };

            let opened = files
                .open(name, progress)
                .and_then(|(input, lack)| Ok((self.sound_source(&input, progress)?, input, lack)));
            let (source, _input, lack) = match opened {
                Ok(opened) => opened,
                Err(failure) => {
                    skip(failure)?;
                    continue;
                }
            };
            let image = match Image::of(&source.database, &place, progress) {
                Ok(image) => image,
                Err(failure) => {
                    skip(failure)?;
                    continue;
                }
            };

            // An error here leaves a part of a database in the data, so it ends the command.
            let bytes = self.add(name, &source, image, progress)?;
            total += bytes;
            reports.push(json!({ "database": name, "bytes": bytes }));
            behind.extend(lack.map(|lack| (name, lack)));
        }
        drop(files);

        if reports.is_empty() {
            return Err(nothing_restored(collection, &failures));
        }
        let (path, address, next_step) = (self.path, self.address, self.next_step());
        self.finish(revoked)?;

        let count = counted(reports.len() as u64, "database");
        let report = Report {
            text: format!(
                "{}: the data of a new node with {count} of {collection}, {}. {next_step}",
                path.display(),
                size(total),
            ),
            json: json!({ "databases": reports, "into": path, "address": address }),
        };
        let advice = "The new node has all other databases. Start it, and restore these into the \
                      running cluster, for example from an earlier point or another backup";
        Ok(Outcome::new(report, collection, &failures, advice).with_behind(&behind))
    }

    fn next_step(&self) -> String {
        let address = self.address;
        format!("Start it with the address {address}; other nodes join it there")
    }

    /// Opens a file that a node can take as it is.
    fn sound_source(&self, input: &Input, progress: &mut Progress) -> Result<Source> {
        let source = Source::open_in(input, &self.place(), progress)?;
        source.require_integrity().context(input)?;
        Ok(source)
    }

    /// Moves the pages into the node's data, and returns their size. A temporary file of the source
    /// is no database afterwards.
    fn add(
        &mut self,
        name: &str,
        source: &Source,
        image: Image<'_>,
        progress: &mut Progress,
    ) -> Result<u64> {
        progress.begin("storing", Unit::Bytes, image.bytes());
        let mut to = self.data.database(name);
        let written = if let Some(file) = image.converted_file().or(source.temporary.as_ref()) {
            image.write_to(&mut Releasing::new(to, file), progress)
        } else {
            // The header has told neither the free pages that stay, nor those in a write-ahead log.
            require_room(self.path, 1, image.bytes())?;
            image.write_to(&mut to, progress)
        };
        written.context(self.path.display())?;

        // The source of a converted file is still whole, and the steps have left the end of a file.
        let bytes = image.bytes();
        drop(image);
        if let Some(file) = &source.temporary {
            file.set_len(0).context(self.path.display())?;
        }
        Ok(bytes)
    }

    /// Makes the directory that of a node.
    fn finish(self, revoked: &[String]) -> Result<()> {
        // The first check could not know all sizes, and other programs may use the disk.
        space::require(self.path, needed_bytes(0, 0), "the start of the new node")?;

        if !revoked.is_empty() {
            self.directory.revoke(revoked).map_err(Failure::failed)?;
        }
        self.directory.found(self.data).map_err(Failure::failed)?;
        drop((self.temporary, self.borrowed));
        Ok(())
    }
}

impl<'a, W> Releasing<'a, W> {
    const fn new(to: W, file: &'a File) -> Self {
        Self {
            to,
            file,
            passed_bytes: 0,
            released_bytes: 0,
        }
    }
}

impl<W: Write> Write for Releasing<'_, W> {
    fn write(&mut self, pages: &[u8]) -> io::Result<usize> {
        let written = self.to.write(pages)?;
        self.passed_bytes += written as u64;

        let length = self.passed_bytes - self.released_bytes;
        if length >= RELEASE_BYTES {
            // A file system without holes keeps the space until the end of this database.
            let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let _ = fallocate(self.file, hole, self.released_bytes, length);
            self.released_bytes = self.passed_bytes;
        }
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

fn require_room(directory: &Path, databases: u64, bytes: u64) -> Result<()> {
    let what = format!("a node with {} of data", size(bytes));
    space::require(directory, needed_bytes(databases, bytes), &what)
}

/// The data that a file brings at least. A compressed one is on the disk with its free pages first.
fn least_bytes(input: &Input) -> u64 {
    let size = Size::of(input);
    match input.content() {
        Content::Lz4 => size.bytes,
        Content::Sqlite | Content::Other => size.used_bytes,
    }
}

/// The same for a database of a collection; 0 if it is not known.
fn least_bytes_in(collection: &Collection, database: &str) -> u64 {
    match collection {
        Collection::Point(point) => point.bytes_of(database),
        Collection::Set(set) => {
            let Some(path) = set.file(database) else {
                return 0;
            };
            Input::of(&path, path.clone(), None).map_or(0, |input| least_bytes(&input))
        }
    }
}

fn nothing_restored(collection: &Collection, failures: &[(&str, Failure)]) -> Failure {
    let empty = || Failure::failed(format!("{collection} has no database"));
    let mut failure = combined(failures).unwrap_or_else(empty);

    // A backup set has no earlier state to advise.
    if failure.status == ExitStatus::Damaged
        && let Collection::Point(point) = collection
    {
        let advice = advice_for_damage(&point.archive().last_complete(point.target()));
        failure = failure.followed_by(&advice);
    }
    failure.followed_by("No node was created")
}
