//! Connections without a valid certificate are rejected, for SQL and for raft.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite::blocking::Connection;
use dqlite_client::proto::{Limits, Request, Session};
use dqlite_client::tls::internal::stream;
use dqlite_client::tls::{Files, Identity};
use dqlite_client::{Address, AttemptKind};
use dqlite_testkit::certificates::Authority;
use dqlite_testkit::ports;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::{EXECUTABLE, HOST, TlsCluster};

/// Sends a request for the leader. Returns the received bytes.
fn answer(mut stream: impl Read + Write) -> Vec<u8> {
    let mut session = Session::new(Limits::default());
    session.queue(&Request::Leader).unwrap();
    let mut answer = Vec::new();
    // The server may close the connection before everything is written.
    let _ = stream.write_all(session.output());
    let _ = stream.read_to_end(&mut answer);
    answer
}

fn dial(cluster: &TlsCluster) -> TcpStream {
    let stream = TcpStream::connect(cluster.address(0)).unwrap();
    let timeout = Some(Duration::from_secs(20));
    stream.set_read_timeout(timeout).unwrap();
    stream
}

fn attempt(cluster: &TlsCluster, files: Files) -> (AttemptKind, String) {
    let config = cluster
        .client(files)
        .with_connect_timeout(Duration::from_secs(2));
    let error = Connection::open(&config).unwrap_err();
    let attempt = &error.attempts()[0];
    (attempt.kind.clone(), attempt.text.clone())
}

#[test]
fn invalid_client_certificate_is_rejected() {
    let cluster = TlsCluster::start(1);
    let good = Connection::open(&cluster.client(cluster.files("app"))).unwrap();
    drop(good);

    // A client without TLS gets a TLS alert of seven bytes and the end of the stream.
    let seen = answer(dial(&cluster));
    assert!(seen.len() <= 7 && !seen.is_empty(), "{seen:02x?}");
    let error = Connection::open(&cluster.plain().with_connect_timeout(Duration::from_secs(2)));
    let error = error.unwrap_err();
    assert_eq!(error.attempts()[0].kind, AttemptKind::Tls, "{error}");
    assert!(error.to_string().contains("use dqlites://"), "{error}");

    // A certificate of another authority, and none.
    let other = Authority::new("old CA");
    let stranger = cluster.issue("stranger", &other.issue(&["app"]));
    let (kind, text) = attempt(&cluster, stranger);
    assert_eq!(kind, AttemptKind::Tls, "{text}");
    assert!(text.contains("does not trust the CA"), "{text}");
    let (kind, text) = attempt(&cluster, Files::new(cluster.path("ca.pem")));
    assert_eq!(kind, AttemptKind::Tls, "{text}");
    assert!(text.contains("peer wants a client certificate"), "{text}");

    // The client trusts another authority or uses another host name.
    other.write(&cluster.path("other.pem")).unwrap();
    let (_, text) = attempt(&cluster, Files::new(cluster.path("other.pem")));
    assert!(
        text.contains("tls: certificate is signed by \"CN=first CA\", which is not in"),
        "{text}"
    );
    let elsewhere = cluster.files("app").with_server_name("db9.internal");
    let (_, text) = attempt(&cluster, elsewhere);
    assert!(
        text.contains("certificate is for 127.0.0.1; dialled db9.internal"),
        "{text}"
    );
}

#[test]
fn tls_client_detects_plain_server() {
    let cluster = TlsCluster::start(1);
    let plain = ports::free_address().unwrap();
    let node = dqlite::Node::builder(&plain, cluster.path("plain"))
        .executable(EXECUTABLE)
        .build()
        .unwrap();
    node.start().unwrap();
    let mut config = cluster.client(cluster.files("app"));
    config.hosts = vec![plain.parse().unwrap()];
    config.connect_timeout = Duration::from_hours(1); // the error must not wait for it
    let error = Connection::open(&config).unwrap_err();
    assert_eq!(error.attempts()[0].kind, AttemptKind::Tls, "{error}");
    assert!(error.to_string().contains("use dqlite://"), "{error}");
}

#[test]
fn expired_client_certificate_is_rejected() {
    let cluster = TlsCluster::start(1);
    let expired = cluster
        .signer
        .issue_expired(&["app"], Duration::from_hours(49));
    // Our own client would not send this.
    let error = dqlite_client::tls::Tls::load(cluster.issue("expired", &expired)).unwrap_err();
    assert!(error.to_string().contains("certificate expired 2 days ago"));
    let (seen, error) = by_rustls(&cluster, &rustls::version::TLS13, &expired);
    assert!(seen.is_empty(), "{seen:02x?}");
    assert!(error.contains("CertificateExpired"), "{error}");
}

#[test]
fn tls_1_2_is_rejected_by_default() {
    let cluster = TlsCluster::start(1);
    let good = cluster.signer.issue(&["app"]);
    let (seen, error) = by_rustls(&cluster, &rustls::version::TLS12, &good);
    assert!(seen.is_empty(), "{seen:02x?}");
    assert!(error.contains("ProtocolVersion"), "{error}");
}

/// Connects with this TLS version and certificate and returns the result.
fn by_rustls(
    cluster: &TlsCluster,
    version: &'static rustls::SupportedProtocolVersion,
    issued: &dqlite_testkit::certificates::Issued,
) -> (Vec<u8>, String) {
    #[expect(deprecated, reason = "the provider of dqlite-tls")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    let ca = CertificateDer::from_pem_slice(cluster.signer.pem().as_bytes()).unwrap();
    roots.add(ca).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(
            vec![CertificateDer::from_pem_slice(issued.cert.as_bytes()).unwrap()],
            PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap(),
        )
        .unwrap();
    let name = ServerName::try_from(HOST).unwrap();
    let mut tls = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
    let mut socket = dial(cluster);
    let mut stream = rustls::Stream::new(&mut tls, &mut socket);
    let mut session = Session::new(Limits::default());
    session.queue(&Request::Leader).unwrap();
    let mut seen = Vec::new();
    let written = stream.write_all(session.output());
    let read = stream.read_to_end(&mut seen);
    let error = written.err().or(read.err());
    (
        seen,
        error.map_or_else(String::new, |error| error.to_string()),
    )
}

#[test]
fn incomplete_handshake_times_out() {
    let cluster = TlsCluster::start(1);
    let mut stream = dial(&cluster);
    // The header of a ClientHello without its content.
    stream
        .write_all(&[22, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3])
        .unwrap();
    let began = Instant::now();
    let mut seen = Vec::new();
    stream.read_to_end(&mut seen).unwrap();
    assert!(seen.len() <= 7, "{seen:02x?}");
    let took = began.elapsed();
    assert!(took > Duration::from_secs(1), "{took:?}");
}

#[test]
fn raft_stream_needs_certificate_of_its_host() {
    let cluster = TlsCluster::start(1);
    let address = cluster.address(0).to_owned();
    let id = cluster.nodes[0].id();
    let other = cluster.signer.issue(&["10.9.9.9"]);
    let connects = |files: Files| {
        let identity = Identity::load(&files).unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let socket = tokio::net::TcpStream::connect(&address).await.unwrap();
            let mut stream = stream::connect(&identity, HOST, socket).await.unwrap();
            let mut message = 1_u64.to_le_bytes().to_vec();
            let connect = Request::Connect {
                id,
                address: &address,
            };
            connect.encode(0, &mut message).unwrap();
            stream.write_all(&message).await.unwrap();
            stream.flush().await.unwrap();
            // An accepted stream stays open without a reply.
            let mut byte = [0];
            let read = stream.read(&mut byte);
            tokio::time::timeout(Duration::from_secs(3), read).await
        })
    };
    let refused = connects(cluster.issue("elsewhere", &other));
    assert!(matches!(refused, Ok(Ok(0) | Err(_))), "{refused:?}");
    let taken = connects(cluster.files("node"));
    assert!(taken.is_err(), "{taken:?}");
}

#[test]
fn tls_admin_restricts_administration() {
    let patterns = serde_json::json!(["127.0.0.1", "*.ops.example"]);
    let cluster = TlsCluster::describe(1, |builder| builder.option("tls_admin", patterns.clone()));
    cluster.start_all();
    let config = cluster.client(cluster.files("app"));
    Connection::open(&config)
        .unwrap()
        .execute("CREATE TABLE t (n)", ())
        .unwrap();
    let dumped = dqlite::blocking::Admin::new(&config).dump("app");
    let error = dumped.unwrap_err().to_string();
    assert!(error.contains("not authorized"), "{error}");
    let operator = cluster.issue("operator", &cluster.signer.issue(&["a.ops.example"]));
    let mut operator = dqlite::blocking::Admin::new(&cluster.client(operator));
    assert!(!operator.dump("app").unwrap().is_empty());

    let address = operator.leader().unwrap().address;
    let status = |admin: &dqlite::blocking::Admin| -> serde_json::Value {
        serde_json::from_str(&admin.status(&address).unwrap().unwrap()).unwrap()
    };
    let (public, whole) = (
        status(&dqlite::blocking::Admin::new(&config)),
        status(&operator),
    );
    assert!(public["raft"]["applied"].as_u64() > Some(1), "{public}");
    for private in ["/tls", "/engine/path", "/node/unix_socket", "/node/pid"] {
        assert!(whole.pointer(private).is_some(), "{private}");
        assert_eq!(public.pointer(private), None);
    }
}

/// Forwards the bytes in both directions in pieces of one to seven.
fn in_pieces(to: String) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let carry = |mut from: TcpStream, mut to: TcpStream| {
        std::thread::spawn(move || {
            let mut piece = [0; 7];
            for turn in 0.. {
                let size = turn % piece.len() + 1;
                match from.read(&mut piece[..size]) {
                    Ok(read @ 1..) if to.write_all(&piece[..read]).is_ok() => {}
                    _ => return to.shutdown(std::net::Shutdown::Write),
                }
            }
            Ok(())
        })
    };
    std::thread::spawn(move || {
        for near in listener.incoming().flatten() {
            let far = TcpStream::connect(&to).unwrap();
            far.set_nodelay(true).unwrap();
            near.set_nodelay(true).unwrap();
            carry(near.try_clone().unwrap(), far.try_clone().unwrap());
            carry(far, near);
        }
    });
    address
}

#[test]
fn fragmented_tls_records_are_reassembled() {
    let cluster = TlsCluster::start(1);
    let through: Address = in_pieces(cluster.address(0).to_owned()).parse().unwrap();
    let config = cluster.client(cluster.files("app"));
    let deadline = || Instant::now() + Duration::from_secs(20);
    let standing = dqlite_client::blocking::probe(&config, &through, deadline()).unwrap();
    assert_eq!(standing.members.len(), 1);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let asked = dqlite_client::admin::tokio::probe(&config, &through, deadline());
    assert_eq!(runtime.block_on(asked).unwrap(), standing);
}
