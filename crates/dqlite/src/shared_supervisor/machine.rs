//! The node of a machine and its workers: who may join, when the node restarts for new
//! [settings], and when it ends.
//!
//! ```text
//!  Starting ──► Running ──► Asking ──► Stopping ──► Trying ──► Running
//!                  ▲           │ not yet               │ it does not start
//!                  ├───────────┘                       ▼
//!                  └─────────────────────────────── Starting, with the former settings
//!  any ──► Ending ──► Ended
//! ```

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};
use std::{mem, thread};

use dqlite_control::options::drop_removed;
use dqlite_control::{FromNode, Stage, State, TERMINATED, ToNode};

use super::node_run::{NodeRun, Startable, Starter, with_own_executable};
use super::workers::{self, Workers};
use super::{Input, refuse};
use crate::node_state::{Event, NodeFailure, RunResult};
use crate::supervisor::open_executable::is_descriptor;
use crate::supervisor::restart_policy::has_left;
use crate::supervisor::settings::{self, Decision, Settings};
use crate::supervisor::sharing::{Join, ToWorker};
use crate::supervisor::turn::{self, Turn};

/// The time between two decisions while no worker comes or goes.
const REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// A service manager repeats a failed start every few seconds. The node tries the same settings
/// twice, for an operator who has mended the cause, and then only once in this time.
const FAILURE_PAUSE: Duration = Duration::from_mins(1);
const MAX_FAILURES: usize = 16;

pub(super) struct Machine {
    starter: Starter,
    run: NodeRun,
    workers: Workers,
    phase: Phase,
    next_review: Instant,
    /// Why the cluster could not spare the node, and when to ask again.
    deferral: Option<(String, Instant)>,
    /// The latest failed changes, one for each program, and the oldest first.
    failures: Vec<FailedChange>,
    /// The warnings that the node's status has.
    shown: Vec<String>,
    /// Whether this process has received a signal to stop, and whether the node has.
    is_terminated: bool,
    is_node_terminated: bool,
}

enum Phase {
    /// The node starts, and has no former settings to return to. These have failed before.
    Starting {
        failed: Vec<Settings>,
    },
    Running,
    /// A thread asks whether the cluster can spare the node.
    Asking,
    /// The node stops for a change.
    Stopping(Box<Change>),
    /// The node starts with a change.
    Trying(Box<Change>, Startable),
    Ending,
    Ended,
}

/// What the node changes for the workers that have these settings.
struct Change {
    program: Settings,
    decision: Decision,
}

struct FailedChange {
    program: Settings,
    failure: NodeFailure,
    next_attempt: Instant,
}

impl Machine {
    /// Starts the node for the first worker.
    pub(super) fn start(data_dir: &Path, first: &Join, inputs: SyncSender<Input>) -> Self {
        let starter = Starter {
            data_dir: data_dir.to_owned(),
            app: first.app.clone(),
            start_timeout: first.options.get("start_timeout").cloned(),
            inputs,
        };
        let run = starter.start(
            Startable::new(first_settings(first)),
            workers::revoked_names(first),
        );

        Self {
            starter,
            run,
            workers: Workers::new(),
            phase: Phase::Starting { failed: Vec::new() },
            next_review: Instant::now(),
            deferral: None,
            failures: Vec::new(),
            shown: Vec::new(),
            is_terminated: false,
            is_node_terminated: false,
        }
    }

    pub(super) const fn has_ended(&self) -> bool {
        matches!(self.phase, Phase::Ended)
    }

    pub(super) fn handle(&mut self, input: Input) {
        match input {
            Input::Joined(id, stream, join) => self.admit(id, stream, &join),
            Input::Request(id, request) => self.workers.forward(&self.run, id, request),
            Input::Left(id) => self.remove(id),
            Input::Event(event) => self.publish(event),
            Input::Turn(turn) => self.use_turn(turn),
            Input::Ended(end) => self.after_end(&end),
        }
    }

    /// Stops the node, because this process has received a signal.
    pub(super) fn terminate(&mut self) {
        self.is_terminated = true;
        self.end(self.run.node.options.stop_timeout());
    }

    /// Does what has become due. `socket` is the path at which workers join.
    pub(super) fn advance(&mut self, socket: &Path) {
        if matches!(self.phase, Phase::Ending | Phase::Ended) {
            return;
        }

        // After `rm -rf`, a lingering node would only keep the port from the next one.
        if self.workers.is_empty() && !socket.exists() {
            return self.end(Duration::ZERO);
        }
        if !self.workers.need_node() {
            return self.end(self.run.node.options.stop_timeout());
        }

        let is_due = Instant::now() >= self.next_review;
        if is_due && matches!(self.phase, Phase::Running) && self.run.is_serving() {
            self.next_review = Instant::now() + REVIEW_INTERVAL;
            self.review();
        }
    }

    fn end(&mut self, timeout: Duration) {
        if !self.has_ended() {
            self.phase = Phase::Ending;
            self.run.request_stop(timeout);
        }
    }

    fn admit(&mut self, id: u64, stream: UnixStream, join: &Join) {
        let (running, program) = (self.run.settings(), join.settings());
        let mut differing = settings::other_protection(running, &program);
        if !self.run.has_secret_of(&program) {
            differing.push("secret".to_owned());
        }

        // A node that only lingers must not decide the address or the secret of the next one.
        if !differing.is_empty() && self.workers.is_empty() {
            self.end(self.run.node.options.stop_timeout());
        }
        // This worker tries again, and starts a new supervisor after the end of this one.
        if matches!(self.phase, Phase::Ending | Phase::Ended) {
            return workers::disconnect(&stream);
        }
        if !differing.is_empty() {
            let text = format!(
                "the shared node runs with another value of {}; to change that, first stop all \
                 programs that use this directory",
                differing.join(", ")
            );
            return refuse(&stream, NodeFailure::new(Stage::Config, text));
        }

        // A starting worker learns whether its settings start, so it waits for their trial.
        let is_on_trial = matches!(&self.phase, Phase::Trying(it, _) if it.program == program);
        self.workers.add(&self.run, id, stream, join);
        if !is_on_trial && !self.decide(&program).changes_anything() {
            self.workers.admit(|settings| *settings == program);
        }
        self.next_review = Instant::now();
    }

    fn remove(&mut self, id: u64) {
        self.next_review = Instant::now();
        if !self.workers.remove(id) {
            return;
        }

        // The worker waits for the reply, or for the end of a node that stops anyway.
        let stops = matches!(self.phase, Phase::Stopping(_) | Phase::Ending);
        if stops || !self.workers.need_node() {
            return;
        }
        if self.run.is_serving() {
            self.workers.ask_to_step_back(&self.run);
        } else {
            self.workers.release_leavers();
        }
    }

    fn decide(&self, program: &Settings) -> Decision {
        settings::decide(self.run.settings(), program, &self.workers.programs())
    }

    /// Returns the change for the oldest worker that lacks something. One change at a time shows
    /// whose settings are at fault if the node does not start.
    fn next_change(&self) -> Option<Change> {
        let mut programs = self.workers.programs().settings.into_iter();
        programs.find_map(|program| {
            let decision = self.decide(program);
            decision.changes_anything().then(|| Change {
                program: program.clone(),
                decision,
            })
        })
    }

    /// Begins the next change, and reports what the workers do not get.
    fn review(&mut self) {
        let mut waiting = None;
        while let Some(change) = self.next_change() {
            let failed = self.failures.iter().find(|it| it.program == change.program);
            if let Some(failed) = failed
                && Instant::now() < failed.next_attempt
            {
                self.workers.fail(&change.program, &failed.failure);
            } else if change.decision.needs_restart() {
                waiting = Some(change.decision.summary());
                break;
            } else {
                self.change_at_runtime(change.decision);
            }
        }

        let mut warnings = self.workers.report_unmet(self.run.settings());
        match (waiting, &self.deferral) {
            (None, _) => self.deferral = None,
            (Some(summary), Some((reason, ask_at))) => {
                let text =
                    format!("the restart for new settings ({summary}) waits, because {reason}");
                warnings.push(text);

                self.next_review = self.next_review.min(*ask_at);
                if Instant::now() >= *ask_at {
                    self.ask_for_turn();
                }
            }
            (Some(_), None) => return self.ask_for_turn(),
        }

        self.workers.admit(|_| true);
        if warnings != self.shown {
            self.shown.clone_from(&warnings);
            self.run.send(ToNode::SettingsWarnings {
                n: 0,
                texts: warnings,
            });
        }
    }

    fn change_at_runtime(&mut self, decision: Decision) {
        let mut node = self.run.node.shared.lock();
        for name in &decision.changed {
            node.keep_option(name, decision.next.options[name].clone());
        }
        drop(node);

        self.run.with = self.run.with.changed_to(decision.next);
        self.workers
            .send_to_all(&ToWorker::Settings(self.run.settings().clone()));
    }

    fn ask_for_turn(&mut self) {
        let (options, inputs) = (self.run.keep_secret(), self.starter.inputs.clone());
        let ask = move || {
            inputs
                .send(Input::Turn(Turn::take(&options).map(Box::new)))
                .is_ok()
        };

        // Without a thread, the next review asks again.
        if thread::Builder::new().spawn(ask).is_ok() {
            self.phase = Phase::Asking;
        }
    }

    fn use_turn(&mut self, turn: Result<Box<Turn>, String>) {
        // The node stops anyway.
        if !matches!(self.phase, Phase::Asking) {
            return;
        }
        self.phase = Phase::Running;
        self.next_review = Instant::now();

        // The workers may have changed meanwhile.
        match (turn, self.next_change()) {
            (Ok(_turn), Some(change)) => {
                self.deferral = None;
                self.phase = Phase::Stopping(Box::new(change));
                self.run.request_stop(self.run.node.options.stop_timeout());
            }
            (Ok(turn), None) => turn.withdraw(),
            (Err(reason), _) => {
                self.deferral = Some((reason, Instant::now() + turn::retry_pause()));
            }
        }
    }

    fn publish(&mut self, event: Event) {
        match &event {
            Event::Control(FromNode::Serving { .. }) => {
                if matches!(self.phase, Phase::Starting { .. } | Phase::Trying(..)) {
                    self.phase = Phase::Running;
                    self.workers
                        .send_to_all(&ToWorker::Settings(self.run.settings().clone()));
                }
                self.shown.clear();
                self.next_review = Instant::now();
            }
            Event::Control(FromNode::Warn { code, .. }) if code == TERMINATED => {
                self.is_node_terminated = true;
            }
            // Another run may follow. If none does, the workers get `Ended`.
            Event::Control(FromNode::State {
                to: State::Stopped | State::Failed,
                ..
            }) => return,
            _ => {}
        }
        self.workers.publish(event);
    }

    fn after_end(&mut self, end: &RunResult) {
        match (mem::replace(&mut self.phase, Phase::Ended), end) {
            (Phase::Stopping(change), _) if !has_left(end) && !self.is_node_terminated => {
                let former = self.run.with.clone();
                let reason = format!("it gets new settings ({})", change.decision.summary());
                self.restart(former.changed_to(change.decision.next.clone()), &reason);
                self.phase = Phase::Trying(change, former);
            }
            (Phase::Trying(change, former), RunResult::Failed(failure)) => {
                self.reject(*change, failure);
                self.restart(former, "it returns to its former settings");
                self.phase = Phase::Starting { failed: Vec::new() };
            }
            (Phase::Starting { failed }, RunResult::Failed(failure)) => {
                self.start_with_other_settings(failed, failure);
            }
            _ => {}
        }

        if self.has_ended() {
            let is_for_all = self.is_terminated && !self.is_node_terminated;
            self.workers.end(end, is_for_all);
        }
    }

    fn restart(&mut self, with: Startable, reason: &str) {
        self.workers.publish(Event::Control(FromNode::State {
            from: State::Draining,
            to: State::Restarting,
            why: reason.to_owned(),
            missing: Vec::new(),
        }));
        self.run = self.starter.start(with, self.run.revoked_names());
    }

    /// Gives the error to the workers whose change has not started.
    fn reject(&mut self, change: Change, failure: &NodeFailure) {
        // A worker of version 0.4.0 knows the error by its first words.
        let text = format!(
            "the shared node keeps its former settings, because it does not start with the new \
             ones ({}): {}",
            change.decision.summary(),
            failure.text
        );
        let mut failure = NodeFailure {
            text,
            keeps_settings: Some(true),
            ..failure.clone()
        };
        self.workers.fail(&change.program, &failure);

        let mut next_attempt = Instant::now();
        if self.failures.iter().any(|it| it.program == change.program) {
            next_attempt += FAILURE_PAUSE;
            failure
                .text
                .push_str("; the same settings are tried only once a minute");
        }

        self.failures.retain(|it| it.program != change.program);
        if self.failures.len() == MAX_FAILURES {
            self.failures.remove(0);
        }
        self.failures.push(FailedChange {
            program: change.program,
            failure,
            next_attempt,
        });
    }

    /// One program with wrong settings must not fail the others, which have started beside it.
    fn start_with_other_settings(&mut self, mut failed: Vec<Settings>, failure: &NodeFailure) {
        failed.push(self.run.settings().clone());
        let is_untried = |program: &&Settings| {
            let is_same =
                |it: &Settings| it.options == program.options && !it.is_newer_than(program);
            !failed.iter().any(is_same)
        };
        let Some(next) = self
            .workers
            .programs()
            .settings
            .into_iter()
            .find(is_untried)
            .cloned()
        else {
            return;
        };

        self.workers.fail(self.run.settings(), failure);
        self.restart(Startable::new(usable(next)), &failure.text);
        self.phase = Phase::Starting { failed };
    }
}

/// Returns what the node starts with: the settings that the first worker has last seen in force, or
/// else that worker's own.
fn first_settings(first: &Join) -> Settings {
    let mut own = usable(first.settings());

    // Another worker may have started this process, and have a newer version.
    let of_supervisor = with_own_executable(own.clone());
    if of_supervisor.is_newer_than(&own) {
        own = of_supervisor;
    }

    let Some(mut inherited) = first.program.inherited.clone() else {
        return own;
    };
    // The last supervisor may have been one of version 0.4.0.
    drop_removed(&mut inherited.options);
    if inherited.is_newer_than(&own) && is_lasting(&inherited.executable) {
        return inherited;
    }
    Settings {
        executable: own.executable,
        version: own.version,
        ..inherited
    }
}

/// Returns a worker's settings with an executable that this process can start.
fn usable(settings: Settings) -> Settings {
    if is_lasting(&settings.executable) {
        return settings;
    }
    with_own_executable(settings)
}

fn is_lasting(executable: &Path) -> bool {
    executable.exists() && !is_descriptor(executable)
}
