//! TLS through connections that the application opens itself.

use std::sync::Arc;

use dqlite::dialer::{Dialer, Dialling, Socket};
use dqlite::{Address, AttemptKind, Config, connect};
use dqlite_testkit::certificates::Authority;

use super::TlsCluster;

/// A dialer that connects to the requested address.
#[derive(Debug)]
struct Tunnel;

impl Dialer for Tunnel {
    fn dial(&self, address: &Address) -> Dialling {
        let target = address.to_string();
        Box::pin(async move {
            let stream = tokio::net::TcpStream::connect(target).await?;
            Ok(Box::new(stream) as Box<dyn Socket>)
        })
    }
}

#[test]
fn custom_dialer_uses_tls() {
    let cluster = TlsCluster::start(1);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let dialled = |config: Config| {
        runtime.block_on(async {
            let config = config.with_dialer(Arc::new(Tunnel));
            let mut connection = connect(&config).await?;
            connection.query_one("SELECT 1", ()).await
        })
    };
    let row = dialled(cluster.client(cluster.files("app"))).unwrap();
    assert_eq!(row.get::<i64>(0).unwrap(), 1);
    Authority::new("other CA")
        .write(&cluster.path("other.pem"))
        .unwrap();
    let mut files = cluster.files("app");
    files.ca = cluster.path("other.pem").into();
    let soon = std::time::Duration::from_secs(2);
    for config in [cluster.client(files), cluster.plain()] {
        let error = dialled(config.with_connect_timeout(soon)).unwrap_err();
        assert_eq!(error.attempts()[0].kind, AttemptKind::Tls, "{error}");
    }
}
