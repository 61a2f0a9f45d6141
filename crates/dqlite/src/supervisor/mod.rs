//! The supervisor: a thread that starts the node process, monitors it, and starts it again.
//!
//! ```text
//!  spawn ──► process_monitor ── ended ──► restart_policy ── delay ──► spawn
//!                   │                           └── too many crashes ──► failed
//!                   └── stop requested ──► stopped
//! ```
//!
//! The thread must run as long as the process: the kernel sends the parent-death signal when the
//! *thread* that started the process ends.
//!
//! For a `shared` node, another process does this work, and the thread is a [`Worker`].

mod child_process;
mod in_flight_record;
pub(crate) mod open_executable;
mod process_monitor;
pub(crate) mod process_state;
pub(crate) mod restart_policy;
pub(crate) mod settings;
pub(crate) mod sharing;
pub(crate) mod turn;
mod wake_pipe;
mod worker;

use std::io::PipeReader;
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dqlite_control::{Stage, State, exit};

use self::child_process::{ChildProcess, LogTail};
use self::open_executable::OpenExecutable;
use self::process_monitor::{ExitReport, ProcessMonitor};
use self::restart_policy::{ProcessExit, RestartDecision};
use self::worker::Worker;
use crate::checked_options::{CheckedOptions, Owner, SupervisorPlan};
use crate::crash_report::{CrashReport, in_flight};
use crate::node_error::NodeError;
use crate::node_state::{NodeFailure, RunResult, SharedState, Stopped};
use crate::ownership::BorrowedDirectory;

/// The number of log lines in an error message.
const MAX_QUOTED_LINES: usize = 20;

/// The state of the supervisor thread.
struct Supervisor {
    shared: Arc<SharedState>,
    options: CheckedOptions,
    plan: SupervisorPlan,
    executable: OpenExecutable,
    wake: PipeReader,
    log: LogTail,
}

/// Starts the supervisor thread.
pub(crate) fn start(
    shared: &Arc<SharedState>,
    options: &CheckedOptions,
    start_timeout: Duration,
) -> Result<JoinHandle<()>, NodeError> {
    spawn(shared, options, options.plan(start_timeout)?).map_err(|error| NodeError::Launch {
        text: format!("start the supervisor: {error}"),
        tried: Vec::new(),
    })
}

/// Closes the control channel in a forked process without writing to it. The node can then see the
/// end of the process that owns it.
pub(crate) fn close_after_fork(shared: &SharedState) {
    for fd in shared.take_fds_to_close_after_fork() {
        // The forked process cannot do anything about an error.
        let _ignored = nix::unistd::close(fd);
    }
}

fn spawn(
    shared: &Arc<SharedState>,
    options: &CheckedOptions,
    plan: SupervisorPlan,
) -> std::io::Result<JoinHandle<()>> {
    let (wake, waker) = wake_pipe::open()?;
    shared.change(|node| node.begin_run(waker));
    let supervisor = Supervisor {
        shared: Arc::clone(shared),
        options: options.clone(),
        executable: OpenExecutable::open(&plan.launch.executable),
        plan,
        wake,
        log: LogTail::default(),
    };
    let thread = thread::Builder::new().name("dqlite-node".into());
    thread.spawn(move || supervisor.run()).inspect_err(|error| {
        let text = format!("start a thread: {error}");
        shared.change(|node| node.end_run(RunResult::Failed(not_launched(text))));
    })
}

impl Supervisor {
    fn run(mut self) {
        let mut closing = CloseOnDrop {
            shared: Arc::clone(&self.shared),
            end: None,
        };
        closing.end = Some(if let Some(sharing) = &self.plan.sharing {
            Worker::new(&self, sharing).run()
        } else {
            let _borrowed = BorrowedDirectory::new(&self.options.node.data_dir);
            self.run_until_stopped()
        });
    }

    /// Starts processes until the node is stopped or stays down.
    fn run_until_stopped(&mut self) -> RunResult {
        let mut history = Vec::new();
        let mut first = true;
        loop {
            let started = Instant::now();
            let report = match self.run_process() {
                Ok(report) => report,
                Err(error) if first => {
                    let executable = self.plan.launch.executable.display();
                    return RunResult::Failed(not_launched(format!("start {executable}: {error}")));
                }
                Err(error) => ExitReport::not_started(&error),
            };
            let ended = Instant::now();
            if let Some(request) = self.shared.lock().stop {
                return RunResult::Stopped(stopped(&report, request.requested_at.elapsed()));
            }
            let said_bye = report.bye.is_some();
            if said_bye
                && matches!(
                    report.exit,
                    ProcessExit::Status(exit::CLEAN | exit::REMOVED)
                )
            {
                let end = RunResult::Stopped(stopped(&report, Duration::ZERO));
                self.log_end(&final_end(&end));
                return end;
            }
            if report.exit.is_crash() {
                self.report_crash(&report);
            }
            if first && !report.served {
                return RunResult::Failed(self.failure(&report, &report.exit.to_string()));
            }
            first = false;
            history.push(restart_policy::ProcessRun {
                started,
                ended,
                exit: report.exit,
                was_killed: report.was_killed(),
            });
            match restart_policy::decide(&history, self.plan.restart, fastrand::f64() * 2.0 - 1.0) {
                RestartDecision::GiveUp(reason) => {
                    let end = RunResult::Failed(self.failure(&report, &reason));
                    self.log_end(&final_end(&end));
                    return end;
                }
                RestartDecision::RestartAfter(delay) => self.wait_to_restart(&report, delay),
            }
            restart_policy::remove_old_runs(&mut history);
            if let Some(request) = self.shared.lock().stop {
                return RunResult::Stopped(stopped(&report, request.requested_at.elapsed()));
            }
        }
    }

    /// Starts a process and returns when it has ended.
    fn run_process(&mut self) -> std::io::Result<ExitReport> {
        let command = child_process::command(&self.plan.launch, &self.executable);
        let process = ChildProcess::spawn(command)?;
        let fds = process.fds().map(|fd| fd.as_raw_fd());
        let fds = fds.chain([self.wake.as_raw_fd()]);
        self.shared.set_fds_to_close_after_fork(fds);
        self.shared.change(|node| {
            node.reset();
            node.pid = Some(process.pid());
            node.set_state(State::Starting, "");
        });
        let report =
            ProcessMonitor::new(process, &self.shared, &self.plan, &mut self.log).run(&self.wake);
        self.shared.set_fds_to_close_after_fork(std::iter::empty());
        Ok(report)
    }

    fn report_crash(&self, report: &ExitReport) {
        let fatal = report.fatal.as_ref().map(|fatal| fatal.text.clone());
        let crash = CrashReport {
            ending: report.exit.to_string(),
            evidence: report.reason.clone().or(fatal),
            suspects: report.suspects.clone(),
            log: self.log.last(MAX_QUOTED_LINES),
        };
        self.shared.report_crash(crash);
    }

    fn wait_to_restart(&self, report: &ExitReport, delay: Duration) {
        let exit = report.exit;
        self.log_end(&format!("node ended: {exit}; restart in {delay:?}"));
        self.shared.change(|node| {
            node.reset();
            node.restarts += 1;
            node.set_state(State::Restarting, &exit.to_string());
        });
        self.sleep_unless_stopped(delay);
    }

    /// Each worker of a shared node logs the ends itself, because services have separate logs.
    fn log_end(&self, line: &str) {
        if self.plan.owner != Owner::SharedSupervisor {
            self.shared.log(line.to_owned());
        }
    }

    fn sleep_unless_stopped(&self, delay: Duration) {
        let until = Instant::now() + delay;
        while self.shared.lock().stop.is_none() && Instant::now() < until {
            wake_pipe::wait(&self.wake, None, Some(until));
        }
    }

    fn failure(&self, report: &ExitReport, reason: &str) -> NodeFailure {
        let is_crash_loop = restart_policy::is_crash_loop(reason);
        if let Some(fatal) = report.fatal.as_ref().filter(|_| !is_crash_loop) {
            return fatal.clone();
        }
        let is_foreign = !report.said_hello && report.reason.is_none() && report.fatal.is_none();
        let reason = if is_foreign {
            let executable = self.plan.launch.executable.display();
            format!("{executable} is not a dqlite executable, or not one of this machine: {reason}")
        } else {
            reason.to_owned()
        };
        let fatal = report.fatal.as_ref().map(|fatal| &fatal.text);
        let mut text = match fatal.or(report.reason.as_ref()) {
            Some(message) if is_crash_loop => format!("{reason}: {message}"),
            Some(message) => message.clone(),
            None => reason,
        };
        if is_crash_loop {
            text.push_str(&in_flight(&report.suspects));
            text.push_str("; nothing was removed from its data directory: start tries again");
        }
        let quoted = self.log.last(MAX_QUOTED_LINES);
        if !quoted.is_empty() {
            text.push_str("; the end of its log:\n  ");
            text.push_str(&quoted.join("\n  "));
        }
        NodeFailure {
            launch: is_foreign,
            was_killed: report.was_killed(),
            ..NodeFailure::new(report.stage, text)
        }
    }
}

/// Marks the node as stopped when the thread ends, also after a panic, so that nothing waits for it
/// forever.
struct CloseOnDrop {
    shared: Arc<SharedState>,
    end: Option<RunResult>,
}

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let panicked = || {
            RunResult::Failed(not_launched(
                "the supervisor panicked: a bug of dqlite".into(),
            ))
        };
        let end = self.end.take().unwrap_or_else(panicked);
        self.shared.change(|node| node.end_run(end));
    }
}

fn not_launched(text: String) -> NodeFailure {
    NodeFailure {
        launch: true,
        ..NodeFailure::new(Stage::Other, text)
    }
}

/// The line of the log for a node that stays down, although this program has not stopped it.
fn final_end(end: &RunResult) -> String {
    let reason = match end {
        RunResult::Stopped(_) if restart_policy::has_left(end) => "it has left its cluster",
        RunResult::Stopped(_) => "a signal has stopped it",
        RunResult::Failed(failure) => &failure.text,
    };
    format!("node ended, and stays down: {reason}")
}

fn stopped(report: &ExitReport, took: Duration) -> Stopped {
    let bye = report.bye.clone().unwrap_or_default();
    Stopped {
        handed_over: bye.handed_over,
        leader: bye.leader,
        drained: bye.drained,
        took,
        killed: matches!(report.exit, ProcessExit::Signal(_)),
        ending: report.exit.to_string(),
    }
}
