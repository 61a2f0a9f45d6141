//! The server of a node: refusals, order of replies, limits for clients.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::time::Duration;

use dqlite::{Node, NodeBuilder};
use dqlite_proto::{Capabilities, Code, Params, Request, Response, ResponseKind, Role, ValueRef};
use dqlite_testkit::cluster::await_that;
use dqlite_testkit::raw_client::{RawClient, encode, exec, query};
use dqlite_testkit::{ports, raw_client};
use tempfile::TempDir;

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");

struct Served {
    node: Node,
    address: String,
    _directory: TempDir,
}

impl Served {
    fn start() -> Self {
        Self::start_with(|builder| builder)
    }

    fn start_with(options: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Self {
        let directory = TempDir::new().unwrap();
        let address = ports::free_address().unwrap();
        let builder =
            Node::builder(address.clone(), directory.path().join("node")).executable(EXECUTABLE);
        let node = options(builder).start().unwrap();
        node.wait_ready(Duration::from_secs(30)).unwrap();
        Self {
            node,
            address,
            _directory: directory,
        }
    }

    fn open(&self) -> RawClient {
        RawClient::open(&self.address, "test").unwrap()
    }

    fn is_serving(&self) -> bool {
        raw_client::leader(&self.address).is_ok_and(|leader| leader.is_some())
    }
}

fn kinds(raw: &mut RawClient, count: usize) -> Vec<(ResponseKind, u64)> {
    (0..count)
        .map(|_| {
            let reply = raw.reply().unwrap();
            (reply.kind(), reply.code())
        })
        .collect()
}

#[test]
fn refusals_keep_request_order() {
    let served = Served::start();
    let mut raw = RawClient::dial(&served.address).unwrap();
    let memory = Request::Open {
        name: ":memory:",
        flags: 0,
        vfs: "",
    };
    let dead = Request::Finalize { statement: 7 };
    raw.send(&[
        Request::Leader,
        memory,
        Request::open("test"),
        Request::open("test"),
        exec("CREATE TABLE t(v)"),
        dead,
        query("SELECT 1"),
        Request::Describe { format: 1 },
        Request::Leader,
    ])
    .unwrap();
    let expected = [
        (ResponseKind::SERVER, 0),
        (ResponseKind::FAILURE, Code::ERROR.0),
        (ResponseKind::DB, 0),
        (ResponseKind::FAILURE, Code::BUSY.0),
        (ResponseKind::RESULT, 0),
        (ResponseKind::FAILURE, Code::NOTFOUND.0),
        (ResponseKind::ROWS, 0),
        (ResponseKind::FAILURE, Code::DQLITE_PARSE.0),
        (ResponseKind::SERVER, 0),
    ];
    assert_eq!(kinds(&mut raw, expected.len()), expected);
}

#[test]
fn pipelined_refusals_and_replies_keep_order() {
    let served = Served::start();
    let mut raw = served.open();
    let flight: Vec<Request<'_>> = (0..600)
        .map(|index| match index % 3 {
            0 => query("SELECT 1"),
            1 => Request::open("test"),
            _ => Request::Leader,
        })
        .collect();
    raw.send(&flight).unwrap();
    for index in 0..flight.len() {
        let kind = raw.reply().unwrap().kind();
        let expected = [
            ResponseKind::ROWS,
            ResponseKind::FAILURE,
            ResponseKind::SERVER,
        ];
        assert_eq!(kind, expected[index % 3], "reply {index}");
    }
}

#[test]
fn malformed_message_closes_after_earlier_replies() {
    let served = Served::start();
    let empty = [0; 8];
    let mut huge = [0; 8];
    huge[..4].copy_from_slice(&0x1000_0001_u32.to_le_bytes());
    for (message, code) in [(empty, Code::DQLITE_PARSE), (huge, Code::ERROR)] {
        let mut raw = served.open();
        let mut bytes = encode(&[query("SELECT 1")]);
        bytes.extend(message);
        raw.send_bytes(&bytes).unwrap();
        assert_eq!(raw.reply().unwrap().kind(), ResponseKind::ROWS);
        assert_eq!(raw.reply().unwrap().code(), code.0);
        assert!(raw.is_closed().unwrap());
    }
    assert!(served.is_serving());
}

#[test]
fn handshake_reports_capabilities() {
    let served = Served::start();
    let mut raw = RawClient::dial(&served.address).unwrap();
    let reply = raw.ask(&Request::Client { id: 1 }).unwrap();
    let Response::Welcome {
        heartbeat_timeout_ms,
    } = reply.decode().unwrap()
    else {
        panic!("{reply:?}");
    };
    assert_eq!(heartbeat_timeout_ms, Capabilities::NODE.to_welcome());
    assert_eq!(reply.body.len(), 8, "other clients get no list");
    let id = dqlite_proto::SIZED_TEXT_CLIENT;
    let reply = raw.ask(&Request::Client { id }).unwrap();
    assert!(reply.body[16..].starts_with(&(20..=33).collect::<Vec<_>>()));
}

#[test]
fn large_parameters_and_results_are_forwarded() {
    let served = Served::start();
    let mut raw = served.open();
    raw.run("CREATE TABLE b(v)").unwrap();
    let blob: Vec<u8> = (0..10_000_000_u32).map(|at| at.to_le_bytes()[0]).collect();
    let mut params = Params::new();
    params.push(ValueRef::Blob(&blob)).unwrap();
    let insert = Request::ExecSql {
        sql: "INSERT INTO b(v) VALUES (?)",
        params: params.as_ref(),
    };
    let equal = Request::QuerySql {
        sql: "SELECT count(*) FROM b WHERE v = ?",
        params: params.as_ref(),
    };
    raw.send(&[insert, equal, query("SELECT v FROM b"), Request::Leader])
        .unwrap();
    assert_eq!(raw.reply().unwrap().kind(), ResponseKind::RESULT);
    let counted = raw.reply().unwrap();
    let (words, _) = counted.body.as_chunks::<8>();
    assert_eq!(u64::from_le_bytes(words[words.len() - 2]), 1);
    let rows = raw.reply().unwrap();
    assert_eq!((rows.kind(), rows.code()), (ResponseKind::ROWS, 0));
    assert_eq!(raw.reply().unwrap().kind(), ResponseKind::SERVER);
}

/// Returns a query with this number of parameters, in schema 1.
fn with_parameters(sql: &str, count: usize) -> Vec<u8> {
    let sql = sql.replace("...", &",?".repeat(count - 1));
    let mut params = Params::new();
    for _ in 0..count {
        params.push(ValueRef::Integer(7)).unwrap();
    }
    let params = params.as_ref();
    let mut bytes = Vec::new();
    let request = Request::QuerySql { sql: &sql, params };
    request.encode(1, &mut bytes).unwrap();
    bytes
}

#[test]
fn parameter_count_is_limited() {
    let served = Served::start();
    let mut raw = served.open();
    let bound = with_parameters("SELECT 1 WHERE 7 IN (?...)", 100_000);
    let refused = with_parameters("SELECT ?...", 100_000);
    for flight in [bound, refused, encode(&[Request::Leader])] {
        raw.send_bytes(&flight).unwrap();
    }
    let expected = [
        (ResponseKind::ROWS, 0),
        (ResponseKind::FAILURE, Code::ERROR.0),
        (ResponseKind::SERVER, 0),
    ];
    assert_eq!(kinds(&mut raw, expected.len()), expected);
}

#[test]
fn malformed_large_request_is_not_executed() {
    let served = Served::start();
    let mut raw = served.open();
    raw.run("CREATE TABLE b(v)").unwrap();
    let blob = vec![7; 1_000_000];
    let mut params = Params::new();
    params.push(ValueRef::Blob(&blob)).unwrap();
    params.push(ValueRef::Integer(1)).unwrap();
    let mut bytes = encode(&[
        Request::Leader,
        Request::ExecSql {
            sql: "INSERT INTO b(v) VALUES (?)",
            params: params.as_ref(),
        },
    ]);
    // The length of the blob exceeds the message.
    let length = 1_000_000_u64.to_le_bytes();
    let at = bytes.windows(8).position(|seen| seen == length).unwrap();
    bytes[at..at + 8].copy_from_slice(&999_000_u64.to_le_bytes());
    raw.send_bytes(&bytes).unwrap();
    assert_eq!(raw.reply().unwrap().kind(), ResponseKind::SERVER);
    assert_eq!(raw.reply().unwrap().code(), Code::DQLITE_PARSE.0);
    let reply = served.open().ask(&query("SELECT v FROM b")).unwrap();
    assert!(reply.body.len() < 100, "nothing was stored");
}

#[test]
fn connection_without_handshake_is_closed() {
    let served = Served::start();
    let mut silent = RawClient::silent(&served.address).unwrap();
    let mut half = RawClient::silent(&served.address).unwrap();
    half.send_bytes(&[1, 0, 0]).unwrap();
    let mut wrong = RawClient::silent(&served.address).unwrap();
    wrong.send_bytes(&[9; 8]).unwrap();
    assert!(wrong.is_closed().unwrap());
    assert!(silent.is_closed().unwrap() && half.is_closed().unwrap());
    assert!(served.is_serving());
}

#[test]
fn connection_limit_is_enforced() {
    let served = Served::start_with(|builder| builder.option("max_connections", 4));
    let mut clients: Vec<RawClient> = (0..4).map(|_| served.open()).collect();
    let mut fifth = RawClient::dial(&served.address).unwrap();
    for request in [Request::open("test"), Request::Dump { name: "test" }] {
        fifth.send(&[request]).unwrap();
        let refusal = fifth.reply().unwrap().failure().unwrap();
        assert_eq!(refusal.code, Code::NOT_LEADER);
        assert_eq!(
            refusal.message,
            "too many connections (max_connections = 4)"
        );
    }
    clients.pop();
    await_that("room for a client", || {
        RawClient::open(&served.address, "test")
    })
    .unwrap();
}

#[test]
fn stalled_connection_is_closed() {
    let served = Served::start_with(|builder| builder.option("progress_timeout", 0.3));
    let mut half = served.open();
    let bytes = encode(&[query("SELECT 1")]);
    half.send_bytes(&bytes[..bytes.len() - 1]).unwrap();

    let reason = half.reply().unwrap().failure().unwrap();
    assert!(reason.message.contains("progress_timeout"), "{reason:?}");
    assert!(half.is_closed().unwrap());
}

#[test]
fn idle_transaction_is_rolled_back() {
    let served = Served::start_with(|builder| builder.option("idle_in_transaction_timeout", 0.3));
    let mut holder = served.open();
    let mut idle = served.open();
    holder.run("CREATE TABLE t(v)").unwrap();
    holder.run("BEGIN IMMEDIATE").unwrap();
    holder.run("INSERT INTO t(v) VALUES (1)").unwrap();
    // The node keeps the client waiting for the lock for at most 5 s.
    idle.run("INSERT INTO t(v) VALUES (2)").unwrap();
    let reason = holder.reply().unwrap().failure().unwrap();
    assert!(
        reason.message.contains("idle_in_transaction_timeout"),
        "{reason:?}"
    );
    assert!(holder.is_closed().unwrap());
    let reply = idle.ask(&query("SELECT v FROM t")).unwrap();
    assert_eq!(reply.body.len(), 8 + 8 + 16 + 8, "one row: {reply:?}");
}

#[test]
fn oversized_requests_are_rejected() {
    let served = Served::start_with(|builder| builder.option("max_frame_bytes", 8 << 20));
    let mut raw = served.open();
    let long = format!("SELECT '{}'", "x".repeat(5 << 20));
    raw.send(&[query(&long), Request::Leader]).unwrap();
    let failure = raw.reply().unwrap().failure().unwrap();
    assert!(failure.message.contains("too long"), "{failure}");
    assert_eq!(raw.reply().unwrap().kind(), ResponseKind::SERVER);
    let longer = format!("SELECT '{}'", "x".repeat(9 << 20));
    // The node closes the connection before everything is written.
    let _ = raw.send(&[query(&longer)]);
    let refused = raw.reply();
    assert!(refused.map_or(true, |reply| reply.code() == Code::ERROR.0));
    assert!(served.is_serving());
}

#[test]
fn oversized_replies_are_rejected() {
    let served = Served::start_with(|builder| {
        builder
            .option("max_reply_bytes", 64 << 20)
            .option("max_frame_bytes", 1 << 20)
    });
    let pid = served.node.pid();
    let mut raw = served.open();
    raw.run("CREATE TABLE b(x)").unwrap();
    let dump = Request::Dump { name: "test" };
    for _ in 0..2 {
        let reply = RawClient::dial(&served.address)
            .unwrap()
            .ask(&dump)
            .unwrap();
        assert!(reply.body.len() < 64 << 20);
        raw.run("INSERT INTO b VALUES (zeroblob(34000000))")
            .unwrap();
    }
    let mut dumping = RawClient::dial(&served.address).unwrap();
    dumping.send(&[dump, Request::Leader]).unwrap();
    let failure = dumping.reply().unwrap().failure().unwrap();
    assert_eq!(failure.code, Code::TOOBIG);
    assert!(failure.message.contains("max_reply_bytes"), "{failure}");
    assert_eq!(dumping.reply().unwrap().kind(), ResponseKind::SERVER);
    let row = query("SELECT x, x, x FROM b LIMIT 1");
    assert!(raw.ask(&row).is_err());
    // The total size of a result with many messages is not limited.
    let rows = query("SELECT x FROM b, (VALUES (1), (2), (3))");
    assert!(raw.ask(&rows).unwrap().messages >= 6);
    raw.run("INSERT INTO b VALUES (1)").unwrap();
    assert_eq!(served.node.pid(), pid);
    let status = served.node.status(Duration::from_secs(10)).unwrap();
    assert_eq!(status["guard"]["dump"], 1);
}

#[test]
fn last_voter_cannot_be_demoted() {
    let served = Served::start();
    let member = raw_client::members(&served.address).unwrap().remove(0);
    let mut raw = served.open();
    let spare = Request::Assign {
        id: member.id,
        role: Role::Spare,
    };
    let add = |id, address| Request::Add { id, address };
    raw.send(&[
        Request::Leader,
        spare,
        Request::Remove { id: member.id },
        add(0, "127.0.0.1:9"),
        add(7, ""),
        add(7, "@nowhere"),
        Request::Leader,
    ])
    .unwrap();
    let codes: Vec<u64> = kinds(&mut raw, 7)
        .into_iter()
        .map(|(_, code)| code)
        .collect();
    assert_eq!(codes, [0, 1, 1, 1, 1, 1, 0]);
    raw.run("CREATE TABLE t(v)").unwrap();
    assert!(served.is_serving());
    served.node.stop().unwrap();
}

#[test]
fn member_of_another_cluster_is_not_added() {
    let served = Served::start();
    let other = Served::start();
    let mut raw = RawClient::dial(&served.address).unwrap();
    let add = Request::Add {
        id: 77,
        address: &other.address,
    };
    let refused = raw.ask(&add).unwrap_err().to_string();
    assert!(refused.contains("another cluster"), "{refused}");
    assert_eq!(raw_client::members(&served.address).unwrap().len(), 1);
}

#[test]
fn unknown_peer_cannot_open_raft_stream() {
    let served = Served::start();
    let own = raw_client::members(&served.address).unwrap().remove(0);
    for (id, address) in [(5, "127.0.0.1:1"), (own.id + 1, own.address.as_str())] {
        let mut raw = RawClient::dial(&served.address).unwrap();
        raw.send(&[Request::Connect { id, address }]).unwrap();
        // Raft would accept the sender of entries with a later term as leader.
        let words = [1_u64, 40, 200, 0, 0, 0, 0];
        let entries: Vec<u8> = words.iter().flat_map(|word| word.to_le_bytes()).collect();
        let _ = raw.send_bytes(&entries);
        assert!(raw.is_closed().unwrap_or(true));
    }
    let mut late = served.open();
    late.send(&[Request::Connect {
        id: own.id,
        address: &own.address,
    }])
    .unwrap();
    assert_eq!(late.reply().unwrap().code(), Code::DQLITE_PARSE.0);
    assert!(served.is_serving());
}
