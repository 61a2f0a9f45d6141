//! Repeats the committed transactions in SQLite, and compares replies and tables.

use std::collections::BTreeMap;

use dqlite::Config;
use dqlite::blocking::Connection;
use rusqlite::params_from_iter;

use super::statements::{Insert, SCHEMA, Statement, TABLES};
use super::{Attempt, Reply, Rows, integers};
use crate::chaos::checks::Effect;

/// Returns the first difference.
pub fn check(config: &Config, attempts: &[Attempt]) -> dqlite::Result<Option<String>> {
    let mut connection = Connection::open(config)?;
    // This transaction takes the write lock, so it sees every commit.
    let mut last = connection.transaction()?;
    let mut stored = BTreeMap::new();
    for table in TABLES {
        stored.insert(table, integers(&last.query(&contents(table), ())?)?);
    }
    last.commit()?;
    Ok(compare(attempts, &stored).err())
}

fn contents(table: &str) -> String {
    format!("SELECT rowid, * FROM {table} ORDER BY rowid")
}

fn compare(attempts: &[Attempt], stored: &BTreeMap<&str, Rows>) -> Result<(), String> {
    let broken = |error: rusqlite::Error| format!("concurrent: SQLite has failed: {error}");
    let sqlite = rusqlite::Connection::open_in_memory().map_err(broken)?;
    sqlite.execute_batch(SCHEMA).map_err(broken)?;
    let mut left: BTreeMap<_, _> = attempts.iter().map(|it| (Some(it.id), it)).collect();
    for row in &stored["commits"] {
        let attempt = left.remove(&row[2]).filter(|it| it.effect != Effect::None);
        let attempt = attempt.ok_or_else(|| format!("concurrent: {row:?} must not be stored"))?;
        repeat(&sqlite, attempt).map_err(|why| format!("concurrent: {why}, in {attempt:?}"))?;
    }
    if let Some(lost) = left.values().find(|it| it.effect == Effect::Applied) {
        return Err(format!("concurrent: a commit is lost: {lost:?}"));
    }
    for (table, rows) in stored {
        let expected = run(&sqlite, &contents(table), &[]).map_err(broken)?;
        if expected != Reply::Rows(rows.clone()) {
            return Err(format!("concurrent: {table} has other rows than in SQLite"));
        }
    }
    Ok(())
}

fn repeat(sqlite: &rusqlite::Connection, attempt: &Attempt) -> Result<(), String> {
    let broken = |error: rusqlite::Error| format!("SQLite has failed: {error}");
    sqlite.execute_batch("BEGIN").map_err(broken)?;
    for (Statement { sql, insert }, reply) in
        attempt.statements.iter().zip(&attempt.replies).skip(1)
    {
        let expected = match insert {
            _ if sql == "COMMIT" => break,
            Some(insert) => run(sqlite, &insert.with_ids, &new_ids(sqlite, insert, reply)?),
            None => run(sqlite, sql, &[]),
        };
        let expected = expected.map_err(broken)?;
        if expected != *reply {
            return Err(format!("SQLite answers `{sql}` with {expected:?}"));
        }
    }
    sqlite.execute_batch("COMMIT").map_err(broken)
}

/// The ids that the node has given to the rows. No other row may have had one of them.
fn new_ids(
    sqlite: &rusqlite::Connection,
    insert: &Insert,
    reply: &Reply,
) -> Result<Vec<Option<i64>>, String> {
    let id_of = |tag: &i64| match reply {
        Reply::Rows(rows) => rows.iter().find(|row| row[1] == Some(*tag))?[0],
        _ => None,
    };
    let ids: Vec<_> = insert.tags.iter().map(id_of).collect();
    let table = if insert.table == "serial" {
        "used"
    } else {
        insert.table
    };
    for id in &ids {
        let found = run(
            sqlite,
            &format!("SELECT 1 FROM {table} WHERE rowid = ?"),
            &[*id],
        );
        if found != Ok(Reply::Rows(Vec::new())) {
            return Err(format!("{} has had the id {id:?} before", insert.table));
        }
    }
    Ok(ids)
}

fn run(
    sqlite: &rusqlite::Connection,
    sql: &str,
    values: &[Option<i64>],
) -> rusqlite::Result<Reply> {
    let mut statement = sqlite.prepare(sql)?;
    let columns = statement.column_count();
    let row = |row: &rusqlite::Row<'_>| (0..columns).map(|index| row.get(index)).collect();
    match statement
        .query_map(params_from_iter(values), row)?
        .collect()
    {
        Ok(rows) if columns > 0 => Ok(Reply::Rows(rows)),
        Ok(_) => Ok(Reply::of_change(sql, sqlite.changes())),
        Err(rusqlite::Error::SqliteFailure(error, Some(message)))
            if error.code == rusqlite::ErrorCode::ConstraintViolation =>
        {
            Ok(Reply::Violation(message))
        }
        Err(error) => Err(error),
    }
}
