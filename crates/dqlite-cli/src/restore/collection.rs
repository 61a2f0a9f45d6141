//! The sources that have several databases.

use std::fmt;

use dqlite_archive::{Archive, Error, IfBehind, Target, Time};
use serde_json::{Value, json};

use super::point::Point;
use crate::backup::set::BackupSet;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::Progress;
use crate::file::input::Input;
use crate::file::partial::PartialDirectory;

/// The databases of `dqlite restore --all`.
pub(crate) enum Collection {
    /// A directory that `dqlite backup --all` has written.
    Set(BackupSet),
    /// One point of an archive.
    Point {
        archive: Archive,
        /// The number of the point, which stays the same while the archive grows.
        target: Target,
        time: Time,
        names: Vec<String>,
    },
}

impl Collection {
    pub(crate) fn of_point(archive: Archive, target: Target) -> Result<Self> {
        let (target, time, names) = match archive.databases_at(target) {
            Err(damage @ Error::Damaged(_)) => {
                // A lost record may have changed any database, so none is certain after it.
                let advice = advice_for_damage(&archive.last_intact(target));
                return Err(Failure::from(damage).followed_by(&advice));
            }
            found => found?,
        };
        Ok(Self::Point {
            archive,
            target,
            time,
            names,
        })
    }

    pub(super) fn names(&self) -> Vec<&str> {
        match self {
            // A restore lists the databases that the set lacks as failed.
            Self::Set(set) => {
                let mut names = set.names();
                names.extend(set.damaged().iter().map(String::as_str));
                names
            }
            Self::Point { names, .. } => names.iter().map(String::as_str).collect(),
        }
    }

    /// One of the databases as a file, which has matched its checksums.
    pub(super) fn open(&self, database: &str, progress: &mut Progress) -> Result<Input> {
        Ok(self.open_with(database, IfBehind::Fail, progress)?.0)
    }

    /// Also says which commits the file lacks, if it is older than the point of an archive.
    pub(super) fn open_with(
        &self,
        database: &str,
        if_behind: IfBehind,
        progress: &mut Progress,
    ) -> Result<(Input, Option<String>)> {
        match self {
            Self::Set(set) => {
                let file = set.checked_file(database, progress)?;
                Ok((Input::open(&file, progress)?, None))
            }
            Self::Point {
                archive, target, ..
            } => {
                let point = Point {
                    archive,
                    database,
                    target: *target,
                };
                let directory = PartialDirectory::temporary()?;
                let (input, restored) = point.rebuild_with(if_behind, directory, progress)?;
                Ok((input, restored.lack))
            }
        }
    }

    /// Fails unless all files of a set match their checksums. An archive has no file per database.
    pub(super) fn check_files(&self, progress: &mut Progress) -> Result<()> {
        let Self::Set(set) = self else {
            return Ok(());
        };
        for name in set.names() {
            let advice = "Nothing was changed. Without --all, the command restores one file";
            let checked = set.checked_file(name, progress);
            checked.map_err(|failure| failure.followed_by(advice))?;
        }
        Ok(())
    }

    /// Names the source in a report.
    pub(super) fn describe(&self, report: &mut Value) {
        match self {
            Self::Set(set) => report["directory"] = json!(set.directory()),
            Self::Point { archive, time, .. } => {
                report["file"] = archive.to_string().into();
                report["time"] = time.to_string().into();
            }
        }
    }
}

pub(super) fn advice_for_damage(last_point: &Result<Option<Target>, Error>) -> String {
    let option = match last_point {
        Ok(Some(Target::Time(time))) => format!("--at {time}"),
        Ok(Some(Target::Point(number))) => format!("--point {number}"),
        _ => return "No intact point was found; `dqlite archive verify` lists the damage".into(),
    };
    format!("To restore the last point before the damage, repeat the command with `--all {option}`")
}

impl fmt::Display for Collection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set(set) => set.directory().display().fmt(f),
            Self::Point { archive, time, .. } => write!(f, "{archive} at {time}"),
        }
    }
}
