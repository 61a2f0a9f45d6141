//! `dqlite backup --salvage`: saves what is left of a database that has lost pages.
//!
//! Such a file is no backup. It gets no checksum, no name that `--keep` counts, and no metric.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Instant;

use dqlite_client::internal::salvage::{Salvaged, salvage};
use dqlite_client::{Address, Config, Error, FailureKind};
use serde_json::json;

use super::retention::Series;
use super::{Backup, BackupOptions, From};
use crate::backup;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, Unit, counted, size};
use crate::cli::report::Report;
use crate::cli::retry::patiently;
use crate::file::output;
use crate::file::partial::{self, PartialDirectory};

/// The result of a salvage.
pub(crate) enum Outcome {
    /// A node had all pages, so this is an ordinary backup.
    Whole(Backup),
    /// The file lacks pages. The failure says how to get its rows.
    Partial(Report, Failure),
}

/// Returns true if a copy has failed because a node cannot read a page.
pub(crate) fn is_lost_page(failure: &Failure) -> bool {
    let kind = failure.client_error.as_ref().and_then(Error::failure_kind);
    matches!(kind, Some(FailureKind::Corrupt | FailureKind::Storage))
}

/// Adds the way out to the failure of a plain backup, if it has one.
pub(super) fn with_advice(failure: Failure, config: &Config, from: &From) -> Failure {
    let address = failure.client_error.as_ref().and_then(Error::address);
    let Some(address) = address.filter(|_| is_lost_page(&failure)) else {
        return failure;
    };

    let (address, database) = (shell_word(address), shell_word(&config.database));
    let source = match from {
        From::Node(_) => format!(" --from {address}"),
        From::Any | From::Leader => String::new(),
    };
    failure.followed_by(&format!(
        "If no member has the page, this saves the other rows:\n  \
         dqlite backup {address} {database}{source} --salvage -o salvaged.db"
    ))
}

/// Writes a backup to `path`, or else the pages that are left.
pub(crate) fn run(
    config: &Config,
    path: &Path,
    options: &BackupOptions,
    progress: &mut Progress,
) -> Result<Outcome> {
    let begun = Instant::now();
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if Series::Of(&config.database).has(&name) {
        let text = format!("--keep would count {name} as a backup; choose another name");
        return Err(Failure::usage(text));
    }
    if path.is_file() {
        let text = format!("{} exists already; choose another name", path.display());
        return Err(Failure::unsafe_without_force(text));
    }

    // Another member may have all pages.
    match backup::run(config, path, options, progress) {
        Err(failure) if is_lost_page(&failure) => {}
        saved => return saved.map(Outcome::Whole),
    }

    let directory = PartialDirectory::beside(path)?;
    progress.begin("salvaging", Unit::Bytes, 0);
    let (node, salvaged) = patiently(options.patience, || {
        let node = match &options.from {
            From::Node(address) => address.clone(),
            From::Any | From::Leader => backup::leader(config)?,
        };
        let mut report = |arrived, total| progress.set(arrived, total);
        match salvage(config, &node, directory.path(), &mut report) {
            Ok(salvaged) => Ok((node, salvaged)),
            Err(error) => Err(Failure::of_copy(path, error)),
        }
    })?;

    // The node has repaired its pages meanwhile, or a read error has passed.
    if salvaged.lost.ranges.is_empty() {
        drop(salvaged);
        return backup::run(config, path, options, progress).map(Outcome::Whole);
    }

    // Another process may have created the file meanwhile.
    output::check_database(path, false)?;
    partial::publish(salvaged.path(), path).map_err(|error| Failure::unwritten(path, &error))?;

    let mut report = report(&salvaged, path, &node);
    report.json["seconds"] = begun.elapsed().as_secs_f64().into();
    Ok(Outcome::Partial(report, next_steps(&salvaged, path)))
}

fn report(salvaged: &Salvaged, path: &Path, node: &Address) -> Report {
    let ranges = &salvaged.lost.ranges;
    let lost = ranges.iter().map(|it| u64::from(it.end() - it.start()) + 1);
    let text = format!(
        "{}: {}, from {node}, damaged, {} lost",
        path.display(),
        size(salvaged.bytes),
        counted(lost.sum(), "page")
    );

    let pairs: Vec<[u32; 2]> = ranges.iter().map(|it| [*it.start(), *it.end()]).collect();
    let json = json!({
        "file": path, "bytes": salvaged.bytes, "source": node.as_str(), "lost_pages": pairs,
    });
    Report { text, json }
}

/// The failure that names the lost pages, and says how to get the other rows.
fn next_steps(salvaged: &Salvaged, path: &Path) -> Failure {
    let ranges = &salvaged.lost.ranges;
    let pages: Vec<String> = ranges.iter().map(range_text).collect();
    let file = shell_word(&path.to_string_lossy());
    let mut lines = vec![
        format!(
            "{} is no complete backup. It has zeros in place of these pages: {}",
            path.display(),
            pages.join(", ")
        ),
        format!("The node says: {}", salvaged.lost.first_reason),
        "SQLite copies the other rows into a new file:".to_owned(),
        format!("  sqlite3 {file} .recover | sqlite3 recovered.db"),
        "Rows whose table is not known go into the table lost_and_found, which may also get \
         deleted ones. A long value may have zeros in place of a lost part."
            .to_owned(),
    ];

    let has_lost_schema = ranges.first().is_some_and(|it| it.contains(&1));
    if has_lost_schema {
        let text = "Page 1 had the schema, and is replaced by an empty one: create the tables \
                    again, and fill them from lost_and_found.";
        lines.push(text.to_owned());
    }

    let text = "If .recover reports \"SQL logic error\" or lacks sqlite_dbpage, as in Debian 12, \
                use the sqlite3 of Debian 13, or another one with SQLITE_ENABLE_DBPAGE_VTAB.";
    lines.push(text.to_owned());
    if !has_lost_schema {
        lines.push(format!(
            "With any sqlite3, `sqlite3 {file} '.clone cloned.db'` saves the rows before the first \
             and behind the last lost page of each table."
        ));
    }
    Failure::damaged(lines.join("\n"))
}

fn range_text(range: &RangeInclusive<u32>) -> String {
    match (range.start(), range.end()) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}-{last}"),
    }
}

/// A text as one word of a command that the user can paste into a shell.
fn shell_word(text: &str) -> String {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "_-.:/@".contains(it);
    if text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_stay_one_word_in_the_advice() {
        assert_eq!(shell_word("h1:9001"), "h1:9001");
        assert_eq!(shell_word("it's $HOME; a"), r"'it'\''s $HOME; a'");
    }
}
