//! `dqlite cluster watch`: compares the state of the cluster with the one before.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::thread;
use std::time::Duration;

use dqlite_health::{Diagnosis, MemberHealth, Survey};
use serde_json::json;
use time::UtcDateTime;
use time::format_description::well_known::Rfc3339;

use super::Target;
use crate::cli::duration_flags::duration;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::Result;
use crate::cluster::survey::{runtime, surveyor};

/// Options of `dqlite cluster watch`.
#[derive(Debug, clap::Args)]
pub(crate) struct Watch {
    /// The polling interval, such as 500ms or 5s.
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "1s")]
    interval: Duration,
    /// Exit after this many lines.
    #[arg(long, value_name = "LINES")]
    count: Option<usize>,
    #[command(flatten)]
    target: Target,
}

/// What is compared: a value for each subject.
type State = BTreeMap<String, String>;

pub(super) fn run(options: &Watch) -> Result<ExitStatus> {
    let (runtime, mut surveyor) = (runtime()?, surveyor(&options.target.config()?));
    let mut before = State::new();
    let mut left = options.count.unwrap_or(usize::MAX);
    while left > 0 {
        let (survey, diagnosis) = runtime.block_on(surveyor.examine());
        let now = state(&survey, &diagnosis);
        for (subject, value) in changes(&before, &now).into_iter().take(left) {
            print(subject, value, options.target.json)?;
            left -= 1;
        }
        before = now;
        if left > 0 {
            thread::sleep(options.interval);
        }
    }
    Ok(ExitStatus::Success)
}

fn state(survey: &Survey, diagnosis: &Diagnosis) -> State {
    let leader = match survey.leaders().first() {
        Some((address, _)) => address,
        None if diagnosis.can_commit.is_none() => "unknown",
        None => "none",
    };
    let mut state = State::from([
        ("cluster".to_owned(), diagnosis.verdict.name().to_owned()),
        ("leader".to_owned(), leader.to_owned()),
    ]);
    for member in MemberHealth::all(survey) {
        let role = member.info.role.name();
        let value = match member.problem() {
            Some(problem) => format!("{role}, {}", problem.name),
            None => role.to_owned(),
        };
        state.insert(member.info.address.clone(), value);
    }
    state
}

/// The subjects with a new value. A member that the leader no longer lists has the value `removed`.
fn changes<'s>(before: &'s State, now: &'s State) -> Vec<(&'s str, &'s str)> {
    let new = now
        .iter()
        .filter(|(subject, value)| before.get(*subject) != Some(value))
        .map(|(subject, value)| (subject.as_str(), value.as_str()));
    let gone = before
        .keys()
        .filter(|subject| !now.contains_key(*subject))
        .map(|subject| (subject.as_str(), "removed"));
    new.chain(gone).collect()
}

fn print(subject: &str, value: &str, as_json: bool) -> Result<()> {
    let time = UtcDateTime::now().truncate_to_second().format(&Rfc3339)?;
    let mut out = io::stdout().lock();
    if as_json {
        let line = json!({ "time": time, "subject": subject, "value": value });
        writeln!(out, "{line}")?;
    } else {
        writeln!(out, "{time}  {subject}: {value}")?;
    }
    Ok(out.flush()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_found() {
        let state = |pairs: &[(&str, &str)]| -> State {
            let pairs = pairs.iter();
            pairs
                .map(|(subject, value)| ((*subject).to_owned(), (*value).to_owned()))
                .collect()
        };
        let before = state(&[("h1:1", "voter"), ("h2:1", "voter"), ("leader", "h1:1")]);
        let now = state(&[("h1:1", "voter"), ("h3:1", "spare"), ("leader", "h1:1")]);
        assert_eq!(
            changes(&before, &now),
            [("h3:1", "spare"), ("h2:1", "removed")]
        );
        assert_eq!(changes(&now, &now), []);
    }
}
