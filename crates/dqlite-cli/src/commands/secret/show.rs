//! `dqlite secret show`: prints what a credential is, and never its key.

use std::io::{self, Write as _};
use std::path::Path;
use std::time::SystemTime;

use dqlite_archive::Time;
use dqlite_client::tls::internal::Rights;
use dqlite_client::tls::{Facts, SecretSource};
use serde_json::{Value, json};

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::Result;
use crate::cli::terminal_text::escaped;

const DAY_SECONDS: u64 = 86_400;

/// Prints each entry of the file. The status is 3 if a credential is not valid today.
pub(super) fn show(file: &Path, as_json: bool) -> Result<ExitStatus> {
    let secret = SecretSource::File(file.to_owned()).read()?;
    let (now, mut out) = (SystemTime::now(), io::stdout().lock());

    let mut status = ExitStatus::Success;
    for entry in secret.credentials()? {
        let (text, document) = match &entry {
            Some((facts, rights)) => (text(facts, rights, now), document(facts, rights, now)),
            None => (
                "the secret of a cluster: it has all rights, and never expires".to_owned(),
                json!({ "kind": "secret" }),
            ),
        };
        if entry.is_some_and(|(facts, _)| facts.dates_text(now).is_some()) {
            status = ExitStatus::Unreachable;
        }

        if as_json {
            writeln!(out, "{document}")?;
        } else {
            writeln!(out, "{}", escaped(&text))?;
        }
    }
    Ok(status)
}

fn text(facts: &Facts, rights: &Rights, now: SystemTime) -> String {
    let name = facts.common_name().unwrap_or_default();
    let access = if rights.may_write {
        "read and write"
    } else {
        "read-only"
    };
    let databases = match &rights.databases {
        Some(names) => {
            let quoted: Vec<_> = names.iter().map(|name| format!("{name:?}")).collect();
            quoted.join(", ")
        }
        None => "all".to_owned(),
    };

    let seconds = u64::try_from(facts.not_after).unwrap_or(0);
    let expiry = Time(seconds.saturating_mul(1000));
    let validity = facts.dates_text(now).unwrap_or_else(|| {
        let left = facts.left(now).unwrap_or_default().as_secs();
        format!("{} days left", left / DAY_SECONDS)
    });
    format!(
        "{name}\n  rights     {access}\n  databases  {databases}\n  expires    {expiry}, {validity}"
    )
}

fn document(facts: &Facts, rights: &Rights, now: SystemTime) -> Value {
    json!({
        "kind": "credential",
        "name": facts.common_name(),
        "read_only": !rights.may_write,
        "databases": rights.databases,
        "not_after": facts.not_after,
        "wrong": facts.dates_text(now),
    })
}
