//! `dqlite restore PLACE --at TIME`: rebuilds a database from an archive, as an SQLite file.

use std::fs::File;
use std::path::{Path, PathBuf};

use dqlite_archive::{Archive, Target, Time};
use serde_json::json;

use super::{Key, period};
use crate::backup::refuse_journal;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, Unit, size};
use crate::cli::report::Report;
use crate::file::integrity::check_copy;
use crate::file::partial::{self, PartialDirectory};

/// The options of `dqlite restore` for an archive.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "From an archive")]
pub(crate) struct PointOptions {
    /// The time to go back to, such as 2026-03-01T14:30:00Z, or how long ago, such as 10m. Without
    /// it, the newest point.
    #[arg(long, value_name = "TIME", value_parser = point_in_time)]
    at: Option<Time>,
    /// The number of a point, if a time names several.
    #[arg(long, value_name = "NUMBER", conflicts_with_all = ["at", "all"])]
    point: Option<u64>,
    /// The database in the archive, if the target has another name.
    #[arg(long, value_name = "DATABASE")]
    from: Option<String>,
    /// Write an SQLite file, without a cluster.
    #[arg(short, long, value_name = "FILE", conflicts_with = "into")]
    pub(crate) output: Option<PathBuf>,
    #[command(flatten)]
    key: Key,
}

impl PointOptions {
    /// Returns true if the source is an archive, or if an option says that it should be one.
    pub(crate) fn apply_to(&self, source: &Path) -> bool {
        let has_files = self.output.is_some() || self.key.key_file.is_some();
        has_files
            || self.target() != Target::Newest
            || self.from.is_some()
            || Archive::is_at(source)
    }

    /// Rebuilds the database. Unless it goes to the output, `restore_file` gets it.
    pub(crate) fn restore(
        &self,
        (place, target): (&Path, &str),
        overwrites: bool,
        progress: &mut Progress,
        restore_file: impl FnOnce(&Path, &mut Progress) -> Result<Report>,
    ) -> Result<Report> {
        if place.is_file() {
            let file = place.display();
            let text = format!(
                "--at, --point, --from, --output and --key-file need an archive, not {file}"
            );
            return Err(Failure::usage(text));
        }
        let archive = self.key.open(&place.to_string_lossy())?;
        let name = self.from.as_deref().unwrap_or(target);
        let directory = self.directory(overwrites)?;
        let path = directory.path().join("restored.db");
        progress.begin("reading the archive", Unit::Bytes, 0, 0);
        let mut on_progress = |done, total| progress.set(done, total);
        let time = archive.restore(
            (name, self.target()),
            &File::create(&path)?,
            &mut on_progress,
        )?;
        let mut report = match &self.output {
            Some(output) => publish(&path, output, progress)?,
            None => restore_file(&path, progress)?,
        };
        let source = format!("{name} at {time}");
        report.text = report.text.replace(&*path.to_string_lossy(), &source);
        if self.output.is_none() {
            report.json["file"] = archive.to_string().into();
        }
        report.json["time"] = time.to_string().into();
        Ok(report)
    }

    fn target(&self) -> Target {
        let named = self.at.map(Target::Time).or(self.point.map(Target::Point));
        named.unwrap_or(Target::Newest)
    }

    fn directory(&self, overwrites: bool) -> Result<PartialDirectory> {
        let Some(output) = &self.output else {
            return Ok(PartialDirectory::temporary()?);
        };
        if output.exists() && !overwrites {
            let text = format!("{} exists; --force replaces it", output.display());
            return Err(Failure::unsafe_without_force(text));
        }
        refuse_journal(output)?;
        PartialDirectory::beside(output).map_err(|error| Failure::unwritten(output, &error))
    }
}

fn publish(restored: &Path, output: &Path, progress: &mut Progress) -> Result<Report> {
    check_copy(restored, Some(output), progress)?;
    let bytes = restored.metadata()?.len();
    // Another process may have opened the old file meanwhile.
    refuse_journal(output)?;
    partial::publish(restored, output).map_err(|error| Failure::unwritten(output, &error))?;
    let (from, to) = (restored.display(), output.display());
    Ok(Report {
        text: format!("{from}: {} written to {to}, checked", size(bytes)),
        json: json!({ "file": output, "bytes": bytes }),
    })
}

fn point_in_time(text: &str) -> Result<Time, String> {
    let ago = || period(text).ok().map(|period| Time::now().minus(period));
    Time::parse(text).or_else(ago).ok_or_else(|| {
        "write a time with its zone, such as 2026-03-01T14:30:00Z or 2026-03-01T15:30:00+01:00, \
         or how long ago, such as 10m"
            .to_owned()
    })
}
