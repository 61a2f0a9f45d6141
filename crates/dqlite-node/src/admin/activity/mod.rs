//! The page `/activity`: what `dqlite sessions`, `statements`, `jobs` and `leases` show.
//!
//! These facts take requests to all members, and queries. So the node gathers them only while
//! somebody asks for the page, and a request gets the last result without waiting.
//!
//! Sessions are listed with the busy ones first, and the page names the members that do not answer.

mod coordination;
mod sessions;

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::local_reader;
use super::observations::{Observations, is_current};
use crate::node_context::NodeContext;

/// The shortest pause between two refreshes. The console asks as often.
const INTERVAL: Duration = Duration::from_secs(2);
/// A result is forgotten after a pause and this time without a request. The next reader would take
/// it for the present.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of rows in a list.
const MAX_ROWS: usize = 100;
/// The number of characters after which a statement or an error is cut.
const MAX_TEXT_CHARS: usize = 1000;

/// How much a caller may see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sight {
    /// The caller may be any user of the machine. It gets no statement, and not this page.
    Health,
    /// The caller gets no error texts of jobs, because these often quote data.
    Names,
    /// The caller could read the databases anyway.
    Data,
}

/// The parts of the page. They refresh separately, so a silent member delays no list of jobs.
#[derive(Debug, Default)]
pub(super) struct Activity {
    members: Part<Value>,
    databases: Part<coordination::Lists>,
}

#[derive(Debug)]
struct Part<T> {
    latest: Mutex<Option<Arc<T>>>,
    asked: Notify,
}

impl Activity {
    /// Returns the page, and asks for a refresh. A part is null until its first refresh has ended.
    pub(super) fn document(&self, sight: Sight) -> Value {
        json!({
            "members": self.members.ask().as_deref(),
            "databases": self.databases.ask().map(|lists| lists.describe(sight)),
        })
    }

    /// Refreshes the parts on demand, until the node stops or takes another id.
    pub(super) async fn run(
        self: Arc<Self>,
        node: Arc<NodeContext>,
        observations: Arc<Observations>,
    ) {
        let members = self.members.run(&node, || async {
            (sessions::gather(&node).await, INTERVAL)
        });
        let databases = self.databases.run(&node, || async {
            let Some(databases) = observations.coordinated_databases() else {
                return (None, INTERVAL);
            };
            let begun = Instant::now();
            let lists = coordination::gather(&node.replica, databases).await;
            (lists, local_reader::pause_after(begun.elapsed(), INTERVAL))
        });
        tokio::join!(members, databases);
    }
}

impl<T> Part<T> {
    fn ask(&self) -> Option<Arc<T>> {
        self.asked.notify_one();
        self.latest.lock().clone()
    }

    /// `gather` returns the result and the pause after it.
    async fn run<F>(&self, node: &NodeContext, gather: impl Fn() -> F)
    where
        F: Future<Output = (Option<T>, Duration)>,
    {
        while is_current(node) {
            if timeout(IDLE_TIMEOUT, self.asked.notified()).await.is_err() {
                *self.latest.lock() = None;
                continue;
            }

            let (result, pause) = gather().await;
            *self.latest.lock() = result.map(Arc::new);
            sleep(pause).await;
        }
    }
}

impl<T> Default for Part<T> {
    fn default() -> Self {
        Self {
            latest: Mutex::new(None),
            asked: Notify::new(),
        }
    }
}

/// Cuts a long text in the middle. A traceback has its cause at the end, and SQL its kind in front.
fn shorten(value: &mut Value) {
    let Some(text) = value.as_str() else {
        return;
    };
    let count = text.chars().count();
    if count > MAX_TEXT_CHARS {
        let start: String = text.chars().take(MAX_TEXT_CHARS / 2).collect();
        let end: String = text.chars().skip(count - MAX_TEXT_CHARS / 2).collect();
        *value = format!("{start} … {end}").into();
    }
}
