//! Restores backups and archives. `import` copies the data into a running cluster.

#[cfg_attr(not(target_os = "linux"), path = "no_new_node.rs")]
pub(crate) mod new_node;
pub(crate) mod point;

use std::fmt::Display;
use std::path::Path;

use dqlite_archive::{Archive, Target};
use dqlite_client::Config;
use serde_json::json;

use self::point::Point;
use crate::backup::set::BackupSet;
use crate::cli::failure::Result;
use crate::cli::progress::{Progress, counted};
use crate::cli::report::Report;
use crate::file::input::Input;
use crate::file::partial::PartialDirectory;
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

/// Checks all files of a directory that `dqlite backup --all` has written, and restores them.
pub(crate) fn backup_set(
    config: &Config,
    directory: &Path,
    options: CopyOptions,
    progress: &mut Progress,
) -> Result<Report> {
    let set = BackupSet::find(directory)?;
    let files = set.checked_files(progress)?;
    let names: Vec<_> = files.iter().map(|(name, _)| *name).collect();
    let open = |index: usize, progress: &mut Progress| Input::open(&files[index].1, progress);
    let mut report = all_databases(
        config,
        &set.directory().display(),
        &names,
        open,
        options,
        progress,
    )?;
    report.json["directory"] = json!(set.directory());
    Ok(report)
}

/// Restores all databases of one point of an archive.
pub(crate) fn whole_point(
    config: &Config,
    archive: &Archive,
    target: Target,
    options: CopyOptions,
    progress: &mut Progress,
) -> Result<Report> {
    let (target, time, names) = archive.databases_at(target)?;
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let open = |index: usize, progress: &mut Progress| {
        let point = Point {
            archive,
            database: names[index],
            target,
        };
        Ok(point.rebuild(PartialDirectory::temporary()?, progress)?.0)
    };
    let mut report = all_databases(
        config,
        &format!("{archive} at {time}"),
        &names,
        open,
        options,
        progress,
    )?;
    report.json["file"] = archive.to_string().into();
    report.json["time"] = time.to_string().into();
    Ok(report)
}

/// Checks all targets, then restores one database after the other. `open` takes its index.
fn all_databases(
    config: &Config,
    source: &dyn Display,
    names: &[&str],
    open: impl Fn(usize, &mut Progress) -> Result<Input>,
    options: CopyOptions,
    progress: &mut Progress,
) -> Result<Report> {
    let config_of = |name: &str| config.clone().with_database(name);
    for name in names
        .iter()
        .filter(|_| options.existing == Existing::Refuse)
    {
        let present = Present::read(&config_of(name), None, options.patience)?;
        present.refuse_content(name)?;
    }
    let (mut lines, mut reports) = (Vec::new(), Vec::new());
    for (index, name) in names.iter().enumerate() {
        let restored = open(index, progress)
            .and_then(|input| database(&config_of(name), &input, options, progress));
        let report = restored.map_err(|error| {
            let before = counted(reports.len() as u64, "database");
            let state = format!("This concerns only {name}. Restored before it: {before}");
            error.followed_by(&state)
        })?;
        lines.push(report.text);
        reports.push(report.json);
    }
    let count = counted(names.len() as u64, "database");
    lines.push(format!("{source}: {count} restored"));
    Ok(Report {
        text: lines.join("\n"),
        json: json!({ "databases": reports }),
    })
}
