//! Rebuilds a database from an archive, as an SQLite file.

use std::fs::File;
use std::path::Path;

use dqlite_archive::{Archive, IfBehind, Restored, Target, Time};
use serde_json::json;

use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, ProgressMode, Unit, size};
use crate::cli::report::Report;
use crate::file::input::Input;
use crate::file::integrity::check_copy;
use crate::file::output;
use crate::file::partial::{self, PartialDirectory};

/// One database at one point of an archive.
pub(crate) struct Point<'a> {
    pub(crate) archive: &'a Archive,
    pub(crate) database: &'a str,
    pub(crate) target: Target,
}

impl Point<'_> {
    /// Returns the database as a file in `directory`. Only a user who has named no point gets an
    /// older state of a database that is behind.
    pub(crate) fn rebuild(
        &self,
        directory: PartialDirectory,
        progress: &mut Progress,
    ) -> Result<(Input, Time)> {
        let (input, restored) = self.rebuild_with(self.if_behind(), directory, progress)?;
        if let Some(lack) = restored.lack {
            progress.note(&format!("warning: {lack}; that state is restored"));
        }
        Ok((input, restored.time))
    }

    const fn if_behind(&self) -> IfBehind {
        match self.target {
            Target::Newest => IfBehind::LastState,
            Target::Time(_) | Target::Point(_) => IfBehind::Fail,
        }
    }

    pub(super) fn rebuild_with(
        &self,
        if_behind: IfBehind,
        directory: PartialDirectory,
        progress: &mut Progress,
    ) -> Result<(Input, Restored)> {
        let path = directory.path().join("restored.db");
        progress.begin("reading the archive", Unit::Bytes, 0);
        let on_progress = &mut |done, total| progress.set(done, total);
        let file = File::create(&path)?;
        let restored =
            self.archive
                .restore(self.database, self.target, if_behind, &file, on_progress)?;
        let name = format!("{} at {}", self.database, restored.time);
        Ok((Input::of(name.as_ref(), path, Some(directory))?, restored))
    }

    /// Rebuilds and checks the database, and keeps no file.
    pub(crate) fn check(&self) -> Result<()> {
        let progress = &mut Progress::new(ProgressMode::None);
        let directory = PartialDirectory::temporary()?;
        let (rebuilt, _) = self.rebuild_with(self.if_behind(), directory, progress)?;
        check_copy(&rebuilt.path, None, progress)
    }

    /// Writes the checked database to `path`.
    pub(crate) fn write(
        &self,
        path: &Path,
        overwrites: bool,
        progress: &mut Progress,
    ) -> Result<Report> {
        let unwritten = |error| Failure::unwritten(path, &error);
        output::check_database(path, overwrites)?;
        let directory = PartialDirectory::beside(path).map_err(unwritten)?;
        let (rebuilt, time) = self.rebuild(directory, progress)?;
        check_copy(&rebuilt.path, Some(path), progress)?;
        // Another process may have created or opened the file meanwhile.
        output::check_database(path, overwrites)?;
        partial::publish(&rebuilt.path, path).map_err(unwritten)?;
        let (size, to) = (size(rebuilt.bytes), path.display());
        Ok(Report {
            text: format!("{rebuilt}: {size} written to {to}, checked"),
            json: json!({ "file": path, "bytes": rebuilt.bytes, "time": time.to_string() }),
        })
    }
}
