//! Options of `NodeBuilder`: one error lists all invalid ones, and nothing is started.

use dqlite::{Complaint, Node, NodeBuilder, NodeError};
use serde_json::{Value, json};

fn builder() -> NodeBuilder {
    Node::builder("127.0.0.1:9001", "/nonexistent/data")
}

fn complaints(builder: NodeBuilder) -> Vec<Complaint> {
    match builder.build() {
        Err(NodeError::Config(complaints)) => complaints,
        other => panic!("{other:?}"),
    }
}

/// Options with invalid values, as JSON lists.
const WRONG: &[(&str, &str)] = &[
    ("address", r#"["", "h", "h:0", "h:65536", ":1", "@x", 1]"#),
    ("address", r#"["0.0.0.0:1", "[::]:1", "*:1"]"#),
    ("data_dir", r#"["", "a\u0000b", 1, []]"#),
    (
        "node_id",
        r#"[0, -1, 1.5, "x", "18446744073709551616", true]"#,
    ),
    ("bind_address", r#"["h:0", 9001, "", "*:0"]"#),
    ("unix_socket", r#"[1, ""]"#),
    (
        "cluster",
        r#"["h:1", ["h"], ["h:1", "H:01"], [1], ["0.0.0.0:1"]]"#,
    ),
    ("initial_state", r#"["old", 1]"#),
    ("failure_domain", r#"[-1, "-1", true]"#),
    ("weight", r#"[-1, 2147483648, "1"]"#),
    ("network_latency_ms", "[0, 3600001, 1.0, true]"),
    ("busy_timeout_ms", r#"[-1, 3600001, "5"]"#),
    ("snapshot_threshold", "[0, 130001, 9000]"),
    ("snapshot_trailing", "[3, 1000, 130001]"),
    ("memory_limit_bytes", r#"[-1, "1 GB"]"#),
    ("copy_bytes_per_second", r#"[-1, "1"]"#),
    ("manage_roles", "[1]"),
    ("voters", "[0, 2, 101]"),
    ("standbys", "[-1, 100]"),
    ("two_node", r#"["both"]"#),
    ("roles_interval", "[0.01, 3601]"),
    ("offline_after", r#"[0.4, "10"]"#),
    ("handover_timeout", "[-1, 61]"),
    ("max_connections", "[0, 100001]"),
    ("keepalive", "[3, [3, 3], [0, 3, 3]]"),
    ("log_level", r#"["loud"]"#),
    ("on_damage", r#"["ignore", false]"#),
    ("max_frame_bytes", "[0, 65535, 1073741825, 1.5]"),
    ("max_reply_bytes", "[0, 67108863, 1073741825, 1.5]"),
    ("idle_in_transaction_timeout", "[-1, 604801]"),
    ("progress_timeout", "[-1, 3601]"),
    ("statement_timeout", r#"[-1, 604801, "1"]"#),
    ("tls_server_name", r#"["", "*.a", 1]"#),
    ("tls_min_version", r#"["1.1", 1.3]"#),
    ("tls_admin", r#"["x", [1]]"#),
    ("trace_sql", r#"["on", true]"#),
    ("slow_statement_ms", "[-1, 4294967296, 1.5]"),
    ("executable", r#"["", 1]"#),
    ("start_timeout", r#"[0, -1, "1"]"#),
    ("ready_grace", "[-0.1]"),
    ("stop_timeout", "[0.5]"),
    ("restart", r#"["always", true]"#),
    ("env", r#"[[], {"A=B": "x"}, {"A": 1}, {"": "x"}]"#),
];

#[test]
fn invalid_values_are_reported() {
    for (name, wrong) in WRONG {
        let wrong: Vec<Value> = serde_json::from_str(wrong).unwrap();
        for value in wrong {
            let found = complaints(builder().option(name, value.clone()));
            assert_eq!(found.len(), 1, "{name} = {value}: {found:?}");
            assert_eq!(found[0].option, *name);
            assert!(!found[0].reason.is_empty());
        }
    }
    // With one TLS file, the other two are missing.
    for name in ["tls_cert", "tls_key", "tls_ca"] {
        let found = complaints(builder().option(name, "/etc/x.pem"));
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(
            found
                .iter()
                .all(|one| one.option != name && one.reason.contains("go together"))
        );
        let found = complaints(builder().option(name, 1));
        assert!(found.iter().any(|one| one.option == name), "{found:?}");
    }
    let long = complaints(builder().option("data_dir", format!("/{}", "x".repeat(894))));
    assert_eq!(
        long[0].reason,
        "must be at most 894 bytes as an absolute path"
    );
}

#[test]
fn valid_values_are_accepted() {
    let table = [
        ("address", json!("[::1]:9001")),
        ("node_id", json!("18446744073709551615")),
        ("node_id", json!(u64::MAX)),
        ("bind_address", json!("0.0.0.0:9001")),
        ("unix_socket", json!(false)),
        ("unix_socket", json!("/run/x.sock")),
        ("cluster", json!(["127.0.0.1:9001", "h:1"])),
        ("snapshot_trailing", json!(1024)),
        ("busy_timeout_ms", json!(0)),
        ("handover_timeout", json!(0)),
        ("keepalive", json!([3, 3, 3])),
        ("env", json!({"RUST_LOG": ""})),
        ("voters", Value::Null),
        ("surprise", Value::Null),
    ];
    for (name, value) in table {
        let built = builder().option(name, value.clone()).build();
        assert!(built.is_ok(), "{name} = {value}: {}", built.unwrap_err());
    }
}

#[test]
fn all_invalid_options_are_in_one_error() {
    let node = Node::builder("0.0.0.0:9001", "")
        .option("voters", 4)
        .option("wieght", 1);
    let error = node.build().unwrap_err();
    assert_eq!(
        error.to_string(),
        "address = \"0.0.0.0:9001\": use the address that others dial; bind_address may be a \
         wildcard; data_dir = \"\": must be a path in UTF-8; voters = 4: must be odd; \
         wieght = 1: unknown option; the nearest known name is weight"
    );
}

#[test]
fn contradicting_options_are_rejected() {
    let pair = builder()
        .option("snapshot_threshold", 100)
        .option("snapshot_trailing", 99);
    assert_eq!(complaints(pair)[0].option, "snapshot_trailing");
    let joins = builder().option("initial_state", "existing");
    assert_eq!(complaints(joins)[0].option, "initial_state");
    let other = builder().cluster(["h:1", "127.0.0.1:9001"]);
    assert_eq!(
        complaints(other.option("initial_state", "new"))[0].option,
        "initial_state"
    );
}

#[test]
fn non_utf8_path_is_rejected() {
    use std::os::unix::ffi::OsStrExt as _;
    let path = std::path::Path::new(std::ffi::OsStr::from_bytes(b"/tmp/\xff"));
    let found = complaints(Node::builder("127.0.0.1:9001", path));
    assert_eq!(found[0].option, "data_dir");
    assert_eq!(found[0].reason, "must be a path in UTF-8");
}

#[test]
fn build_does_not_access_files() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let node = Node::builder("127.0.0.1:9001", &data).build().unwrap();
    assert!(!data.exists());
    assert!(!node.is_running());
    assert_eq!(node.data_dir(), data);
}

#[test]
fn id_is_known_before_start() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path();
    let builder = || Node::builder("127.0.0.1:9001", data);
    let bootstrap = 3_297_041_220_608_546_238;
    assert_eq!(builder().build().unwrap().id(), bootstrap);
    assert_eq!(
        builder().cluster(["127.0.0.1:9001"]).build().unwrap().id(),
        bootstrap
    );
    let joins = || builder().cluster(["127.0.0.1:9001", "127.0.0.1:9002"]);
    assert_eq!(joins().build().unwrap().id(), 0);
    assert_eq!(joins().node_id(5).build().unwrap().id(), 5);
    std::fs::write(
        data.join("info.yaml"),
        "ID: 77\nAddress: 127.0.0.1:9001\nRole: 0\n",
    )
    .unwrap();
    assert_eq!(joins().build().unwrap().id(), 77);
    // The option counts at the first start only.
    assert_eq!(joins().node_id(5).build().unwrap().id(), 77);
}
