//! The status document of a node.
//!
//! Fields are only added within a `schema`. Ids are strings, because many JSON readers lose
//! integers above 2^53.
//!
//! [`document`] is the part that every reader gets. It comes from memory, so a node tells its
//! status while raft's thread or the disk hangs. The application and the admin listener add more.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlite_log::{SystemDirectory, names};
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::statvfs::statvfs;
use nix::sys::time::{TimeVal, TimeValLike as _};
use serde_json::{Map, Value, json};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::archive;
use crate::peer::affiliation::Standing;
use crate::peer::cluster_id::INTERNAL_DATABASE;
use crate::replica::Replica;
use crate::resources::disk_health::assessment::Problem;
use crate::status::blocked_writers;
use crate::status::counters::Counters;
use crate::status::node_state::NodeState;
use crate::status::process::{open_fds, resident_bytes};
use crate::storage::diverged_data;
use crate::storage::inspection::used_bytes;
use crate::time::unix_ms;
use crate::tls::Security;

const SCHEMA: u32 = 1;
/// Maximum number of databases in a list.
pub(crate) const MAX_NAMES: usize = 256;
const DISK_USAGE_INTERVAL: Duration = Duration::from_secs(5);
/// What a client without administration rights sees, besides [`PUBLIC_FIELDS`]. Other requests tell
/// it most of this. It gets no paths, no certificates, and no texts that may name them.
const PUBLIC_PARTS: [&str; 9] = [
    "schema",
    "now_ms",
    "leader",
    "members",
    "raft",
    "diverged_from",
    "reads",
    "shortages",
    "archive_pending",
];
const PUBLIC_FIELDS: [(&str, &[&str]); 4] = [
    (
        "node",
        &[
            "id",
            "cluster_id",
            "address",
            "version",
            "build",
            "state",
            "since_s",
            "refusal",
            "role",
            "elastic",
            "extensions",
        ],
    ),
    (
        "disk",
        &[
            "state",
            "ready",
            "free_bytes",
            "growth_bytes",
            "damaged_count",
            "diverged",
        ],
    ),
    ("process", &["rss", "memory_limit"]),
    ("revoked", &["digest", "replicated"]),
];
/// Stands for a text that may name databases, statements or paths.
const WITHHELD: &str = "only an administrator sees the details";

/// The status of a node. `raft` is null until it has a replica, and `disk` until it is measured.
pub(crate) fn document(
    state: &NodeState,
    security: &Security,
    replica: Option<&Replica>,
) -> Map<String, Value> {
    let mut all = Map::new();
    all.insert("schema".to_owned(), SCHEMA.into());
    all.insert("now_ms".to_owned(), unix_ms().into());
    all.append(&mut state.to_json());
    let cluster = replica.and_then(|replica| replica.affiliation.cluster());
    all["node"]["cluster_id"] = cluster.map(|id| id.to_string()).into();
    let standing = replica.map(|replica| replica.affiliation.standing());
    all["node"]["refusal"] = standing.as_ref().and_then(Standing::refusal).into();
    all["node"]["extensions"] = dqlite_store::extension_names().into();
    all.insert("tls".to_owned(), security.described());
    all.insert("revoked".to_owned(), state.revocations.to_json());
    let credentials = state.credentials.to_json(&state.revocations.refused());
    all.insert("credentials".to_owned(), credentials);
    all.insert("exposed".to_owned(), security.is_exposed().into());
    all.insert("http".to_owned(), state.http.to_json());
    all.insert("process".to_owned(), process(replica));
    all.insert("raft".to_owned(), replica.map(raft).into());
    let rivals = replica.map_or_default(rivals);
    all.insert("diverged_from".to_owned(), rivals.into());
    let reads = replica.map(|replica| replica.reads.to_json(&replica.raft));
    all.insert("reads".to_owned(), reads.into());
    all.insert("blocked".to_owned(), blocked_writers::describe(state));
    all.insert("disk".to_owned(), disk(state, replica));
    add_archive_times(&mut all, replica);
    add_archive_error(&mut all, state, replica);
    let directories = replica.map(|replica| replica.directories.to_json());
    all.insert("directories".to_owned(), directories.into());
    let warnings = state.settings_warnings.lock().clone();
    all.insert("settings_warnings".to_owned(), warnings.into());
    let shortages = state.shortages.lock().clone();
    all.insert("shortages".to_owned(), shortages.into());
    all
}

fn add_archive_error(all: &mut Map<String, Value>, state: &NodeState, replica: Option<&Replica>) {
    let archiver = state.archiver.lock().upgrade();

    // In this order: an archiver that fails in between is no longer starting.
    let is_starting = archiver.as_ref().is_some_and(|it| it.is_starting());
    let leads = replica.is_some_and(|it| it.raft.status().state == dqlite_raft::State::Leader);
    all.insert("archive_pending".to_owned(), (leads && is_starting).into());
    let failure = archiver
        .and_then(|it| it.failure())
        .map(|it| it.to_string());
    let error = failure.or_else(|| archive::record::problem(replica?));
    all.insert("archive_error".to_owned(), error.into());

    let places = replica.map(|replica| replica.archive_places.lock().clone());
    all.insert("archive".to_owned(), json!(places.unwrap_or_default()));
}

/// Archivers report only to the leader, so the times of a former leader are no ages. The metric
/// still has them: its alert takes the latest time of all nodes, and so outlasts a failover.
fn add_archive_times(all: &mut Map<String, Value>, replica: Option<&Replica>) {
    let seen = replica.map(|replica| replica.archives.seconds(unix_ms()));
    let seen = seen.unwrap_or_default();
    let leads = replica.is_some_and(|it| it.raft.status().state == dqlite_raft::State::Leader);
    let current = if leads { seen.clone() } else { Vec::new() };

    let oldest = current.iter().map(|(_, time)| *time).min();
    all.insert("archived_s".to_owned(), oldest.unwrap_or(0).into());
    all.insert("archives".to_owned(), current.into_iter().collect());
    all.insert("archives_as_leader".to_owned(), seen.into_iter().collect());
}

/// The part of a document that every client may see.
pub(crate) fn public_part(document: &Map<String, Value>) -> Map<String, Value> {
    fn only(object: &Map<String, Value>, names: &[&str]) -> Map<String, Value> {
        let entry = |name: &&str| Some(((*name).to_owned(), object.get(*name)?.clone()));
        names.iter().filter_map(entry).collect()
    }
    let mut public = only(document, &PUBLIC_PARTS);
    for (name, fields) in PUBLIC_FIELDS {
        let part = document.get(name).and_then(Value::as_object);
        public.insert(name.to_owned(), part.map(|part| only(part, fields)).into());
    }

    // Without these facts, the client would take a degraded cluster for a healthy one.
    let blocked = document.get("blocked").and_then(Value::as_array);
    if blocked.is_some_and(|sessions| !sessions.is_empty()) {
        public.insert("blocked".to_owned(), json!([{ "text": WITHHELD }]));
    }
    if document.get("archive_error").is_some_and(Value::is_string) {
        public.insert("archive_error".to_owned(), WITHHELD.into());
    }
    public
}

fn disk(state: &NodeState, replica: Option<&Replica>) -> Value {
    let mut disk = state.disk_usage();
    if let Some(replica) = replica {
        let problem = replica.disk.recent_problem();
        let problem = problem.as_ref();
        disk["state"] = problem.map_or("ok", Problem::state).into();
        disk["detail"] = problem.map(Problem::detail).into();
        disk["ready"] = problem.is_none_or(Problem::allows_readiness).into();

        let room = replica.resources.space.room();
        let known = |bytes: u64| (bytes < u64::MAX).then_some(bytes);
        disk["room_bytes"] = known(room.change_bytes).into();
        disk["growth_bytes"] = known(room.growth_bytes).into();

        // Clients without the rights of an administrator see only the number.
        let mut damaged = replica.resources.damage.names();
        disk["damaged_count"] = damaged.len().into();
        damaged.truncate(MAX_NAMES);
        disk["damaged"] = damaged.into();
    }
    disk
}

fn raft(replica: &Replica) -> Value {
    let (status, writes) = (replica.raft.status(), replica.raft.disk_writes());
    json!({
        "term": status.term,
        "committed": status.committed,
        "applied": status.applied,
        "stored": status.stored,
        "wanted_voters": replica.wanted_voters,
        "election_timeout_s": replica.election_timeout().as_secs_f64(),
        "syncs": writes.syncs,
        "sync_s": writes.sync_time.as_secs_f64(),
    })
}

/// The addresses of the members that have other entries in the place of this node's commits.
fn rivals(replica: &Replica) -> Vec<String> {
    let ids = replica.raft.rivals();
    let mut members = replica.members();
    members.retain(|member| ids.contains(&member.id));
    members.into_iter().map(|member| member.address).collect()
}

/// The names, sizes and last backups of the first databases on this node.
pub(crate) fn databases(replica: &Replica) -> Value {
    let describe = |(name, bytes): (String, u64)| {
        let mut database = json!({ "name": name, "size_bytes": bytes });
        if let Some(time) = replica.backups.time_of(&name) {
            database["last_backup_s"] = time.into();
        }
        database
    };

    let sizes = replica.store.first_sizes(MAX_NAMES + 1).into_iter();
    let sizes = sizes.filter(|(name, _)| name != INTERNAL_DATABASE);
    sizes.take(MAX_NAMES).map(describe).collect()
}

/// The counters of connections, requests and commits.
pub(crate) fn traffic(counters: &Counters, clients: u64, replica: &Replica) -> Map<String, Value> {
    fn object(numbers: impl Iterator<Item = (&'static str, u64)>) -> Value {
        numbers.collect()
    }
    let commits = replica.store.statistics();
    let of_replica = [
        ("local_reads", replica.reads.local.load(Ordering::Relaxed)),
        ("groups", commits.groups),
        ("grouped_statements", commits.grouped_transactions),
        ("largest_group", commits.largest_group),
    ];
    let drains = replica.resources.gate.totals();
    let accepted = counters.accepted.load(Ordering::Relaxed);
    let parts = [
        ("guard", object(counters.refusals())),
        ("answers", object(counters.answers().into_iter())),
        (
            "totals",
            object(
                counters
                    .totals()
                    .into_iter()
                    .chain(of_replica)
                    .chain(drains),
            ),
        ),
        (
            "connections",
            json!({ "clients": clients, "accepted": accepted }),
        ),
    ];
    parts
        .into_iter()
        .map(|(name, part)| (name.to_owned(), part))
        .collect()
}

/// Measures the data directory for as long as the node runs.
pub(crate) async fn watch_disk_usage(data_dir: Arc<Path>, state: Arc<NodeState>) {
    loop {
        let data_dir = Arc::clone(&data_dir);
        if let Ok(usage) = spawn_blocking(move || disk_usage(&data_dir)).await {
            state.set_disk_usage(usage);
        }
        sleep(DISK_USAGE_INTERVAL).await;
    }
}

/// Measures the data directory. This waits for the disk.
pub(crate) fn disk_usage(data_dir: &Path) -> Value {
    let names = SystemDirectory::names(data_dir).unwrap_or_default();
    let size =
        |name| fs::symlink_metadata(data_dir.join(name)).map_or(0, |found| used_bytes(&found));
    let bytes: u64 = names.iter().map(size).sum();
    let free = statvfs(data_dir).map(|found| found.blocks_available() * found.fragment_size());
    let diverged = names.iter().filter(|name| diverged_data::is_kept(name));
    json!({
        "data_dir_bytes": bytes,
        "diverged": diverged.collect::<Vec<_>>(),
        "free_bytes": free.ok(),
        "segments": names::segments(&names).len(),
        "snapshots": names::snapshots(&names).len(),
    })
}

fn process(replica: Option<&Replica>) -> Value {
    let used = getrusage(UsageWho::RUSAGE_SELF).ok();
    let seconds = |time: TimeVal| {
        let microseconds = u64::try_from(time.num_microseconds()).unwrap_or(0);
        Duration::from_micros(microseconds).as_secs_f64()
    };
    json!({
        "cpu_s": used.map(|used| seconds(used.user_time() + used.system_time())),
        "rss": resident_bytes(),
        "memory_limit": replica.and_then(|replica| replica.memory.limit()),
        "fds": open_fds(),
        "fd_limit": getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft),
        "threads": fs::read_dir("/proc/self/task").map_or(0, Iterator::count),
    })
}
