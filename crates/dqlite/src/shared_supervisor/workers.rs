//! The workers of a shared node: who may join, who gets an event, and whether the node is needed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem::discriminant;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use dqlite_control::options::{SharingOptions, find};
use dqlite_control::{AnyToNode, FromNode, Options, Refusal, State, write};
use nix::unistd::Pid;
use serde::Deserialize as _;
use serde_json::Value;

use super::refuse;
use crate::node::Node;
use crate::shared_state::{Event, REVOKED_OPTION, StartProgress};
use crate::supervisor::process_state::has_ended;
use crate::supervisor::sharing::{Join, ToWorker};

pub(super) struct Workers<'a> {
    node: &'a Node,
    /// The options with which the node was started.
    options: &'a Options,
    joined: BTreeMap<u64, Worker>,
    /// For the parent of each former worker: until when the node waits for a successor.
    awaited: HashMap<Pid, Instant>,
    /// The latest event of each kind that describes the node, for workers that join later.
    state: Vec<FromNode>,
    /// The worker and the worker's own number for each open request.
    requests: HashMap<u32, (u64, u32)>,
    last_request: u32,
}

struct Worker {
    stream: UnixStream,
    parent: Pid,
    linger: Duration,
}

impl<'a> Workers<'a> {
    pub(super) fn new(node: &'a Node, options: &'a Options) -> Self {
        Self {
            node,
            options,
            joined: BTreeMap::new(),
            awaited: HashMap::new(),
            state: Vec::new(),
            requests: HashMap::new(),
            last_request: 0,
        }
    }

    /// A reload must not fail for a changed option, so the worker only gets a warning. But a worker
    /// that expects another address or other protection is refused.
    pub(super) fn admit(&mut self, id: u64, stream: UnixStream, join: &Join) {
        let differing = differing(self.options, &join.options);
        let text = format!(
            "the shared node runs with another value of {}; to change that, give the new value \
             to each program that starts the node, also to a migration tool, and then stop the \
             node's workers and their server",
            differing.join(", ")
        );
        let essential = ["address", "admin_token", "secret", "tls_"];
        if differing
            .iter()
            .any(|name| essential.iter().any(|it| name.starts_with(it)))
        {
            refuse(&stream, text);
            return disconnect(&stream);
        }
        self.revoke_names_of(join);
        let linger = SharingOptions::read_checked(&join.options).shared_linger;
        let worker = Worker {
            stream,
            parent: Pid::from_raw(join.parent),
            linger: Duration::try_from_secs_f64(linger).unwrap_or_default(),
        };
        worker.send(&ToWorker::Joined(self.state.clone()));
        if !differing.is_empty() {
            worker.send(&ToWorker::Log(text));
        }
        self.joined.insert(id, worker);
        self.share_revoked_names();
    }

    /// A worker adds its revoked names and takes none away: during a reload, a worker with the old
    /// settings may start after one with the new.
    fn revoke_names_of(&self, join: &Join) {
        let mut node = self.node.shared.lock();
        let mut names = revoked_names(self.options, &node.kept_options);

        let mut added = revoked_names(&join.options, &join.kept_options);
        added.retain(|name| !names.contains(name));
        if !added.is_empty() {
            names.append(&mut added);
            node.keep_option(REVOKED_OPTION, Value::Array(names));
        }
    }

    /// The worker that has set the names may have left when this process crashes.
    fn share_revoked_names(&self) {
        let names = revoked_names(self.options, &self.node.shared.lock().kept_options);
        self.send_to_all(&ToWorker::Revoked(names));
    }

    pub(super) fn remove(&mut self, id: u64) {
        if let Some(worker) = self.joined.remove(&id) {
            self.awaited
                .insert(worker.parent, Instant::now() + worker.linger);
        }
    }

    /// Returns true while a worker uses the node, or a reload may still bring a worker.
    pub(super) fn need_node(&mut self) -> bool {
        let now = Instant::now();
        self.awaited
            .retain(|parent, until| now < *until && !has_ended(*parent));
        !self.joined.is_empty() || !self.awaited.is_empty()
    }

    /// Sends a request to the node, under a number that no other worker uses.
    pub(super) fn forward(&mut self, id: u64, mut request: Options) {
        self.last_request = self.last_request.checked_add(1).unwrap_or(1);
        let own = request.insert("n".to_owned(), self.last_request.into());
        let (Some(worker), Some(Ok(own))) = (self.joined.get(&id), own.map(u32::deserialize))
        else {
            return;
        };
        let mut node = self.node.shared.lock();
        let refusal = match AnyToNode::deserialize(request) {
            Ok(request) if node.progress >= StartProgress::Serving => {
                self.requests.insert(self.last_request, (id, own));
                let sets_options = matches!(request, AnyToNode::Set { .. });
                node.queue(request);
                drop(node);
                if sets_options {
                    self.share_revoked_names();
                }
                return;
            }
            Ok(_) => Refusal::new("not_running", node.state_with_reason()),
            Err(reason) => Refusal::new("unknown_request", reason.to_string()),
        };
        drop(node);
        worker.send(&ToWorker::Control(FromNode::reply(own, Err(refusal))));
    }

    pub(super) fn publish(&mut self, event: Event) {
        match event {
            Event::Control(FromNode::Reply { n, answer }) => {
                if let Some((id, n)) = self.requests.remove(&n)
                    && let Some(worker) = self.joined.get(&id)
                {
                    worker.send(&ToWorker::Control(FromNode::Reply { n, answer }));
                }
            }
            Event::Control(event) => {
                self.remember(&event);
                self.send_to_all(&ToWorker::Control(event));
            }
            // Workers usually share one log, so only the oldest worker gets the line.
            Event::Log(line) => {
                if let Some(oldest) = self.joined.values().next() {
                    oldest.send(&ToWorker::Log(line));
                }
            }
            Event::Crashed(crash) => self.send_to_all(&ToWorker::Crashed(crash)),
        }
    }

    pub(super) fn send_to_all(&self, message: &ToWorker) {
        self.joined.values().for_each(|worker| worker.send(message));
    }

    fn remember(&mut self, event: &FromNode) {
        match event {
            FromNode::Warn { .. } | FromNode::RolesAdjusted { .. } => {}
            FromNode::State {
                to: State::Restarting,
                ..
            } => {
                self.state.clear();
                self.requests.clear();
            }
            _ => {
                self.state
                    .retain(|old| discriminant(old) != discriminant(event));
                self.state.push(event.clone());
            }
        }
    }
}

impl Worker {
    /// A frozen worker is disconnected, and joins again when it continues.
    fn send(&self, message: &ToWorker) {
        if write(&mut &self.stream, message).is_err() {
            disconnect(&self.stream);
        }
    }
}

/// Also ends the thread that reads this connection.
pub(super) fn disconnect(stream: &UnixStream) {
    let _closed = stream.shutdown(Shutdown::Both);
}

/// The value of `tls_revoked`: that of the last change at runtime, or else that of the start.
fn revoked_names(at_start: &Options, kept: &Options) -> Vec<Value> {
    let names = kept
        .get(REVOKED_OPTION)
        .or_else(|| at_start.get(REVOKED_OPTION));
    names.and_then(Value::as_array).cloned().unwrap_or_default()
}

/// The names of the options that a worker wants and does not get.
fn differing<'o>(running: &'o Options, wanted: &'o Options) -> Vec<&'o str> {
    let of_each_worker = [
        "data_dir",
        "ready_grace",
        "shared_linger",
        "start_timeout",
        REVOKED_OPTION,
    ];
    let differs = |name: &&str| {
        let value = |of: &Options| {
            of.get(*name)
                .cloned()
                .or_else(|| Some(find(name)?.default()))
        };
        !of_each_worker.contains(name) && value(running) != value(wanted)
    };
    let names: BTreeSet<_> = running
        .keys()
        .chain(wanted.keys())
        .map(String::as_str)
        .collect();
    names.into_iter().filter(differs).collect()
}
