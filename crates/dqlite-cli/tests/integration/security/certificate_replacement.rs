//! Certificates and authorities are replaced while clients work.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, SystemTime};

use dqlite::blocking::Connection;
use dqlite_client::tls::internal::stream;
use dqlite_client::tls::{Files, Identity, Tls};
use dqlite_testkit::certificates::Authority;

use super::{HOST, TIMEOUT, TlsCluster, await_that, replace};

/// Returns the issuer of the certificate that a node sends to a client with these files.
fn shown_issuer(cluster: &TlsCluster, index: usize, files: &Files) -> Option<String> {
    let identity = Identity::load(files).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let socket = tokio::net::TcpStream::connect(cluster.address(index))
            .await
            .ok()?;
        let stream = stream::connect(&identity, HOST, socket).await.ok()?;
        Some(stream.peer()?.facts().issuer)
    })
}

/// Lets every node trust a second authority, and waits until a client with its certificate can
/// connect.
fn trust_both_signers(cluster: &TlsCluster) -> Authority {
    let next = Authority::new("next CA");
    replace(
        &format!("{}{}", cluster.signer.pem(), next.pem()),
        &cluster.path("ca.pem"),
    );
    let app = next.issue(&["app"]);
    next.write(&cluster.path("next-ca.pem")).unwrap();
    app.write(cluster.folder.path(), "next-app").unwrap();
    // The new client can connect as soon as the node trusts the new authority.
    let both = cluster.files("next-app");
    for index in 0..3 {
        await_that("trust in the new signer", || {
            let mut config = cluster.client(both.clone());
            config.hosts = vec![cluster.address(index).parse().unwrap()];
            let deadline = std::time::Instant::now() + Duration::from_secs(5);
            let address = cluster.address(index).parse().unwrap();
            dqlite_client::blocking::probe(&config, &address, deadline).is_ok()
        });
    }
    next
}

#[test]
fn certificates_change_under_load() {
    // This test needs no election, but a busy machine can delay a leader for longer than 0.3 s.
    let cluster = TlsCluster::describe(3, |builder| {
        builder.network_latency(Duration::from_millis(100))
    });
    cluster.start_all();
    let config = cluster.client(cluster.files("app"));
    let mut former = Connection::open(&config).unwrap();
    former.execute("CREATE TABLE t (n)", ()).unwrap();
    let next = trust_both_signers(&cluster);
    let both = cluster.files("next-app");
    let mut connection = Connection::open(&cluster.client(both.clone())).unwrap();
    let (stop, done) = (
        Arc::new(AtomicBool::new(false)),
        Arc::new(AtomicU64::new(0)),
    );
    let writer = thread::spawn({
        let (stop, done) = (Arc::clone(&stop), Arc::clone(&done));
        move || {
            while !stop.load(Ordering::Relaxed) {
                connection
                    .execute("INSERT INTO t VALUES (1)", ())
                    .expect("the connection lives through every change");
                done.fetch_add(1, Ordering::Relaxed);
            }
            connection
        }
    });

    // Replaces the key first and then the certificate, so that they do not match for a moment.
    let node = next.issue(&[HOST]);
    replace(&node.key, &cluster.path("node.key"));
    replace(&node.cert, &cluster.path("node.pem"));
    for index in 0..3 {
        await_that("the new certificate", || {
            shown_issuer(&cluster, index, &both).as_deref() == Some("CN=next CA")
        });
    }
    // Removes the old authority.
    replace(next.pem(), &cluster.path("ca.pem"));
    await_that("the end of the old signer's trust", || {
        let old = Files::new(cluster.path("next-ca.pem"))
            .with_identity(cluster.path("app.pem"), cluster.path("app.key"));
        let refused = Connection::open(
            &cluster
                .plain()
                .with_tls(Tls::load(old).unwrap())
                .with_connect_timeout(Duration::from_secs(1)),
        );
        refused.is_err_and(|error| error.to_string().contains("does not trust the CA"))
    });
    await_that("the end of the old signer's connection", || {
        let result = former.query_one("SELECT 1", ());
        result.is_err_and(|error| error.to_string().contains("is no longer valid"))
    });
    let before = done.load(Ordering::Relaxed);
    await_that("more writes", || done.load(Ordering::Relaxed) > before + 20);
    stop.store(true, Ordering::Relaxed);
    let mut connection = writer.join().unwrap();
    let count = connection.query_one("SELECT count(*) FROM t", ()).unwrap();
    let count: i64 = count.get(0).unwrap();
    assert_eq!(u64::try_from(count).unwrap(), done.load(Ordering::Relaxed));
    // The cluster can still elect a leader.
    let leader = cluster.nodes.iter().find(|node| node.is_leader());
    leader.unwrap().handover(TIMEOUT, false).unwrap();
    let mut connection = Connection::open(&cluster.client(cluster.files("next-app"))).unwrap();
    connection.execute("INSERT INTO t VALUES (2)", ()).unwrap();
}

#[test]
fn expired_server_certificate_is_reported() {
    let cluster = TlsCluster::describe(1, |builder| builder);
    let now = SystemTime::now();
    let brief = cluster.signer.issue_between(
        &[HOST],
        now - Duration::from_hours(1),
        now + Duration::from_secs(20),
    );
    cluster.issue("node", &brief);
    cluster.start_all();
    let config = cluster.client(cluster.files("app"));
    let mut connection = Connection::open(&config).unwrap();
    connection.execute("CREATE TABLE t (n)", ()).unwrap();
    await_that("the end of the certificate", || {
        let config = config.clone().with_connect_timeout(Duration::from_secs(1));
        let opened = Connection::open(&config);
        opened.is_err_and(|error| error.to_string().contains("tls: certificate expired"))
    });
    // An open connection stays open.
    connection.execute("INSERT INTO t VALUES (1)", ()).unwrap();
    // A new certificate solves it.
    let fresh = cluster.signer.issue(&[HOST]);
    fs::write(cluster.path("node.key"), &fresh.key).unwrap();
    fs::write(cluster.path("node.pem"), &fresh.cert).unwrap();
    await_that("a good certificate", || Connection::open(&config).is_ok());
}
