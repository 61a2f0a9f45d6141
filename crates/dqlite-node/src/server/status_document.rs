//! Fills the [status document](Status) of a node.
//!
//! [`document`] is the part that every reader gets. It comes from memory, so a node tells its
//! status while raft's thread or the disk hangs. The application and the admin listener add more.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlite_control::status::{
    Archive, Connections, Database, Disk, DiskHealth, DiskUsage, Engine, Process, Raft, SCHEMA,
    Status, Traffic,
};
use dqlite_log::{SystemDirectory, names};
use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage};
use nix::sys::statvfs::statvfs;
use nix::sys::time::{TimeVal, TimeValLike as _};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::archive;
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

/// Maximum number of databases in a list.
pub(crate) const MAX_NAMES: usize = 256;
const DISK_USAGE_INTERVAL: Duration = Duration::from_secs(5);

/// The status of a node, which has no replica before it has a cluster.
pub(crate) fn document(
    state: &NodeState,
    security: &Security,
    replica: Option<&Replica>,
) -> Status {
    let mut status = Status {
        schema: SCHEMA,
        now_ms: unix_ms(),
        engine: Some(libdqlite()),
        process: process(replica),
        shortages: state.shortages.lock().clone(),
        settings_warnings: state.settings_warnings.lock().clone(),
        tls: security.described(),
        revoked: Some(state.revocations.describe()),
        credentials: state.credentials.describe(&state.revocations.refused()),
        exposed: security.is_exposed(),
        blocked: blocked_writers::describe(state),
        http: state.http.to_json(),
        disk: disk(state, replica),
        ..Status::default()
    };
    state.describe(&mut status);
    status.node.extensions = dqlite_store::extension_names();

    if let Some(replica) = replica {
        let affiliation = &replica.affiliation;
        status.node.cluster_id = affiliation.cluster().map(|id| id.to_string());
        status.node.refusal = affiliation.standing().refusal().map(str::to_owned);
        status.raft = Some(raft(replica));
        status.diverged_from = rivals(replica);
        status.reads = Some(replica.reads.describe(&replica.raft));
        status.directories = Some(replica.directories.get());
        add_archives(&mut status, replica);
    }
    add_archive_error(&mut status, state, replica);
    status
}

/// Libdqlite is a part of the executable.
fn libdqlite() -> Engine {
    let path = std::env::current_exe().unwrap_or_default();
    Engine {
        version: dqlite_raft::VERSION.to_owned(),
        path: path.to_string_lossy().into_owned(),
        missing: Vec::new(),
    }
}

fn add_archive_error(status: &mut Status, state: &NodeState, replica: Option<&Replica>) {
    let archiver = state.archiver.lock().upgrade();

    // In this order: an archiver that fails in between is no longer starting.
    let is_starting = archiver.as_ref().is_some_and(|it| it.is_starting());
    status.archive_pending = is_starting && replica.is_some_and(leads);
    let failure = archiver
        .and_then(|it| it.failure())
        .map(|it| it.to_string());
    status.archive_error = failure.or_else(|| archive::record::problem(replica?));
}

/// Archivers report only to the leader, so the times of a former leader are no ages. The metric
/// still has them: its alert takes the latest time of all nodes, and so outlasts a failover.
fn add_archives(status: &mut Status, replica: &Replica) {
    let places = replica.archive_places.lock().clone();
    status.archive = Archive {
        own: places.own,
        recorded: places.recorded,
        given_up: places.given_up,
    };

    let seen = replica.archives.seconds(unix_ms());
    if leads(replica) {
        status.archived_s = seen.iter().map(|(_, time)| *time).min().unwrap_or(0);
        status.archives = seen.iter().cloned().collect();
    }
    status.archives_as_leader = seen.into_iter().collect();
}

fn leads(replica: &Replica) -> bool {
    replica.raft.status().state == dqlite_raft::State::Leader
}

fn disk(state: &NodeState, replica: Option<&Replica>) -> Option<Disk> {
    let (usage, health) = (state.disk_usage(), replica.map(disk_health));
    (usage.is_some() || health.is_some()).then_some(Disk { usage, health })
}

fn disk_health(replica: &Replica) -> DiskHealth {
    let problem = replica.disk.recent_problem();
    let problem = problem.as_ref();
    let room = replica.resources.space.room();
    let known = |bytes: u64| (bytes < u64::MAX).then_some(bytes);
    let damaged = replica.resources.damage.names();

    DiskHealth {
        state: problem.map_or(DiskHealth::OK, Problem::state).to_owned(),
        detail: problem.map(Problem::detail),
        ready: Some(problem.is_none_or(Problem::allows_readiness)),
        room_bytes: known(room.change_bytes),
        growth_bytes: known(room.growth_bytes),
        damaged_count: damaged.len(),
        damaged: damaged.into_iter().take(MAX_NAMES).collect(),
    }
}

fn raft(replica: &Replica) -> Raft {
    let (status, writes) = (replica.raft.status(), replica.raft.disk_writes());
    Raft {
        term: status.term,
        committed: status.committed,
        applied: status.applied,
        stored: status.stored,
        wanted_voters: replica.wanted_voters as usize,
        election_timeout_s: replica.election_timeout().as_secs_f64(),
        syncs: writes.syncs,
        sync_s: writes.sync_time.as_secs_f64(),
    }
}

/// The addresses of the members that have other entries in the place of this node's commits.
fn rivals(replica: &Replica) -> Vec<String> {
    let ids = replica.raft.rivals();
    let mut members = replica.members();
    members.retain(|member| ids.contains(&member.id));
    members.into_iter().map(|member| member.address).collect()
}

/// The names, sizes and last backups of the first databases on this node.
pub(crate) fn databases(replica: &Replica) -> Vec<Database> {
    let describe = |(name, bytes): (String, u64)| Database {
        last_backup_s: replica.backups.time_of(&name),
        size_bytes: Some(bytes),
        name,
    };

    let sizes = replica.store.first_sizes(MAX_NAMES + 1).into_iter();
    let sizes = sizes.filter(|(name, _)| name != INTERNAL_DATABASE);
    sizes.take(MAX_NAMES).map(describe).collect()
}

/// The counters of connections, requests and commits.
pub(crate) fn traffic(counters: &Counters, clients: u64, replica: &Replica) -> Traffic {
    fn by_name(numbers: impl IntoIterator<Item = (&'static str, u64)>) -> BTreeMap<String, u64> {
        let owned = |(name, number): (&str, u64)| (name.to_owned(), number);
        numbers.into_iter().map(owned).collect()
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
    let totals = counters.totals().into_iter().chain(of_replica);

    Traffic {
        connections: Connections { clients, accepted },
        totals: by_name(totals.chain(drains)),
        guard: by_name(counters.refusals()),
        answers: by_name(counters.answers()),
        whole_locks: by_name(counters.row_locks.whole_locks()),
    }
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
pub(crate) fn disk_usage(data_dir: &Path) -> DiskUsage {
    let names = SystemDirectory::names(data_dir).unwrap_or_default();
    let size =
        |name| fs::symlink_metadata(data_dir.join(name)).map_or(0, |found| used_bytes(&found));
    let bytes: u64 = names.iter().map(size).sum();
    let free = statvfs(data_dir).map(|found| found.blocks_available() * found.fragment_size());
    let diverged = names.iter().filter(|name| diverged_data::is_kept(name));
    DiskUsage {
        data_dir_bytes: bytes,
        diverged: diverged.cloned().collect(),
        free_bytes: free.ok(),
        segments: names::segments(&names).len(),
        snapshots: names::snapshots(&names).len(),
    }
}

fn process(replica: Option<&Replica>) -> Process {
    let used = getrusage(UsageWho::RUSAGE_SELF).ok();
    let seconds = |time: TimeVal| {
        let microseconds = u64::try_from(time.num_microseconds()).unwrap_or(0);
        Duration::from_micros(microseconds).as_secs_f64()
    };
    Process {
        cpu_s: used.map(|used| seconds(used.user_time() + used.system_time())),
        rss: resident_bytes(),
        memory_limit: replica.and_then(|replica| replica.memory.limit()),
        fds: open_fds(),
        fd_limit: getrlimit(Resource::RLIMIT_NOFILE).map_or(0, |(soft, _)| soft),
        threads: fs::read_dir("/proc/self/task").map_or(0, Iterator::count),
    }
}
