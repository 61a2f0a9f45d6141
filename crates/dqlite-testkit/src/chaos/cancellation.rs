//! A client that gives up every second write, at a random moment and in several ways.
//!
//! A cancelled write takes effect at most once, an abandoned transaction never, and the next write
//! of the same client gets its own answer.

use std::time::Duration;

use dqlite::{Config, Connection, Result, connect};
use tokio::time::{sleep, timeout};

use super::checks::Effect;
use super::clients::ClientKind;
use super::workloads::{Journal, PAUSE, Shared};

const ADD: &str = "INSERT INTO items VALUES (?)";
/// Adds the item at once, and then counts for some milliseconds.
const ADD_SLOWLY: &str = "
    WITH RECURSIVE count (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM count WHERE n < 20000)
    INSERT INTO items SELECT ? FROM count WHERE n = 1";
/// A write is given up after at most this time, which is about that of its commit.
const MAX_PATIENCE_MICROS: u64 = 4000;

/// How a write is given up.
#[derive(Clone, Copy, Debug)]
enum Way {
    /// The future of this statement is dropped, and the connection is used again.
    Drop(&'static str),
    /// The connection is closed while the statement runs.
    Disconnect,
    /// The future of a transaction is dropped before its commit.
    Abandon,
}

const WAYS: [Way; 4] = [
    Way::Drop(ADD),
    Way::Drop(ADD_SLOWLY),
    Way::Disconnect,
    Way::Abandon,
];

/// Works until the run is over.
pub(super) async fn run(config: &Config, shared: &Shared) -> Result<Journal> {
    let mut journal = Journal::new(ClientKind::Cancelling);
    let mut connection = connect(config).await?;
    for way in WAYS.into_iter().cycle().take_while(|_| !shared.is_over()) {
        let item = shared.unique();
        let patience = Duration::from_micros(fastrand::u64(..MAX_PATIENCE_MICROS));
        match (
            timeout(patience, write(&mut connection, way, item)).await,
            way,
        ) {
            (Ok(result), _) => journal.note_item(item, &result, shared.now()),
            (Err(_), Way::Abandon) => journal.note_cancelled(item, Effect::None),
            (Err(_), _) => journal.note_cancelled(item, Effect::Unknown),
        }
        let item = shared.unique();
        let next = async {
            if connection.is_lost() || matches!(way, Way::Disconnect) {
                connection.reconnect().await?;
            }
            connection.execute(ADD, [item]).await.map(drop)
        };
        journal.note_item(item, &next.await, shared.now());
        sleep(PAUSE).await;
    }
    Ok(journal)
}

async fn write(connection: &mut Connection, way: Way, item: i64) -> Result<()> {
    match way {
        Way::Drop(sql) => connection.execute(sql, [item]).await.map(drop),
        Way::Disconnect => connection.execute(ADD_SLOWLY, [item]).await.map(drop),
        Way::Abandon => {
            let mut transaction = connection.transaction().await?;
            transaction.execute(ADD, [item]).await?;
            std::future::pending().await
        }
    }
}
