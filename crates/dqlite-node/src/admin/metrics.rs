//! Renders the status document as metrics in the text format of Prometheus. No I/O.
//!
//! Each metric has its `HELP` and `TYPE` even without a sample. So a test can check against a real
//! cluster that the document has all places that are named here.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::Value;

use dqlite_health::Verdict;

/// Metrics with one value: name, type, place in the document, description.
const SINGLE: &str = "\
dqlite_process_pause_seconds_max | gauge | /node/pause_max_s | Longest pause of raft.
dqlite_leader_changes_total | counter | /node/leader_changes | New leaders.
dqlite_leaderless_seconds_total | counter | /node/leaderless_s | Time without a leader.
dqlite_cluster_can_commit | gauge | /diagnosis/can_commit | 1 if a commit was proved lately.
dqlite_cluster_failure_tolerance | gauge | /diagnosis/failure_tolerance | Voters that may fail.
dqlite_raft_term | gauge | /raft/term | The current term.
dqlite_raft_committed_index | gauge | /raft/committed | Last entry that is known to be committed.
dqlite_raft_applied_index | gauge | /raft/applied | Last entry that is applied on this node.
dqlite_raft_stored_index | gauge | /raft/stored | Last entry on the disk of this node.
dqlite_raft_election_timeout_seconds | gauge | /raft/election_timeout_s | Grows under pressure.
dqlite_raft_syncs_total | counter | /raft/syncs | Small writes of raft, each with a sync.
dqlite_raft_sync_seconds_total | counter | /raft/sync_s | Time of these writes.
dqlite_memory_limit_bytes | gauge | /process/memory_limit | Memory that the node may use.
dqlite_databases | gauge | /database_count | Databases on this node.
dqlite_unlisted_backups | gauge | /unlisted_backups | Newer backups that have no series.
dqlite_unlisted_queues | gauge | /unlisted_queues | Job queues that have no series.
dqlite_connections | gauge | /connections/clients | Open connections of clients.
dqlite_connections_total | counter | /connections/accepted | Accepted connections.
dqlite_requests_total | counter | /totals/requests | Requests of clients.
dqlite_http_streams | gauge | /http/streams | HTTP streams that wait for their next request.
dqlite_http_unknown_outcomes_total | counter | /http/unknown_outcomes | Writes without an outcome.
dqlite_conflicts_total | counter | /totals/conflicts | Concurrent transactions with a conflict.
dqlite_early_locks_total | counter | /totals/early_locks | Those that took the lock before COMMIT.
dqlite_deadlocks_total | counter | /totals/deadlocks | Transactions that a deadlock has ended.
dqlite_replayed_rows_total | counter | /totals/replayed_rows | Locked rows that were written again.
dqlite_failed_replays_total | counter | /totals/failed_replays | Failures to write them again.
dqlite_cpu_wait_seconds_total | counter | /totals/slot_wait_us | Waits of queries for their turn.
dqlite_fresh_waits_total | counter | /reads/waits | Waits of fresh reads for the leader or a commit.
dqlite_fresh_wait_seconds_total | counter | /reads/wait_us | Time of these waits.
dqlite_fresh_refusals_total | counter | /reads/refusals | Fresh reads left to the leader.
dqlite_read_permit | gauge | /reads/has_permit | 1 if this follower has a read permit.
dqlite_reads_without_permit_total | counter | /reads/without_permit | Fresh reads that lacked one.
dqlite_read_permit_holders | gauge | /reads/permit_holder_count | Holders of this leader's permits.
dqlite_commit_waits_total | counter | /reads/commit_waits | Waits of commits for these holders.
dqlite_commit_wait_seconds_total | counter | /reads/commit_wait_us | Time of these waits.
dqlite_drains_total | counter | /totals/drains | Waits for transactions before a handover or a stop.
dqlite_expired_drains_total | counter | /totals/expired_drains | Those that left a transaction open.
dqlite_group_commits_total | counter | /totals/groups | Commits for writes of several clients.
dqlite_grouped_writes_total | counter | /totals/grouped_statements | Writes in these commits.
dqlite_group_commit_writes_max | gauge | /totals/largest_group | Most writes in one commit.
dqlite_data_dir_bytes | gauge | /disk/data_dir_bytes | Size of the data directory.
dqlite_data_dir_free_bytes | gauge | /disk/free_bytes | Free space on its disk.
dqlite_raft_segments | gauge | /disk/segments | Files of the raft log.
process_resident_memory_bytes | gauge | /process/rss | Resident memory.
process_cpu_seconds_total | counter | /process/cpu_s | Processor time.
process_start_time_seconds | gauge | /node/started_s | Start of the process since 1970.
process_open_fds | gauge | /process/fds | Open file descriptors.
process_max_fds | gauge | /process/fd_limit | Maximum number of open file descriptors.
process_threads | gauge | /process/threads | Threads of the process.";

/// Gauges of each member: name, place in the member, description. What is unknown has no sample.
const OF_MEMBERS: &str = "\
dqlite_member_online | /online | 1 if it responds.
dqlite_member_last_contact_seconds | /last_contact_s | Time since its last response.
dqlite_member_latency_seconds | /latency_ms | Duration of a request to it.
dqlite_member_position | /position | Last entry on its disk.
dqlite_member_lag_entries | /lag | Committed entries that it lacks.
dqlite_member_disk_ok | /disk/state | 1 if its disk takes writes.
dqlite_member_disk_free_bytes | /disk/free_bytes | Free space on its disk.
dqlite_member_memory_bytes | /memory/rss | Its resident memory.
dqlite_member_memory_limit_bytes | /memory/limit | Memory that it may use.";

/// Gauges of each job queue: name, field of the queue, description.
const OF_QUEUES: &str = "\
dqlite_queue_due_jobs | due | Jobs whose time has come, expired claims and overdue schedules.
dqlite_queue_delayed_jobs | delayed | Waiting jobs whose time has not come.
dqlite_queue_running_jobs | running | Jobs whose claim has not expired.
dqlite_queue_retrying_jobs | retrying | Waiting jobs that have had a failed attempt.
dqlite_queue_dead_jobs | dead | Dead letters that are kept.
dqlite_queue_oldest_due_seconds | oldest_due_s | For how long the oldest due job has been due.
dqlite_queue_last_dead_timestamp_seconds | last_dead_s | When a job last failed for good.";

/// Counters with one label: name, place of an object or its fields, label, description.
const COUNTED: [(&str, &str, &[&str], &str, &str); 7] = [
    (
        "dqlite_reads_total",
        "/reads",
        &["leader", "fresh", "local"],
        "level",
        "Queries without a write that this node has answered.",
    ),
    (
        "dqlite_bytes_total",
        "/totals",
        &["bytes_in", "bytes_out"],
        "direction",
        "Bytes of clients.",
    ),
    (
        "dqlite_statements_interrupted_total",
        "/totals",
        &["interrupts", "timeouts", "abandoned"],
        "reason",
        "Statements that were ended early.",
    ),
    (
        "dqlite_outcome_answers_total",
        "/answers",
        &[],
        "answer",
        "Answers about writes whose reply was lost with an earlier leader.",
    ),
    (
        "dqlite_whole_locks_total",
        "/whole_locks",
        &[],
        "reason",
        "Writers beside row locks that have made all others wait.",
    ),
    (
        "dqlite_guard_refusals_total",
        "/guard",
        &[],
        "reason",
        "Refused requests and connections.",
    ),
    (
        "dqlite_http_streams_lost_total",
        "/http/streams_lost",
        &[],
        "reason",
        "HTTP streams that have lost their state.",
    ),
];

const STATES: [&str; 9] = [
    "starting",
    "forming",
    "joining",
    "catching-up",
    "ready",
    "no-leader",
    "detached",
    "draining",
    "removed",
];
const ROLES: [&str; 3] = ["voter", "stand-by", "spare"];
const DISK_STATES: [&str; 4] = ["ok", "full", "stalled", "failed"];

/// Labels and value.
type Sample = (String, f64);

/// Renders all metrics that the document contains.
pub(super) fn render(document: &Value) -> String {
    let mut text = Text::default();
    for line in SINGLE.lines() {
        let [name, kind, place, help] = columns(line);
        let value = document.pointer(place).and_then(number);
        let value = value.map(|value| in_base_unit(value, place));
        text.add(name, kind, help, value.map(|value| (String::new(), value)));
    }
    add_identity(&mut text, document);
    add_states(&mut text, document);
    add_members(&mut text, document);
    for (name, place, fields, label, help) in COUNTED {
        let counted = document.pointer(place).and_then(Value::as_object);
        let counted = counted.into_iter().flatten();
        let wanted = counted.filter(|(name, _)| fields.is_empty() || fields.contains(&&***name));
        let samples = wanted
            .filter_map(|(name, count)| Some((labels(&[(label, short(name))]), number(count)?)));
        text.add(name, "counter", help, samples);
    }
    add_http_requests(&mut text, document);
    add_databases(&mut text, document);
    add_queues(&mut text, document);
    add_blocked(&mut text, document);
    add_archives(&mut text, document);
    add_given_up_archives(&mut text, document);
    add_credentials(&mut text, document);
    let is_failing = truth(document["archive_error"].is_string());
    let help =
        "1 if the archiver of this node fails, or if it leads without the cluster's archive.";
    text.add(
        "dqlite_archive_failing",
        "gauge",
        help,
        [(String::new(), is_failing)],
    );
    add_statements(&mut text, &document["statements"]);
    text.0
}

fn columns<const N: usize>(row: &str) -> [&str; N] {
    let columns: Vec<&str> = row.split(" | ").collect();
    columns.try_into().expect("a row has all columns")
}

fn add_http_requests(text: &mut Text, document: &Value) {
    let mut samples: Vec<Sample> = Vec::new();
    let all = document["http"]["requests"].as_array();
    for requests in all.into_iter().flatten() {
        let labels = labels(&[
            ("endpoint", word(&requests["endpoint"])),
            ("status", &requests["status"].to_string()),
            ("relayed", &requests["relayed"].to_string()),
        ]);
        samples.extend(number(&requests["count"]).map(|count| (labels, count)));
    }

    let help = "Requests to http_address.";
    text.add("dqlite_http_requests_total", "counter", help, samples);
}

fn add_archives(text: &mut Text, document: &Value) {
    let mut samples: Vec<Sample> = Vec::new();
    let archives = &document["archives_as_leader"];
    for (place, time) in archives.as_object().into_iter().flatten() {
        samples.extend(number(time).map(|time| (labels(&[("archive", place)]), time)));
    }
    if samples.is_empty() {
        samples.extend(number(&document["archived_s"]).map(|time| (String::new(), time)));
    }
    let help = "Until when an archive is complete.";
    text.add("dqlite_archive_timestamp_seconds", "gauge", help, samples);
}

fn add_given_up_archives(text: &mut Text, document: &Value) {
    let given_up = &document["archive"]["given_up"];
    let forgotten = number(&given_up[""]).unwrap_or_default();
    let mut samples: Vec<Sample> = vec![(String::new(), forgotten)];
    for (place, time) in given_up.as_object().into_iter().flatten() {
        if !place.is_empty() {
            samples.extend(number(time).map(|time| (labels(&[("archive", place)]), time)));
        }
    }

    // The time without a label does not hold for the cluster's own archive.
    if let Some(recorded) = document["archive"]["recorded"].as_str() {
        samples.push((labels(&[("archive", recorded)]), 0.0));
    }

    let name = "dqlite_archive_given_up_timestamp_seconds";
    let help = "When the cluster has left an archive. Without a label, all but its own.";
    text.add(name, "gauge", help, samples);
}

fn add_identity(text: &mut Text, document: &Value) {
    let (node, libdqlite) = (&document["node"], &document["engine"]);
    let versions = [
        ("version", word(&node["version"])),
        ("engine_version", word(&libdqlite["version"])),
    ];
    text.add(
        "dqlite_build_info",
        "gauge",
        "Versions.",
        [(labels(&versions), 1.0)],
    );
    let identity = [
        ("id", word(&node["id"])),
        ("address", word(&node["address"])),
    ];
    text.add(
        "dqlite_node_info",
        "gauge",
        "Identity.",
        [(labels(&identity), 1.0)],
    );
    let ends = [("own", "not_after"), ("ca", "ca_not_after")].into_iter();
    let ends = ends.filter_map(|(kind, field)| {
        Some((labels(&[("kind", kind)]), number(&document["tls"][field])?))
    });
    let name = "dqlite_tls_certificate_expiry_timestamp_seconds";
    text.add(name, "gauge", "When certificates expire.", ends);
}

fn add_states(text: &mut Text, document: &Value) {
    let node = &document["node"];
    let one_of = |label, words: &[&str], present: &Value| -> Vec<Sample> {
        let sample = |word: &&str| (labels(&[(label, word)]), truth(*present == **word));
        words.iter().map(sample).collect()
    };
    let states = one_of("state", &STATES, &node["state"]);
    text.add(
        "dqlite_node_state",
        "gauge",
        "1 for the present state.",
        states,
    );
    let roles = one_of("role", &ROLES, &node["role"]);
    text.add(
        "dqlite_role",
        "gauge",
        "1 for the role of this node.",
        roles,
    );
    let disk = &document["disk"]["state"];
    if !disk.is_null() {
        let states = one_of("state", &DISK_STATES, disk);
        text.add(
            "dqlite_disk_state",
            "gauge",
            "1 for the state of its disk.",
            states,
        );
    }
    let leader = &document["leader"]["id"];
    let leads = !leader.is_null() && *leader == node["id"];
    let is_healthy = document["diagnosis"]["verdict"] == Verdict::Healthy.name();
    for (name, help, is) in [
        (
            "dqlite_has_leader",
            "1 if the node knows the leader.",
            !leader.is_null(),
        ),
        ("dqlite_is_leader", "1 if the node is the leader.", leads),
        (
            "dqlite_cluster_healthy",
            "1 if the diagnosis is healthy.",
            is_healthy,
        ),
    ] {
        text.add(name, "gauge", help, [(String::new(), truth(is))]);
    }
}

fn add_members(text: &mut Text, document: &Value) {
    for line in OF_MEMBERS.lines() {
        let [name, place, help] = columns(line);
        let samples = list(&document["members"]).iter().filter_map(|member| {
            let value = match member.pointer(place)? {
                Value::String(state) => truth(state == "ok"),
                other => in_base_unit(number(other)?, place),
            };
            let address = ("address", word(&member["address"]));
            Some((labels(&[address, ("role", word(&member["role"]))]), value))
        });
        text.add(name, "gauge", help, samples);
    }
}

fn add_databases(text: &mut Text, document: &Value) {
    // Names that are not UTF-8 can look alike, and Prometheus takes each series once.
    let (mut sizes, mut backups) = (BTreeMap::<String, f64>::new(), BTreeMap::new());
    let mut damaged = BTreeMap::new();
    for database in list(&document["databases"]) {
        let name = labels(&[("database", word(&database["name"]))]);
        damaged.insert(name.clone(), 0.0);
        backups.extend(number(&database["last_backup_s"]).map(|time| (name.clone(), time)));
        if let Some(size) = number(&database["size_bytes"]) {
            *sizes.entry(name).or_default() += size;
        }
    }

    // These have a sample also if they are not among the listed databases.
    for database in list(&document["oldest_backups"]) {
        let name = labels(&[("database", word(&database["name"]))]);
        backups.extend(number(&database["last_backup_s"]).map(|time| (name, time)));
    }
    for name in list(&document["disk"]["damaged"]) {
        damaged.insert(labels(&[("database", word(name))]), 1.0);
    }
    let help = "1 if this node cannot read some pages of a database.";
    text.add("dqlite_database_damaged", "gauge", help, damaged);

    let help = "Size of a database on this node.";
    text.add("dqlite_database_size_bytes", "gauge", help, sizes);
    let help = "When the last backup of a database was finished.";
    text.add(
        "dqlite_last_backup_timestamp_seconds",
        "gauge",
        help,
        backups,
    );
}

fn add_blocked(text: &mut Text, document: &Value) {
    let samples = list(&document["blocked"]).iter().filter_map(|blocked| {
        let (holder, session) = (&blocked["holder"], blocked["holder"]["id"].to_string());
        let [database, application] = ["database", "application"].map(|it| (it, word(&holder[it])));
        let names = [database, ("session", &session), application];
        Some((labels(&names), number(&blocked["waited_s"])?))
    });
    let help = "For how long writers have waited for this holder of the write lock.";
    text.add("dqlite_writers_blocked_seconds", "gauge", help, samples);
}

fn add_credentials(text: &mut Text, document: &Value) {
    // A renewed certificate keeps its name, and Prometheus takes each series once.
    let mut earliest = BTreeMap::<String, f64>::new();
    for credential in list(&document["credentials"]) {
        if credential["in_use"] == true
            && let Some(expiry) = number(&credential["not_after"])
        {
            let name = labels(&[("credential", word(&credential["name"]))]);
            let known = earliest.entry(name).or_insert(expiry);
            *known = known.min(expiry);
        }
    }

    let name = "dqlite_credential_expiry_timestamp_seconds";
    let help = "When a credential expires that a client has used within the last hour.";
    text.add(name, "gauge", help, earliest);
}

fn add_queues(text: &mut Text, document: &Value) {
    for line in OF_QUEUES.lines() {
        let [name, field, help] = columns(line);
        let samples = list(&document["queues"]).iter().filter_map(|queue| {
            let names = ["database", "queue"].map(|label| (label, word(&queue[label])));
            Some((labels(&names), number(&queue[field])?))
        });
        text.add(name, "gauge", help, samples);
    }
}

fn add_statements(text: &mut Text, statements: &Value) {
    let name = "dqlite_request_duration_seconds";
    let help = "Duration of statements.";
    text.head(name, "histogram", help);
    for kind in ["exec", "query"] {
        let histogram = &statements[kind];
        for bucket in list(&histogram["buckets"]) {
            let bound = bucket[0].to_string();
            let labels = labels(&[("type", kind), ("le", &bound)]);
            text.sample(&format!("{name}_bucket"), &labels, &bucket[1]);
        }
        let all = labels(&[("type", kind), ("le", "+Inf")]);
        text.sample(&format!("{name}_bucket"), &all, &histogram["count"]);
        let labels = labels(&[("type", kind)]);
        text.sample(&format!("{name}_sum"), &labels, &histogram["sum_s"]);
        text.sample(&format!("{name}_count"), &labels, &histogram["count"]);
    }
}

#[derive(Default)]
struct Text(String);

impl Text {
    /// Adds a metric with its samples.
    fn add(&mut self, name: &str, kind: &str, help: &str, all: impl IntoIterator<Item = Sample>) {
        self.head(name, kind, help);
        for (labels, value) in all {
            self.sample(name, &labels, &value);
        }
    }

    // Writing to a String cannot fail.
    fn head(&mut self, name: &str, kind: &str, help: &str) {
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    fn sample(&mut self, name: &str, labels: &str, value: &impl std::fmt::Display) {
        let _ = writeln!(self.0, "{name}{labels} {value}");
    }
}

fn labels(all: &[(&str, &str)]) -> String {
    let escape = |text: &str| {
        let text = text.replace('\\', r"\\").replace('"', "\\\"");
        text.replace('\n', r"\n")
    };
    let all = all.iter();
    let all: Vec<String> = all
        .map(|(name, value)| format!("{name}=\"{}\"", escape(value)))
        .collect();
    format!("{{{}}}", all.join(","))
}

/// `in` for the counter `bytes_in`.
fn short(counter: &str) -> &str {
    counter.strip_prefix("bytes_").unwrap_or(counter)
}

/// Prometheus has all times in seconds. The place of a value ends with its unit.
fn in_base_unit(value: f64, place: &str) -> f64 {
    match place.rsplit_once('_') {
        Some((_, "ms")) => value / 1e3,
        Some((_, "us")) => value / 1e6,
        _ => value,
    }
}

fn truth(is: bool) -> f64 {
    f64::from(u8::from(is))
}

fn number(value: &Value) -> Option<f64> {
    value.as_bool().map(truth).or_else(|| value.as_f64())
}

fn word(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn document_becomes_metrics() {
        let document = json!({
            "node": { "id": "7", "address": "h:1", "state": "ready", "role": "voter" },
            "leader": { "id": "7", "address": "h:1" },
            "members": [
                { "address": "h:1", "role": "voter", "online": true, "latency_ms": 2, "lag": null },
                { "address": "h:2", "role": "voter", "lag": 9, "disk": { "state": "full" } },
            ],
            "diagnosis": { "verdict": "degraded", "can_commit": true, "failure_tolerance": 0 },
            "database_count": 300,
            "guard": { "sql": 3 },
            "totals": { "requests": 5, "groups": 4, "bytes_in": 6, "timeouts": 1 },
            "databases": [{ "name": "a\"\\\n", "size_bytes": 4096 }, { "name": "b" },
                { "name": "?", "size_bytes": 1 }, { "name": "?", "size_bytes": 2 }],
            "statements": { "exec": { "count": 2, "sum_s": 0.5, "buckets": [[0.1, 1]] } },
        });
        let text = render(&document);
        for line in [
            "# TYPE dqlite_requests_total counter",
            "dqlite_requests_total 5",
            "dqlite_group_commits_total 4",
            "dqlite_node_state{state=\"ready\"} 1",
            "dqlite_node_state{state=\"no-leader\"} 0",
            "dqlite_is_leader 1",
            "dqlite_member_online{address=\"h:1\",role=\"voter\"} 1",
            "dqlite_member_latency_seconds{address=\"h:1\",role=\"voter\"} 0.002",
            "dqlite_bytes_total{direction=\"in\"} 6",
            "dqlite_statements_interrupted_total{reason=\"timeouts\"} 1",
            "dqlite_guard_refusals_total{reason=\"sql\"} 3",
            r#"dqlite_database_size_bytes{database="a\"\\\n"} 4096"#,
            "dqlite_database_size_bytes{database=\"?\"} 3",
            "dqlite_databases 300",
            "dqlite_member_lag_entries{address=\"h:2\",role=\"voter\"} 9",
            "dqlite_member_disk_ok{address=\"h:2\",role=\"voter\"} 0",
            "dqlite_cluster_healthy 0",
            "dqlite_cluster_can_commit 1",
            "dqlite_cluster_failure_tolerance 0",
            "dqlite_request_duration_seconds_bucket{type=\"exec\",le=\"0.1\"} 1",
            "dqlite_request_duration_seconds_bucket{type=\"exec\",le=\"+Inf\"} 2",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
        for unknown in ["\ndqlite_connections", "lag_entries{address=\"h:1\""] {
            assert!(!text.contains(unknown), "{text}");
        }
    }
}
