//! Gives the cluster its id, and reads it from the log.
//!
//! The id is a table in an internal database, so raft replicates it like any data, also through
//! upstream nodes. A leader that has applied all older entries and finds no id writes
//! one. So two nodes of one cluster never read different ids.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use dqlite_raft::State;
use dqlite_store::Store;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::membership::discovery::random_id;
use crate::node_context::NodeContext;
use crate::peer::cluster_id::{ClusterId, INTERNAL_DATABASE};
use crate::replica::records::cluster_id_file;
use crate::replica::records::internal_database;

/// The pauses between two looks at the database double from the first to the second.
const MIN_INTERVAL: Duration = Duration::from_millis(2);
const MAX_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until the id was read from the log, and is in its file.
pub(crate) async fn run(node: Arc<NodeContext>) {
    let mut pause = MIN_INTERVAL;
    loop {
        let node = Arc::clone(&node);
        match spawn_blocking(move || advance(&node).map_err(|it| it.to_string())).await {
            Ok(Ok(true)) | Err(_) => return,
            Ok(Ok(false)) => {}
            // A full disk or memory is reported elsewhere.
            Ok(Err(reason)) => tracing::debug!("record the id of the cluster: {reason}"),
        }
        sleep(pause).await;
        pause = (pause * 2).min(MAX_INTERVAL);
    }
}

/// Does what is possible now. Returns true if nothing is left to do.
fn advance(node: &NodeContext) -> Result<bool, Box<dyn Error>> {
    let (replica, affiliation) = (&node.replica, &node.replica.affiliation);
    let mut recorded = read(&replica.store);
    if recorded.is_none() && replica.raft.status().state == State::Leader && affiliation.is_sound()
    {
        let drawn = ClusterId::from_number(random_id()?.max(1));
        if let Some(id) = affiliation.cluster().or(drawn) {
            write(&replica.store, id)?;
        }
        recorded = read(&replica.store);
    }
    if let Some(id) = recorded {
        affiliation.set_cluster(id);
    }
    // A spare has the id from its leader.
    if let Some(id) = affiliation.cluster()
        && cluster_id_file::read(node.dir.path(), node.id) != Some(id)
    {
        cluster_id_file::write(&node.dir, node.id, id)?;
    }
    Ok(recorded.is_some())
}

/// The committed id.
fn read(store: &Store) -> Option<ClusterId> {
    store.state(INTERNAL_DATABASE)?;
    let connection = internal_database::reader(store).ok()?;
    let sqlite = connection.sqlite();
    let text = sqlite.query_row("SELECT id FROM cluster", [], |row| row.get::<_, String>(0));
    ClusterId::parse(&text.ok()?)
}

/// Commits the id, unless there is one.
fn write(store: &Store, id: ClusterId) -> Result<(), dqlite_store::Error> {
    let sql = format!("CREATE TABLE IF NOT EXISTS cluster AS SELECT '{id}' AS id");
    internal_database::commit(store, &sql)
}
