//! Valid and invalid certificates and the messages for them.

use std::fs;
use std::time::Duration;

use dqlite_testkit::certificates::Authority;
use tempfile::TempDir;

use crate::*;

const HOST: &str = "127.0.0.1";

struct Fixture {
    folder: TempDir,
    signer: Authority,
}

impl Fixture {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let signer = Authority::new("test CA");
        signer.write(&folder.path().join("ca.pem")).unwrap();
        Self { folder, signer }
    }

    fn files(&self, names: &[&str]) -> Files {
        let written = self.signer.issue(names).write(self.folder.path(), "node");
        let written = written.unwrap();
        Files::new(self.folder.path().join("ca.pem")).with_identity(written.cert, written.key)
    }
}

#[test]
fn valid_identity_exposes_its_fields() {
    let fixture = Fixture::new();
    let tls = Tls::for_node(fixture.files(&[HOST, "db1"]), HOST).unwrap();
    let identity = tls.identity();
    let own = identity.own().unwrap();
    assert_eq!(own.names, [HOST, "db1"]);
    assert!(own.subject.ends_with("CN=127.0.0.1"), "{}", own.subject);
    assert!(own.issuer.ends_with("CN=test CA"), "{}", own.issuer);
    assert!(own.left(std::time::SystemTime::now()) > Some(Duration::from_hours(300 * 24)));
    let peer = identity.own_as_peer().unwrap();
    assert!(peer.covers("127.0.0.1") && peer.covers("db1"));
    assert!(!peer.covers("db2") && !peer.covers("127.0.0.2") && !peer.covers(""));
}

#[test]
fn invalid_tls_files_report_failed_check() {
    let fixture = Fixture::new();
    let good = fixture.files(&[HOST]);
    let path = |name: &str| fixture.folder.path().join(name);
    let other = Authority::new("old CA");
    let write = |name: &str, issued: dqlite_testkit::certificates::Issued| {
        issued.write(fixture.folder.path(), name).unwrap()
    };
    let two_days = Duration::from_hours(49);
    let expired = write("expired", fixture.signer.issue_expired(&[HOST], two_days));
    let stranger = write("stranger", other.issue(&[HOST]));
    let elsewhere = write("elsewhere", fixture.signer.issue(&["a", "b"]));
    fs::write(path("empty.pem"), "nothing").unwrap();
    fs::write(
        path("locked.key"),
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n",
    )
    .unwrap();
    let with = |cert: &std::path::Path, key: &std::path::Path| {
        good.clone().with_identity(cert.to_owned(), key.to_owned())
    };
    let cases = [
        (Files::new(path("none.pem")), "none.pem: no such file"),
        (
            Files::new(path("empty.pem")),
            "empty.pem: holds no certificate in PEM",
        ),
        (
            with(&path("empty.pem"), &path("node.key")),
            "empty.pem: holds no certificate",
        ),
        (
            with(&path("node.pem"), &path("empty.pem")),
            "empty.pem: holds no private key",
        ),
        (
            with(&path("node.pem"), &path("locked.key")),
            "locked.key: the key is encrypted",
        ),
        (
            with(&path("node.pem"), &stranger.key),
            "stranger.key: does not match the certificate",
        ),
        (
            with(&expired.cert, &expired.key),
            "expired.pem: certificate expired 2 days ago",
        ),
        (
            with(&stranger.cert, &stranger.key),
            "stranger.pem: certificate is signed by \"CN=old CA\", which is not in",
        ),
        (
            with(&elsewhere.cert, &elsewhere.key),
            "elsewhere.pem: certificate is for a, b; the others dial 127.0.0.1",
        ),
    ];
    for (files, wanted) in cases {
        let error = Tls::for_node(files, HOST).unwrap_err().to_string();
        assert!(error.contains(wanted), "{error}\nwanted {wanted}");
    }
    let half = Files { key: None, ..good };
    let error = Tls::load(half).unwrap_err().to_string();
    assert_eq!(error, "a certificate is given without its key");
}

/// A self-signed certificate as go-dqlite's documentation creates it, in PEM.
#[cfg(feature = "tokio")]
fn self_signed(name: &str) -> (Source, Source) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let cert = params.self_signed(&key).unwrap().pem();
    let pem = |text: String| Source::Pem(text.into_bytes());
    (pem(cert), pem(key.serialize_pem()))
}

#[cfg(feature = "tokio")]
type Shaken = Result<stream::Stream, TlsError>;

/// Returns the ends of the client and of the server.
#[cfg(feature = "tokio")]
fn handshake(client: &Tls, server: &Tls) -> (Shaken, Shaken) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let listener = tokio::net::TcpListener::bind((HOST, 0)).await.unwrap();
        let address = listener.local_addr().unwrap();
        let dial = async {
            let socket = tokio::net::TcpStream::connect(address).await.unwrap();
            stream::connect(&client.identity(), HOST, socket).await
        };
        let answer = async {
            let (socket, _) = listener.accept().await.unwrap();
            stream::accept(&server.identity(), socket, Duration::from_secs(20)).await
        };
        tokio::join!(dial, answer)
    })
}

#[cfg(feature = "tokio")]
#[test]
fn shared_self_signed_certificate_is_accepted() {
    let (cert, key) = self_signed("my-cluster");
    let shared = Files::new(cert.clone()).with_identity(cert.clone(), key);
    let tls = Tls::for_node(shared, HOST).unwrap();
    let client = Tls::load(Files::new(cert).with_server_name("my-cluster")).unwrap();
    let (other, other_key) = self_signed("other");
    let stranger = Tls::load(Files::new(other.clone()).with_identity(other, other_key)).unwrap();
    let (dialled, accepted) = handshake(&tls, &tls);
    assert!(
        dialled.is_ok() && accepted.is_ok(),
        "{dialled:?} {accepted:?}"
    );
    let (dialled, accepted) = handshake(&client, &tls);
    assert!(dialled.is_ok(), "{dialled:?}");
    assert!(accepted.is_err(), "a server requires a client certificate");
    let (dialled, _) = handshake(&stranger, &tls);
    assert!(dialled.is_err(), "another certificate is not trusted");
}

#[cfg(feature = "tokio")]
#[test]
fn handshake_with_a_secret_takes_the_fast_key_exchange_at_its_first_try() {
    let tls = Tls::load(Secret::generate().unwrap().files().unwrap()).unwrap();

    let (_, _, connection) = handshake(&tls, &tls).0.unwrap().into_parts();

    let group = connection.negotiated_key_exchange_group().unwrap();
    assert_eq!(group.name(), rustls::NamedGroup::X25519);
    assert_eq!(
        connection.handshake_kind(),
        Some(rustls::HandshakeKind::Full)
    );
}

#[test]
fn incomplete_certificate_change_is_ignored() {
    let fixture = Fixture::new();
    let tls = Tls::for_node(fixture.files(&[HOST]), HOST).unwrap();
    assert_eq!(tls.reload(false), Ok(false));
    // The key is replaced after the certificate.
    let next = fixture.signer.issue(&[HOST, "next"]);
    fs::write(fixture.folder.path().join("node.pem"), &next.cert).unwrap();
    let error = tls.reload(false).unwrap_err().to_string();
    assert!(error.contains("does not match"), "{error}");
    assert_eq!(tls.reload(false), Ok(false), "said once");
    assert_eq!(tls.identity().own().unwrap().names, [HOST]);
    fs::write(fixture.folder.path().join("node.key"), &next.key).unwrap();
    assert_eq!(tls.reload(false), Ok(true));
    assert_eq!(tls.identity().own().unwrap().names, [HOST, "next"]);
}
