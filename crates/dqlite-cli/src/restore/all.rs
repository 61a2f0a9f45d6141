//! `dqlite restore --all`: restores each database that it can, and lists the others.

use dqlite_archive::IfBehind;
use dqlite_client::Config;
use serde_json::json;

use super::collection::Collection;
use super::files::Files;
use super::revocations::Revocations;
use crate::backup::set::is_damage;
use crate::backup::{self, BackupOptions};
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, counted};
use crate::cli::report::Report;
use crate::file::database::Database;
use crate::file::input::Input;
use crate::file::partial::PartialDirectory;
use crate::file::source::Source;
use crate::file::space;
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
}

/// Checks all targets, then restores one database after the other.
pub(crate) fn into_cluster(
    config: &Config,
    collection: &Collection,
    options: CopyOptions,
    revocations: &Revocations,
    progress: &mut Progress,
) -> Result<Outcome> {
    // A part of a damaged set must not replace data that is in use.
    if options.existing == Existing::Replace {
        collection.check_files(progress)?;
    }

    let targets = inspect(config, collection, options, progress)?;

    // The first copy revokes the names, but a successful restore may have nothing to copy.
    if targets.is_empty() || targets.iter().any(|it| matches!(it.1, Target::Equal)) {
        revocations.apply(config, options.patience, progress)?;
    }

    let (mut lines, mut reports, mut equal) = (Vec::new(), Vec::new(), Vec::new());
    let mut failures: Vec<(&str, Failure)> = Vec::new();
    let mut is_unreachable = false;
    let free = targets.iter().filter(|it| matches!(it.1, Target::Free));
    let free: Vec<&str> = free.map(|(name, _)| *name).collect();
    let mut files = files_of(collection, &free);
    for (name, target) in targets {
        let restored = match target {
            Target::Equal => {
                lines.push(format!("{name}: has this content already"));
                equal.push(name);
                continue;
            }
            Target::Unknown(failure) => Err(failure),
            // Each further database would only wait for its patience to end.
            Target::Free if is_unreachable => Err(Failure::failed(
                "not tried, because the cluster is unreachable",
            )),
            Target::Free => files.open(name, progress).and_then(|(input, _)| {
                let config = config.clone().with_database(name);
                super::database(&config, &input, options, revocations, progress)
            }),
        };
        match restored {
            Ok(report) => {
                lines.push(report.text);
                reports.push(report.json);
            }
            Err(failure) => {
                is_unreachable |= failure.status == ExitStatus::Unreachable;
                failures.push((name, failure));
            }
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

fn files_of<'a>(collection: &'a Collection, names: &'a [&'a str]) -> Files<'a> {
    Files::new(collection, names, IfBehind::Fail, &space::temporary)
}

/// Looks at the target of each database. Other content may mean that this is the wrong cluster, so
/// it stops all databases.
fn inspect<'a>(
    config: &Config,
    collection: &'a Collection,
    options: CopyOptions,
    progress: &mut Progress,
) -> Result<Vec<(&'a str, Target)>> {
    let config_of = |name: &str| config.clone().with_database(name);
    let names = collection.names().into_iter();
    let mut targets: Vec<_> = names.map(|name| (name, Target::Free)).collect();
    if options.existing == Existing::Replace {
        return Ok(targets);
    }

    // The databases with content are found first, so that a refusal does not read all the others.
    let mut occupied = Vec::new();
    for (name, target) in &mut targets {
        match Present::read(&config_of(name), options.patience) {
            Ok(present) => {
                if let Err(refusal) = present.refuse_content(name) {
                    occupied.push((*name, target, refusal));
                }
            }
            Err(failure) => *target = unknown(failure)?,
        }
    }

    let names: Vec<&str> = occupied.iter().map(|(name, ..)| *name).collect();
    let mut files = files_of(collection, &names);
    for (name, target, refusal) in occupied {
        *target = match files.open(name, progress) {
            Ok((input, _)) => {
                compare(&config_of(name), &input, refusal, options, progress).or_else(unknown)?
            }
            Err(failure) => Target::Unknown(failure),
        };
    }
    Ok(targets)
}

/// Goes on after a failure that concerns one database, such as one that the credential lacks.
fn unknown(failure: Failure) -> Result<Target> {
    match failure.status {
        ExitStatus::Failed | ExitStatus::Damaged => Ok(Target::Unknown(failure)),
        _ => Err(failure),
    }
}

/// Compares a database that has content with its source. Fails with `refusal` if they differ.
fn compare(
    config: &Config,
    input: &Input,
    refusal: Failure,
    options: CopyOptions,
    progress: &mut Progress,
) -> Result<Target> {
    let source = match Source::open(input, progress) {
        Ok(source) => source,
        Err(failure) => return Ok(Target::Unknown(failure)),
    };
    if is_unfinished(config, &source, options)? {
        return Ok(Target::Free);
    }

    let directory = PartialDirectory::temporary()?;
    let path = directory.path().join("database");
    let of_leader = BackupOptions::for_comparison(options.patience);
    let compared = backup::run(config, &path, &of_leader, progress)
        .and_then(|_| is_copy_of(&source.database, &Database::open(&path)?));
    let refusal = match compared {
        Ok(true) => return Ok(Target::Equal),
        Ok(false) => refusal,
        // Damage is no sign of a wrong cluster, so it does not stop the other databases.
        Err(why) if is_damage(&why) => {
            return Ok(Target::Unknown(Failure::failed(format!(
                "its content in the cluster is damaged, and was not changed: {why}\nIf no member \
                 can repair it, remove it with `dqlite drop` first; --force does not replace it"
            ))));
        }
        Err(why) => {
            refusal.followed_by(&format!("It could not be compared with its source: {why}"))
        }
    };
    Err(refusal.followed_by("Without --all, the command restores one database"))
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
