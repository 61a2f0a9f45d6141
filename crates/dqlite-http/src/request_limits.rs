//! Limits the requests of each database that a node runs or relays at once.
//!
//! Each request takes a session of the leader, also while it waits for a write lock. Without these
//! limits, the writers of one database could take them all.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::body_analysis::{Reach, Summary};
use crate::caller::Call;
use crate::error::Refusal;
use crate::limits::LOCK_TIMEOUT;

const MIN_PLACES: usize = 4;

pub(crate) struct Places {
    /// For requests outside transactions.
    databases: Mutex<HashMap<String, Arc<Database>>>,
    each_database: usize,
    /// One for each stream, or the writers that wait for a transaction would keep its COMMIT out.
    transactions: Arc<Semaphore>,
}

struct Database {
    any: Arc<Semaphore>,
    /// Further places, so that queries do not wait behind writers.
    queries: Arc<Semaphore>,
}

/// Free again when it is dropped.
pub(crate) struct RequestPermit {
    _permit: OwnedSemaphorePermit,
    _database: Option<Arc<Database>>,
}

impl Places {
    pub(crate) fn new(max_streams: usize) -> Self {
        Self {
            databases: Mutex::default(),
            // The writers that three nodes let through leave a quarter of the sessions.
            each_database: max_streams.div_ceil(4).max(MIN_PLACES),
            transactions: Arc::new(Semaphore::new(max_streams)),
        }
    }

    /// Waits as long as for a write lock, because the requests before this one may wait for that.
    pub(crate) async fn take(&self, call: &Call) -> Result<RequestPermit, Refusal> {
        let database = match &call.body.baton {
            Some(baton) if baton.contents().may_have_transaction() => None,
            _ => Some(self.database(&call.client.key.database)),
        };
        let mut places = database.as_ref().map_or(&self.transactions, |it| &it.any);

        // Only a request that would have to wait is worth a pass of the lexer.
        let mut permit = Arc::clone(places).try_acquire_owned().ok();
        if permit.is_none() {
            if let Some(database) = &database
                && Summary::of(&call.body).reach == Reach::Queries
            {
                places = &database.queries;
            }
            let waited = timeout(LOCK_TIMEOUT, Arc::clone(places).acquire_owned()).await;
            permit = waited.ok().and_then(Result::ok);
        }

        let why = "too many requests for its database have waited on this node for 15 s";
        Ok(RequestPermit {
            _permit: permit.ok_or_else(|| Refusal::unavailable(why))?,
            _database: database,
        })
    }

    pub(crate) fn forget_unused(&self) {
        let is_used = |database: &mut Arc<Database>| Arc::strong_count(database) > 1;
        self.databases.lock().retain(|_, it| is_used(it));
    }

    fn database(&self, name: &str) -> Arc<Database> {
        let mut databases = self.databases.lock();
        if let Some(database) = databases.get(name) {
            return Arc::clone(database);
        }

        let places = || Arc::new(Semaphore::new(self.each_database));
        let database = Arc::new(Database {
            any: places(),
            queries: places(),
        });
        databases.insert(name.to_owned(), Arc::clone(&database));
        database
    }
}
