//! The admin listener of real nodes over HTTP.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::cell::RefCell;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output};
use std::time::Duration;

use dqlite::transfer::Transfer;
use dqlite::{Node, NodeBuilder};
use dqlite_client::tls::internal::stream;
use dqlite_client::tls::{Files, Identity, SecretSource, Source, Tls};
use dqlite_testkit::cluster::{CLUSTER_TIMEOUT, await_that};
use dqlite_testkit::{Cluster, ports};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const EXECUTABLE: &str = env!("CARGO_BIN_EXE_dqlite");
const TOKEN: &str = "correct horse battery";

/// The status, the headers and the body of an answer.
fn request(address: &str, head: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream
        .set_read_timeout(Some(Duration::from_secs(20)))
        .unwrap();
    let request = format!("{head}\r\nConnection: close\r\n\r\n");
    // The server may answer and close before it has read everything.
    let _ = stream.write_all(request.as_bytes());
    let mut answer = String::new();
    let _ = stream.read_to_string(&mut answer);
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, head.to_ascii_lowercase(), body.to_owned())
}

fn get(address: &str, path: &str) -> (u16, String) {
    let (status, _, body) = request(address, &format!("GET {path} HTTP/1.1\r\nHost: {address}"));
    (status, body)
}

fn json(address: &str, path: &str) -> Value {
    let (status, body) = get(address, path);
    assert_eq!(status, 200, "{path}");
    serde_json::from_str(&body).unwrap()
}

fn healthcheck(admin: &str, options: &[&str]) -> Output {
    let url = format!("http://{admin}");
    let mut command = Command::new(EXECUTABLE);
    command.args(["healthcheck", "--admin", &url]).args(options);
    command.output().unwrap()
}

/// A node that is not started, and the address of its admin listener.
fn node(directory: &TempDir, options: impl FnOnce(NodeBuilder) -> NodeBuilder) -> (Node, String) {
    let [address, admin] = [(); 2].map(|()| ports::free_address().unwrap());
    let builder = Node::builder(address, directory.path().join("n"));
    let builder = builder.executable(EXECUTABLE);
    let builder = options(builder.restart(false).admin_address(&admin));
    (builder.build().unwrap(), admin)
}

/// The metrics without a sample: their place is missing in the status document.
fn metrics_without_samples(admin: &str) -> Vec<String> {
    let (_, metrics) = get(admin, "/metrics");
    let types = metrics.lines().filter_map(|it| it.strip_prefix("# TYPE "));
    let names = types.map(|line| line.split_once(' ').unwrap().0);
    let labelled = [
        "dqlite_bytes_total{direction=\"in\"}",
        "dqlite_bytes_total{direction=\"out\"}",
        "dqlite_statements_interrupted_total{reason=\"interrupts\"}",
        "dqlite_statements_interrupted_total{reason=\"timeouts\"}",
        "dqlite_statements_interrupted_total{reason=\"abandoned\"}",
    ];
    let has_sample = |name: &str| {
        let sample = |end: &&str| metrics.contains(&format!("\n{name}{end}"));
        [" ", "{", "_count{"].iter().any(sample)
    };
    let missing = names.chain(labelled).filter(|name| !has_sample(name));
    missing.map(str::to_owned).collect()
}

#[test]
fn one_node_answers_all_paths() {
    let directory = tempfile::tempdir().unwrap();
    let (node, admin) = node(&directory, |builder| builder);
    node.start().unwrap();
    node.wait_ready(CLUSTER_TIMEOUT).unwrap();
    let name = "<b>\"'&";
    let mut connection = node.connect_blocking(name).unwrap();
    connection.execute("CREATE TABLE t (a)", ()).unwrap();

    assert_eq!(get(&admin, "/livez"), (200, "ok\n".to_owned()));
    let (status, body) = get(&admin, "/readyz");
    assert!(status == 200 && body.starts_with("[+]node ready"), "{body}");
    assert_eq!(
        get(&admin, "/leader"),
        (200, format!("{}\n", node.address()))
    );
    let size = || {
        let database = json(&admin, "/status")["databases"][0].clone();
        let is_known = database["size_bytes"].as_u64() > Some(0);
        is_known.then(|| database.clone()).ok_or(database)
    };
    assert_eq!(await_that("size", size).unwrap()["name"], name);
    let (_, metrics) = get(&admin, "/metrics");
    assert!(metrics.contains("dqlite_is_leader 1\n"), "{metrics}");
    assert!(metrics.contains("{database=\"<b>\\\"'&\"} "), "{metrics}");
    let events = json(&admin, "/events?after=0");
    let last = &events["events"].as_array().unwrap().last().unwrap()["n"];
    assert_eq!(*last, events["last"]);

    assert_eq!(get(&admin, "/nothing").0, 404);
    let post = format!("POST /status HTTP/1.1\r\nContent-Length: 0\r\nHost: {admin}");
    assert_eq!(request(&admin, &post).0, 405);
    let (foreign, ..) = request(&admin, "GET /status HTTP/1.1\r\nHost: evil.example");
    assert_eq!(foreign, 421);
    let (_, head, page) = request(&admin, &format!("GET / HTTP/1.1\r\nHost: {admin}"));
    assert!(head.contains("default-src 'none'; script-src 'sha256-"));
    assert!(page.len() < 40 << 10);
    assert!(healthcheck(&admin, &["--leader"]).status.success());
    node.stop().unwrap();
    assert!(!healthcheck(&admin, &["--live"]).status.success());
}

fn add_dead_letter(node: &Node) {
    let mut connection = node.connect_blocking("app").unwrap();
    let mut queue = connection.queue("mail");
    queue.put(&mut connection, 1).unwrap();
    let job = queue.get(Duration::from_mins(1)).unwrap();
    job.unwrap().reject("useless").unwrap();
}

/// These metrics need certificates and a blocked writer; `test_alert_rules.py` has both.
const WITHOUT_SAMPLES: [&str; 3] = [
    "dqlite_tls_certificate_expiry_timestamp_seconds",
    "dqlite_writers_blocked_seconds",
    "dqlite_credential_expiry_timestamp_seconds",
];

#[test]
fn members_and_leader_are_watched() {
    let admins = RefCell::new(Vec::new());
    let admin = |builder: NodeBuilder| {
        let address = ports::free_address().unwrap();
        admins.borrow_mut().push(address.clone());
        builder.admin_address(&address)
    };
    let cluster = Cluster::start_with(EXECUTABLE.as_ref(), 3, admin).unwrap();
    let admins = admins.into_inner();
    cluster.wait_for_voters(3).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    let (other, third) = ((leader + 1) % 3, (leader + 2) % 3);
    assert_eq!(get(&admins[leader], "/leader").0, 200);
    add_dead_letter(cluster.node(leader));
    let (backups, app) = (
        tempfile::tempdir().unwrap(),
        format!("{}/app", cluster.address(other)),
    );
    let backup = Transfer::backup(&app, backups.path()).executable(EXECUTABLE);
    backup.run().unwrap();
    let sampled = || {
        let missing = metrics_without_samples(&admins[leader]);
        (missing == WITHOUT_SAMPLES).then_some(()).ok_or(missing)
    };
    await_that("a sample of each metric", sampled).unwrap();
    let dead = "dqlite_queue_dead_jobs{database=\"app\",queue=\"mail\"} 1\n";
    assert!(get(&admins[leader], "/metrics").1.contains(dead));
    let refused = healthcheck(&admins[other], &["--leader"]);
    let text = String::from_utf8(refused.stderr).unwrap();
    assert!(
        text.contains(&format!(
            "the leader is {}, not this node",
            cluster.address(leader)
        )),
        "{text}"
    );

    let online = |of: usize, wanted: bool| {
        let find = || {
            let status = json(&admins[other], "/status");
            let mut members = status["members"].as_array().unwrap().iter();
            let found = members.find(|member| member["address"] == cluster.address(of).as_str());
            found
                .is_some_and(|member| member["online"] == wanted)
                .then(|| status.clone())
                .ok_or(status)
        };
        await_that("member", find).unwrap()
    };
    online(third, true);
    // A follower learns of new members and roles a moment after raft does.
    let has_three_voters = || {
        let members = json(&admins[other], "/status")["members"].take();
        let all = members.as_array().unwrap().iter();
        let voters = all.filter(|member| member["role"] == "voter").count();
        (voters == 3).then_some(()).ok_or(members)
    };
    await_that("three voters", has_three_voters).unwrap();
    cluster.pause(third).unwrap();
    assert_eq!(online(third, false)["diagnosis"]["verdict"], "degraded");

    // The follower is alone: it lives and is not ready.
    cluster.pause(leader).unwrap();
    let is_ready = || {
        let (status, body) = get(&admins[other], "/readyz");
        (status == 503).then_some(body).ok_or(status)
    };
    let reason = await_that("503", is_ready).unwrap();
    assert!(reason.contains("[-]leader none for "), "{reason}");
    assert_eq!(get(&admins[other], "/readyz?noleader").0, 200);
    assert_eq!(get(&admins[other], "/livez").0, 200);
    cluster.resume(leader).unwrap();
    cluster.resume(third).unwrap();
}

#[test]
fn listener_is_protected_and_limited() {
    let directory = tempfile::tempdir().unwrap();
    let (node, admin) = node(&directory, |builder| builder.admin_token(TOKEN));
    node.start().unwrap();
    assert_eq!(get(&admin, "/status").0, 401);
    let allowed = format!("GET /status HTTP/1.1\r\nHost: any\r\nAuthorization: Bearer {TOKEN}");
    assert_eq!(request(&admin, &allowed).0, 200);
    let long = format!("{allowed}\r\nX: {}", "x".repeat(20_000));
    assert_eq!(request(&admin, &long).0, 431);

    // Silent clients use all connections, and lose them after five seconds. Probes still pass.
    let silent: Vec<TcpStream> = (0..150)
        .map(|_| TcpStream::connect(&admin).unwrap())
        .collect();
    let is_free = || {
        let mut stream = TcpStream::connect(&admin).unwrap();
        let _ = write!(stream, "{allowed}\r\nConnection: close\r\n\r\n");
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        answer
            .starts_with("HTTP/1.1 200")
            .then_some(())
            .ok_or(answer)
    };
    assert!(is_free().is_err(), "more than 64 connections");
    assert_eq!(get(&admin, "/livez").0, 200);
    await_that("free connection", is_free).unwrap();
    drop(silent);
}

#[test]
fn probes_need_no_token_and_give_no_reason_without_it() {
    let directory = tempfile::tempdir().unwrap();
    let (file, absent) = (
        directory.path().join("token"),
        ports::free_address().unwrap(),
    );
    std::fs::write(&file, format!("{TOKEN}\n")).unwrap();
    let (node, admin) = node(&directory, |builder| {
        let builder = builder.admin_token_file(&file).cluster([&absent]);
        builder.ready_grace(Duration::ZERO)
    });
    node.start().unwrap();
    assert_eq!(get(&admin, "/livez"), (200, "ok\n".to_owned()));
    let refused = (503, "failed; the reason needs a credential\n".to_owned());
    assert_eq!(get(&admin, "/readyz"), refused);
    assert_eq!(get(&admin, "/leader"), refused);
    for path in ["/", "/status", "/metrics", "/events", "/livez/"] {
        assert_eq!(get(&admin, path).0, 401, "{path}");
    }

    let mut check = Command::new(EXECUTABLE);
    check.args(["healthcheck", "--admin", &admin]);
    let output = check.env("DQLITE_ADMIN_TOKEN_FILE", &file).output();
    let reason = String::from_utf8(output.unwrap().stderr).unwrap();
    assert!(reason.contains("[-]node "), "{reason}");

    let with = |token| {
        let head = format!("GET /metrics HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {token}");
        request(&admin, &head).0
    };
    assert_eq!(with(TOKEN), 200);
    std::fs::write(&file, "another long token").unwrap();
    let is_accepted = || (with("another long token") == 200).then_some(()).ok_or(());
    await_that("new token", is_accepted).unwrap();
    assert_eq!(with(TOKEN), 401);
}

#[test]
fn leader_page_gives_no_address_without_the_token() {
    let admins = RefCell::new(Vec::new());
    let admin = |builder: NodeBuilder| {
        let address = ports::free_address().unwrap();
        admins.borrow_mut().push(address.clone());
        builder.admin_address(&address).option("admin_token", TOKEN)
    };
    let cluster = Cluster::start_with(EXECUTABLE.as_ref(), 3, admin).unwrap();
    let leader = cluster.wait_for_leader().unwrap();
    let address = cluster.address(leader);

    let anonymous = "GET /leader HTTP/1.1\r\nHost: a";
    let with_token = format!("{anonymous}\r\nAuthorization: Bearer {TOKEN}");
    for (index, admin) in admins.into_inner().iter().enumerate() {
        let names_leader = || {
            let (_, head, body) = request(admin, &with_token);
            let is_named = head.contains(&address) && body.contains(&address);
            is_named.then_some(()).ok_or(head)
        };
        await_that("the leader's address", names_leader).unwrap();

        let (status, head, body) = request(admin, anonymous);
        assert_eq!(status, if index == leader { 200 } else { 503 });
        assert!(!head.contains(&address), "{head}");
        assert!(!body.contains(&address), "{body}");
    }
}

/// The first line of the answer over HTTPS.
fn get_with_tls(address: &str, files: &Files, path: &str, token: &str) -> String {
    let identity = Identity::load(files).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let socket = tokio::net::TcpStream::connect(address).await.unwrap();
        let mut stream = stream::connect(&identity, "", socket).await.unwrap();
        let request = format!("GET {path} HTTP/1.0\r\nAuthorization: Bearer {token}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer.lines().next().unwrap().to_owned()
    })
}

#[test]
fn node_with_a_secret_serves_probes_and_the_owner_of_the_token() {
    for token in [Some(TOKEN), None] {
        let directory = tempfile::tempdir().unwrap();
        let secret = directory.path().join("secret");
        std::fs::write(&secret, "7f3c1be09a5d4e2288c46f0b1d9e3a57").unwrap();
        let admin = ports::free_address().unwrap();
        // It listens on loopback only, under a name that the node does not know as loopback.
        let exposed = format!("[::ffff:{}", admin.replace(':', "]:"));
        let (node, _) = node(&directory, |builder| {
            let builder = builder.secret_file(&secret).admin_address(&exposed);
            builder.option("admin_token", token)
        });
        node.start().unwrap();
        node.wait_ready(CLUSTER_TIMEOUT).unwrap();

        assert_eq!(get(&admin, "/readyz"), (200, "ok\n".to_owned()));
        let plain = format!("GET /metrics HTTP/1.1\r\nHost: a\r\nAuthorization: Bearer {TOKEN}");
        let (status, head, _) = request(&admin, &plain);
        assert!(
            status == 403 && !head.contains("www-authenticate"),
            "{head}"
        );

        let mut authority = Command::new(EXECUTABLE);
        let authority = authority.args(["secret", "ca"]).arg(&secret).output();
        let anybody = Files::new(Source::Pem(authority.unwrap().stdout))
            .with_server_name("cluster.dqlite.internal");
        let owner = Tls::from_secret(SecretSource::File(secret)).unwrap();
        let (refused, by_token) = token.map_or(("403", "403"), |_| ("401", "200"));
        for (files, path, token, status) in [
            (&anybody, "/livez", "", "200"),
            (&anybody, "/metrics", "", refused),
            (&anybody, "/metrics", TOKEN, by_token),
            (owner.files(), "/metrics", TOKEN, "200"),
        ] {
            let answer = get_with_tls(&admin, files, path, token);
            assert!(answer.contains(status), "{path} with {token:?}: {answer}");
        }
    }
}

#[test]
fn taken_address_is_explained() {
    let directory = tempfile::tempdir().unwrap();
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other.local_addr().unwrap().to_string();
    let (node, _) = node(&directory, |builder| builder.admin_address(&taken));
    let refused = node.start().unwrap_err().to_string();
    let expected = format!("listen on {taken} (admin_address): Address already in use");
    assert!(refused.contains(&expected), "{refused}");
}
