//! `dqlite tls show`: prints the content of certificates.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dqlite_client::tls::{Facts, Files, Identity};
use serde_json::{Value, json};
use time::OffsetDateTime;

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Context as _, Result};

const DAY_SECONDS: i64 = 86_400;

/// Prints the certificates in these files. The status is 3 if one of them is not valid today.
pub(crate) fn show(files: &[PathBuf], as_json: bool) -> Result<ExitStatus> {
    let now = SystemTime::now();
    let mut status = ExitStatus::Success;
    let mut out = io::stdout().lock();
    for file in files {
        for facts in read(file)? {
            let dates = facts.dates_text(now);
            if dates.is_some() {
                status = ExitStatus::Unreachable;
            }
            if as_json {
                writeln!(out, "{}", document(file, &facts, dates.as_deref()))?;
            } else {
                write!(out, "{}", text(file, &facts, now, dates))?;
            }
        }
    }
    Ok(status)
}

fn read(file: &Path) -> Result<Vec<Facts>> {
    let identity = Identity::load(&Files::new(file));
    let identity = identity.context(format_args!("read {}", file.display()))?;
    Ok(identity.signers().to_vec())
}

fn text(file: &Path, facts: &Facts, now: SystemTime, dates: Option<String>) -> String {
    let validity = dates.unwrap_or_else(|| {
        let left = facts.left(now).unwrap_or_default().as_secs();
        format!("{} days left", left / DAY_SECONDS.unsigned_abs())
    });
    format!(
        "{}\n  subject  {}\n  issuer   {}\n  names    {}\n  good     {} to {}, {validity}\n",
        file.display(),
        facts.subject,
        facts.issuer,
        facts.names_text(),
        day(facts.not_before),
        day(facts.not_after),
    )
}

fn document(file: &Path, facts: &Facts, dates: Option<&str>) -> Value {
    json!({
        "file": file,
        "subject": facts.subject,
        "issuer": facts.issuer,
        "names": facts.names,
        "not_before": facts.not_before,
        "not_after": facts.not_after,
        "wrong": dates,
    })
}

/// Returns the date of a time in seconds since 1970, such as `2026-11-21`.
fn day(seconds: i64) -> String {
    match OffsetDateTime::from_unix_timestamp(seconds) {
        Ok(time) => time.date().to_string(),
        Err(_) => format!("second {seconds}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seconds_are_shown_as_date() {
        for (seconds, text) in [
            (0, "1970-01-01"),
            (1_795_219_200, "2026-11-21"),
            (-1, "1969-12-31"),
            (i64::MAX, "second 9223372036854775807"),
        ] {
            assert_eq!(day(seconds), text);
        }
    }
}
