//! The last known state of a node, available without a request to it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{self, Receiver};
use std::thread;

use dqlite_client::{NodeInfo, Role};
use dqlite_control::State;

use crate::crash_report::CrashReport;
use crate::node::Node;
use crate::node_state::{EngineInfo, Event, Leader, NodeSnapshot};

/// The last known state.
impl Node {
    /// Returns the address that clients and other nodes connect to.
    pub fn address(&self) -> &str {
        &self.options.node.address
    }

    /// Returns the data directory as an absolute path.
    pub fn data_dir(&self) -> &Path {
        &self.options.node.data_dir
    }

    /// Returns the node's id. Before the first start it is the id that the node will get, or 0 if
    /// that is not certain.
    pub fn id(&self) -> u64 {
        self.read(None, |node| node.id).unwrap_or_default()
    }

    /// Returns the state; [`State::Draining`] as soon as a stop was requested.
    pub fn state(&self) -> State {
        self.read(State::Stopped, |node| match node.stop {
            Some(_) if node.is_running() => State::Draining,
            _ => node.state,
        })
    }

    /// Returns the reason for the state, or an empty text.
    pub fn why(&self) -> String {
        self.read(String::new(), |node| node.why.clone())
    }

    /// Returns true from the start to the end of a stop, also while a crashed process is restarted.
    pub fn is_running(&self) -> bool {
        self.read(false, NodeSnapshot::is_running)
    }

    /// Returns the leader, as this node's raft reports it.
    pub fn leader(&self) -> Option<Leader> {
        self.read(None, |node| node.leader.clone())
    }

    /// Returns true if this node is the leader, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.leader().is_some_and(|leader| leader.id == self.id())
    }

    /// Returns the role of this node, if it is a member.
    pub fn role(&self) -> Option<Role> {
        self.read(None, |node| node.role)
    }

    /// Returns the members of the cluster, as this node last saw them.
    pub fn members(&self) -> Vec<NodeInfo> {
        self.read(Vec::new(), |node| node.members.clone())
    }

    /// Returns the process id, while there is a process.
    pub fn pid(&self) -> Option<u32> {
        self.read(None, |node| node.pid)
    }

    /// Returns how often the process was started again since the start.
    pub fn restarts(&self) -> u32 {
        self.read(0, |node| node.restarts)
    }

    /// Returns the last crash since the start, with the statements that were executing.
    ///
    /// ```no_run
    /// # fn show(node: &dqlite::Node) {
    /// if let Some(crash) = node.last_crash() {
    ///     eprintln!("{crash}");
    ///     for suspect in &crash.suspects.listed {
    ///         eprintln!("  {suspect}");
    ///     }
    /// }
    /// # }
    /// ```
    pub fn last_crash(&self) -> Option<CrashReport> {
        self.read(None, |node| node.crash.clone())
    }

    /// Describes libdqlite, after the node process has reported it.
    pub fn engine(&self) -> Option<EngineInfo> {
        self.read(None, |node| node.engine.clone())
    }

    /// Returns the address that the node listens on, while it accepts connections.
    pub fn bind_address(&self) -> Option<String> {
        self.read(None, |node| node.bind.clone())
    }

    /// Returns the Unix socket for programs on the same machine, unless it is disabled.
    pub fn socket_path(&self) -> Option<PathBuf> {
        self.options.node.unix_socket_path()
    }

    /// Returns the events from now on, across stops and starts. A receiver that has 1024 unread
    /// events misses further ones.
    pub fn events(&self) -> Receiver<Event> {
        match self.check_owner() {
            Ok(()) => self.shared.subscribe(),
            // A forked process gets no events. The lock may be held by a thread that it lacks.
            Err(_) => mpsc::channel().1,
        }
    }

    /// For the Python package: returns the lines of the log from now on, and a count of those that
    /// found 1024 unread ones. The receiver of an earlier call gets no further lines.
    #[doc(hidden)]
    pub fn log_lines(&self) -> (Receiver<String>, Arc<AtomicU64>) {
        match self.check_owner() {
            Ok(()) => self.shared.subscribe_to_log(),
            Err(_) => (mpsc::channel().1, Arc::default()),
        }
    }

    /// Calls `callback` with every event from now on. It runs in a separate thread that ends with
    /// the node. A panic in it is logged and affects neither later events nor the node.
    ///
    /// ```no_run
    /// let node = dqlite::Node::builder("127.0.0.1:9001", "data/n1").build()?;
    /// node.on_event(|event| println!("{event:?}"));
    /// node.start()?;
    /// # Ok::<(), dqlite::NodeError>(())
    /// ```
    pub fn on_event(&self, mut callback: impl FnMut(&Event) + Send + 'static) {
        let events = self.events();
        let run = move || {
            for event in events {
                let called = catch_unwind(AssertUnwindSafe(|| callback(&event)));
                if called.is_err() {
                    tracing::error!(target: "dqlite::node", "on_event panicked");
                }
            }
        };
        let thread = thread::Builder::new().name("dqlite-events".into());
        if let Err(reason) = thread.spawn(run) {
            tracing::error!(target: "dqlite::node", "start the thread of on_event: {reason}");
        }
    }

    /// Returns the URL of the node, including the TLS files.
    pub fn url(&self) -> String {
        self.options.url()
    }

    /// Reads the last known state. A forked process gets `forked`, because the lock may be held by
    /// a thread that does not exist there.
    fn read<T>(&self, forked: T, read: impl FnOnce(&NodeSnapshot) -> T) -> T {
        match self.check_owner() {
            Ok(()) => read(&self.shared.lock()),
            Err(_) => forked,
        }
    }
}
