//! Carries the revocations of a backup or an archive into the cluster that is restored from it.
//!
//! The names of an archive are those of the newest point, whichever point is restored: a credential
//! that has done damage was revoked after the last good point. They are revoked after the checks of
//! a restore, because a refused one may have named the wrong cluster, and before any data is there
//! to read.
//!
//! The cluster's own decisions stand: what it has revoked stays revoked, and what it has accepted
//! again stays accepted. The numbers of changes cannot tell which is later, because the backup may
//! come from another cluster.

use std::cell::Cell;
use std::time::Duration;

use dqlite_client::blocking::Admin;
use dqlite_client::{Code, Config};

use crate::backup::revoked::accepted_again;
use crate::cli::failure::Result;
use crate::cli::progress::{Progress, counted};
use crate::cli::retry::patiently;

/// The codes of a caller without the right, of an upstream leader, and of a name that would
/// lock out a member.
const REFUSALS: [Code; 3] = [Code::AUTH, Code::NOTFOUND, Code::ERROR];

/// The names that a restore revokes.
pub(crate) struct Revocations {
    pub(crate) names: Vec<String>,
    /// How many names the cluster has taken; `None` before it was asked.
    revoked: Cell<Option<u64>>,
}

impl Revocations {
    pub(crate) const fn new(names: Vec<String>) -> Self {
        Self {
            names,
            revoked: Cell::new(None),
        }
    }

    /// Revokes the names in a running cluster, unless an earlier call has done that.
    pub(super) fn apply(
        &self,
        config: &Config,
        patience: Duration,
        progress: &mut Progress,
    ) -> Result<()> {
        if self.revoked.get().is_none() && !self.names.is_empty() {
            let revoked = revoke(&self.names, config, patience, progress)?;
            self.revoked.set(Some(revoked));
        }
        Ok(())
    }

    pub(super) fn has_changed_cluster(&self) -> bool {
        self.revoked.get().is_some_and(|count| count > 0)
    }
}

/// A refusal is only a warning, because a limited credential may restore its own database.
fn revoke(
    names: &[String],
    config: &Config,
    patience: Duration,
    progress: &mut Progress,
) -> Result<u64> {
    let accepted = accepted_again(config, patience)?;
    let mut admin = Admin::new(config);
    let mut revoked = 0;
    for name in names {
        if accepted.contains(name) {
            progress.note(&format!(
                "the backup lists {name:?} as revoked, but the cluster has undone its revocation, \
                 so it stays accepted; `dqlite secret revoke` revokes it again"
            ));
            continue;
        }

        let refusal = patiently(patience, || match admin.revoke(name, true) {
            Ok(()) => Ok(None),
            Err(error) if error.code().is_some_and(|it| REFUSALS.contains(&it)) => Ok(Some(error)),
            Err(error) => Err(error.into()),
        })?;
        match refusal {
            None => revoked += 1,
            Some(error) => progress.note(&format!(
                "warning: the backup lists {name:?} as revoked, and this restore cannot revoke it \
                 in the cluster: {error}"
            )),
        }
    }

    if revoked > 0 {
        let names = counted(revoked, "name");
        progress.note(&format!("revoked {names} that the backup lists as revoked"));
    }
    Ok(revoked)
}
