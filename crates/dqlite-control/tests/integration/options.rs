//! Checks of the options: valid and invalid values, contradictions, defaults.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use dqlite_control::Options;
use dqlite_control::options::{
    Complaint, Id, InitialState, NodeConfig, REMOVED, SupervisorOptions, UnixSocket, ValueType,
    all, check, check_changes, find,
};
use serde_json::{Value, json};

/// Returns the given options with those that are required.
fn options(given: &Value) -> Options {
    let mut options = json!({"address": "127.0.0.1:9001", "data_dir": "/tmp/n"});
    let all = options.as_object_mut().unwrap();
    all.extend(given.as_object().unwrap().clone());
    all.clone()
}

fn complaints(given: &Value) -> Vec<Complaint> {
    check(
        &options(given),
        &[NodeConfig::OPTIONS, SupervisorOptions::OPTIONS],
    )
}

fn config(given: &Value) -> NodeConfig {
    NodeConfig::from_options(&options(given)).unwrap()
}

#[test]
fn absent_and_null_mean_the_default() {
    let config = config(&json!({"voters": null}));
    assert_eq!((config.voters, config.network_latency_ms), (3, 20));
    assert_eq!(config.busy_timeout_ms, 5000);
    assert_eq!(config.unix_socket, UnixSocket::Enabled(true));
    assert_eq!(config.initial_state, InitialState::Auto);
}

#[test]
fn every_default_is_a_valid_value() {
    for option in all().filter(|option| !option.is_required()) {
        let default = option.default();
        if !default.is_null() {
            assert_eq!(option.check(&default), Ok(()), "{}", option.name);
        }
    }
}

#[test]
fn ids_can_be_decimal_text() {
    let config = config(&json!({"node_id": "18446744073709551615", "failure_domain": 7}));
    assert_eq!(
        (config.node_id, config.failure_domain),
        (Some(Id(u64::MAX)), Id(7))
    );
}

/// Invalid options as JSON, the name in the error, and a part of the reason.
const INVALID: &[(&str, &str, &str)] = &[
    (r#"{"address": "0.0.0.0:9001"}"#, "address", "wildcard"),
    (r#"{"address": "h:0"}"#, "address", "port 0"),
    (r#"{"address": "h:99999"}"#, "address", "65535"),
    (r#"{"address": ""}"#, "address", "HOST:PORT"),
    (r#"{"address": 7}"#, "address", "HOST:PORT"),
    (r#"{"bind_address": "0.0.0.0:0"}"#, "bind_address", "port 0"),
    (r#"{"data_dir": ""}"#, "data_dir", "path"),
    (r#"{"node_id": 0}"#, "node_id", "from 1 to"),
    (r#"{"node_id": "-1"}"#, "node_id", "whole number"),
    (
        r#"{"cluster": ["a:1", "A:01"]}"#,
        "cluster",
        "listed before",
    ),
    (r#"{"cluster": ["a:1", "b"]}"#, "cluster", "entry 1"),
    (r#"{"initial_state": "perhaps"}"#, "initial_state", "auto"),
    (
        r#"{"initial_state": "existing"}"#,
        "initial_state",
        "addresses",
    ),
    (
        r#"{"initial_state": "new", "cluster": ["a:1"]}"#,
        "initial_state",
        "not the first",
    ),
    (
        r#"{"network_latency_ms": 0}"#,
        "network_latency_ms",
        "1 to 3600000",
    ),
    (
        r#"{"network_latency_ms": 1.5}"#,
        "network_latency_ms",
        "whole number",
    ),
    (
        r#"{"network_latency_ms": true}"#,
        "network_latency_ms",
        "whole number",
    ),
    (
        r#"{"busy_timeout_ms": 3600001}"#,
        "busy_timeout_ms",
        "0 to 3600000",
    ),
    (r#"{"snapshot_threshold": 0}"#, "snapshot_threshold", "1 to"),
    (r#"{"snapshot_trailing": 100}"#, "snapshot_trailing", "1024"),
    (r#"{"voters": 2}"#, "voters", "odd"),
    (r#"{"standbys": 100}"#, "standbys", "0 to 99"),
    (r#"{"two_node": "both"}"#, "two_node", "standby"),
    (r#"{"roles_interval": 0}"#, "roles_interval", "0.1 to"),
    (
        r#"{"offline_after": 1, "network_latency_ms": 100}"#,
        "offline_after",
        "3 s",
    ),
    (r#"{"handover_timeout": 61}"#, "handover_timeout", "0 to 60"),
    (r#"{"max_connections": 0}"#, "max_connections", "1 to"),
    (r#"{"keepalive": [0, 1, 1]}"#, "keepalive", "1 to 32767"),
    (
        r#"{"netwrk_latency_ms": 5}"#,
        "netwrk_latency_ms",
        "network_latency_ms",
    ),
];

#[test]
fn invalid_values_are_reported_with_reason() {
    for (given, option, reason) in INVALID {
        let found = complaints(&serde_json::from_str(given).unwrap());
        assert_eq!(found.len(), 1, "{given}: {found:?}");
        assert_eq!(found[0].option, *option);
        assert!(found[0].reason.contains(reason), "{given}: {}", found[0]);
    }
}

#[test]
fn all_invalid_options_are_reported_together() {
    let found = complaints(&json!({"voters": 4, "standbys": -1, "address": "nowhere", "x": 1}));
    assert_eq!(found.len(), 4, "{found:?}");
}

/// Values of all types and sizes. No option accepts all of them.
fn assorted_values() -> Vec<Value> {
    vec![
        json!(true),
        json!(false),
        json!(-1),
        json!(0),
        json!(1),
        json!(1.5),
        json!(-1.5),
        json!(1e300),
        json!(4_294_967_296_u64),
        json!(u64::MAX),
        json!(18_446_744_073_709_551_616.0),
        json!(""),
        json!(" "),
        json!("\0"),
        json!("127.0.0.1:9\0"),
        json!("/tmp/a\0b"),
        json!("1"),
        json!("-1"),
        json!("18446744073709551616"),
        json!("1.5"),
        json!("nan"),
        json!("true"),
        json!("no such word"),
        json!("h:1"),
        json!("/tmp/x"),
        json!([]),
        json!([1]),
        json!([""]),
        json!(["\0"]),
        json!(["h:1"]),
        json!(["h:1", "h:1"]),
        json!([3, 3, 3]),
        json!([3, 3, 32_768]),
        json!([5, 60]),
        json!([5, -60]),
        json!([5, "60"]),
        json!([[5, 60]]),
        json!({}),
        json!({"a": 1}),
        json!({"a": "b"}),
        json!({"a": "\0"}),
        json!({"\0": "a"}),
    ]
}

#[test]
fn errors_contain_option_value_and_valid_values() {
    for option in all() {
        let mut rejected = 0;
        for value in assorted_values() {
            let Err(reason) = option.check(&value) else {
                continue;
            };
            rejected += 1;
            let says = ["must", "use the address", "HOST:PORT", "cannot name"];
            assert!(
                says.iter().any(|word| reason.contains(word)),
                "{} = {value}: {reason}",
                option.name
            );
            let found = complaints(&json!({ option.name: value }));
            let own = found.iter().find(|one| one.option == option.name).unwrap();
            let shown = match option.value_type {
                ValueType::Secret => String::new(),
                _ => value.to_string(),
            };
            assert_eq!((&own.value, &own.reason), (&shown, &reason));
        }
        assert!(rejected >= 5, "{} accepts too much", option.name);
    }
}

#[test]
fn unknown_option_suggests_nearest_name() {
    for option in all() {
        let name = format!("{}_", option.name);
        let found = complaints(&json!({ &name: 1 }));
        assert_eq!(found.len(), 1, "{found:?}");
        let reason = format!("unknown option; the nearest known name is {}", option.name);
        assert_eq!((&found[0].option, &found[0].reason), (&name, &reason));
    }
}

#[test]
fn node_process_rejects_supervisor_options() {
    let found = NodeConfig::from_options(&options(&json!({"stop_timeout": 5}))).unwrap_err();
    assert_eq!(found[0].option, "stop_timeout");
}

#[test]
fn related_options_are_checked_with_defaults() {
    for (is_valid, given) in [
        (true, json!({})),
        (true, json!({"snapshot_trailing": 1024})),
        (false, json!({"snapshot_trailing": 1023})),
        (true, json!({"snapshot_threshold": 8192})),
        (false, json!({"snapshot_threshold": 8193})),
        (
            true,
            json!({"snapshot_threshold": 130_000, "snapshot_trailing": 130_000}),
        ),
        (false, json!({"snapshot_trailing": 130_001})),
        (true, json!({"offline_after": 0.6})),
        (false, json!({"offline_after": 0.59})),
        (true, json!({"network_latency_ms": 1000})),
        (
            true,
            json!({"network_latency_ms": 333, "offline_after": 10}),
        ),
        (
            false,
            json!({"network_latency_ms": 334, "offline_after": 10}),
        ),
    ] {
        let found = complaints(&given);
        assert_eq!(found.is_empty(), is_valid, "{given}: {found:?}");
    }
}

#[test]
fn default_of_offline_after_follows_latency() {
    let config = config(&json!({"network_latency_ms": 1000}));
    assert_eq!(config.value("offline_after"), Some(json!(30.0)));
}

#[test]
fn listen_address_may_be_wildcard() {
    for (is_valid, address) in [
        (true, "*:9001"),
        (true, "0.0.0.0:9001"),
        (true, "[::]:9001"),
        (true, "localhost:9001"),
        (false, "*"),
        (false, "0.0.0.0"),
        (false, "*:0"),
        (false, "*:65536"),
        (false, "@name"),
    ] {
        let found = complaints(&json!({ "bind_address": address }));
        assert_eq!(found.is_empty(), is_valid, "{address}: {found:?}");
    }
}

#[test]
fn invalid_changes_are_rejected() {
    let check = |options: Value| check_changes(options.as_object().unwrap());
    for (name, value) in [
        ("log_level", json!("loud")),
        ("trace_sql", json!(1)),
        ("slow_statement_ms", json!(-1)),
        ("slow_statement_ms", json!(4_294_967_296_u64)),
        ("slow_statement_ms", json!("10")),
        ("voters", json!(3)),
        ("no_option", json!(3)),
    ] {
        let reason = check(json!({ name: value })).unwrap_err();
        assert!(
            reason.starts_with(&format!("{name} = {value}: ")),
            "{reason}"
        );
    }
    assert!(check(json!({"trace_sql": "info", "slow_statement_ms": "x"})).is_err());
    let options = NodeConfig::OPTIONS.iter();
    for option in options.filter(|option| option.changes_at_runtime) {
        check(json!({ option.name: option.default() })).unwrap();
    }
}

#[test]
fn removed_option_is_refused_with_advice() {
    for (name, _) in REMOVED {
        assert!(find(name).is_none(), "{name}");

        let given = json!({ name: 1 });
        let [complaint] = complaints(&given).try_into().unwrap();
        assert!(complaint.to_string().contains("remove it"), "{complaint}");
        let refusal = check_changes(given.as_object().unwrap()).unwrap_err();
        assert!(refusal.contains("remove it"), "{refusal}");
    }
}

#[test]
fn change_of_the_released_version_names_no_removed_option() {
    let sent = json!({"log_level": "debug", "trace_sql": null, "leader_probe_limit": null});
    check_changes(sent.as_object().unwrap()).unwrap();
}

/// The counterpart of an option of go-dqlite.
enum Counterpart {
    /// The option with this name and this default.
    Option(&'static str, Value),
    /// There is no option, for this reason.
    None(&'static str),
}

/// The options of go-dqlite's `app.New`. Comments name its default where it differs.
fn go_dqlite_options() -> Vec<(&'static str, Counterpart)> {
    use Counterpart::{None, Option};
    vec![
        ("WithAddress", Option("address", json!(""))),
        ("WithCluster", Option("cluster", json!([]))),
        ("WithExternalConn", None("the node opens all sockets")),
        ("WithTLS", Option("tls_cert", Value::Null)),
        ("WithTLS", Option("tls_key", Value::Null)),
        ("WithTLS", Option("tls_ca", Value::Null)),
        ("WithUnixSocket", Option("unix_socket", json!(true))),
        ("WithVoters", Option("voters", json!(3))),
        ("WithStandBys", Option("standbys", json!(3))),
        // 30 s in go-dqlite.
        (
            "WithRolesAdjustmentFrequency",
            Option("roles_interval", json!(10.0)),
        ),
        (
            "WithRolesAdjustmentHook",
            None("there is the event `roles_adjusted`"),
        ),
        ("WithLogFunc", Option("log_level", json!("info"))),
        ("WithFailureDomain", Option("failure_domain", json!(0))),
        // 200 ms in go-dqlite.
        (
            "WithNetworkLatency",
            Option("network_latency_ms", json!(20)),
        ),
        (
            "WithConcurrentLeaderConns",
            None("a node asks 10 others at a time, as by its default"),
        ),
        // 1024 and 8192 in go-dqlite, whose entries have whole pages.
        (
            "WithSnapshotParams",
            Option("snapshot_threshold", json!(65_000)),
        ),
        (
            "WithSnapshotParams",
            Option("snapshot_trailing", json!(130_000)),
        ),
        ("WithDiskMode", None("libdqlite no longer has it")),
        (
            "WithAutoRecovery",
            None("a node drops only a torn last write"),
        ),
        ("WithTracing", Option("trace_sql", json!("off"))),
    ]
}

#[test]
fn one_count_of_the_log_leaves_the_other_at_the_default_of_upstream() {
    for (given, expected) in [
        (json!({}), (65_000, 130_000)),
        (json!({"snapshot_threshold": 100}), (100, 8192)),
        (json!({"snapshot_trailing": 2000}), (1024, 2000)),
    ] {
        let config = NodeConfig::read_checked(given.as_object().unwrap());
        let counts = (config.snapshot_threshold, config.snapshot_trailing);
        assert_eq!(counts, expected);
    }
}

#[test]
fn go_dqlite_options_have_counterparts() {
    for (theirs, ours) in go_dqlite_options() {
        match ours {
            Counterpart::Option(name, default) => {
                let option = find(name).unwrap_or_else(|| panic!("{theirs}: no option {name}"));
                assert_eq!(option.default(), default, "{theirs}, {name}");
            }
            Counterpart::None(reason) => assert!(!reason.is_empty(), "{theirs}"),
        }
    }
}
