//! Nodes of the upstream node: the packaged libdqlite in its own process, with its own
//! listener.
//!
//! No function is replaced, so these nodes behave like everybody else's. Tests compare ours with
//! them.
//!
//! ```no_run
//! use dqlite_testkit::stock_cluster::{StockCluster, StockOptions};
//!
//! let cluster = StockCluster::start(3, &StockOptions::default())?;
//! let leader = cluster.wait_for_leader()?;
//! cluster.node(leader).kill()?;
//! # Ok::<(), dqlite_testkit::cluster::ClusterError>(())
//! ```

use std::fmt::Debug;
use std::fs;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use dqlite_proto::{Request, Role};
use tempfile::TempDir;

use crate::cluster::{ClusterError, await_that};
use crate::libdqlite;
use crate::{ports, raw_client};

/// A program that loads and writes a log with unmodified libdqlite; `log.c` describes it.
pub const LOG_PROGRAM: &str = env!("DQLITE_STOCK_LOG");

/// The time in which a node must start or stop.
const NODE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(2);
/// The id that creates a cluster in an empty directory.
const FOUNDER: u64 = 1;

/// The options of an upstream node. The defaults are those of libdqlite.
#[derive(Clone, Debug)]
pub struct StockOptions {
    /// The program that runs the node; see [`libdqlite`].
    pub program: PathBuf,
    /// The latency in one direction; `None` for libdqlite's default.
    pub network_latency_ms: Option<u32>,
    /// The time that a writer waits for another one. 0, libdqlite's default, means no waiting.
    pub busy_timeout_ms: u32,
    /// Log entries between snapshots and after one; `None` for libdqlite's defaults.
    pub snapshots: Option<(u32, u32)>,
    /// The number of worker threads; `None` for libuv's default of 4.
    pub worker_threads: Option<u32>,
    /// The data directory; `None` for a temporary one.
    pub data_dir: Option<PathBuf>,
    /// The raft id; `None` for 1, which creates a cluster.
    pub id: Option<u64>,
    /// The address; `None` for a free port of 127.0.0.1.
    pub address: Option<String>,
}

impl Default for StockOptions {
    fn default() -> Self {
        Self {
            program: libdqlite::program(),
            network_latency_ms: None,
            busy_timeout_ms: 0,
            snapshots: None,
            worker_threads: None,
            data_dir: None,
            id: None,
            address: None,
        }
    }
}

/// One upstream node. Its process ends when this value is dropped, or with the process that owns
/// it.
#[derive(Debug)]
pub struct StockNode {
    /// Its address.
    pub address: String,
    /// Its process.
    pub pid: u32,
    /// Its raft id.
    pub id: u64,
    process: Mutex<Process>,
    words: Arc<Mutex<String>>,
    data_dir: PathBuf,
    _directory: Option<TempDir>,
}

#[derive(Debug)]
struct Process {
    child: Child,
    lines: mpsc::Receiver<String>,
}

impl StockNode {
    /// Starts a node and waits until libdqlite accepts connections.
    pub fn start(options: &StockOptions) -> io::Result<Self> {
        let directory = match &options.data_dir {
            Some(_) => None,
            None => Some(tempfile::tempdir()?),
        };
        let own = directory.as_ref().map(|owned| owned.path().to_owned());
        let data_dir = options.data_dir.clone().or(own).unwrap_or_default();
        fs::create_dir_all(&data_dir)?;
        let address = match &options.address {
            Some(address) => address.clone(),
            None => ports::free_address()?,
        };
        let id = options.id.unwrap_or(FOUNDER);
        let mut child = command(options, id, &address, &data_dir).spawn()?;
        let words = collect(child.stderr.take());
        let lines = lines(child.stdout.take());
        let node = Self {
            address,
            pid: child.id(),
            id,
            process: Mutex::new(Process { child, lines }),
            words,
            data_dir,
            _directory: directory,
        };
        let said = node.process().lines.recv_timeout(NODE_TIMEOUT);
        match said.as_deref() {
            Ok("ready") => Ok(node),
            other => Err(io::Error::other(format!(
                "the upstream node does not start: {other:?} {}",
                node.words()
            ))),
        }
    }

    /// Returns true if the process is running.
    pub fn is_alive(&self) -> bool {
        self.ended().is_none()
    }

    /// The exit status of the process, if it has ended.
    pub fn ended(&self) -> Option<ExitStatus> {
        self.process().child.try_wait().ok().flatten()
    }

    /// Waits for the end of the process; `None` after the timeout.
    pub fn wait(&self, timeout: Duration) -> Option<ExitStatus> {
        let deadline = Instant::now() + timeout;
        loop {
            match self.ended() {
                None if Instant::now() < deadline => thread::sleep(POLL_EVERY),
                ended => return ended,
            }
        }
    }

    /// Kills the process with SIGKILL, and waits until it has ended.
    pub fn kill(&self) -> io::Result<()> {
        let mut process = self.process();
        process.child.kill()?;
        process.child.wait().map(drop)
    }

    /// Stops and destroys the node, and returns the exit status; `None` after the timeout.
    pub fn stop(&self, timeout: Duration) -> io::Result<Option<ExitStatus>> {
        if let Some(input) = self.process().child.stdin.as_mut() {
            input.write_all(b"stop\n")?;
        }
        Ok(self.wait(timeout))
    }

    /// The output of the process on stderr. Its last line names a failed assertion.
    pub fn words(&self) -> String {
        let words = self.words.lock().unwrap_or_else(PoisonError::into_inner);
        words.clone()
    }

    /// Its data directory.
    pub fn data_dir(&self) -> &Path {
        &self.data_dir
    }

    fn process(&self) -> MutexGuard<'_, Process> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for StockNode {
    fn drop(&mut self) {
        let process = self.process.get_mut();
        let child = &mut process.unwrap_or_else(PoisonError::into_inner).child;
        // The process may have ended already; then the wait returns at once.
        drop(child.kill());
        drop(child.wait());
    }
}

fn command(options: &StockOptions, id: u64, address: &str, data_dir: &Path) -> Command {
    let mut command = Command::new(&options.program);
    let (threshold, trailing) = options.snapshots.unwrap_or_default();
    let numbers = [
        options.network_latency_ms.unwrap_or_default(),
        options.busy_timeout_ms,
        threshold,
        trailing,
    ];
    command
        .arg(id.to_string())
        .arg(address)
        .arg(data_dir)
        .args(numbers.map(|number| number.to_string()))
        .env_remove("LD_PRELOAD")
        .env_remove("UV_THREADPOOL_SIZE")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    if let Some(threads) = options.worker_threads {
        command.env("UV_THREADPOOL_SIZE", threads.to_string());
    }
    command
}

/// Stores the last output of a process, which has the trace after a crash.
fn collect(stderr: Option<ChildStderr>) -> Arc<Mutex<String>> {
    const KEPT: usize = 64 << 10;
    let words = Arc::new(Mutex::new(String::new()));
    let kept = Arc::clone(&words);
    thread::spawn(move || {
        let Some(mut stderr) = stderr else { return };
        let mut bytes = [0; 4096];
        while let Ok(read @ 1..) = stderr.read(&mut bytes) {
            let mut kept = kept.lock().unwrap_or_else(PoisonError::into_inner);
            kept.push_str(&String::from_utf8_lossy(&bytes[..read]));
            if kept.len() > 2 * KEPT {
                let cut = kept.ceil_char_boundary(kept.len() - KEPT);
                kept.drain(..cut);
            }
        }
    });
    words
}

fn lines(stdout: Option<ChildStdout>) -> mpsc::Receiver<String> {
    let (send, receive) = mpsc::channel();
    thread::spawn(move || {
        let Some(stdout) = stdout else { return };
        let mut lines = BufReader::new(stdout).lines().map_while(Result::ok);
        while lines.next().is_some_and(|line| send.send(line).is_ok()) {}
    });
    receive
}

/// Adds the other nodes to the cluster of the first one.
pub fn join(nodes: Vec<StockNode>, role: Role) -> Result<Vec<StockNode>, ClusterError> {
    let cluster = StockCluster { nodes };
    cluster.wait_for_leader()?;
    for node in cluster.nodes.iter().skip(1) {
        cluster.add(node, role)?;
    }
    Ok(cluster.nodes)
}

/// Upstream nodes by index, from 0. The first one created the cluster.
#[derive(Debug)]
pub struct StockCluster {
    nodes: Vec<StockNode>,
}

impl StockCluster {
    /// Starts `size` voters. `options` applies to each, except id, address and directory.
    pub fn start(size: usize, options: &StockOptions) -> Result<Self, ClusterError> {
        Self::start_in(size, options, |_| None)
    }

    /// The same, with a directory for each node.
    pub fn start_in(
        size: usize,
        options: &StockOptions,
        data_dir: impl Fn(usize) -> Option<PathBuf>,
    ) -> Result<Self, ClusterError> {
        let start = |index: usize| {
            StockNode::start(&StockOptions {
                id: Some(FOUNDER + index as u64),
                address: None,
                data_dir: data_dir(index),
                ..options.clone()
            })
        };
        let nodes = (0..size).map(start).collect::<io::Result<Vec<_>>>()?;
        Ok(Self {
            nodes: join(nodes, Role::Voter)?,
        })
    }

    /// A node.
    pub fn node(&self, index: usize) -> &StockNode {
        &self.nodes[index]
    }

    /// All nodes.
    pub fn nodes(&self) -> &[StockNode] {
        &self.nodes
    }

    /// The addresses of all nodes.
    pub fn addresses(&self) -> Vec<String> {
        let address = |node: &StockNode| node.address.clone();
        self.nodes.iter().map(address).collect()
    }

    /// Waits until one node leads and says so itself; gives its index.
    pub fn wait_for_leader(&self) -> Result<usize, ClusterError> {
        await_that("a leader of stock nodes", || {
            let leads = |node: &StockNode| {
                let leader = raw_client::leader(&node.address).ok().flatten();
                leader.as_deref() == Some(&node.address)
            };
            self.nodes.iter().position(leads).ok_or("none leads")
        })
    }

    /// Makes `node` a member by ADD and ASSIGN; a spare is not assigned.
    pub fn add(&self, node: &StockNode, role: Role) -> Result<(), ClusterError> {
        let add = Request::Add {
            id: node.id,
            address: &node.address,
        };
        let assign = Request::Assign { id: node.id, role };
        self.ask_leader(&add)?;
        if role != Role::Spare {
            self.ask_leader(&assign)?;
        }
        Ok(())
    }

    /// Sends a request to the leader until it is answered without a failure.
    fn ask_leader(&self, request: &Request<'_>) -> Result<(), ClusterError> {
        await_that("answer of the leader", || -> Result<(), Box<dyn Debug>> {
            let leader = self.wait_for_leader().map_err(boxed)?;
            let answer = raw_client::ask(&self.nodes[leader].address, request).map_err(boxed)?;
            drop(answer);
            Ok(())
        })
    }
}

fn boxed(error: impl Debug + 'static) -> Box<dyn Debug> {
    Box::new(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stock_node_serves_and_stops() {
        let node = StockNode::start(&StockOptions::default()).unwrap();
        let leader = raw_client::leader(&node.address).unwrap();
        assert_eq!(leader.as_deref(), Some(node.address.as_str()));
        raw_client::ask(&node.address, &Request::open("app")).unwrap();
        assert!(node.is_alive());
        let ended = node.stop(NODE_TIMEOUT).unwrap().unwrap();
        assert!(ended.success(), "{ended} {}", node.words());
    }

    #[test]
    fn libdqlite_of_the_machine_s_suite_serves_too() {
        crate::needs::debian_12_packages();
        let unpacked = TempDir::new().unwrap();
        let packages = ["libdqlite0", "libraft2", "libuv1"];
        let options = StockOptions {
            program: libdqlite::unpack(&packages, unpacked.path()).unwrap(),
            ..StockOptions::default()
        };
        let node = StockNode::start(&options).unwrap();
        let leader = raw_client::leader(&node.address).unwrap();
        assert_eq!(leader.as_deref(), Some(node.address.as_str()));
    }

    #[test]
    fn a_cluster_of_stock_nodes_survives_its_leader() {
        let options = StockOptions {
            network_latency_ms: Some(20),
            ..StockOptions::default()
        };
        let cluster = StockCluster::start(3, &options).unwrap();
        let former = cluster.wait_for_leader().unwrap();
        cluster.node(former).kill().unwrap();
        assert!(!cluster.node(former).is_alive());
        assert_ne!(cluster.wait_for_leader().unwrap(), former);
    }

    #[test]
    fn a_directory_of_another_node_s_lock_is_refused_with_libdqlite_s_words() {
        let first = StockNode::start(&StockOptions::default()).unwrap();
        let second = StockNode::start(&StockOptions {
            data_dir: Some(first.data_dir().to_owned()),
            ..StockOptions::default()
        });
        let error = second.unwrap_err().to_string();
        assert!(error.contains("failed start"), "{error}");
    }
}
