//! The status document of a node.
//!
//! Fields are only added within a `schema`. Ids are strings, because many JSON readers lose
//! integers above 2^53.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_proto::Request;
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::statvfs::statvfs;
use nix::sys::time::{TimeVal, TimeValLike as _};
use serde_json::{Map, Value, json};

use crate::gateway::GatewayHandle;
use crate::memory_budget::resident_bytes;
use crate::node_context::NodeContext;
use crate::node_state::NodeState;
use crate::peer::client::{PeerClient, PeerError};
use crate::time::unix_ms;
use crate::tls::Security;

const SCHEMA: u32 = 1;
/// Time limit of all size requests.
const SIZES_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of databases whose size is requested.
const MAX_SIZES: usize = 64;
/// Maximum number of databases in the list.
const MAX_NAMES: usize = 256;
const MAX_NAME_CHARS: usize = 128;
const SIZE: &str = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size";

/// The document. Parts about the gateway are missing until it accepts connections.
pub(crate) fn document(
    state: &NodeState,
    security: &Security,
    open: Option<(&GatewayHandle, &Path)>,
) -> Value {
    let mut all = general(state, security);
    if let Some((gateway, data_dir)) = open {
        all.append(&mut traffic(gateway));
        all.insert("disk".to_owned(), disk(data_dir));
    }
    Value::Object(all)
}

/// The parts that need neither the gateway nor the disk.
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

/// Answers command `n` with the document, completed by these databases.
pub(crate) async fn answer(
    node: Arc<NodeContext>,
    n: u32,
    mut document: Value,
    names: Vec<String>,
) {
    document["databases"] = databases(&node, &names).await;
    let answer = Ok(document);
    node.state.reply(n, answer);
}

/// Names and sizes. Only the leader knows sizes, because other engines do not open databases.
pub(crate) async fn databases(node: &NodeContext, names: &[String]) -> Value {
    let leads = node.state.leader().is_some_and(|(id, _)| id == node.id);
    let until = Instant::now() + SIZES_TIMEOUT;
    let mut all = Vec::new();
    for (index, name) in names.iter().take(MAX_NAMES).enumerate() {
        let left = until.saturating_duration_since(Instant::now());
        let size = if leads && index < MAX_SIZES && !left.is_zero() {
            let asked = size(&node.engine, name, left).await;
            asked.inspect_err(|reason| tracing::debug!("size of {name}: {reason}"))
        } else {
            Ok(None)
        };
        let shown: String = name.chars().take(MAX_NAME_CHARS).collect();
        all.push(json!({ "name": shown, "size_bytes": size.unwrap_or_default() }));
    }
    all.into()
}

async fn size(engine: &Path, name: &str, limit: Duration) -> Result<Option<u64>, PeerError> {
    let mut peer = PeerClient::connect_to_engine(engine, limit).await?;
    peer.call(&Request::open(name)).await?;
    peer.number(SIZE).await
}

/// The counters of the gateway.
pub(crate) fn traffic(gateway: &GatewayHandle) -> Map<String, Value> {
    let mut all = Map::new();
    let mut connections = json!({ "clients": gateway.connections() });
    if let Some(totals) = gateway.totals() {
        connections["accepted"] = totals.accepted.into();
        let refused = totals.refused.iter();
        let guard: Map<String, Value> = refused
            .map(|(reason, count)| ((*reason).to_owned(), (*count).into()))
            .collect();
        all.insert("guard".to_owned(), guard.into());
        let counted = json!({
            "requests": totals.requests,
            "replies": totals.replies,
            "bytes_in": totals.bytes_in,
            "bytes_out": totals.bytes_out,
            "interrupts": totals.interrupts,
            "timeouts": totals.timeouts,
            "abandoned": totals.abandoned,
            "groups": totals.groups,
            "grouped_statements": totals.grouped_statements,
            "largest_group": totals.largest_group,
            "local_reads": totals.local_reads,
        });
        all.insert("totals".to_owned(), counted);
    }
    all.insert("connections".to_owned(), connections);
    all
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
        "threads": count_entries("/proc/self/task"),
    })
}

/// Returns the number of open file descriptors.
pub(crate) fn open_fds() -> u64 {
    count_entries("/proc/self/fd")
}

fn count_entries(path: &str) -> u64 {
    fs::read_dir(path).map_or(0, |entries| entries.count() as u64)
}
