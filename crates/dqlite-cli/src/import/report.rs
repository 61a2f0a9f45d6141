//! What an import tells its user.

use dqlite_client::Config;
use serde_json::json;

use super::copy::{Copied, Method};
use super::text::options::TextOptions;
use crate::cli::failure::Failure;
use crate::cli::progress::{Progress, counted};
use crate::cli::report::Report;
use crate::file::input::Input;

/// The number of refused rows that get a message.
const NAMED_ROWS: usize = 5;

/// Names the first of the lines that an existing table has refused.
pub(super) fn name_refused(input: &Input, refused: &[(i64, String)], progress: &mut Progress) {
    for (line, reason) in refused.iter().take(NAMED_ROWS) {
        progress.note(&format!("left out: {input}:{line}: {reason}"));
    }
}

/// Names the file of `--rejects` if a run has written it before it failed.
pub(super) fn with_rejects(failure: Failure, text: &TextOptions) -> Failure {
    match &text.rejects {
        Some(path) if path.exists() => failure.followed_by(&format!(
            "The rows that were left out are in {}. Move that file away before a further run",
            path.display()
        )),
        _ => failure,
    }
}

/// The part of a report about skipped rows; empty if there are none.
pub(super) fn left_out(skipped: u64) -> String {
    match skipped {
        0 => String::new(),
        rows => format!(", {} left out", counted(rows, "row")),
    }
}

/// Adds how many apostrophes were removed, since a file of another program may have meant them.
pub(super) fn with_unescaped(mut report: Report, unescaped: u64) -> Report {
    if unescaped > 0 {
        report.text = format!(
            "{}. Removed {} in front of formulas; --keep-formulas keeps them",
            report.text,
            counted(unescaped, "apostrophe")
        );
    }
    report
}

pub(super) fn of_copy(input: &Input, config: &Config, copied: &Copied, skipped: u64) -> Report {
    let (rows, left_out) = (copied.rows, left_out(skipped));
    let seconds = input.opened.elapsed().as_secs_f64();
    let (method, proof) = match copied.method {
        Method::Pages => ("pages", ", compared with the file by checksum"),
        Method::Rows => ("rows", ", compared with the file"),
    };
    let compared = if copied.compared { proof } else { "" };
    let continued = if copied.continued { " (continued)" } else { "" };
    let count = counted(rows, "row");
    let tables = counted(copied.tables, "table");
    let place = format!("{tables} copied to {}", config.database);
    Report {
        text: format!(
            "{input}: {count} in {place}{left_out}{compared}, in {seconds:.1} s{continued}"
        ),
        json: json!({
            "file": input.name,
            "database": config.database,
            "method": method,
            "tables": copied.tables,
            "rows": rows,
            "skipped": skipped,
            "compared": copied.compared,
            "continued": copied.continued,
            "seconds": seconds,
        }),
    }
}
