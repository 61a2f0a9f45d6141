//! Proves after a stop that a restore has the last stored commits.
//!
//! An upload that has succeeded does not prove it. The server may have dropped the file, and the
//! point needs older files, which somebody may have deleted since the last check.

use crate::archive::Archive;
use crate::error::{Error, Result};
use crate::record::Point;
use crate::replay::Until;

/// Reads what a restore of the newest point reads. Fails with [`Error::Damaged`] unless that has
/// the commits of `stored`.
pub(super) fn run(archive: &Archive, stored: Point) -> Result<()> {
    let lost = || {
        let time = stored.time;
        Error::Damaged(format!(
            "{archive} lacks the point {time}, which was uploaded"
        ))
    };

    let checked = archive.with_index(Until::Newest, |index, newest| {
        if !has_commits_of(newest, stored) {
            return Err(lost());
        }

        // The listing comes first, because the pages may take longer than the caller waits.
        archive.check_page_files(index)?;
        let databases: Vec<_> = index.databases.values().collect();
        archive.read_pages(index, &databases, |_, _| Ok(()))
    });
    match checked {
        // The place is empty.
        Err(Error::NotCovered(_)) => Err(lost()),
        checked => checked.map(drop),
    }
}

/// Another archiver may have continued the chain.
fn has_commits_of(newest: Point, stored: Point) -> bool {
    let is_later = newest.number > stored.number && newest.position >= stored.position;
    newest == stored || (is_later && newest.cluster == stored.cluster)
}
