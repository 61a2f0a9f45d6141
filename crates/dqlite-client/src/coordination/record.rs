//! A job as it is stored, for programs that inspect a queue.

use std::time::{Duration, SystemTime};

use dqlite_proto::Value;

use crate::error::{Error, Result};
use crate::types::from_row::FromRow;
use crate::types::row::Row;

/// The state of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JobState {
    /// It waits for its time or for a worker.
    Waiting,
    /// A worker has claimed it.
    Running,
    /// It is completed.
    Done,
    /// Its last attempt has failed: it is a dead letter.
    Dead,
}

/// A job as it is stored. Times are those of the leader's clock.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct JobRecord {
    /// The id, which is never used again in this database.
    pub id: i64,
    /// The state.
    pub state: JobState,
    /// The data that was put.
    pub payload: Value,
    /// The priority.
    pub priority: i64,
    /// The number of attempts that have begun.
    pub attempt: u32,
    /// The error of the last failed attempt.
    pub error: Option<String>,
    /// The value that the worker has completed it with.
    pub result: Value,
    /// When a waiting job may start.
    pub due_at: SystemTime,
    /// When it was put.
    pub created_at: SystemTime,
    /// When its last attempt began.
    pub started_at: Option<SystemTime>,
    /// When it was completed, or became a dead letter.
    pub ended_at: Option<SystemTime>,
}

impl FromRow for JobRecord {
    fn from_row(row: &Row) -> Result<Self> {
        let time = |millis: u64| SystemTime::UNIX_EPOCH + Duration::from_millis(millis);
        let state = match row.get::<String>("state")?.as_str() {
            "waiting" => JobState::Waiting,
            "running" => JobState::Running,
            "done" => JobState::Done,
            "dead" => JobState::Dead,
            other => return Err(Error::unfit("state", &other)),
        };

        Ok(Self {
            id: row.get("id")?,
            state,
            payload: row.get("payload")?,
            priority: row.get("priority")?,
            attempt: row.get("attempt")?,
            error: row.get("error")?,
            result: row.get("result")?,
            due_at: time(row.get("due_at")?),
            created_at: time(row.get("created_at")?),
            started_at: row.get::<Option<u64>>("started_at")?.map(time),
            ended_at: row.get::<Option<u64>>("ended_at")?.map(time),
        })
    }
}
