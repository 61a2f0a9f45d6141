//! A cluster of real node processes on this machine, with functions that cause failures.
//!
//! Nodes get ports from the operating system, and directories within one temporary directory. Every
//! wait is for a condition and has a deadline. A killed node is not restarted, unless the options
//! say otherwise.

use std::fmt::Debug;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{env, fs, io};

use dqlite::{Event, Node, NodeBuilder, NodeError, Stopped};
use dqlite_proto::Role;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::{ports, raw_client};

/// The time in which a cluster must reach an expected state.
pub const CLUSTER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_EVERY: Duration = Duration::from_millis(5);

/// An error of a cluster under test.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// A node reported an error.
    #[error(transparent)]
    Node(#[from] NodeError),
    /// The operating system reported an error.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// A condition did not become true in time; the text names it and the last state.
    #[error("{0}")]
    TimedOut(String),
}

type Result<T, E = ClusterError> = std::result::Result<T, E>;

/// Nodes by index, from 0. The first one creates the cluster.
#[derive(Debug)]
pub struct Cluster {
    // Dropped before the directory they live in.
    nodes: Vec<Node>,
    directory: TempDir,
}

impl Cluster {
    /// Starts `size` nodes on `executable`, and waits until all are ready voters.
    pub fn start(executable: &Path, size: usize) -> Result<Self> {
        Self::start_with(executable, size, |builder| builder)
    }

    /// The same, with more options for each node.
    pub fn start_with(
        executable: &Path,
        size: usize,
        options: impl Fn(NodeBuilder) -> NodeBuilder,
    ) -> Result<Self> {
        let cluster = Self::describe(executable, size, options)?;
        for index in 0..size {
            cluster.start_node(index)?;
        }
        cluster.wait_for_voters(size)?;
        Ok(cluster)
    }

    /// Creates the nodes of a cluster without starting them.
    pub fn describe(
        executable: &Path,
        size: usize,
        options: impl Fn(NodeBuilder) -> NodeBuilder,
    ) -> Result<Self> {
        let addresses = (0..size)
            .map(|_| ports::free_address())
            .collect::<io::Result<Vec<_>>>()?;
        Self::describe_at(executable, &addresses, options)
    }

    /// The same with these addresses.
    pub fn describe_at(
        executable: &Path,
        addresses: &[String],
        options: impl Fn(NodeBuilder) -> NodeBuilder,
    ) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let node = |(index, address): (usize, &String)| {
            let builder = Node::builder(address, directory.path().join(format!("n{index}")))
                .executable(executable)
                .restart(false)
                .ready_grace(Duration::ZERO);
            let builder = if addresses.len() > 1 {
                builder.cluster(addresses)
            } else {
                builder
            };
            build_logged(options(builder))
        };
        let nodes = addresses
            .iter()
            .enumerate()
            .map(node)
            .collect::<Result<Vec<_>, _>>()?;
        Ok(Self { nodes, directory })
    }

    /// The directory that holds everything.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// A node.
    pub fn node(&self, index: usize) -> &Node {
        &self.nodes[index]
    }

    /// Puts another node in the place of a stopped one, for example with another executable.
    pub fn replace(&mut self, index: usize, node: Node) {
        assert!(!self.nodes[index].is_running(), "node {index} runs");
        self.nodes[index] = node;
    }

    /// All nodes.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The address of a node.
    pub fn address(&self, index: usize) -> String {
        self.nodes[index].address().to_owned()
    }

    /// The addresses of all nodes.
    pub fn addresses(&self) -> Vec<String> {
        self.nodes
            .iter()
            .map(|node| node.address().to_owned())
            .collect()
    }

    /// Starts a node, without waiting until it is ready.
    pub fn start_node(&self, index: usize) -> Result<()> {
        Ok(self.nodes[index].start()?)
    }

    /// Stops a node gracefully.
    pub fn stop_node(&self, index: usize) -> Result<Stopped> {
        Ok(self.nodes[index].stop()?)
    }

    /// Kills a node's process with SIGKILL, and waits until it has ended.
    pub fn kill(&self, index: usize) -> Result<u32> {
        let pid = signal(&self.nodes[index], Signal::SIGKILL)?;
        await_that(&format!("the end of process {pid}"), || {
            let now = self.nodes[index].pid();
            if now == Some(pid) { Err(now) } else { Ok(pid) }
        })
    }

    /// Pauses a node's process; see [`pause`].
    pub fn pause(&self, index: usize) -> Result<()> {
        pause(&self.nodes[index])
    }

    /// Continues a paused process.
    pub fn resume(&self, index: usize) -> Result<()> {
        signal(&self.nodes[index], Signal::SIGCONT).map(drop)
    }

    /// Waits until one node reports itself as the leader, and returns its index.
    pub fn wait_for_leader(&self) -> Result<usize> {
        self.wait_for_leader_but(None)
    }

    /// Waits until a node other than `former` leads.
    pub fn wait_for_leader_but(&self, former: Option<usize>) -> Result<usize> {
        await_that("a leader", || {
            let candidates = (0..self.nodes.len()).filter(|index| Some(*index) != former);
            let mut answers = Vec::new();
            for index in candidates.filter(|index| self.nodes[*index].is_running()) {
                let address = self.nodes[index].address();
                let answer = raw_client::leader(address);
                if answer
                    .as_ref()
                    .is_ok_and(|leader| leader.as_deref() == Some(address))
                {
                    return Ok(index);
                }
                answers.push((address, answer));
            }
            Err(answers)
        })
    }

    /// Transfers leadership to another node, and returns its index.
    pub fn flip_leader(&self) -> Result<usize> {
        let former = self.wait_for_leader()?;
        self.nodes[former].handover(CLUSTER_TIMEOUT, false)?;
        self.wait_for_leader_but(Some(former))
    }

    /// Waits until the leader reports `wanted` voters and every running node is ready.
    pub fn wait_for_voters(&self, wanted: usize) -> Result<()> {
        await_that(&format!("{wanted} voters"), || {
            let mut seen = Vec::new();
            for node in self.nodes.iter().filter(|node| node.is_running()) {
                let members = raw_client::members(node.address()).unwrap_or_default();
                let voters = members
                    .iter()
                    .filter(|member| member.role == Role::Voter)
                    .count();
                seen.push((node.address(), voters, node.state(), node.why()));
            }
            let settled = seen.iter().all(|(_, voters, ..)| *voters == wanted);
            if settled && !seen.is_empty() {
                Ok(())
            } else {
                Err(seen)
            }
        })?;
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            node.wait_ready(CLUSTER_TIMEOUT)?;
        }
        Ok(())
    }

    /// Waits until all running nodes have identical copies of a database.
    pub fn wait_until_caught_up(&self, database: &str) -> Result<()> {
        await_that(&format!("equal copies of {database}"), || {
            let running = self.nodes.iter().filter(|node| node.is_running());
            let dumps: Vec<_> = running
                .map(|node| raw_client::dump(node.address(), database).ok())
                .collect();
            let sizes = |dump: &Option<Vec<(String, Vec<u8>)>>| {
                let files = dump.iter().flatten();
                files
                    .map(|(name, bytes)| (name.clone(), bytes.len()))
                    .collect::<Vec<_>>()
            };
            let equal = dumps.windows(2).all(|pair| pair[0] == pair[1]);
            if equal && dumps.iter().all(Option::is_some) {
                return Ok(());
            }
            Err(dumps.iter().map(sizes).collect::<Vec<_>>())
        })
    }
}

/// Pauses a node's process with SIGSTOP, and waits until all its threads have stopped. On a busy
/// machine they still answer for a moment after the signal.
pub fn pause(node: &Node) -> Result<()> {
    let pid = signal(node, Signal::SIGSTOP)?;
    await_that(&format!("stop of process {pid}"), || {
        let states = thread_states(pid);
        // A thread that waits for a disk (D) stops before it runs again.
        let has_stopped = states.chars().all(|state| "TtDZX".contains(state));
        has_stopped.then_some(()).ok_or(states)
    })
}

/// Builds a node. Under nextest its log is part of the output, which is shown if the test fails.
#[expect(clippy::print_stdout, reason = "nextest captures it")]
pub fn build_logged(builder: NodeBuilder) -> Result<Node> {
    let node = builder.build()?;
    if env::var_os("NEXTEST").is_some() {
        let address = node.address().to_owned();
        node.on_event(move |event| match event {
            Event::Log(line) => println!("{address} {line}"),
            Event::Crashed(report) => println!("{address} {report:?}"),
            _ => {}
        });
    }
    Ok(node)
}

/// Calls `look` until it succeeds. After the timeout its last error is part of the message.
pub fn await_that<T, E: Debug>(
    what: &str,
    mut look: impl FnMut() -> std::result::Result<T, E>,
) -> Result<T> {
    let deadline = Instant::now() + CLUSTER_TIMEOUT;
    loop {
        match look() {
            Ok(found) => return Ok(found),
            Err(seen) if Instant::now() >= deadline => {
                let text = format!("no {what} within {CLUSTER_TIMEOUT:?}; seen last: {seen:?}");
                return Err(ClusterError::TimedOut(text));
            }
            Err(_) => std::thread::sleep(POLL_EVERY),
        }
    }
}

fn signal(node: &Node, signal: Signal) -> Result<u32> {
    let gone = || io::Error::other(format!("node {} has no process", node.address()));
    let pid = node.pid().ok_or_else(gone)?;
    let raw = i32::try_from(pid).map_err(io::Error::other)?;
    kill(Pid::from_raw(raw), signal).map_err(io::Error::from)?;
    Ok(pid)
}

/// Returns the letter that the kernel shows for each thread of a process.
fn thread_states(pid: u32) -> String {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter();
    let state = |thread: fs::DirEntry| {
        let stat = fs::read_to_string(thread.path().join("stat")).ok()?;
        stat.rsplit_once(") ")?.1.chars().next()
    };
    threads.flatten().flatten().filter_map(state).collect()
}
