//! Every setting of the engine has an option.

use dqlite_control::options::find;

/// The engine's setters with the options that set them.
const SETTERS: &[(&str, &[&str])] = &[
    // The gateway listens on this address; the engine itself listens on a private socket.
    ("dqlite_node_set_bind_address", &["bind_address"]),
    ("dqlite_node_set_connect_func", &["tls_cert"]),
    (
        "dqlite_node_set_network_latency_ms",
        &["network_latency_ms"],
    ),
    ("dqlite_node_set_failure_domain", &["failure_domain"]),
    (
        "dqlite_node_set_snapshot_params",
        &["snapshot_threshold", "snapshot_trailing"],
    ),
    (
        "dqlite_node_set_snapshot_params_v2",
        &["snapshot_trailing_strategy"],
    ),
    ("dqlite_node_set_block_size", &["block_size_bytes"]),
    ("dqlite_node_set_auto_recovery", &["auto_recovery"]),
    (
        "dqlite_node_set_snapshot_compression",
        &["snapshot_compression"],
    ),
    ("dqlite_node_set_busy_timeout", &["busy_timeout_ms"]),
];

#[test]
fn every_engine_setter_has_an_option() {
    let setters: Vec<&str> = libdqlite_sys::TABLE
        .iter()
        .map(|entry| entry.name)
        .filter(|name| name.contains("_set_") || name.contains("_enable_"))
        .collect();
    let known: Vec<&str> = SETTERS.iter().map(|(setter, _)| *setter).collect();
    assert_eq!(setters, known);
    for (setter, options) in SETTERS {
        for option in *options {
            assert!(find(option).is_some(), "{setter}: {option}");
        }
    }
}
