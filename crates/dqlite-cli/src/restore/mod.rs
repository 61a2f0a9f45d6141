//! Restores backups and archives. `import` copies the data into a running cluster.

pub(crate) mod all;
pub(crate) mod collection;
mod files;
#[cfg_attr(not(target_os = "linux"), path = "no_new_node.rs")]
pub(crate) mod new_node;
pub(crate) mod point;
pub(crate) mod revocations;
pub(crate) mod trial;

use dqlite_client::Config;

use self::revocations::Revocations;
use crate::cli::failure::Result;
use crate::cli::progress::Progress;
use crate::cli::report::Report;
use crate::file::input::Input;
use crate::import::copy::CopyOptions;
use crate::import::copy_file;
use crate::import::text::options::TextOptions;

/// Restores the configured database.
pub(crate) fn database(
    config: &Config,
    input: &Input,
    options: CopyOptions,
    revocations: &Revocations,
    progress: &mut Progress,
) -> Result<Report> {
    let text = TextOptions::default();
    let revoke = |progress: &mut Progress| revocations.apply(config, options.patience, progress);
    match copy_file(config, input, &text, options, &revoke, progress) {
        Err(failure) if revocations.has_changed_cluster() => {
            Err(failure.followed_by("But the names that the backup lists as revoked stay revoked"))
        }
        result => result,
    }
}
