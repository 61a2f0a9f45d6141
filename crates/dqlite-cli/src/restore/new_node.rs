//! `dqlite restore --into`: a file becomes the data of a new cluster's first node.

use std::fs::OpenOptions;
use std::io::{self, BufWriter, IntoInnerError, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use dqlite_node::HostError;
use dqlite_node::host::offline_restore::{NewDirectory, snapshot_head};
use lz4_flex::frame::{BlockMode, FrameEncoder, FrameInfo};
use serde_json::json;

use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::{Progress, Unit, size};
use crate::cli::report::Report;
use crate::file::input::Input;
use crate::file::partial::PartialDirectory;
use crate::file::source::Source;
use crate::import::pages::Image;

/// The node that will have the data.
pub(crate) struct NewNode<'a> {
    pub(crate) directory: &'a Path,
    pub(crate) address: &'a str,
    pub(crate) database: &'a str,
}

impl NewNode<'_> {
    /// Creates the data directory.
    pub(crate) fn restore(&self, input: &Input, progress: &mut Progress) -> Result<Report> {
        let source = Source::open(input, progress)?;
        let sound = source.require_integrity();
        sound.context(input)?;
        let directory = self.open()?;
        // The finished snapshot is only renamed, so it is written on the same file system.
        let place = || PartialDirectory::beside(&self.directory.join("snapshot"));
        let unwritten = |error: Failure| error.context(self.directory.display());
        let image = Image::of(&source.database, place, progress).map_err(unwritten)?;
        let (partial, bytes) = (place()?, image.bytes());
        let snapshot = partial.path().join("snapshot");
        progress.begin("compressing", Unit::Bytes, bytes);
        let written = self.write_snapshot(&image, &snapshot, progress);
        written.map_err(|error| unwritten(error.into()))?;
        directory.found(&snapshot).map_err(Failure::failed)?;
        let seconds = input.opened.elapsed().as_secs_f64();
        let (place, database) = (self.directory.display(), self.database);
        let size = size(bytes);
        Ok(Report {
            text: format!(
                "{place}: the data of a new node with the database {database}, {size}, in \
                 {seconds:.1} s. Start it with the address {}; other nodes join it there",
                self.address
            ),
            json: json!({
                "file": input.name, "database": database, "directory": self.directory,
                "address": self.address, "bytes": bytes, "seconds": seconds,
            }),
        })
    }

    fn open(&self) -> Result<NewDirectory> {
        let opened = NewDirectory::open(self.directory, self.address);
        let opened = opened.map_err(|error| match error {
            HostError::Locked { .. } => Failure::unsafe_without_force(error),
            _ => Failure::failed(error),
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
        image: &Image<'_>,
        to: &Path,
        progress: &mut Progress,
    ) -> io::Result<()> {
        let head = snapshot_head(self.database, image.bytes());
        let frame = FrameInfo::new()
            .block_mode(BlockMode::Linked)
            .content_checksum(true)
            .content_size(Some(head.len() as u64 + image.bytes()));
        let mut options = OpenOptions::new();
        let file = options.write(true).create_new(true).mode(0o600).open(to)?;
        let file = BufWriter::new(file);
        let mut encoder = FrameEncoder::with_frame_info(frame, file);
        encoder.write_all(&head)?;
        image.write_to(&mut encoder, progress)?;
        let file = encoder.finish().map_err(io::Error::from)?;
        let file = file.into_inner().map_err(IntoInnerError::into_error)?;
        file.sync_all()
    }
}
