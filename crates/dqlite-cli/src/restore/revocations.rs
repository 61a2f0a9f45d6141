//! Carries the revocations of an archive into the cluster that is restored from it.
//!
//! The names are those of the newest point, whichever point is restored: a credential that has done
//! damage was revoked after the last good point. They are revoked before any data is there to read.

use std::time::Duration;

use dqlite_archive::Archive;
use dqlite_client::blocking::Admin;
use dqlite_client::{Code, Config};

use super::new_node::NewNode;
use crate::cli::failure::Result;
use crate::cli::progress::{Progress, counted};
use crate::cli::retry::patiently;

/// The codes of a caller without the right, of a leader that is too old, and of a name that would
/// lock out a member.
const REFUSALS: [Code; 3] = [Code::AUTH, Code::NOTFOUND, Code::ERROR];

/// A refusal is only a warning, because a limited credential may restore its own database.
pub(crate) fn restore_into_cluster(
    archive: &Archive,
    config: &Config,
    patience: Duration,
    progress: &mut Progress,
) -> Result<()> {
    let mut admin = Admin::new(config);
    let mut revoked = 0;
    for name in archive.revoked()? {
        let refusal = patiently(patience, || match admin.revoke(&name, true) {
            Ok(()) => Ok(None),
            Err(error) if error.code().is_some_and(|it| REFUSALS.contains(&it)) => Ok(Some(error)),
            Err(error) => Err(error.into()),
        })?;
        match refusal {
            None => revoked += 1,
            Some(error) => progress.note(&format!(
                "warning: the archive lists {name:?} as revoked, and this restore cannot revoke it \
                 in the cluster: {error}"
            )),
        }
    }

    if revoked > 0 {
        let names = counted(revoked, "name");
        progress.note(&format!(
            "revoked {names} that the archive lists as revoked"
        ));
    }
    Ok(())
}

pub(crate) fn restore_into_new_node(archive: &Archive, node: &NewNode<'_>) -> Result<()> {
    let names = archive.revoked()?;
    if names.is_empty() {
        return Ok(());
    }
    node.revoke(&names)
}
