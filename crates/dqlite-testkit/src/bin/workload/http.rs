//! Clients of SQL over HTTP. They send the statements of their siblings in `work`.

use std::time::Duration;

use dqlite_testkit::http_client::{HttpClient, execute, stmt, transaction};
use serde_json::{Value, json};

use crate::Result;
use crate::work::{INSERT, LONG_BATCH, ORDER, Operation, POINT};

const TIMEOUT: Duration = Duration::from_secs(30);
/// Stands for the key in a body that is encoded only once.
const KEY: i64 = -1;

pub(crate) fn insert(target: &str) -> Result<Operation> {
    connect(target, &execute(&stmt(INSERT, &[KEY])))
}

pub(crate) fn batch(target: &str) -> Result<Operation> {
    let line = "INSERT INTO lines (order_id, article) VALUES (last_insert_rowid(), 'tea')";
    connect(
        target,
        &transaction(&[stmt(ORDER, &[KEY]), stmt(line, &[])]),
    )
}

pub(crate) fn long_batch(target: &str) -> Result<Operation> {
    let inserts = vec![stmt(INSERT, &[KEY]); LONG_BATCH];
    connect(target, &transaction(&inserts))
}

pub(crate) fn point(target: &str) -> Result<Operation> {
    connect(target, &execute(&stmt(POINT, &[KEY])))
}

/// `target` is `ADDRESS/DATABASE`.
fn connect(target: &str, request: &Value) -> Result<Operation> {
    let (address, database) = target.split_once('/').ok_or("give ADDRESS/DATABASE")?;
    let mut client = HttpClient::connect(address.parse()?, database, TIMEOUT)?;
    let body = json!({ "requests": [request, { "type": "close" }] }).to_string();
    let pieces: Vec<_> = body.split(&KEY.to_string()).map(str::to_owned).collect();

    Ok(Box::new(move |key| {
        let (status, body) = client.post(&pieces.join(&key.to_string()))?;
        let body = String::from_utf8(body)?;
        // Only errors have a message.
        if status != 200 || body.contains("\"message\":") {
            return Err(body.into());
        }
        Ok(())
    }))
}
