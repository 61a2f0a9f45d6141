//! The paused queues, schedules, failed jobs and leases in this node's databases.
//!
//! The lists have no payloads, results or keys of jobs, and no values of leases.

use std::sync::Arc;

use dqlite_client::internal::coordination::lease;
use dqlite_client::internal::coordination::queue::{EXPIRED, listing};
use dqlite_store::{Store, rusqlite};
use serde_json::{Value, json};

use super::{MAX_ROWS, Sight, shorten};
use crate::admin::local_reader::{self, Reader};
use crate::replica::Replica;
use crate::time::unix_ms;

const MAX_FAILED_JOBS: usize = 20;
/// One more row tells that a list is incomplete.
const READ_ROWS: usize = MAX_ROWS + 1;

/// The rows of all databases.
#[derive(Debug, Default)]
pub(super) struct Lists {
    read_at_ms: u64,
    paused: Vec<Value>,
    schedules: Vec<Value>,
    failed_jobs: Vec<Value>,
    leases: Vec<Value>,
    /// The databases whose queries have failed or timed out.
    left_out: Vec<String>,
}

pub(super) async fn gather(replica: &Replica, databases: Vec<String>) -> Option<Lists> {
    let store = Arc::clone(&replica.store);
    local_reader::on_thread(move || Lists::of(&store, databases)).await
}

impl Lists {
    pub(super) fn describe(&self, sight: Sight) -> Value {
        let mut failed_jobs = self.failed_jobs.clone();
        if sight != Sight::Data {
            for job in &mut failed_jobs {
                job["error"] = job["error"].as_str().and_then(without_data).into();
            }
        }

        let list = |rows: &[Value]| {
            let shown = &rows[..rows.len().min(MAX_ROWS)];
            json!({ "rows": shown, "has_more": rows.len() > MAX_ROWS })
        };
        json!({
            "read_at_ms": self.read_at_ms,
            "paused": list(&self.paused),
            "schedules": list(&self.schedules),
            "leases": list(&self.leases),
            "failed_jobs": failed_jobs,
            "has_error_texts": sight == Sight::Data,
            "left_out": self.left_out,
        })
    }

    fn of(store: &Store, databases: Vec<String>) -> Self {
        let mut all = Self {
            read_at_ms: unix_ms(),
            ..Self::default()
        };
        for database in databases {
            match local_reader::read(store, &database, Self::of_database) {
                Some(lists) => all.add(lists),
                None => all.left_out.push(database),
            }
        }
        all
    }

    fn of_database(reader: &Reader<'_>) -> rusqlite::Result<Self> {
        let schedules = listing::schedules(&reader.rows(&[listing::UNPLANNED])?);
        let failed_jobs = [listing::failed_jobs(MAX_FAILED_JOBS)];
        let leases = lease::HOLDERS
            .map(|all| format!("SELECT name, token, process, ttl_s, silent_s FROM ({all})"));
        let mut lists = Self {
            paused: reader.objects(&[listing::PAUSED], Vec::new(), READ_ROWS)?,
            schedules: reader.objects(&schedules, Vec::new(), READ_ROWS)?,
            failed_jobs: reader.objects(&failed_jobs, Vec::new(), MAX_FAILED_JOBS)?,
            leases: reader.objects(&leases, Vec::new(), READ_ROWS)?,
            ..Self::default()
        };

        for row in lists.failed_jobs.iter_mut().chain(&mut lists.schedules) {
            shorten(&mut row["error"]);
        }
        Ok(lists)
    }

    fn add(&mut self, other: Self) {
        for (rows, more) in [
            (&mut self.paused, other.paused),
            (&mut self.schedules, other.schedules),
            (&mut self.leases, other.leases),
        ] {
            rows.extend(more);
            rows.truncate(READ_ROWS);
        }

        // Times of RFC 3339 in UTC sort as texts.
        self.failed_jobs.extend(other.failed_jobs);
        self.failed_jobs.sort_by(|first, second| {
            let [first, second] = [first, second].map(|job| job["last_attempt"].as_str());
            second.cmp(&first)
        });
        self.failed_jobs.truncate(MAX_FAILED_JOBS);
    }
}

/// A name with one of these endings is a class, even if it is a single word.
const CLASS_ENDINGS: [&str; 4] = ["Error", "Exception", "Timeout", "Warning"];

/// Returns the part of an error that quotes no data: our own text, or the class of an exception.
fn without_data(error: &str) -> Option<&str> {
    if error == EXPIRED {
        return Some(error);
    }

    let (path, rest) = error.split_at(error.find([':', '\n']).unwrap_or(error.len()));
    // Python's path of a class within a function has the part `<locals>`.
    let is_identifier =
        |part: &str| part == "<locals>" || part.chars().all(|it| it.is_alphanumeric() || it == '_');
    if path.is_empty() || !path.split('.').all(is_identifier) {
        return None;
    }

    // A worker may also store a text of its own, such as `Ada: no such user`.
    let name = path.rsplit('.').next()?;
    let is_class = rest.starts_with("\nTraceback")
        || CLASS_ENDINGS.iter().any(|it| name.ends_with(it))
        || rest.starts_with(": ") && is_camel_case(name);
    is_class.then_some(path)
}

/// Returns true for `DoesNotExist`, but not for one word, or for a code such as `Ab12Cd`.
fn is_camel_case(name: &str) -> bool {
    let capitals = name.matches(char::is_uppercase).count();
    name.starts_with(char::is_uppercase)
        && name.ends_with(char::is_lowercase)
        && name.chars().all(char::is_alphabetic)
        && capitals > 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_without_data_is_only_its_class() {
        for (error, shown) in [
            ("KeyError: 'ada@example.com'", Some("KeyError")),
            ("builtins.OSError\nTraceback", Some("builtins.OSError")),
            ("DoesNotExist: no user ada", Some("DoesNotExist")),
            ("Timeout: ", Some("Timeout")),
            ("a.f.<locals>.gone\nTraceback", Some("a.f.<locals>.gone")),
            ("ada: no such user", None),
            ("Ada: no such user", None),
            ("AdaLovelace", None),
            ("Ab12Cd: no such token", None),
            ("card 4711 gave an Error", None),
            (EXPIRED, Some(EXPIRED)),
        ] {
            assert_eq!(without_data(error), shown);
        }
    }
}
