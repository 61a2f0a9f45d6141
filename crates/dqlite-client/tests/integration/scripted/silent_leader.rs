//! A leader that stops answering without closing its connections.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dqlite_client::blocking::Connection;
use dqlite_client::proto::{Request, RequestKind, Response, Value};
use dqlite_client::{Config, ErrorKind, NodeInfo, Outcome, Role, connect};
use dqlite_testkit::fake_server::{Act, FakeServer};

use super::client::{Client, clients};
use super::support::{config, modern, runtime, until};

const SELECT: &str = "SELECT n FROM t";
const INSERT: &str = "INSERT INTO t VALUES (?)";
const SEVEN: &[Value] = &[Value::Integer(7)];

/// The view that the servers share.
#[derive(Default)]
struct ClusterView {
    members: Vec<NodeInfo>,
    /// The leader that the servers name.
    leader: String,
    /// This server answers nothing.
    frozen: String,
    /// Queries are answered after this time.
    delay: Duration,
}

struct Cluster {
    servers: Vec<FakeServer>,
    view: Arc<Mutex<ClusterView>>,
}

impl Cluster {
    /// Three servers; the first one leads.
    fn start() -> Self {
        let view = Arc::new(Mutex::new(ClusterView::default()));
        let server = |_| {
            let view = Arc::clone(&view);
            FakeServer::start(move |call| {
                let view = view.lock().expect("no test panicked");
                if view.frozen == call.address {
                    return Act::silence();
                }
                match call.request {
                    Request::Leader => Act::reply(&Response::Server {
                        id: u64::from(!view.leader.is_empty()),
                        address: view.leader.clone(),
                    }),
                    Request::Cluster { .. } => Act::reply(&Response::Servers(view.members.clone())),
                    Request::QuerySql { sql: SELECT, .. } => call.usual().after(view.delay),
                    _ => modern(call),
                }
            })
            .expect("a server")
        };
        let servers: Vec<FakeServer> = (0..3).map(server).collect();
        let members = (1..).zip(&servers).map(|(id, server)| NodeInfo {
            id,
            address: server.address().to_owned(),
            role: Role::Voter,
        });
        view.lock().expect("no test panicked").members = members.collect();
        let cluster = Self { servers, view };
        cluster.elect(0);
        cluster
    }

    fn view(&self) -> MutexGuard<'_, ClusterView> {
        self.view.lock().expect("no test panicked")
    }

    fn address(&self, server: usize) -> String {
        self.servers[server].address().to_owned()
    }

    fn elect(&self, server: usize) {
        self.view().leader = self.address(server);
    }

    /// The first server stops answering.
    fn freeze(&self) {
        self.view().frozen = self.address(0);
    }

    fn config(&self) -> Config {
        config(&[self.servers[0].address()])
    }
}

#[test]
fn replaced_leader_is_left() {
    let cluster = Cluster::start();
    let [read, write] = [(); 2].map(|()| clients(&cluster.config()));
    cluster.freeze();
    cluster.elect(1);
    for mut client in read {
        client.query(SELECT, &[]).unwrap();
    }
    for mut client in write {
        let error = client.execute(INSERT, SEVEN).unwrap_err();
        assert_eq!(
            (error.kind(), error.outcome()),
            (ErrorKind::Lost, Outcome::Unknown)
        );
        assert!(!error.is_retryable());
        assert!(error.to_string().contains("leads now"), "{error}");
    }
    assert!(cluster.servers[1].count(RequestKind::OPEN) >= 2);
}

#[test]
fn statement_is_not_blocked_after_two_silent_leaders() {
    for open in [Client::blocking, Client::tokio] {
        let cluster = Cluster::start();
        let mut client = open(&cluster.config()).unwrap();

        for leader in 0..2 {
            cluster.view().frozen = cluster.address(leader);
            cluster.elect(leader + 1);
            let error = client.execute(INSERT, SEVEN).unwrap_err();
            assert!(error.to_string().contains("leads now"), "{error}");
            client.reconnect().unwrap();
        }

        client.execute(INSERT, SEVEN).unwrap();
    }
}

#[test]
fn slow_statement_on_leader_continues() {
    let cluster = Cluster::start();
    let clients = clients(&cluster.config());
    cluster.view().delay = Duration::from_secs(2);
    let connections = cluster.servers[1].connections();
    for mut client in clients {
        assert_eq!(client.query(SELECT, &[]).unwrap().len(), 1);
    }
    assert!(
        cluster.servers[1].connections() > connections,
        "no other server was asked"
    );
}

#[test]
fn slow_query_finishes_on_former_leader() {
    let cluster = Cluster::start();
    let mut connection = Connection::open(&cluster.config()).unwrap();
    cluster.view().delay = Duration::from_secs(2);
    cluster.elect(1);

    assert_eq!(connection.query(SELECT, ()).unwrap().len(), 1);
    assert_eq!(connection.address(), cluster.address(0));
}

#[test]
fn call_waits_while_no_server_leads() {
    let cluster = Cluster::start();
    let clients = clients(&cluster.config());
    cluster.freeze();
    cluster.view().leader.clear();
    for mut client in clients {
        let limited = client.within(Duration::from_secs(2));
        let error = limited.query(SELECT, &[]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Timeout, "{error}");
    }
}

#[test]
fn short_calls_notice_replaced_leader() {
    let cluster = Cluster::start();
    let clients = clients(&cluster.config());
    cluster.freeze();
    cluster.elect(1);
    for mut client in clients {
        let client = std::cell::RefCell::new(&mut client);
        until("an answer of the new leader", || {
            let mut client = client.borrow_mut();
            let limited = client.within(Duration::from_millis(200));
            limited.query(SELECT, &[]).is_ok()
        });
    }
}

#[test]
fn stream_of_rows_notices_replaced_leader() {
    let cluster = Cluster::start();
    let config = cluster.config();
    let mut blocking = Connection::open(&config).unwrap();
    let runtime = runtime();
    let mut tokio = runtime.block_on(connect(&config)).unwrap();
    cluster.freeze();
    cluster.elect(1);
    let row = blocking.query_stream(SELECT, ()).unwrap().next().unwrap();
    row.unwrap();
    let row = runtime.block_on(async {
        let mut rows = tokio.query_stream(SELECT, ()).await.unwrap();
        rows.next().await.unwrap()
    });
    assert!(row.is_some());
    assert_eq!(
        [blocking.address(), tokio.address()],
        [cluster.address(1).as_str(); 2]
    );
}
