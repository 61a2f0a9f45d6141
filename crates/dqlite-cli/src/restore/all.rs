//! `dqlite restore --all`: restores each database that it can, and lists the others.

use dqlite_client::Config;
use serde_json::json;

use super::collection::Collection;
use super::revocations::Revocations;
use crate::backup::set::is_damage;
use crate::backup::{self, BackupOptions};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, counted};
use crate::cli::report::Report;
use crate::file::database::Database;
use crate::file::partial::PartialDirectory;
use crate::file::source::Source;
use crate::import::copy::{CopyOptions, Existing, Present};
use crate::import::is_unfinished;
use crate::import::pages::is_copy_of;

/// The result of a command that may have restored only some databases.
pub(crate) struct Outcome {
    pub(crate) report: Report,
    /// Lists the databases that are not restored, or only to an older state.
    pub(crate) failure: Option<Failure>,
}

/// What the cluster has under the name of a database.
enum Target {
    /// Nothing, an unfinished copy of the same file, or content that `--force` replaces.
    Free,
    /// The same content, for example from an earlier run.
    Equal,
    /// Content that cannot be compared, because the source or the database is unreadable.
    Unknown(Failure),
    /// Other content. The failure names it.
    Different(Failure),
}

/// Checks all targets, then restores one database after the other.
pub(crate) fn into_cluster(
    config: &Config,
    collection: &Collection,
    options: CopyOptions,
    revocations: &Revocations,
    progress: &mut Progress,
) -> Result<Outcome> {
    let config_of = |name: &str| config.clone().with_database(name);

    // A part of a damaged set must not replace data that is in use.
    if options.existing == Existing::Replace {
        collection.check_files(progress)?;
    }

    // Other content may mean that this is the wrong cluster, so it stops all databases.
    let mut targets = Vec::new();
    for name in collection.names() {
        match inspect(&config_of(name), collection, options, progress) {
            Ok(Target::Different(refusal)) => {
                let advice = "Without --all, the command restores one database";
                return Err(refusal.followed_by(advice));
            }
            Ok(target) => targets.push((name, target)),
            // These concern one database, for example one that the credential does not cover.
            Err(failure) if matches!(failure.status, ExitStatus::Failed | ExitStatus::Damaged) => {
                targets.push((name, Target::Unknown(failure)));
            }
            Err(failure) => return Err(failure),
        }
    }

    // The first copy revokes the names, but a successful restore may have nothing to copy.
    if targets.is_empty() || targets.iter().any(|it| matches!(it.1, Target::Equal)) {
        revocations.apply(config, options.patience, progress)?;
    }

    let (mut lines, mut reports, mut equal) = (Vec::new(), Vec::new(), Vec::new());
    let mut failures: Vec<(&str, Failure)> = Vec::new();
    for (name, target) in targets {
        // Each further database would only wait for its patience to end.
        let is_unreachable = |(_, it): &(&str, Failure)| it.status == ExitStatus::Unreachable;
        let restored = match target {
            Target::Equal => {
                lines.push(format!("{name}: has this content already"));
                equal.push(name);
                continue;
            }
            Target::Unknown(failure) | Target::Different(failure) => Err(failure),
            Target::Free if failures.iter().any(is_unreachable) => Err(Failure::failed(
                "not tried, because the cluster is unreachable",
            )),
            Target::Free => collection.open(name, progress).and_then(|input| {
                super::database(&config_of(name), &input, options, revocations, progress)
            }),
        };
        match restored {
            Ok(report) => {
                lines.push(report.text);
                reports.push(report.json);
            }
            Err(failure) => failures.push((name, failure)),
        }
    }

    let count = counted((reports.len() + equal.len()) as u64, "database");
    lines.push(format!("{collection}: {count} restored"));
    let report = Report {
        text: lines.join("\n"),
        json: json!({ "databases": reports, "equal": equal }),
    };
    let advice = "The same command tries them again. Without --all, it restores one database, \
                  also from an earlier point or another backup";
    Ok(Outcome::new(report, collection, &failures, advice))
}

fn inspect(
    config: &Config,
    collection: &Collection,
    options: CopyOptions,
    progress: &mut Progress,
) -> Result<Target> {
    if options.existing == Existing::Replace {
        return Ok(Target::Free);
    }
    let present = Present::read(config, options.patience)?;
    let Err(refusal) = present.refuse_content(&config.database) else {
        return Ok(Target::Free);
    };

    let opened = collection
        .open(&config.database, progress)
        .and_then(|input| Ok((Source::open(&input, progress)?, input)));
    let (source, _input) = match opened {
        Ok(opened) => opened,
        Err(failure) => return Ok(Target::Unknown(failure)),
    };
    if is_unfinished(config, &source, options)? {
        return Ok(Target::Free);
    }

    let directory = PartialDirectory::temporary()?;
    let path = directory.path().join("database");
    let of_leader = BackupOptions {
        keeps_corrupt: false,
        ..BackupOptions::of_leader(options.patience)
    };
    let compared = backup::run(config, &path, &of_leader, progress)
        .and_then(|_| is_copy_of(&source.database, &Database::open(&path)?));
    Ok(match compared {
        Ok(true) => Target::Equal,
        Ok(false) => Target::Different(refusal),
        // Damage is no sign of a wrong cluster, so it does not stop the other databases.
        Err(why) if is_damage(&why) => Target::Unknown(Failure::failed(format!(
            "its content in the cluster is damaged, and was not changed: {why}\nIf no member can \
             repair it, remove it with `dqlite drop` first; --force does not replace it"
        ))),
        Err(why) => {
            let doubt = format!("It could not be compared with its source: {why}");
            Target::Different(refusal.followed_by(&doubt))
        }
    })
}

impl Outcome {
    /// Adds the source and the failed databases to a report. `advice` says what to do about them.
    pub(super) fn new(
        mut report: Report,
        collection: &Collection,
        failures: &[(&str, Failure)],
        advice: &str,
    ) -> Self {
        collection.describe(&mut report.json);
        let mut failed = Vec::new();
        for (name, failure) in failures {
            failed.push(json!({ "database": name, "error": failure.message }));
        }
        report.json["failed"] = failed.into();

        let failure = combined(failures).map(|failure| failure.followed_by(advice));
        Self { report, failure }
    }

    /// Adds the databases that are restored to an older state, each with the reason.
    #[cfg(target_os = "linux")]
    pub(super) fn with_behind(mut self, behind: &[(&str, String)]) -> Self {
        if behind.is_empty() {
            return self;
        }

        let count = counted(behind.len() as u64, "database");
        let mut lines = vec![format!("{count} restored to an older state:")];
        let mut listed = Vec::new();
        for (name, lack) in behind {
            lines.push(format!("  {name}: {lack}"));
            listed.push(json!({ "database": name, "error": lack }));
        }
        self.report.json["behind"] = listed.into();

        lines.extend(self.failure.map(|failure| failure.message));
        self.failure = Some(Failure::damaged(lines.join("\n")));
        self
    }
}

/// One failure that lists all; `None` if there is none.
pub(super) fn combined(failures: &[(&str, Failure)]) -> Option<Failure> {
    let (_, first) = failures.first()?;

    // A script must learn of an unknown outcome, whatever else has failed.
    let has = |status: &ExitStatus| failures.iter().any(|(_, it)| it.status == *status);
    let worst = [ExitStatus::OutcomeUnknown, ExitStatus::Damaged];
    let status = worst.into_iter().find(has).unwrap_or(first.status);

    let count = counted(failures.len() as u64, "database");
    let mut lines = vec![format!("{count} not restored:")];
    for (name, failure) in failures {
        let reason = failure.message.replace('\n', "\n    ");
        lines.push(format!("  {name}: {reason}"));
    }
    Some(Failure::new(status, lines.join("\n")))
}
