//! The options that version 0.4.0 had, and this version lacks.
//!
//! A program that names one gets an error. But a shared node keeps an option that its programs no
//! longer name, and a running supervisor of 0.4.0 passes that option to the new executable. So the
//! rolling upgrade from that version needs a node and a supervisor that drop these options. Any
//! other unknown name stays an error: it may be a protection that only a newer version has.

use crate::Options;

/// The name of each removed option, and what the node does without it.
pub const REMOVED: [(&str, &str); 18] = [
    ("auto_recovery", "a node drops only a torn last write"),
    ("block_size_bytes", "the log has blocks of 4 KiB"),
    ("copy_above_bytes", "it had no effect"),
    ("engine", "it had no effect"),
    ("group_commit", "transactions always share log entries"),
    (
        "handover_on_stop",
        "handover_timeout = 0 disables the handover",
    ),
    ("handshake_timeout", "a handshake may take 5 s"),
    ("idle_timeout", "an idle connection stays open"),
    ("leader_probe_limit", "a node asks 10 others at a time"),
    ("local_reads", "it had no effect"),
    ("restart_limit", "the limit is 5 crashes in a minute"),
    ("snapshot_compression", "snapshots are always compressed"),
    (
        "snapshot_trailing_strategy",
        "snapshot_trailing limits the log",
    ),
    ("tls_max_stream_age", "nodes reconnect once a day"),
    ("tls_reload_interval", "the files are checked each second"),
    ("user_timeout_ms", "keepalive sets that time"),
    (
        "watchdog_timeout",
        "it is 5 s, or 2 election timeouts if that is more",
    ),
    ("worker_threads", "it had no effect"),
];

/// Tells a program what to do, if the option that it names was removed.
pub fn removal(name: &str) -> Option<String> {
    let (_, instead) = REMOVED.iter().find(|(removed, _)| *removed == name)?;
    Some(format!(
        "this option no longer exists, so remove it; {instead}"
    ))
}

/// Drops the removed options, and returns the names of those that were there.
pub fn drop_removed(options: &mut Options) -> Vec<&'static str> {
    let mut dropped = Vec::new();
    for (name, _) in REMOVED {
        if options.remove(name).is_some() {
            dropped.push(name);
        }
    }
    dropped
}
