//! `dqlite archive list` and `verify`.

use std::fs::File;
use std::io::{self, Write as _};

use dqlite_archive::{Archive, Depth, Span, Survey, Target, Time};
use serde_json::{Value, json};

use super::Key;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::progress::{Progress, ProgressMode, counted, size};
use crate::cli::report::{print_json, print_table};
use crate::cli::terminal_text::escaped;
use crate::file::integrity::check_copy;
use crate::file::partial::{self, PartialDirectory};

#[derive(Debug, clap::Args)]
pub(super) struct Inspect {
    /// A folder, or `s3://BUCKET/PREFIX`.
    place: String,
    #[command(flatten)]
    key: Key,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

impl Inspect {
    pub(super) fn list(&self) -> Result<()> {
        let survey = self.key.open(&self.place)?.survey(Depth::Records)?;
        self.report(&survey, None)
    }

    pub(super) fn verify(&self) -> Result<()> {
        partial::remove_at_signals()?;
        let archive = self.key.open(&self.place)?;
        let mut survey = archive.survey(Depth::Pages)?;
        let (mut restored, newest) = (0, survey.ranges.last().map(|range| range.to));
        for database in survey
            .databases
            .iter()
            .filter(|it| Some(it.span.to) == newest)
        {
            match check_restored(&archive, &database.name, survey.newest_point) {
                Ok(()) => restored += 1,
                Err(failure) if failure.status == ExitStatus::Damaged => {
                    survey.damage.push(failure.during(&database.name).message);
                }
                Err(failure) => return Err(failure),
            }
        }
        self.report(&survey, Some(restored))
    }

    /// `restored` counts the databases that have passed a trial restore.
    fn report(&self, survey: &Survey, restored: Option<u64>) -> Result<()> {
        if self.json {
            print_json(&document(survey, restored))?;
        } else {
            print(survey, restored)?;
        }
        if survey.damage.is_empty() {
            return Ok(());
        }
        let damage = survey.damage.join("\n  ");
        Err(Failure::bad_data(format!(
            "the archive is damaged:\n  {damage}"
        )))
    }
}

fn check_restored(archive: &Archive, name: &str, point: u64) -> Result<()> {
    let directory = PartialDirectory::temporary()?;
    let path = directory.path().join("restored.db");
    archive.restore(
        (name, Target::Point(point)),
        &File::create(&path)?,
        &mut |_, _| {},
    )?;
    check_copy(&path, None, &mut Progress::new(ProgressMode::None))
}

fn print(survey: &Survey, restored: Option<u64>) -> anyhow::Result<()> {
    let databases = survey.databases.iter().map(|it| {
        let Span { from, to } = it.span;
        vec![
            it.name.clone(),
            from.to_string(),
            to.to_string(),
            size(it.bytes),
        ]
    });
    print_table(
        &["database", "from", "to", "size"],
        &databases.collect::<Vec<_>>(),
    )?;
    let mut lines = vec![String::new()];
    let gaps = survey.gaps();
    lines.extend(gaps.map(|Span { from, to }| format!("gap: nothing between {from} and {to}")));
    for Span { from, to } in survey.setbacks() {
        lines.push(format!("clock: set back from {from} to {to}"));
    }
    for (point, time) in &survey.new_timelines {
        lines.push(format!("new timeline: from point {point} at {time}"));
    }
    let points = counted(survey.points, "point");
    let gaps = counted(survey.gaps().count() as u64, "gap");
    if let Some(Span { to, .. }) = survey.ranges.last() {
        let age = Time::now().since(*to).as_secs();
        lines.push(format!("{points}, {gaps}; the newest point is {age} s old"));
    }
    if let Some(restored) = restored.filter(|_| survey.damage.is_empty()) {
        let (pages, restored) = (
            counted(survey.checked_pages, "page"),
            counted(restored, "database"),
        );
        lines.push(format!(
            "no damage: {pages} checked, {restored} restored and checked"
        ));
    }
    Ok(writeln!(io::stdout(), "{}", escaped(&lines.join("\n")))?)
}

fn document(survey: &Survey, restored: Option<u64>) -> Value {
    let span = |Span { from, to }| json!({ "from": from.to_string(), "to": to.to_string() });
    let databases = survey.databases.iter().map(|database| {
        let mut described = span(database.span);
        described["name"] = database.name.as_str().into();
        described["bytes"] = database.bytes.into();
        described
    });
    let timeline =
        |(point, time): &(u64, Time)| json!({ "point": point, "from": time.to_string() });
    json!({
        "cluster_id": format!("{:016x}", survey.cluster),
        "points": survey.points,
        "databases": databases.collect::<Value>(),
        "ranges": survey.ranges.iter().copied().map(span).collect::<Value>(),
        "gaps": survey.gaps().map(span).collect::<Value>(),
        "clock_setbacks": survey.setbacks().map(span).collect::<Value>(),
        "new_timelines": survey.new_timelines.iter().map(timeline).collect::<Value>(),
        "damage": survey.damage,
        "checked_pages": survey.checked_pages,
        "restored_databases": restored.unwrap_or(0),
    })
}
