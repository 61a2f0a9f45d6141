//! Restores backups and archives. `import` copies the data into a running cluster.

#[cfg_attr(not(target_os = "linux"), path = "no_new_node.rs")]
pub(crate) mod new_node;
pub(crate) mod point;

use std::path::Path;

use dqlite_client::Config;
use serde_json::json;

use crate::backup::set::BackupSet;
use crate::cli::failure::Result;
use crate::cli::progress::{Progress, counted};
use crate::cli::report::Report;
use crate::file::input::Input;
use crate::import::copy::{CopyOptions, Existing, Present};
use crate::import::copy_file;
use crate::import::text::options::TextOptions;

/// Restores the configured database.
pub(crate) fn database(
    config: &Config,
    input: &Input,
    options: CopyOptions,
    progress: &mut Progress,
) -> Result<Report> {
    copy_file(config, input, &TextOptions::default(), options, progress)
}

/// Checks all files and targets, then restores one database after the other.
pub(crate) fn all_databases(
    config: &Config,
    directory: &Path,
    options: CopyOptions,
    progress: &mut Progress,
) -> Result<Report> {
    let set = BackupSet::find(directory)?;
    let files = set.checked_files(progress)?;
    let config_of = |name: &str| config.clone().with_database(name);
    for (name, _) in files
        .iter()
        .filter(|_| options.existing == Existing::Refuse)
    {
        let present = Present::read(&config_of(name), None, options.patience)?;
        present.refuse_content(name)?;
    }
    let (mut lines, mut reports) = (Vec::new(), Vec::new());
    for (name, file) in &files {
        let restored = Input::open(file, progress)
            .and_then(|input| database(&config_of(name), &input, options, progress));
        let report = restored.map_err(|error| {
            let before = counted(reports.len() as u64, "database");
            let state = format!("This concerns only {name}. Restored before it: {before}");
            error.followed_by(&state)
        })?;
        lines.push(report.text);
        reports.push(report.json);
    }
    let (count, directory) = (counted(files.len() as u64, "database"), set.directory());
    lines.push(format!("{}: {count} restored", directory.display()));
    Ok(Report {
        text: lines.join("\n"),
        json: json!({ "directory": directory, "databases": reports }),
    })
}
