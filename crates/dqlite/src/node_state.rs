//! The last known state of a node, shared by the threads of the application and the supervisor.

use std::collections::HashMap;
use std::io::{PipeWriter, Write as _};
use std::sync::atomic::{AtomicI32, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use dqlite_client::{NodeInfo, Role};
use dqlite_control::{Answer, FromNode, Missing, Options, Stage, State, ToNode, Tried};
use serde::{Deserialize, Serialize};

use crate::crash_report::CrashReport;
use crate::log_line::LogLine;

pub(crate) const REVOKED_OPTION: &str = "tls_revoked";
/// The number of events that are kept for a subscriber. It misses further ones.
const MAX_EVENTS: usize = 1024;
/// The time between two checks whether the caller interrupts a wait.
const INTERRUPT_INTERVAL: Duration = Duration::from_millis(100);

/// An event of a node.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Event {
    /// A message of the node. The states that only the supervisor knows are sent in the same form.
    Control(FromNode),
    /// A line of the node's log; [`LogLine`] reads its level.
    Log(String),
    /// The node process has ended unexpectedly.
    Crashed(CrashReport),
}

/// The leader, as the node's raft reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The leader's id.
    pub id: u64,
    /// The leader's address.
    pub address: String,
}

/// The libdqlite of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EngineInfo {
    /// The path of the executable that contains it.
    pub path: String,
    /// Its version.
    pub version: String,
    /// `None`, because libdqlite is part of the executable.
    pub bundle: Option<String>,
    /// Empty, because the linked library is complete.
    pub missing: Vec<String>,
}

/// How a node stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stopped {
    /// True if leadership was transferred first.
    pub handed_over: bool,
    /// The leader afterwards, if the node knew it.
    pub leader: Option<String>,
    /// Connections that ended without an interrupted request.
    pub drained: u64,
    /// The duration of the stop.
    pub took: Duration,
    /// True if the process was killed because it did not stop in time.
    pub killed: bool,
    /// How the process ended; empty if there was no process.
    pub ending: String,
}

/// The reason why a node stays down.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NodeFailure {
    pub(crate) stage: Stage,
    pub(crate) text: String,
    pub(crate) tried: Vec<Tried>,
    /// True if the process could not be started.
    pub(crate) launch: bool,
    /// True if the process was killed from outside during its start.
    #[serde(default)]
    pub(crate) was_killed: bool,
    /// True if its data is damaged, and no other voter has it.
    #[serde(default)]
    pub(crate) needs_recovery: bool,
    /// True if a shared node does not start with a program's settings, and keeps its former ones.
    /// The supervisor of version 0.4.0 does not send this field.
    #[serde(default)]
    pub(crate) keeps_settings: Option<bool>,
}

impl NodeFailure {
    pub(crate) const fn new(stage: Stage, text: String) -> Self {
        Self {
            stage,
            text,
            tried: Vec::new(),
            launch: false,
            was_killed: false,
            needs_recovery: false,
            keeps_settings: Some(false),
        }
    }

    /// Returns true if only the settings of one program have failed, and the shared node goes on.
    pub(crate) fn is_rejection(&self) -> bool {
        match self.keeps_settings {
            Some(keeps_settings) => keeps_settings,
            // The supervisor of 0.4.0 outlives a rolling upgrade, and says it in these words.
            None => self
                .text
                .starts_with("the shared node keeps its former settings"),
        }
    }
}

/// How the node ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RunResult {
    Stopped(Stopped),
    Failed(NodeFailure),
}

impl RunResult {
    pub(crate) const fn failed(stage: Stage, text: String) -> Self {
        Self::Failed(NodeFailure::new(stage, text))
    }

    /// Says how the node ended.
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Stopped(stopped) => &stopped.ending,
            Self::Failed(failure) => &failure.text,
        }
    }
}

/// The time from one start of a node to its end, including restarts after crashes.
///
/// A call waits for its own run. Before it wakes, another thread may have started the next one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Run(Arc<OnceLock<RunResult>>);

impl Run {
    /// Returns a run that is over.
    pub(crate) fn ended(result: RunResult) -> Self {
        Self(Arc::new(result.into()))
    }

    /// Returns `None` while there is a supervisor thread.
    pub(crate) fn result(&self) -> Option<&RunResult> {
        self.0.get()
    }
}

/// The request to stop a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StopRequest {
    pub(crate) requested_at: Instant,
    pub(crate) deadline: Instant,
}

/// The steps of a start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StartProgress {
    Launched,
    /// The process has sent its version.
    SaidHello,
    /// Clients can connect.
    Serving,
    /// The node has been ready.
    Ready,
}

/// The reader of the log, who is told how many lines it has missed.
#[derive(Debug)]
struct LogSubscriber {
    lines: SyncSender<String>,
    /// This is no message in the queue: it would take each place that a slow reader frees.
    missed: Arc<AtomicU64>,
}

/// The last known state of a node, with the requests and subscribers of the application.
#[derive(Debug)]
pub(crate) struct NodeSnapshot {
    /// The present run, or the last one.
    pub(crate) run: Run,
    pub(crate) state: State,
    pub(crate) why: String,
    pub(crate) missing: Vec<Missing>,
    pub(crate) progress: StartProgress,
    pub(crate) pid: Option<u32>,
    pub(crate) restarts: u32,
    /// The last crash since the start.
    pub(crate) crash: Option<CrashReport>,
    pub(crate) id: Option<u64>,
    pub(crate) bind: Option<String>,
    pub(crate) unix: Option<String>,
    pub(crate) leader: Option<Leader>,
    pub(crate) members: Vec<NodeInfo>,
    pub(crate) role: Option<Role>,
    pub(crate) engine: Option<EngineInfo>,
    /// The time of the last sign of life.
    pub(crate) beat: Option<Instant>,
    pub(crate) stop: Option<StopRequest>,
    pub(crate) requests: Vec<ToNode>,
    /// The changed options that each process of the node gets, also after a crash.
    pub(crate) kept_options: Options,
    /// The replies to open requests, by request number.
    pub(crate) replies: HashMap<u32, Option<Answer>>,
    last_request: u32,
    subscribers: Vec<SyncSender<Event>>,
    log_subscriber: Option<LogSubscriber>,
    wake: Option<PipeWriter>,
}

/// The state behind its lock.
#[derive(Debug)]
pub(crate) struct SharedState {
    node: Mutex<NodeSnapshot>,
    changed: Condvar,
    /// Wakes asynchronous tasks after a change.
    #[cfg(feature = "tokio")]
    notify: tokio::sync::Notify,
    /// File descriptors that a forked process must close; -1 means none.
    fds_to_close: [AtomicI32; 4],
}

impl SharedState {
    pub(crate) fn new(id: Option<u64>) -> Self {
        let node = NodeSnapshot {
            run: Run::ended(RunResult::Stopped(Stopped::default())),
            state: State::Stopped,
            why: String::new(),
            missing: Vec::new(),
            progress: StartProgress::Launched,
            pid: None,
            restarts: 0,
            crash: None,
            id,
            bind: None,
            unix: None,
            leader: None,
            members: Vec::new(),
            role: None,
            engine: None,
            beat: None,
            stop: None,
            requests: Vec::new(),
            kept_options: Options::new(),
            replies: HashMap::new(),
            last_request: 0,
            subscribers: Vec::new(),
            log_subscriber: None,
            wake: None,
        };
        Self {
            node: Mutex::new(node),
            changed: Condvar::new(),
            #[cfg(feature = "tokio")]
            notify: tokio::sync::Notify::new(),
            fds_to_close: [const { AtomicI32::new(-1) }; 4],
        }
    }

    /// Locks the state. After a panic of another thread it is still the last known state.
    pub(crate) fn lock(&self) -> MutexGuard<'_, NodeSnapshot> {
        self.node.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state and wakes the threads and tasks that wait for a change.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut NodeSnapshot) -> T) -> T {
        let changed = change(&mut self.lock());
        self.changed.notify_all();
        #[cfg(feature = "tokio")]
        self.notify.notify_waiters();
        changed
    }

    /// Blocks until `found` returns a value, the deadline passes, or `interrupt` returns true.
    pub(crate) fn wait_blocking<T>(
        &self,
        deadline: impl Fn(&NodeSnapshot) -> Instant,
        interrupt: &mut dyn FnMut() -> bool,
        mut found: impl FnMut(&mut NodeSnapshot) -> Option<T>,
    ) -> WaitResult<T> {
        let mut node = self.lock();
        loop {
            if let Some(value) = found(&mut node) {
                return WaitResult::Found(value);
            }
            let left = deadline(&node).saturating_duration_since(Instant::now());
            if left.is_zero() {
                return WaitResult::TimedOut;
            }
            let timeout = left.min(INTERRUPT_INTERVAL);
            node = self
                .changed
                .wait_timeout(node, timeout)
                .unwrap_or_else(PoisonError::into_inner)
                .0;
            drop(node);
            if interrupt() {
                return WaitResult::Interrupted;
            }
            node = self.lock();
        }
    }

    /// Suspends the task until `found` returns a value or the deadline passes.
    #[cfg(feature = "tokio")]
    pub(crate) async fn wait_async<T>(
        &self,
        deadline: impl Fn(&NodeSnapshot) -> Instant,
        mut found: impl FnMut(&mut NodeSnapshot) -> Option<T>,
    ) -> WaitResult<T> {
        loop {
            let mut changed = std::pin::pin!(self.notify.notified());
            // Registers the task, so that it does not miss a change after the check.
            changed.as_mut().enable();
            let deadline = {
                let mut node = self.lock();
                if let Some(value) = found(&mut node) {
                    return WaitResult::Found(value);
                }
                deadline(&node)
            };
            if deadline <= Instant::now() {
                return WaitResult::TimedOut;
            }
            // The loop checks the deadline again, because it may have changed.
            let _elapsed = tokio::time::timeout_at(deadline.into(), changed).await;
        }
    }

    /// Logs a crash and sends the report to the subscribers.
    pub(crate) fn report_crash(&self, crash: CrashReport) {
        tracing::error!(target: "dqlite::node", "crash_report: {crash}");
        self.change(|node| {
            node.publish(&Event::Crashed(crash.clone()));
            node.crash = Some(crash);
        });
    }

    /// Logs a line of the supervisor like one of the node, so that Python's log gets it too.
    pub(crate) fn log(&self, line: String) {
        let parsed = LogLine::parse(&line);
        parsed.trace();
        if !self.lock().has_log_reader() {
            parsed.print_if_not_traced();
        }

        self.lock().publish(&Event::Log(line));
    }

    pub(crate) fn subscribe(&self) -> Receiver<Event> {
        let (sender, receiver) = sync_channel(MAX_EVENTS);
        self.lock().subscribers.push(sender);
        receiver
    }

    /// Replaces the reader of the log. Returns its queue, and the count of the lines it misses.
    pub(crate) fn subscribe_to_log(&self) -> (Receiver<String>, Arc<AtomicU64>) {
        let (lines, receiver) = sync_channel(MAX_EVENTS);
        let missed = Arc::new(AtomicU64::new(0));
        self.lock().log_subscriber = Some(LogSubscriber {
            lines,
            missed: Arc::clone(&missed),
        });
        (receiver, missed)
    }

    /// Replaces the file descriptors that a forked process must close.
    pub(crate) fn set_fds_to_close_after_fork(&self, fds: impl Iterator<Item = i32>) {
        let fds = fds.map(Some).chain(std::iter::repeat(None));
        for (slot, fd) in self.fds_to_close.iter().zip(fds) {
            slot.store(fd.unwrap_or(-1), Ordering::Release);
        }
    }

    /// Returns the file descriptors that a forked process must close, once.
    pub(crate) fn take_fds_to_close_after_fork(&self) -> impl Iterator<Item = i32> {
        let fds = self.fds_to_close.iter();
        fds.map(|slot| slot.swap(-1, Ordering::AcqRel))
            .filter(|fd| *fd >= 0)
    }
}

/// The result of a wait.
#[derive(Debug)]
pub(crate) enum WaitResult<T> {
    Found(T),
    TimedOut,
    Interrupted,
}

impl NodeSnapshot {
    pub(crate) fn is_running(&self) -> bool {
        self.run.result().is_none()
    }

    /// Resets the state for a start.
    pub(crate) fn begin_run(&mut self, wake: PipeWriter) {
        self.run = Run::default();
        self.restarts = 0;
        self.crash = None;
        self.stop = None;
        self.wake = Some(wake);
        self.reset();
    }

    /// Sets the state after the supervisor has ended.
    pub(crate) fn end_run(&mut self, result: RunResult) {
        self.reset();
        let state = match &result {
            RunResult::Stopped(_) => State::Stopped,
            RunResult::Failed(failure) if failure.stage == Stage::Removed => State::Removed,
            RunResult::Failed(_) => State::Failed,
        };
        self.set_state(state, result.text());
        self.wake = None;
        self.stop = None;

        let ended = self.run.0.set(result);
        debug_assert!(ended.is_ok(), "a run ends once");
    }

    /// Clears everything that belongs to one process.
    pub(crate) fn reset(&mut self) {
        self.progress = StartProgress::Launched;
        self.pid = None;
        self.leader = None;
        self.role = None;
        self.missing.clear();
        self.beat = None;
        self.requests.clear();
        self.replies.clear();
    }

    /// Returns the state and the reason for it.
    pub(crate) fn state_with_reason(&self) -> String {
        let state = self.state.name();
        match self.why.as_str() {
            "" => state.to_owned(),
            why => format!("{state}: {why}"),
        }
    }

    /// Queues a request, wakes the supervisor and returns the number of the request.
    pub(crate) fn add_request(&mut self, request: impl FnOnce(u32) -> ToNode) -> u32 {
        self.last_request += 1;
        let n = self.last_request;
        self.replies.insert(n, None);
        self.queue(request(n));
        n
    }

    /// Queues a request that has its number, and wakes the supervisor.
    pub(crate) fn queue(&mut self, request: ToNode) {
        // A crash must not undo a revocation.
        if let ToNode::Set { options, .. } = &request
            && let Some(names) = options.get(REVOKED_OPTION).filter(|it| it.is_array())
        {
            self.keep_option(REVOKED_OPTION, names.clone());
        }
        self.requests.push(request);
        self.wake();
    }

    /// Changes an option for the present process and for later ones. The supervisor sends it as
    /// soon as there is a process.
    pub(crate) fn keep_option(&mut self, name: &str, value: serde_json::Value) {
        self.kept_options.insert(name.to_owned(), value);
        self.wake();
    }

    /// Keeps the `former` list instead of the `refused` one, unless a third has replaced that.
    pub(crate) fn restore_revoked_names(
        &mut self,
        refused: &serde_json::Value,
        former: Option<serde_json::Value>,
    ) {
        if self.kept_options.get(REVOKED_OPTION) != Some(refused) {
            return;
        }

        self.kept_options.remove(REVOKED_OPTION);
        if let Some(former) = former {
            self.keep_option(REVOKED_OPTION, former);
        }
    }

    /// Wakes the supervisor, which then sends the requests.
    pub(crate) fn wake(&mut self) {
        if let Some(wake) = &mut self.wake {
            // A full pipe has woken it already.
            let _full = wake.write(&[1]);
        }
    }

    /// Sets a state that the supervisor determines.
    pub(crate) fn set_state(&mut self, to: State, why: &str) {
        let from = std::mem::replace(&mut self.state, to);
        why.clone_into(&mut self.why);
        if from != to {
            let why = why.to_owned();
            let missing = Vec::new();
            self.publish(&Event::Control(FromNode::State {
                from,
                to,
                why,
                missing,
            }));
        }
    }

    fn reach(&mut self, progress: StartProgress) {
        self.progress = self.progress.max(progress);
    }

    /// Updates the state from a message of the node, and sends the message to the subscribers.
    pub(crate) fn apply(&mut self, message: FromNode) {
        self.publish(&Event::Control(message.clone()));
        match message {
            FromNode::Hello { .. } => self.reach(StartProgress::SaidHello),
            FromNode::Engine {
                path,
                version,
                bundle,
                missing,
            } => {
                self.engine = Some(EngineInfo {
                    path,
                    version,
                    bundle,
                    missing,
                });
            }
            FromNode::Serving { bind, unix, .. } => {
                self.reach(StartProgress::Serving);
                self.bind = Some(bind).filter(|it| !it.is_empty());
                self.unix = unix;
            }
            FromNode::State {
                to, why, missing, ..
            } => {
                self.state = to;
                self.why = why;
                self.missing = missing;
            }
            FromNode::Identity { id, .. } => self.id = Some(id),
            FromNode::Leader { id, address, .. } => {
                self.leader = (id != 0).then_some(Leader { id, address });
            }
            FromNode::Members { list, .. } => {
                self.members = list.into_iter().map(NodeInfo::from).collect();
            }
            FromNode::Role { role, .. } => self.role = Some(role.into()),
            FromNode::Ready { .. } => self.reach(StartProgress::Ready),
            FromNode::Reply { n, answer } => {
                if let Some(reply) = self.replies.get_mut(&n) {
                    *reply = Some(answer);
                }
            }
            _ => {}
        }
    }

    /// Returns true if the program gets the lines of the log from this node, as Python does.
    const fn has_log_reader(&self) -> bool {
        self.log_subscriber.is_some() || !self.subscribers.is_empty()
    }

    /// Sends an event to the subscribers. A subscriber with a full queue misses it.
    pub(crate) fn publish(&mut self, event: &Event) {
        self.subscribers.retain(|subscriber| {
            let sent = subscriber.try_send(event.clone());
            !matches!(sent, Err(TrySendError::Disconnected(_)))
        });

        if let (Event::Log(line), Some(subscriber)) = (event, &self.log_subscriber)
            && let Err(TrySendError::Full(_)) = subscriber.lines.try_send(line.clone())
        {
            subscriber.missed.fetch_add(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const REJECTION: &str =
        "the shared node keeps its former settings, because it does not start with the new ones";

    #[test]
    fn words_mean_a_rejection_only_from_a_supervisor_without_the_field() {
        let of_version_0_4 = |text| {
            let sent = json!({"stage": "config", "text": text, "tried": [], "launch": false});
            NodeFailure::deserialize(sent).unwrap()
        };
        assert!(of_version_0_4(REJECTION).is_rejection());
        assert!(!of_version_0_4("the shared node belongs to user 0").is_rejection());

        assert!(!NodeFailure::new(Stage::Config, REJECTION.to_owned()).is_rejection());
    }
}
