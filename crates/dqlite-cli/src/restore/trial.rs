//! Rebuilds and checks databases of an archive, and keeps no file.

use dqlite_archive::{Archive, Error, IfBehind, Target};

use super::collection::Collection;
use super::files::Files;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, ProgressMode};
use crate::file::integrity::check_copy;
use crate::file::partial::CleanOnce;
use crate::file::space;

/// Returns a failure for each database that is damaged at the target.
pub(crate) fn damage(archive: &Archive, target: Target, names: &[&str]) -> Result<Vec<Failure>> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    let collection = match archive.whole_point(target) {
        Err(damage @ Error::Damaged(_)) => {
            let of_database = |name| Failure::from(damage.clone()).context(name);
            return Ok(names.iter().map(of_database).collect());
        }
        point => Collection::Point(point?),
    };

    let _clean_once = CleanOnce::begin();
    let progress = &mut Progress::new(ProgressMode::None);
    let mut files = Files::new(&collection, names, IfBehind::Fail, &space::temporary);
    let mut damage = Vec::new();
    for name in names {
        let opened = files.open(name, progress);
        match opened.and_then(|(input, _)| check_copy(&input.path, None, progress)) {
            Ok(()) => {}
            Err(failure) if failure.status == ExitStatus::Damaged => {
                damage.push(failure.context(name));
            }
            Err(failure) => return Err(failure),
        }
    }
    Ok(damage)
}
