//! Reads and changes the jobs and leases of a database, for operators. Reading migrates no table.

use dqlite_client::blocking::Connection;
use dqlite_client::internal::coordination::calls::Trouble;
use dqlite_client::internal::coordination::lease;
use dqlite_client::internal::coordination::queue::listing::{self, time};
use dqlite_client::internal::coordination::queue::statistics;
use dqlite_client::{Row, ToParam, params};
use dqlite_proto::Value;

use crate::cli::failure::{Failure, Result};

/// Selects jobs.
pub(crate) struct Filter<'a> {
    pub(crate) queue: Option<&'a str>,
    pub(crate) state: Option<&'a str>,
    pub(crate) limit: u32,
}

pub(crate) fn queues(db: &mut Connection) -> Result<Vec<Row>> {
    let schedules = query(db, &statistics::SCHEDULES, &[])?;
    let schedules = schedules.iter().map(values).collect::<Result<Vec<_>>>()?;
    let (jobs, params) = statistics::query(&schedules);
    let params: Vec<&dyn ToParam> = params.iter().map(|it| -> &dyn ToParam { it }).collect();

    let select = |paused: &str| {
        format!(
            "WITH jobs AS ({jobs}), paused AS ({paused}) SELECT queue, \
             iif(queue IN paused, 'paused', 'active') AS state, coalesce(due, 0) AS due, \
             coalesce(delayed, 0) AS delayed, coalesce(running, 0) AS running, \
             coalesce(retrying, 0) AS retrying, coalesce(dead, 0) AS dead, \
             coalesce(oldest_due_s, 0) AS oldest_due_s \
             FROM (SELECT queue FROM jobs UNION SELECT queue FROM paused) \
             LEFT JOIN jobs USING (queue) ORDER BY queue"
        )
    };
    let versions = [listing::PAUSED, "SELECT '' AS queue WHERE 0"];
    query(db, &versions.map(select), &params)
}

pub(crate) fn jobs(db: &mut Connection, filter: &Filter<'_>) -> Result<Vec<Row>> {
    let select = format!(
        "SELECT id, queue, state, attempt, {} AS created, {} AS due, \
         substr(error, 1, min(60, instr(error || char(10), char(10)) - 1)) AS error \
         FROM _dqlite_jobs WHERE queue = coalesce(?1, queue) AND state = coalesce(?2, state) \
         ORDER BY id DESC LIMIT ?3",
        time("created_at"),
        time(DUE_AT),
    );
    query(
        db,
        &[select],
        params![filter.queue, filter.state, filter.limit],
    )
}

pub(crate) fn job(db: &mut Connection, id: i64) -> Result<Row> {
    let [created, due, started, ended] = ["created_at", DUE_AT, "started_at", "ended_at"].map(time);
    let select = |[key, process]: [&str; 2]| {
        format!(
            "SELECT id, queue, state, attempt, priority, {key} AS key, schedule, \
             {process} AS process, {created} AS created, {due} AS due, {started} AS started, \
             {ended} AS ended, payload, result, error FROM _dqlite_jobs WHERE id = ?1"
        )
    };
    let versions = [["coalesce(key, next_key)", "process"], ["key", "NULL"]];
    match query(db, &versions.map(select), params![id])?.pop() {
        Some(job) => Ok(job),
        None => Err(Failure::failed(format!(
            "there is no job {id}; it may have been deleted, or have left the history"
        ))),
    }
}

pub(crate) fn schedules(db: &mut Connection) -> Result<Vec<Row>> {
    let unplanned = query(db, &[listing::UNPLANNED], &[])?;
    let unplanned = unplanned.iter().map(values).collect::<Result<Vec<_>>>()?;
    query(db, &listing::schedules(&unplanned), &[])
}

pub(crate) fn leases(db: &mut Connection) -> Result<Vec<Row>> {
    query(db, &lease::HOLDERS, &[])
}

pub(crate) fn retry(db: &mut Connection, id: i64) -> Result<String> {
    let (queue, state) = queue_and_state(db, id)?;
    match (db.queue(&queue).retry(db, id)?, state.as_str()) {
        (true, _) => Ok(format!("job {id} is waiting again")),
        (false, "dead") => Err(Failure::failed(format!(
            "job {id} is not retried: another job has its key"
        ))),
        (false, _) => Err(Failure::failed(format!(
            "job {id} is {state}; only a dead letter can be retried"
        ))),
    }
}

pub(crate) fn cancel(db: &mut Connection, id: i64) -> Result<String> {
    let (queue, _) = queue_and_state(db, id)?;
    if !db.queue(&queue).cancel(db, id)? {
        return Err(Failure::failed(format!("job {id} has ended already")));
    }
    Ok(format!("job {id} is cancelled"))
}

/// Refuses an unknown name, because a typing error would leave the real queue running.
pub(crate) fn pause(db: &mut Connection, queue: &str) -> Result<String> {
    let has_jobs = "SELECT 1 FROM _dqlite_jobs WHERE queue = ?1 LIMIT 1";
    let has_schedules = "SELECT 1 FROM _dqlite_schedules WHERE queue = ?1 LIMIT 1";
    if query(db, &[has_jobs], params![queue])?.is_empty()
        && query(db, &[has_schedules], params![queue])?.is_empty()
    {
        return Err(Failure::failed(format!(
            "the queue {queue:?} has no jobs, not even in its history; see `dqlite jobs`"
        )));
    }
    db.queue(queue).pause(db)?;
    Ok(format!("the queue {queue} is paused"))
}

pub(crate) fn resume(db: &mut Connection, queue: &str) -> Result<String> {
    if !db.queue(queue).resume(db)? {
        return Err(Failure::failed(format!(
            "the queue {queue:?} is not paused"
        )));
    }
    Ok(format!("the queue {queue} is resumed"))
}

/// Only a waiting job has its due time in this column.
const DUE_AT: &str = "iif(state = 'waiting', due_at, NULL)";

fn values(row: &Row) -> Result<Vec<Value>> {
    (0..row.len()).map(|column| Ok(row.get(column)?)).collect()
}

fn queue_and_state(db: &mut Connection, id: i64) -> Result<(String, String)> {
    let job = job(db, id)?;
    Ok((job.get("queue")?, job.get("state")?))
}

/// Runs the first version of a query that fits the tables. Without tables there are no rows.
fn query(
    db: &mut Connection,
    versions: &[impl AsRef<str>],
    params: &[&dyn ToParam],
) -> Result<Vec<Row>> {
    for sql in versions {
        match db.query(sql.as_ref(), params) {
            Err(error)
                if error
                    .failure()
                    .is_some_and(|it| Trouble::of_schema(&it.message).is_some()) => {}
            rows => return Ok(rows?),
        }
    }
    Ok(Vec::new())
}
