//! The workers of a shared node: what they want, who gets an event, and whether the node is needed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::mem::discriminant;
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use dqlite_control::options::SharingOptions;
use dqlite_control::{FromNode, Options, Refusal, State, ToNode, write};
use nix::sys::socket::{getsockopt, sockopt};
use nix::unistd::{Pid, geteuid};
use serde::Deserialize as _;
use serde_json::Value;

use super::node_run::NodeRun;
use super::refuse;
use crate::node_state::{Event, NodeFailure, REVOKED_OPTION, RunResult, StartProgress};
use crate::supervisor::process_state::has_ended;
use crate::supervisor::settings::{self, Programs, Settings};
use crate::supervisor::sharing::{Join, Termination, ToWorker, this_service};

/// See [`Programs::are_steady`].
const STEADY_AFTER: Duration = Duration::from_mins(1);

pub(super) struct Workers {
    service: String,
    joined: BTreeMap<u64, Worker>,
    /// The workers that have left, and wait until the node has handed over.
    leaving: Vec<Worker>,
    /// For the parent of each former worker: until when the node waits for a successor.
    awaited: HashMap<Pid, Instant>,
    /// When the first worker with some settings has come, or the last one has left.
    changed_at: Instant,
    /// The latest event of each kind that describes the node, for workers that join later.
    state: Vec<FromNode>,
    /// Who waits for the reply to each open request.
    requests: HashMap<u32, Requester>,
    last_request: u32,
}

struct Worker {
    stream: UnixStream,
    parent: Pid,
    linger: Duration,
    settings: Settings,
    /// True if the worker and this process end together with their service or container.
    is_in_service: bool,
    standing: Standing,
    /// Why the node does not start with the worker's settings. They then no longer count.
    failure: Option<String>,
    /// The disputed options that the worker has logged.
    logged: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// The worker's start waits for a change of the settings.
    Waiting,
    /// The worker's start waits for the node.
    Starting,
    /// The worker's start has returned, or cannot take an error.
    Started,
}

enum Requester {
    /// A worker, and that worker's own number of the request.
    Worker(u64, u32),
    Leavers,
}

impl Workers {
    pub(super) fn new() -> Self {
        Self {
            service: this_service(),
            joined: BTreeMap::new(),
            leaving: Vec::new(),
            awaited: HashMap::new(),
            changed_at: Instant::now(),
            state: Vec::new(),
            requests: HashMap::new(),
            last_request: 0,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.joined.is_empty()
    }

    /// Returns the settings that count, each once, and those of the oldest worker first.
    pub(super) fn programs(&self) -> Programs<'_> {
        let mut settings = Vec::new();
        for worker in self.joined.values().filter(|it| it.failure.is_none()) {
            if !settings.contains(&&worker.settings) {
                settings.push(&worker.settings);
            }
        }
        Programs {
            settings,
            are_steady: self.changed_at.elapsed() >= STEADY_AFTER,
        }
    }

    /// Adds a worker. A starting one learns the node's state only from [`admit`](Self::admit).
    pub(super) fn add(&mut self, run: &NodeRun, id: u64, stream: UnixStream, join: &Join) {
        let linger = SharingOptions::read_checked(&join.options).shared_linger;
        let mut worker = Worker {
            stream,
            parent: Pid::from_raw(join.parent),
            linger: Duration::try_from_secs_f64(linger).unwrap_or_default(),
            settings: join.settings(),
            is_in_service: join.program.service == self.service,
            standing: Standing::Waiting,
            failure: None,
            logged: BTreeSet::new(),
        };
        self.note_change(&worker.settings);

        worker.send(&ToWorker::Settings(run.settings().clone()));
        if !join.program.is_starting {
            worker.standing = Standing::Started;
            worker.send(&ToWorker::Joined(self.state.clone()));
        }
        self.joined.insert(id, worker);

        // A worker adds its revoked names and takes none away: during a reload, a worker with the
        // old settings may start after one with the new.
        let (mut names, mut added) = (run.revoked_names(), revoked_names(join));
        added.retain(|name| !names.contains(name));
        if !added.is_empty() {
            names.append(&mut added);
            run.node
                .shared
                .lock()
                .keep_option(REVOKED_OPTION, names.into());
        }
        self.share_revoked_names(run);
    }

    /// Lets the starts of the waiting workers with such settings go on.
    pub(super) fn admit(&mut self, has_settings: impl Fn(&Settings) -> bool) {
        let serves = self
            .state
            .iter()
            .any(|it| matches!(it, FromNode::Serving { .. }));
        for worker in self.joined.values_mut() {
            if worker.standing == Standing::Waiting && has_settings(&worker.settings) {
                worker.standing = if serves {
                    Standing::Started
                } else {
                    Standing::Starting
                };
                worker.send(&ToWorker::Joined(self.state.clone()));
            }
        }
    }

    /// Fails the starts of the workers with these settings. Workers that run already log the error.
    pub(super) fn fail(&mut self, settings: &Settings, failure: &NodeFailure) {
        self.joined.retain(|_, worker| {
            if worker.settings != *settings {
                return true;
            }
            if worker.standing != Standing::Started {
                refuse(&worker.stream, failure.clone());
                self.awaited
                    .insert(worker.parent, Instant::now() + worker.linger);
                return false;
            }

            if worker.failure.replace(failure.text.clone()).is_none() {
                worker.send(&ToWorker::Log(failure.text.clone()));
            }
            true
        });
    }

    /// Tells each worker once of each option that it does not get. Returns the warnings.
    pub(super) fn report_unmet(&mut self, running: &Settings) -> Vec<String> {
        let programs = self.programs();
        let mut disputes = Vec::new();
        for program in &programs.settings {
            let names = settings::decide(running, program, &programs).disputed;
            disputes.push(((*program).clone(), names));
        }

        let mut warnings = BTreeSet::new();
        for worker in self.joined.values_mut() {
            warnings.extend(worker.failure.clone());

            let own = disputes
                .iter()
                .filter(|(program, _)| *program == worker.settings);
            for name in own.flat_map(|(_, names)| names) {
                let text = format!(
                    "the shared node runs with another value of {name}; that changes when all \
                     programs of its machine name the same value, and a minute later if the node \
                     has had that value before"
                );
                if worker.logged.insert(name.clone()) {
                    worker.send(&ToWorker::Log(text.clone()));
                }
                warnings.insert(text);
            }
        }
        warnings.into_iter().collect()
    }

    /// Returns true if the worker must wait for a handover, because its end may kill the node.
    pub(super) fn remove(&mut self, id: u64) -> bool {
        let Some(worker) = self.joined.remove(&id) else {
            return false;
        };
        self.note_change(&worker.settings);
        self.awaited
            .insert(worker.parent, Instant::now() + worker.linger);

        let ends_service = worker.is_in_service && !self.joined.values().any(|it| it.is_in_service);
        let is_last = ends_service || self.joined.is_empty();
        if is_last {
            self.leaving.push(worker);
        } else {
            disconnect(&worker.stream);
        }
        is_last
    }

    pub(super) fn ask_to_step_back(&mut self, run: &NodeRun) {
        let n = self.next_request();
        self.requests.insert(n, Requester::Leavers);

        // The reply must come before the worker's own deadline.
        let timeout = run.node.options.stop_timeout().mul_f64(0.8);
        let deadline_ms = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        run.send(ToNode::StepBack { n, deadline_ms });
    }

    pub(super) fn release_leavers(&mut self) {
        for worker in self.leaving.drain(..) {
            disconnect(&worker.stream);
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
    pub(super) fn forward(&mut self, run: &NodeRun, id: u64, mut request: Options) {
        let n = self.next_request();
        let own = request.insert("n".to_owned(), n.into());
        let (Some(worker), Some(Ok(own))) = (self.joined.get(&id), own.map(u32::deserialize))
        else {
            return;
        };

        let mut node = run.node.shared.lock();
        let refusal = match ToNode::deserialize(request) {
            Ok(request) if node.progress >= StartProgress::Serving => {
                self.requests.insert(n, Requester::Worker(id, own));
                let sets_options = matches!(request, ToNode::Set { .. });
                node.queue(request);
                drop(node);
                if sets_options {
                    self.share_revoked_names(run);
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
            Event::Control(FromNode::Reply { n, answer }) => match self.requests.remove(&n) {
                Some(Requester::Worker(id, n)) => {
                    if let Some(worker) = self.joined.get(&id) {
                        worker.send(&ToWorker::Control(FromNode::Reply { n, answer }));
                    }
                }
                Some(Requester::Leavers) => self.release_leavers(),
                None => {}
            },
            Event::Control(event) => self.publish_state(event),
            // Workers usually share one log, so only the oldest worker gets the line.
            Event::Log(line) => {
                if let Some(oldest) = self.joined.values().chain(&self.leaving).next() {
                    oldest.send(&ToWorker::Log(line));
                }
            }
            Event::Crashed(crash) => self.send_to_all(&ToWorker::Crashed(crash)),
        }
    }

    /// Sends the last messages. `is_for_all` is that of [`Termination`].
    pub(super) fn end(&self, end: &RunResult, is_for_all: bool) {
        // The next supervisor should be in a service that stays. Among the others, the youngest
        // worker is the most likely one to belong to the new release.
        let candidates = self
            .joined
            .iter()
            .filter(|(_, worker)| worker.is_of_this_user());
        let successor = candidates.max_by_key(|(id, worker)| (!worker.is_in_service, **id));

        for (id, worker) in &self.joined {
            if matches!(end, RunResult::Stopped(_)) {
                worker.send(&ToWorker::Terminated(Termination {
                    is_for_all,
                    is_in_service: worker.is_in_service,
                    is_successor: successor.is_some_and(|(chosen, _)| chosen == id),
                }));
            }
            worker.send(&ToWorker::Ended(end.clone()));
        }
    }

    pub(super) fn send_to_all(&self, message: &ToWorker) {
        self.joined.values().for_each(|worker| worker.send(message));
    }

    /// Call this while the worker with these settings is not among the joined ones.
    fn note_change(&mut self, settings: &Settings) {
        if self.joined.values().all(|it| it.settings != *settings) {
            self.changed_at = Instant::now();
        }
    }

    fn next_request(&mut self) -> u32 {
        self.last_request = self.last_request.checked_add(1).unwrap_or(1);
        self.last_request
    }

    /// The worker that has set the names may have left when this process crashes.
    fn share_revoked_names(&self, run: &NodeRun) {
        self.send_to_all(&ToWorker::Revoked(run.revoked_names()));
    }

    fn publish_state(&mut self, event: FromNode) {
        self.remember(&event);

        // These events extend the timeout of a start while the node loads its data.
        let is_sign_of_life = matches!(
            event,
            FromNode::Hello { .. } | FromNode::Engine { .. } | FromNode::Beat { .. }
        );
        let serves = matches!(event, FromNode::Serving { .. });

        let message = ToWorker::Control(event);
        for worker in self.joined.values_mut() {
            if worker.standing != Standing::Waiting || is_sign_of_life {
                worker.send(&message);
            }
            if worker.standing == Standing::Starting && serves {
                worker.standing = Standing::Started;
            }
        }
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
                self.release_leavers();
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

    /// Root may join the node of another user.
    fn is_of_this_user(&self) -> bool {
        let peer = getsockopt(&self.stream, sockopt::PeerCredentials);
        peer.is_ok_and(|peer| peer.uid() == geteuid().as_raw())
    }
}

/// Also ends the thread that reads this connection.
pub(super) fn disconnect(stream: &UnixStream) {
    let _closed = stream.shutdown(Shutdown::Both);
}

/// A worker's `tls_revoked`: that of the last change at runtime, or else that of its start.
pub(super) fn revoked_names(join: &Join) -> Vec<Value> {
    let kept = join.kept_options.get(REVOKED_OPTION);
    let names = kept.or_else(|| join.options.get(REVOKED_OPTION));
    names.and_then(Value::as_array).cloned().unwrap_or_default()
}
