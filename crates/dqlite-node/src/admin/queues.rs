//! Counts the jobs in the queues of this node's databases, for the console and the metrics.
//!
//! The node counts them every 5 s, or less often if that takes more than 2 % of its time.

use std::sync::Arc;

use dqlite_client::coordination::queue::statistics;
use dqlite_store::{Store, rusqlite};
use serde_json::Value;

use super::local_reader::{self, Reader};

const MAX_QUEUES: usize = 500;

/// Returns a list of the queues.
pub(super) async fn count(store: Arc<Store>, databases: Vec<String>) -> Option<Value> {
    let work = move || {
        let read = |name: &String| local_reader::read(&store, name, queues);
        let queues = databases.iter().filter_map(read).flatten();
        queues.take(MAX_QUEUES).collect()
    };
    local_reader::on_thread(work).await
}

fn queues(reader: &Reader<'_>) -> rusqlite::Result<Vec<Value>> {
    let (sql, params) = statistics::query(&reader.rows(&statistics::SCHEDULES)?);
    reader.objects(&[sql], params, MAX_QUEUES)
}
