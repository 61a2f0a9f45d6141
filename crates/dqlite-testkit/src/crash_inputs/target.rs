//! The nodes under test: ours, or those of an upstream node.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use dqlite::Node;
use dqlite_proto::Role;
use tempfile::TempDir;

use crate::cluster::{Cluster, ClusterError};
use crate::stock_cluster::{StockNode, StockOptions};
use crate::{ports, raw_client};

/// The time in which a node must stop or start.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

/// The nodes that an input needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fixture {
    /// Nodes.
    pub nodes: usize,
    /// Log entries between snapshots and after one; `None` for the defaults.
    pub snapshots: Option<(u32, u32)>,
    /// The latency in one direction; `None` for the default.
    pub latency_ms: Option<u32>,
    /// Options that only our nodes have.
    pub options: &'static [(&'static str, u32)],
}

impl Fixture {
    /// One node with default options.
    pub const ONE: Self = Self {
        nodes: 1,
        snapshots: None,
        latency_ms: None,
        options: &[],
    };
    /// Three voters with default options.
    pub const THREE: Self = Self {
        nodes: 3,
        ..Self::ONE
    };
}

/// The kind of the nodes.
#[derive(Clone, Debug)]
pub enum Kind {
    /// Nodes of this executable, which are not restarted after a crash.
    Ours(PathBuf),
    /// Upstream nodes.
    Stock,
}

/// The nodes under test.
#[derive(Debug)]
pub enum Target {
    /// Ours.
    Ours {
        /// The nodes.
        cluster: Cluster,
        /// Their executable.
        executable: PathBuf,
    },
    /// Upstream nodes; `None` for a stopped one.
    Stock {
        /// The nodes by index.
        nodes: Vec<Option<StockNode>>,
        /// The options for a restart.
        options: Vec<StockOptions>,
        /// The directory with all data.
        directory: TempDir,
    },
}

impl Target {
    /// Starts nodes; they are all voters when this returns.
    pub fn start(kind: &Kind, fixture: &Fixture) -> Result<Self, ClusterError> {
        match kind {
            Kind::Ours(executable) => {
                let cluster = Cluster::start_with(executable, fixture.nodes, |mut builder| {
                    for &(name, value) in fixture.options {
                        builder = builder.option(name, value);
                    }
                    if let Some((threshold, trailing)) = fixture.snapshots {
                        builder = builder
                            .option("snapshot_threshold", threshold)
                            .option("snapshot_trailing", trailing);
                    }
                    match fixture.latency_ms {
                        Some(latency) => builder.option("network_latency_ms", latency),
                        None => builder,
                    }
                })?;
                Ok(Self::Ours {
                    cluster,
                    executable: executable.clone(),
                })
            }
            Kind::Stock => Self::stock(fixture),
        }
    }

    fn stock(fixture: &Fixture) -> Result<Self, ClusterError> {
        let directory = tempfile::tempdir()?;
        let option = |index: usize| {
            Ok(StockOptions {
                network_latency_ms: fixture.latency_ms,
                snapshots: fixture.snapshots,
                data_dir: Some(directory.path().join(format!("n{index}"))),
                id: Some(1 + index as u64),
                address: Some(ports::free_address()?),
                ..StockOptions::default()
            })
        };
        let options = (0..fixture.nodes)
            .map(option)
            .collect::<io::Result<Vec<_>>>()?;
        let nodes = options
            .iter()
            .map(StockNode::start)
            .collect::<io::Result<Vec<_>>>()?;
        let nodes = crate::stock_cluster::join(nodes, Role::Voter)?;
        Ok(Self::Stock {
            nodes: nodes.into_iter().map(Some).collect(),
            options,
            directory,
        })
    }

    /// The number of nodes.
    pub fn len(&self) -> usize {
        match self {
            Self::Ours { cluster, .. } => cluster.nodes().len(),
            Self::Stock { nodes, .. } => nodes.len(),
        }
    }

    /// Returns true if there are no nodes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The address of a node.
    pub fn address(&self, index: usize) -> String {
        match self {
            Self::Ours { cluster, .. } => cluster.address(index),
            Self::Stock { options, .. } => options[index].address.clone().unwrap_or_default(),
        }
    }

    /// Waits for a leader and returns its address.
    pub fn leader(&self, timeout: Duration) -> Option<String> {
        let deadline = Instant::now() + timeout;
        loop {
            for index in 0..self.len() {
                let address = self.address(index);
                let leader = raw_client::leader(&address).ok().flatten();
                if leader.as_deref() == Some(&address) {
                    return leader;
                }
            }
            let all_dead = (0..self.len()).all(|index| self.pid(index).is_none());
            if all_dead || Instant::now() >= deadline {
                return None;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// The process of a node.
    pub fn pid(&self, index: usize) -> Option<u32> {
        match self {
            Self::Ours { cluster, .. } => cluster.node(index).pid(),
            Self::Stock { nodes, .. } => {
                let node = nodes[index].as_ref().filter(|node| node.is_alive());
                node.map(|node| node.pid)
            }
        }
    }

    /// The data directory of a node.
    pub fn data_dir(&self, index: usize) -> PathBuf {
        match self {
            Self::Ours { cluster, .. } => cluster.directory().join(format!("n{index}")),
            Self::Stock { options, .. } => options[index].data_dir.clone().unwrap_or_default(),
        }
    }

    /// A directory for other files.
    pub fn scratch(&self) -> &Path {
        match self {
            Self::Ours { cluster, .. } => cluster.directory(),
            Self::Stock { directory, .. } => directory.path(),
        }
    }

    /// Stops a node gracefully. The error describes a wrong end of its process.
    pub fn stop(&mut self, index: usize) -> Result<(), String> {
        match self {
            Self::Ours { cluster, .. } => {
                let begun = Instant::now();
                let stopped = cluster.stop_node(index).map_err(|e| e.to_string())?;
                if begun.elapsed() > RECOVERY_TIMEOUT {
                    return Err(format!("the stop took {:?}: {stopped:?}", begun.elapsed()));
                }
                Ok(())
            }
            Self::Stock { nodes, .. } => {
                let Some(node) = nodes[index].take() else {
                    return Ok(());
                };
                if let Some(ended) = node.ended() {
                    return Err(format!("dies ({ended}){}", last(&node)));
                }
                match node.stop(RECOVERY_TIMEOUT).map_err(|e| e.to_string())? {
                    Some(ended) if ended.success() => Ok(()),
                    Some(ended) => Err(format!("dies at stop ({ended}){}", last(&node))),
                    None => Err("stop never returns".into()),
                }
            }
        }
    }

    /// Starts a stopped node again.
    pub fn start_again(&mut self, index: usize) -> Result<(), String> {
        match self {
            Self::Ours { cluster, .. } => cluster.start_node(index).map_err(|e| e.to_string()),
            Self::Stock { nodes, options, .. } => {
                let node = StockNode::start(&options[index]);
                nodes[index] = Some(node.map_err(|e| format!("locked out: {e}"))?);
                Ok(())
            }
        }
    }

    /// Tries to start a stopped node with another id. A node that starts is stopped again.
    pub fn start_as(&mut self, index: usize, id: u64) -> Result<(), String> {
        match self {
            Self::Ours {
                cluster,
                executable,
            } => {
                let former = cluster.node(index);
                let node = Node::builder(former.address(), former.data_dir())
                    .executable(executable)
                    .node_id(id)
                    .start()
                    .map_err(|e| e.to_string())?;
                node.stop().map(drop).map_err(|e| e.to_string())
            }
            Self::Stock { options, .. } => {
                let node = StockNode::start(&StockOptions {
                    id: Some(id),
                    ..options[index].clone()
                });
                node.map(drop).map_err(|e| e.to_string())
            }
        }
    }

    /// Starts another node that keeps `trailing` entries after a snapshot.
    pub fn start_with_trailing(&self, trailing: u32) -> Result<(), String> {
        let address = ports::free_address().map_err(|e| e.to_string())?;
        let directory = self.scratch().join("trailing");
        match self {
            Self::Ours { executable, .. } => {
                let builder = Node::builder(address, directory).executable(executable);
                let builder = builder.option("snapshot_trailing", trailing);
                builder.start().map(drop).map_err(|e| e.to_string())
            }
            Self::Stock { .. } => {
                let node = StockNode::start(&StockOptions {
                    snapshots: Some((1024, trailing)),
                    data_dir: Some(directory),
                    id: Some(1),
                    address: Some(address),
                    ..StockOptions::default()
                });
                node.map(drop).map_err(|e| e.to_string())
            }
        }
    }

    /// Describes the end of a node's process; `None` while it runs.
    pub fn death(&self, index: usize) -> Option<String> {
        match self {
            Self::Ours { cluster, .. } => {
                let node = cluster.node(index);
                let gone = node.pid().is_none();
                gone.then(|| format!("dies ({:?})", node.why()))
            }
            Self::Stock { nodes, .. } => {
                let node = nodes[index].as_ref()?;
                let ended = node.wait(Duration::ZERO)?;
                Some(format!("dies ({ended}){}", last(node)))
            }
        }
    }

    /// The number of open descriptors of a node's process.
    pub fn descriptors(&self, index: usize) -> usize {
        let list = |pid| fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
        self.pid(index).map_or(0, list)
    }
}

/// An empty node that should join others.
#[derive(Debug)]
pub enum Newcomer {
    /// Ours.
    Ours(Box<Node>),
    /// Stock.
    Stock(Box<StockNode>),
}

impl Newcomer {
    /// Starts an empty node. Our nodes ask the first node of `target` to add them.
    pub fn start(target: &Target) -> Result<Self, String> {
        let address = ports::free_address().map_err(|e| e.to_string())?;
        let directory = target.scratch().join("newcomer");
        match target {
            Target::Ours { executable, .. } => {
                let builder = Node::builder(address, directory).executable(executable);
                let builder = builder.cluster([target.address(0)]);
                let node = builder.restart(false).start();
                Ok(Self::Ours(Box::new(node.map_err(|e| e.to_string())?)))
            }
            Target::Stock { .. } => {
                let node = StockNode::start(&StockOptions {
                    data_dir: Some(directory),
                    id: Some(2),
                    address: Some(address),
                    ..StockOptions::default()
                });
                Ok(Self::Stock(Box::new(node.map_err(|e| e.to_string())?)))
            }
        }
    }

    /// Its raft id.
    pub fn id(&self) -> u64 {
        match self {
            Self::Ours(node) => node.id(),
            Self::Stock(node) => node.id,
        }
    }

    /// Its address.
    pub fn address(&self) -> &str {
        match self {
            Self::Ours(node) => node.address(),
            Self::Stock(node) => &node.address,
        }
    }

    /// Returns true if its process runs.
    pub fn is_alive(&self) -> bool {
        match self {
            Self::Ours(node) => node.pid().is_some(),
            Self::Stock(node) => node.is_alive(),
        }
    }
}

/// The line of a failed assertion, if there was one.
fn last(node: &StockNode) -> String {
    let words = node.words();
    let line = words
        .lines()
        .rev()
        .find(|line| line.contains("ssertion") || line.contains("(): invalid"));
    line.map_or_default(|line| format!(": {}", line.trim()))
}
