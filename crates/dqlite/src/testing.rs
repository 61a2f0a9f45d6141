//! Nodes for tests.

use std::io;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::ops::Deref;
use std::thread;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use crate::node::Node;
use crate::node::builder::NodeBuilder;
use crate::node_error::NodeError;

const READY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A running node with a free port and a temporary data directory. Dropping it stops the node and
/// deletes the data.
///
/// Tests can share a node, because each database name is a separate database.
///
/// ```no_run
/// use dqlite::testing::TestNode;
///
/// let node = TestNode::start()?;
/// let mut db = node.connect_blocking("app")?;
/// db.execute("CREATE TABLE people (name TEXT)", ())?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct TestNode {
    // Dropped first, so that the node stops before its data is deleted.
    node: Node,
    _directory: TempDir,
}

impl TestNode {
    /// Starts a node with the default options and waits until it is ready.
    pub fn start() -> Result<Self, NodeError> {
        Self::start_with(|builder| builder)
    }

    /// Starts a node with further options and waits until it is ready.
    ///
    /// ```no_run
    /// # use dqlite::testing::TestNode;
    /// let node = TestNode::start_with(|builder| builder.max_connections(8))?;
    /// # Ok::<(), dqlite::NodeError>(())
    /// ```
    pub fn start_with(
        configure: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) -> Result<Self, NodeError> {
        let directory = temporary_directory()?;
        let builder = Node::builder(node_address()?, directory.path().join("node"));
        let node = configure(builder).start()?;
        node.wait_ready(READY_TIMEOUT)?;
        Ok(Self {
            node,
            _directory: directory,
        })
    }
}

impl Deref for TestNode {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

/// Three running voters with free ports and temporary data directories.
///
/// ```no_run
/// use dqlite::testing::TestCluster;
///
/// let cluster = TestCluster::start()?;
/// let config = dqlite::Config::parse(&cluster.url("app"))?;
/// let killed = cluster.kill_leader()?;
/// // Check your program here.
/// killed.start()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct TestCluster {
    // Dropped first, so that the nodes stop before their data is deleted.
    nodes: Vec<Node>,
    _directory: TempDir,
}

impl TestCluster {
    /// Starts the nodes, and waits until the cluster survives the loss of one.
    pub fn start() -> Result<Self, NodeError> {
        Self::start_with(|builder| builder)
    }

    /// The same with further options for each node.
    pub fn start_with(configure: impl Fn(NodeBuilder) -> NodeBuilder) -> Result<Self, NodeError> {
        let directory = temporary_directory()?;
        let addresses = [node_address()?, node_address()?, node_address()?];
        let start = |(number, address): (usize, &String)| {
            let builder = Node::builder(address, directory.path().join(format!("n{number}")));
            let builder = builder.cluster(&addresses).ready_grace(Duration::ZERO);
            configure(builder.restart(false)).start()
        };
        let nodes = addresses.iter().enumerate().map(start);
        let cluster = Self {
            nodes: nodes.collect::<Result<_, _>>()?,
            _directory: directory,
        };
        cluster.wait_fault_tolerant().map(|()| cluster)
    }

    /// The nodes, also those that were killed.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The URL of a database, with the addresses of all nodes.
    pub fn url(&self, database: &str) -> String {
        let addresses: Vec<_> = self.nodes.iter().map(Node::address).collect();
        format!("dqlite://{}/{database}", addresses.join(","))
    }

    /// Kills the leader with SIGKILL, and returns it. It stays down until [`Node::start`].
    ///
    /// It first waits until the cluster survives that, so start an earlier killed node before.
    #[cfg(target_os = "linux")]
    pub fn kill_leader(&self) -> Result<&Node, NodeError> {
        use nix::sys::signal::{Signal, kill};

        self.wait_fault_tolerant()?;
        let leader = || self.nodes.iter().find(|node| node.is_leader());
        let (node, pid) = wait("find the leader", || {
            leader().and_then(|it| Some((it, it.pid()?)))
        })?;
        let killed = kill(
            nix::unistd::Pid::from_raw(pid.cast_signed()),
            Signal::SIGKILL,
        );
        killed.map_err(|errno| failed("kill the leader", &errno.into()))?;
        wait("end the leader", || (!node.is_running()).then_some(node))
    }

    fn wait_fault_tolerant(&self) -> Result<(), NodeError> {
        let mut running = self.nodes.iter().filter(|node| node.is_running());
        running.try_for_each(|node| node.wait_fault_tolerant(1, READY_TIMEOUT))
    }
}

fn wait<T>(action: &str, mut find: impl FnMut() -> Option<T>) -> Result<T, NodeError> {
    let deadline = Instant::now() + READY_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(found) = find() {
            return Ok(found);
        }
        thread::sleep(POLL_INTERVAL);
    }
    Err(failed(action, &io::ErrorKind::TimedOut.into()))
}

fn temporary_directory() -> Result<TempDir, NodeError> {
    let mut builder = tempfile::Builder::new();
    #[cfg(unix)]
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    let created = builder.prefix("dqlite-test-").tempdir();
    created.map_err(|error| failed("create a temporary directory", &error))
}

fn node_address() -> Result<String, NodeError> {
    free_address().map_err(|error| failed("find a free port", &error))
}

fn failed(action: &str, error: &io::Error) -> NodeError {
    NodeError::Launch {
        text: format!("{action}: {error}"),
        tried: Vec::new(),
    }
}

/// Returns an address of this machine with a free port, for the nodes of a test cluster.
///
/// A connection to the port was closed just before, so the port is in the state `TIME_WAIT`. The
/// system then gives it to no other program that asks for any free port, but a node can still
/// listen on it.
pub fn free_address() -> io::Result<String> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let client = TcpStream::connect(address)?;
    let (accepted, _) = listener.accept()?;
    // The side that closes first gets the state.
    drop(accepted);
    drop(client);
    Ok(address.to_string())
}
