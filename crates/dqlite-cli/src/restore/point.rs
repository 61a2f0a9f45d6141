//! Rebuilds a database from an archive, as an SQLite file.

use std::fs::File;
use std::path::Path;

use dqlite_archive::{Archive, Error, IfBehind, Target, Time};
use dqlite_client::internal::platform;
use dqlite_client::internal::unused_space;
use serde_json::json;

use crate::backup::publish_backup;
use crate::backup::revoked::Revoked;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, Unit, size};
use crate::cli::report::Report;
use crate::file::input::Input;
use crate::file::integrity::check_copy;
use crate::file::output;
use crate::file::partial::{self, PartialDirectory};
use crate::file::space::{self, Place};

/// One database at one point of an archive.
pub(crate) struct Point<'a> {
    pub(crate) archive: &'a Archive,
    pub(crate) database: &'a str,
    pub(crate) target: Target,
}

impl Point<'_> {
    /// Returns the database as a file in `place`. Only a user who has named no point gets an older
    /// state of a database that is behind.
    pub(crate) fn rebuild(
        &self,
        place: Place<'_>,
        progress: &mut Progress,
    ) -> Result<(Input, Time)> {
        let if_behind = match self.target {
            Target::Newest => IfBehind::LastState,
            Target::Time(_) | Target::Point(_) => IfBehind::Fail,
        };

        // The file stays open until its sync, or Linux could forget a failed write-back.
        let mut created = None;
        let mut create = |bytes| -> Result<File> {
            // The file of an earlier attempt must not count as used space.
            created = None;
            let directory = place(bytes)?;
            let path = directory.path().join("restored.db");
            let file = platform::create_private_file(&path)?;
            created = Some((file.try_clone()?, path, directory));
            Ok(file)
        };
        let create = &mut |bytes| create(bytes).map_err(|failure| Error::Output(failure.message));

        progress.begin("reading the archive", Unit::Bytes, 0);
        let on_progress = &mut |done, total| progress.set(done, total);
        let restored =
            self.archive
                .restore(self.database, self.target, if_behind, create, on_progress)?;
        let (_file, path, directory) = created.expect("a restore creates its file");
        let name = format!("{} at {}", self.database, restored.time);
        let input = Input::of(name.as_ref(), path, Some(directory))?;

        if let Some(lack) = restored.lack {
            progress.note(&format!("warning: {lack}; that state is restored"));
        }
        Ok((input, restored.time))
    }

    /// Writes the checked database to `path`, and the revoked names beside it.
    pub(crate) fn write(
        &self,
        path: &Path,
        overwrites: bool,
        revoked: &Revoked,
        progress: &mut Progress,
    ) -> Result<Report> {
        let unwritten = |error| Failure::unwritten(path, &error);
        output::check_database(path, overwrites)?;
        let place = |bytes| {
            let directory = PartialDirectory::beside(path).map_err(unwritten)?;
            space::require(directory.parent(), bytes, "the restored file")?;
            Ok(directory)
        };
        let (rebuilt, time) = self.rebuild(&place, progress)?;
        unused_space::clear(&rebuilt.path).map_err(unwritten)?;
        check_copy(&rebuilt.path, Some(path), progress)?;
        // Another process may have created or opened the file meanwhile.
        output::check_database(path, overwrites)?;
        publish_backup(&rebuilt.path, path, Some(revoked), partial::publish).map_err(unwritten)?;
        let (size, to) = (size(rebuilt.bytes), path.display());
        Ok(Report {
            text: format!("{rebuilt}: {size} written to {to}, checked"),
            json: json!({ "file": path, "bytes": rebuilt.bytes, "time": time.to_string() }),
        })
    }
}
