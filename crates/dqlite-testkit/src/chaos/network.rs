//! A network of its own for each node, so that its cable can be pulled.
//!
//! ```text
//!  clients ── bridge 10.77.0.254 ─┬─ node 10.77.0.1
//!                                 ├─ node 10.77.0.2
//!                                 └─ ...
//! ```
//!
//! All of it is in anonymous network namespaces of this process: nothing is connected to the
//! machine's network, and the kernel removes it when the process ends, however it ends.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::process::Command;

use dqlite::NodeBuilder;
use nix::sched::{CloneFlags, setns, unshare};

const PORT: u16 = 9001;
const HTTP_PORT: u16 = 8080;
/// No interface has this hardware address.
const NOBODY: &str = "02:00:00:00:00:00";

/// The networks of all nodes.
#[derive(Debug)]
pub struct Network {
    home: File,
    nodes: Vec<File>,
}

impl Network {
    /// Moves this thread, and those that it starts later, into the network of the clients. Needs
    /// root and the command `ip`.
    pub fn create(nodes: usize) -> io::Result<Self> {
        let home = new_namespace()?;
        ip("link set lo up")?;
        ip("link add bridge type bridge")?;
        ip("address add 10.77.0.254/24 dev bridge")?;
        ip("link set bridge up")?;
        let mut network = Self {
            home,
            nodes: Vec::new(),
        };
        for index in 0..nodes {
            let made = new_namespace();
            setns(&network.home, CloneFlags::CLONE_NEWNET)?;
            network.nodes.push(made?);
            network.connect(index)?;
        }
        Ok(network)
    }

    /// Lets a node without TLS accept the clients, which have an address of their own.
    pub fn trust_clients(node: NodeBuilder) -> NodeBuilder {
        // The released executable would refuse the option, but ignores the variable.
        node.env("DQLITE_TRUSTED_NETWORKS", "10.77.0.0/24")
    }

    /// The address for a node.
    pub fn address(&self, index: usize) -> String {
        format!("{}:{PORT}", host(index))
    }

    /// The address at which a node serves SQL over HTTP.
    pub fn http_address(&self, index: usize) -> String {
        format!("{}:{HTTP_PORT}", host(index))
    }

    /// Runs a function in the network of a node. Threads and processes that it starts stay there.
    pub fn within<T>(&self, index: usize, run: impl FnOnce() -> T) -> io::Result<T> {
        setns(&self.nodes[index], CloneFlags::CLONE_NEWNET)?;
        let result = run();
        setns(&self.home, CloneFlags::CLONE_NEWNET)?;
        Ok(result)
    }

    /// Pulls the cable of a node.
    pub fn unplug(&self, index: usize) -> io::Result<()> {
        ip(&format!("link set node{index} down"))
    }

    /// Puts the cable of a node back.
    pub fn plug(&self, index: usize) -> io::Result<()> {
        ip(&format!("link set node{index} up"))
    }

    /// Drops everything between these nodes and the others. Clients still reach all of them.
    pub fn separate(&self, nodes: &[usize]) -> io::Result<()> {
        self.between(nodes, Self::drop_packets)
    }

    /// Ends a separation.
    pub fn reunite(&self, nodes: &[usize]) -> io::Result<()> {
        self.between(nodes, Self::deliver_packets)
    }

    /// Drops everything that one node sends to another.
    pub fn drop_packets(&self, from: usize, to: usize) -> io::Result<()> {
        let to = host(to);
        let command = format!("neighbour replace {to} lladdr {NOBODY} dev eth0 nud permanent");
        self.within(from, || ip(&command))?
    }

    /// Ends that loss.
    pub fn deliver_packets(&self, from: usize, to: usize) -> io::Result<()> {
        let command = format!("neighbour delete {} dev eth0", host(to));
        self.within(from, || ip(&command))?
    }

    /// The most retransmissions in a row of any open connection of a node.
    pub fn retransmissions(&self, index: usize) -> io::Result<u32> {
        const ESTABLISHED: &str = "01";

        let table = self.within(index, || fs::read_to_string("/proc/thread-self/net/tcp"))??;
        let mut most = 0;
        for line in table.lines() {
            let fields: Vec<&str> = line.split_whitespace().collect();
            if let [_, _, _, ESTABLISHED, _, _, count, ..] = fields[..] {
                most = most.max(u32::from_str_radix(count, 16).map_err(io::Error::other)?);
            }
        }
        Ok(most)
    }

    fn between(
        &self,
        nodes: &[usize],
        change: fn(&Self, usize, usize) -> io::Result<()>,
    ) -> io::Result<()> {
        let others = (0..self.nodes.len()).filter(|other| !nodes.contains(other));
        for other in others {
            for node in nodes {
                change(self, *node, other)?;
                change(self, other, *node)?;
            }
        }
        Ok(())
    }

    fn connect(&self, index: usize) -> io::Result<()> {
        let namespace = self.nodes[index].as_raw_fd();
        let namespace = format!("/proc/{}/fd/{namespace}", std::process::id());
        ip(&format!(
            "link add node{index} type veth peer name eth0 netns {namespace}"
        ))?;
        ip(&format!("link set node{index} master bridge up"))?;
        self.within(index, || {
            ip("link set lo up")?;
            ip(&format!("address add {}/24 dev eth0", host(index)))?;
            ip("link set eth0 up")
        })?
    }
}

fn host(index: usize) -> String {
    format!("10.77.0.{}", index + 1)
}

/// Moves this thread into a new namespace.
fn new_namespace() -> io::Result<File> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    File::open("/proc/thread-self/ns/net")
}

fn ip(arguments: &str) -> io::Result<()> {
    let output = Command::new("ip").args(arguments.split(' ')).output()?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("ip {arguments}: {}", said.trim())))
}
