//! The status document of a node.
//!
//! Fields are only added within a `schema`. Ids are strings, because many JSON readers lose
//! integers above 2^53.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::statvfs::statvfs;
use nix::sys::time::{TimeVal, TimeValLike as _};
use serde_json::{Map, Value, json};

use crate::memory_budget::resident_bytes;
use crate::node_state::{NodeState, open_fds};
use crate::replica::Replica;
use crate::server::Server;
use crate::time::unix_ms;
use crate::tls::Security;

const SCHEMA: u32 = 1;
/// Maximum number of databases in the list.
const MAX_NAMES: usize = 256;
const MAX_NAME_CHARS: usize = 128;
/// Nodes of earlier versions wrote to this database of their own.
const HIDDEN_DATABASE: &str = "dqlite-internal";

/// The parts that exist before the node has a cluster.
pub(crate) fn general(state: &NodeState, security: &Security) -> Map<String, Value> {
    let mut all = Map::new();
    all.insert("schema".to_owned(), SCHEMA.into());
    all.insert("now_ms".to_owned(), unix_ms().into());
    all.append(&mut state.to_json());
    all.insert("tls".to_owned(), security.described());
    all.insert("exposed".to_owned(), security.is_exposed().into());
    all.insert("process".to_owned(), process());
    all
}

/// The names and sizes of the databases on this node.
pub(crate) fn databases(replica: &Replica) -> Value {
    let sizes = replica
        .store
        .sizes()
        .into_iter()
        .filter(|(name, _)| name != HIDDEN_DATABASE);
    let described = sizes.take(MAX_NAMES).map(|(name, bytes)| {
        let shown: String = name.chars().take(MAX_NAME_CHARS).collect();
        json!({ "name": shown, "size_bytes": bytes })
    });
    described.collect()
}

/// The counters of connections, requests and commits.
pub(crate) fn traffic(server: &Server, replica: &Replica) -> Map<String, Value> {
    fn object(numbers: impl Iterator<Item = (&'static str, u64)>) -> Value {
        numbers.collect()
    }
    let (counters, commits) = (server.counters(), replica.store.statistics());
    let groups = [
        ("groups", commits.groups),
        ("grouped_statements", commits.grouped_transactions),
        ("largest_group", commits.largest_group),
    ];
    let accepted = counters.accepted.load(Ordering::Relaxed);
    let parts = [
        ("guard", object(counters.refusals())),
        (
            "totals",
            object(counters.totals().into_iter().chain(groups)),
        ),
        (
            "connections",
            json!({ "clients": server.connections(), "accepted": accepted }),
        ),
    ];
    parts
        .into_iter()
        .map(|(name, part)| (name.to_owned(), part))
        .collect()
}

/// The disk usage of the data directory.
pub(crate) fn disk(data_dir: &Path) -> Value {
    let entries = fs::read_dir(data_dir).into_iter().flatten().flatten();
    let (mut bytes, mut segments, mut snapshots) = (0, 0_u64, 0_u64);
    for entry in entries {
        bytes += entry.metadata().map_or(0, |found| found.len());
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("snapshot-") && !name.ends_with(".meta") {
            snapshots += 1;
        } else if name.starts_with("open-")
            || name.starts_with(|first: char| first.is_ascii_digit())
        {
            segments += 1;
        }
    }
    let free = statvfs(data_dir).map(|found| found.blocks_available() * found.fragment_size());
    json!({
        "data_dir_bytes": bytes,
        "free_bytes": free.ok(),
        "segments": segments,
        "snapshots": snapshots,
    })
}

fn process() -> Value {
    let used = getrusage(UsageWho::RUSAGE_SELF).ok();
    let seconds = |time: TimeVal| {
        let microseconds = u64::try_from(time.num_microseconds()).unwrap_or(0);
        Duration::from_micros(microseconds).as_secs_f64()
    };
    json!({
        "cpu_s": used.map(|used| seconds(used.user_time() + used.system_time())),
        "rss": resident_bytes(),
        "fds": open_fds(),
        "fd_limit": getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft),
        "threads": fs::read_dir("/proc/self/task").map_or(0, Iterator::count),
    })
}
