//! The arguments of `dqlite restore PLACE --at TIME`.

use std::path::{Path, PathBuf};

use dqlite_archive::{Archive, Target, Time};

use super::Key;
use crate::cli::duration_flags::long_duration;
use crate::cli::failure::{Failure, Result};

/// The options of `dqlite restore` for an archive.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "From an archive")]
pub(crate) struct PointOptions {
    /// The time to go back to, such as 2026-03-01T14:30:00Z, or how long ago, such as 10m. Without
    /// it, the newest point.
    #[arg(long, value_name = "TIME", value_parser = point_in_time)]
    at: Option<Time>,
    /// The number of a point, if a time names several.
    #[arg(long, value_name = "NUMBER", conflicts_with = "at")]
    point: Option<u64>,
    /// The database in the archive, if the target has another name.
    #[arg(long, value_name = "DATABASE")]
    pub(crate) from: Option<String>,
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

    pub(crate) fn open(&self, place: &Path) -> Result<Archive> {
        if place.is_file() {
            let file = place.display();
            let text = format!(
                "--at, --point, --from, --output and --key-file need an archive, not {file}"
            );
            return Err(Failure::usage(text));
        }
        self.key.open(&place.to_string_lossy())
    }

    pub(crate) fn target(&self) -> Target {
        let named = self.at.map(Target::Time).or(self.point.map(Target::Point));
        named.unwrap_or(Target::Newest)
    }
}

fn point_in_time(text: &str) -> Result<Time, String> {
    if let Some(time) = Time::parse(text) {
        return Ok(time);
    }
    if let Ok(ago) = long_duration(text) {
        return Ok(Time::now().minus(ago));
    }
    let advice = "write a time with its zone, such as 2026-03-01T14:30:00Z, \
                  '2026-03-01 15:30 +01' or @1772375400, or how long ago, such as 10m";
    Err(advice.to_owned())
}
