//! `dqlite restore --into`: a file becomes the data of a new cluster's first node.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, IntoInnerError, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Instant;

use dqlite_node::HostError;
use dqlite_node::host::offline_restore::{NewDirectory, snapshot_head};
use dqlite_store::PAGE_BYTES;
use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};
use serde_json::json;

use super::database::Database;
use super::failure::{Failure, Result};
use super::input::Input;
use super::partial::{self, PartialDirectory};
use super::progress::{Progress, Unit, size};
use super::reader::Reader as _;
use super::schema::OWN_TABLES;
use super::source::Source;
use super::{Report, digest};

/// The place of the two bytes in the header that tell how the database is written, and those of a
/// write-ahead log, which nodes expect.
const VERSIONS_AT: u64 = 18;
const WITH_LOG: [u8; 2] = [2, 2];

/// The node that will have the data.
pub(super) struct NewNode<'a> {
    pub(super) directory: &'a Path,
    pub(super) address: &'a str,
    pub(super) database: &'a str,
}

impl NewNode<'_> {
    /// Creates the data directory.
    pub(super) fn restore(&self, file: &Path, progress: &mut Progress) -> Result<Report> {
        partial::remove_at_signals("")?;
        let begun = Instant::now();
        let input = Input::open(file, progress)?;
        let source = Source::open(&input, progress)?;
        let directory = self.open()?;
        // The finished snapshot is only renamed, so it is written on the same file system.
        let partial = PartialDirectory::beside(&self.directory.join("snapshot"))?;
        let unwritten = |error: Failure| error.during(self.directory.display());
        let copy = partial.path().join("database");
        progress.begin("copying", Unit::Bytes, 0, 0);
        copy_pages(&source, &copy).map_err(unwritten)?;
        let bytes = fs::metadata(&copy)?.len();
        let snapshot = partial.path().join("snapshot");
        progress.begin("compressing", Unit::Bytes, 0, bytes);
        let written = self.write_snapshot(&copy, bytes, &snapshot, progress);
        written.map_err(|error| unwritten(error.into()))?;
        directory.found(&snapshot).map_err(Failure::refused)?;
        let seconds = begun.elapsed().as_secs_f64();
        let (place, database) = (self.directory.display(), self.database);
        let size = size(bytes);
        Ok(Report {
            text: format!(
                "{place}: the data of a new node with the database {database}, {size}, in \
                 {seconds:.1} s. Start it with the address {}; other nodes join it there",
                self.address
            ),
            json: json!({
                "file": file, "database": database, "directory": self.directory,
                "address": self.address, "bytes": bytes, "seconds": seconds,
            }),
        })
    }

    fn open(&self) -> Result<NewDirectory> {
        let opened = NewDirectory::open(self.directory, self.address);
        let opened = opened.map_err(|error| match error {
            HostError::Locked { .. } => Failure::unsafe_without_force(error),
            _ => Failure::refused(error),
        });
        opened?.ok_or_else(|| {
            let path = self.directory.display();
            Failure::unsafe_without_force(format!(
                "{path} has the data of a node already. Nothing was changed; name a new directory"
            ))
        })
    }

    fn write_snapshot(
        &self,
        copy: &Path,
        bytes: u64,
        to: &Path,
        progress: &mut Progress,
    ) -> io::Result<()> {
        let head = snapshot_head(self.database, bytes);
        let frame = FrameInfo::new()
            .block_mode(BlockMode::Linked)
            .content_checksum(true)
            .content_size(Some(head.len() as u64 + bytes));
        let mut options = OpenOptions::new();
        let file = options.write(true).create_new(true).mode(0o600).open(to)?;
        let file = BufWriter::new(file);
        let mut encoder = FrameEncoder::with_frame_info(frame, file);
        encoder.write_all(&head)?;
        digest::copy(&mut File::open(copy)?, &mut encoder, progress)?;
        let file = encoder.finish().map_err(io::Error::from)?;
        let file = file.into_inner().map_err(IntoInnerError::into_error)?;
        file.sync_all()
    }
}

/// Copies the database with the page size of nodes, and without the tables of its former cluster.
fn copy_pages(source: &Source, copy: &Path) -> Result<()> {
    let mut database = &source.database;
    if database.texts("PRAGMA encoding")? != ["UTF-8"] {
        let text = "the database stores text as UTF-16, which nodes do not. Restore it into a \
                    running cluster, which converts it";
        return Err(Failure::refused(text));
    }
    // The transaction of the check ends, because a copy cannot be made in it.
    database.execute(&format!("COMMIT; PRAGMA page_size = {PAGE_BYTES}"))?;
    database.vacuum_into(copy)?;
    let written = Database::create(copy)?;
    for table in OWN_TABLES {
        written.execute(&format!("DROP TABLE IF EXISTS {table}"))?;
    }
    drop(written);
    let header = OpenOptions::new().write(true).open(copy)?;
    Ok(header.write_all_at(&WITH_LOG, VERSIONS_AT)?)
}
