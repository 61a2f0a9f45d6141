//! The revoked names of a cluster. A backup stores them beside its file, as `FILE.revoked`.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dqlite_client::blocking::Admin;
use dqlite_client::internal::platform;
use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_client::{Address, Config};
use dqlite_control::status::{self, Status};
use serde::{Deserialize, Serialize};

use super::{BackupOptions, From};
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::progress::Progress;
use crate::cli::retry::patiently;

/// What `dqlite secret revoke` had revoked at the time of a backup.
#[derive(Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Revoked {
    pub(crate) names: BTreeSet<String>,
    /// True if the cluster had names that the credential of the backup may not read.
    #[serde(default)]
    pub(crate) lacks_names: bool,
}

/// Asks this node, or else the leader.
fn ask(config: &Config, node: Option<&Address>, patience: Duration) -> Result<status::Revoked> {
    let document = patiently(patience, || {
        let node = match node {
            Some(address) => address.clone(),
            None => super::leader(config)?,
        };
        Ok(Admin::new(config).status(node.as_str())?)
    });
    // An upstream node has neither a status nor revocations.
    let Some(document) = document.context("cannot read the revoked names")? else {
        return Ok(status::Revoked::default());
    };

    let status = Status::from_json(&document)?;
    Ok(status.revoked.unwrap_or_default())
}

/// The names that a cluster has revoked, and accepts again since `dqlite secret revoke --undo`.
pub(crate) fn accepted_again(config: &Config, patience: Duration) -> Result<BTreeSet<String>> {
    let mut list = ask(config, None, patience)?;
    list.changes
        .retain(|_, changes| *changes > 0 && *changes % 2 == 0);
    Ok(list.changes.into_keys().collect())
}

impl Revoked {
    /// Asks the leader, or the only node that the backup may use.
    pub(crate) fn of_cluster(
        config: &Config,
        options: &BackupOptions,
        progress: &mut Progress,
    ) -> Result<Self> {
        let node = match &options.from {
            From::Node(address) => Some(address),
            From::Any | From::Leader => None,
        };
        let mut list = ask(config, node, options.patience)?;

        list.changes.retain(|_, changes| *changes % 2 == 1);
        let lacks_names = list.changes.len() < list.replicated;
        if lacks_names {
            progress.note(
                "warning: the backup lacks the cluster's revoked names, which only a credential \
                 for all databases can read",
            );
        }
        Ok(Self {
            names: list.changes.into_keys().collect(),
            lacks_names,
        })
    }

    /// Adds what a backup has stored.
    pub(crate) fn add_those_of(&mut self, backup: &Path) -> Result<()> {
        // The user may have named a link, such as `latest.db`.
        let target = fs::canonicalize(backup).ok().filter(|it| it.is_file());
        let Some(target) = target else {
            return Ok(());
        };

        for path in [path_of(backup), path_of(&target)] {
            let text = match whole_file::read(&path, Limit::LIST) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                read => read.context(path.display())?,
            };
            let stored: Self = serde_json::from_slice(&text).map_err(|reason| {
                Failure::damaged(format!(
                    "{} is damaged: {reason}. To restore without it, delete that file, and repeat \
                     each `dqlite secret revoke`",
                    path.display()
                ))
            })?;
            self.names.extend(stored.names);
            self.lacks_names |= stored.lacks_names;
        }
        Ok(())
    }

    /// Returns true if a backup needs no file for this.
    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_empty() && !self.lacks_names
    }

    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let text = serde_json::to_string_pretty(self)? + "\n";
        platform::create_private_file(path)?.write_all(text.as_bytes())
    }
}

/// The file with the revoked names of a backup.
pub(super) fn path_of(backup: &Path) -> PathBuf {
    let mut name = backup.as_os_str().to_owned();
    name.push(".revoked");
    name.into()
}
