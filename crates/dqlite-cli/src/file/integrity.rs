//! SQLite's own checks of a database file.

use std::fs;
use std::path::Path;

use super::database::Database;
use super::reader::Reader as _;
use super::schema;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, Unit};
use crate::format::quoted_text;
use crate::system::ReadBytes;

/// SQLite's text for a virtual table whose extension is not loaded.
pub(crate) const NO_MODULE: &str = "no such module";
/// A check looks each row up in each index. With SQLite's default of 2 MB, most lookups in a large
/// index read its pages again.
const CACHE_KIBIBYTES: u32 = 64_000;
const MAX_FINDINGS: usize = 1000;
const SHOWN_LINES: usize = 4;
const FTS4_DIFFERS: &str = "malformed inverted index for FTS4 table main.";

/// Checks a new file. If it is corrupt, it is kept beside `output`: it may be the only copy.
pub(crate) fn check_copy(
    copy: &Path,
    output: Option<&Path>,
    progress: &mut Progress,
) -> Result<()> {
    let checked = check_as_far_as_possible(&Database::open(copy)?, progress);
    match (checked, output) {
        (Err(failure), Some(output)) if failure.status == ExitStatus::Damaged => {
            let mut kept = output.as_os_str().to_owned();
            kept.push(".bad");
            fs::rename(copy, &kept)?;
            let text = format!("{}. It is kept as {}", failure.message, kept.display());
            Err(Failure::damaged(text))
        }
        (checked, _) => checked,
    }
}

/// Runs `PRAGMA quick_check` or `PRAGMA integrity_check`. Returns the FTS4 tables that differ from
/// their external content, which the application may intend.
pub(crate) fn check_integrity(
    mut database: &Database,
    pragma: &str,
    progress: &mut Progress,
) -> Result<Vec<String>> {
    // SQLite reads each page at least once, and does not tell how far it is. So there is no total.
    progress.begin("checking", Unit::Bytes, 0);
    let read_bytes = ReadBytes::of_this_thread();
    let check = || {
        let usual_cache = database.integer("PRAGMA cache_size")?;
        database.execute(&format!("PRAGMA cache_size = -{CACHE_KIBIBYTES}"))?;
        let findings = database.texts(&format!("PRAGMA {pragma}({MAX_FINDINGS})"))?;
        database.execute(&format!("PRAGMA cache_size = {usual_cache}"))?;
        Ok(findings)
    };
    let findings: Result<Vec<String>> = progress.during(|| read_bytes.get(), check);
    let mut findings = findings.map_err(Failure::of_check)?;

    let is_complete = findings.len() < MAX_FINDINGS;
    let differing = findings
        .iter()
        .filter_map(|it| it.strip_prefix(FTS4_DIFFERS));
    let differing = differing.map(str::to_owned).collect();
    findings.retain(|finding| finding != "ok" && !(is_complete && is_harmless(finding, database)));
    if findings.is_empty() {
        return Ok(differing);
    }
    // One finding can have many lines.
    let findings: Vec<&str> = findings
        .iter()
        .flat_map(|text| text.lines())
        .take(SHOWN_LINES)
        .collect();
    Err(Failure::damaged(findings.join("; ")).of_check())
}

/// SQLite compares an FTS4 index with its content even if there is none (`content=''`), or if the
/// application decides which rows of another table are indexed. It does neither for FTS5.
fn is_harmless(finding: &str, mut database: &Database) -> bool {
    let Some(table) = finding.strip_prefix(FTS4_DIFFERS) else {
        return finding.starts_with("unable to validate the inverted index for FTS4 table")
            && finding.ends_with(": SQL logic error");
    };
    let table = quoted_text(table);
    let definition = database.texts(&format!(
        "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = {table}"
    ));
    let is_external =
        |sql: &String| schema::option(sql, "content").is_some_and(|it| !it.is_empty());
    definition.is_ok_and(|sql| sql.iter().any(is_external))
}

/// Runs the full check. If the schema needs a function or a collation of the application, only the
/// structure can be checked, and a note says so.
pub(crate) fn check_as_far_as_possible(database: &Database, progress: &mut Progress) -> Result<()> {
    let differing = match check_integrity(database, "integrity_check", progress) {
        Err(failure) if lacks_definition(&failure) => {
            let (differing, lack) = (check_structure(database, progress)?, failure.message);
            progress.note(&format!(
                "only the structure is checked, not indexes and constraints: {lack}"
            ));
            differing
        }
        checked => checked?,
    };
    for table in differing {
        progress.note(&format!(
            "the full-text index {table} does not match its content table; rebuild it, unless \
             the application indexes only some rows"
        ));
    }
    Ok(())
}

/// Returns true if SQLite lacks what only a client or an extension of the nodes defines.
pub(crate) fn lacks_definition(failure: &Failure) -> bool {
    failure.status != ExitStatus::Damaged && names_missing_definition(&failure.message)
}

/// The same for a message of SQLite.
pub(crate) fn names_missing_definition(message: &str) -> bool {
    let texts = [
        "no such collation",
        "unknown function",
        "no such function",
        NO_MODULE,
    ];
    texts.iter().any(|it| message.contains(it))
}

/// The quick check compares no keys, but it opens each index with its collations.
fn check_structure(database: &Database, progress: &mut Progress) -> Result<Vec<String>> {
    database.execute("PRAGMA ignore_check_constraints = ON")?;
    let checked =
        database.with_any_collation(|| check_integrity(database, "quick_check", progress));
    database.execute("PRAGMA ignore_check_constraints = OFF")?;
    checked?
}
