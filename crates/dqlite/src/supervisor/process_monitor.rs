//! Monitors one node process from its start to its end: reads its messages, sends requests, and
//! kills it if it does not respond.

use std::io::PipeReader;
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use dqlite_client::proto::in_flight_record::InFlightRecord;
use dqlite_control::{FromNode, Options, Received, Stage, ToNode, VERSION};
use nix::sys::signal::Signal;

use super::child_process::{ChildProcess, LogTail, ProcessOutput};
use super::in_flight_record::SharedRecord;
use super::process_state::is_paused;
use super::restart_policy::ProcessExit;
use super::wake_pipe::drain;
use crate::checked_options::SupervisorPlan;
use crate::node_state::{NodeFailure, SharedState, StopRequest};

/// The number of a request whose reply nobody awaits. Other requests are counted from 1.
const UNAWAITED: u32 = 0;
/// A node that has sent its first sign of life and then sends none for this long is stuck.
const BEAT_TIMEOUT: Duration = Duration::from_secs(10);
/// A node sends a sign of life each second, so one is missing after this long.
const BEAT_MISSING_AFTER: Duration = Duration::from_secs(2);
/// The longest wait between two checks.
const MAX_WAIT: Duration = Duration::from_secs(1);
/// A longer time between two checks means that this process itself was suspended.
const SUSPENDED_AFTER: Duration = Duration::from_secs(2);
/// The time between SIGTERM and SIGKILL after a stop request.
const TERM_TIMEOUT_AFTER_STOP: Duration = Duration::from_millis(500);
/// The time between SIGTERM and SIGKILL for a process that is stuck.
const TERM_TIMEOUT_WHEN_STUCK: Duration = Duration::from_secs(1);
/// The time in which a process must end after it has closed its output.
const CLOSED_OUTPUT_TIMEOUT: Duration = Duration::from_secs(1);
const CLOSED_OUTPUT_WAIT: Duration = Duration::from_millis(2);

/// How a process ended, and the messages that explain it.
#[derive(Debug)]
pub(crate) struct ExitReport {
    pub(crate) exit: ProcessExit,
    /// It has sent its version.
    pub(crate) said_hello: bool,
    /// It has accepted connections.
    pub(crate) served: bool,
    /// The last known step of its start.
    pub(crate) stage: Stage,
    /// Why it was ended, if the supervisor or its watchdog did so.
    pub(crate) reason: Option<String>,
    pub(crate) fatal: Option<NodeFailure>,
    pub(crate) bye: Option<Bye>,
    /// The requests that it was executing when it ended.
    pub(crate) suspects: InFlightRecord,
}

/// The last message of a clean stop.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bye {
    pub(crate) handed_over: bool,
    pub(crate) leader: Option<String>,
    pub(crate) drained: u64,
}

impl ExitReport {
    /// Returns true if neither the process nor its supervisor has caused the end, but for example
    /// the OOM killer. SIGTERM is fatal only before the process has installed its handler.
    pub(crate) fn was_killed(&self) -> bool {
        let is_by = |signal: Signal| self.exit == ProcessExit::Signal(signal as i32);
        self.reason.is_none() && (is_by(Signal::SIGKILL) || is_by(Signal::SIGTERM))
    }

    pub(crate) fn not_started(error: &std::io::Error) -> Self {
        Self {
            exit: ProcessExit::Unknown,
            said_hello: false,
            served: false,
            stage: Stage::Other,
            reason: Some(format!("start the process: {error}")),
            fatal: None,
            bye: None,
            suspects: InFlightRecord::default(),
        }
    }
}

/// The steps that end a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndPhase {
    /// No end is requested.
    Running,
    /// It was asked to stop. SIGTERM follows at this time.
    Requested(Instant),
    /// SIGTERM was sent. SIGKILL follows at this time.
    Terminated(Instant),
    /// SIGKILL was sent.
    Killed,
}

/// The monitor of a running process.
pub(crate) struct ProcessMonitor<'a> {
    process: ChildProcess,
    shared: &'a SharedState,
    plan: &'a SupervisorPlan,
    log: &'a mut LogTail,
    started: Instant,
    phase: EndPhase,
    is_configured: bool,
    /// The options that the process has got beyond those of the plan.
    sent_options: Options,
    is_stuck: bool,
    output_closed_at: Option<Instant>,
    report: ExitReport,
    in_flight: Option<SharedRecord>,
}

impl<'a> ProcessMonitor<'a> {
    pub(crate) fn new(
        process: ChildProcess,
        shared: &'a SharedState,
        plan: &'a SupervisorPlan,
        log: &'a mut LogTail,
    ) -> Self {
        Self {
            process,
            shared,
            plan,
            log,
            started: Instant::now(),
            phase: EndPhase::Running,
            is_configured: false,
            sent_options: Options::new(),
            is_stuck: false,
            output_closed_at: None,
            report: ExitReport {
                exit: ProcessExit::Unknown,
                said_hello: false,
                served: false,
                stage: Stage::Other,
                reason: None,
                fatal: None,
                bye: None,
                suspects: InFlightRecord::default(),
            },
            in_flight: None,
        }
    }

    /// Returns when the process has ended.
    pub(crate) fn run(mut self, wake: &PipeReader) -> ExitReport {
        let mut last_check = Instant::now();
        loop {
            if let Some(exit) = self.process.exit() {
                self.read_output();
                self.report.exit = if self.is_stuck {
                    ProcessExit::Unresponsive
                } else {
                    exit
                };
                self.report.suspects = self.in_flight.map_or_default(|record| record.read());
                return self.report;
            }
            let now = Instant::now();
            if now.duration_since(last_check) > SUSPENDED_AFTER {
                self.reset_beat_timeout(now);
            }
            last_check = now;
            self.send_requests(now);
            self.check_beat(now);
            self.continue_ending(now);
            let timeout = self.next_check(now);
            if let Err(error) = self.process.wait(wake.as_fd(), timeout) {
                self.kill_because(&format!("control channel: {error}"));
            }
            drain(wake);
            self.read_output();
        }
    }

    /// Handles everything that the process has written.
    fn read_output(&mut self) {
        while let Some(output) = self.process.next_output() {
            match output {
                ProcessOutput::Log(line) => self.handle_log_line(line),
                ProcessOutput::Message(Received::Message(message)) => self.handle_message(message),
                ProcessOutput::Message(Received::Unreadable(line)) => {
                    let reason = line.reason;
                    tracing::warn!(target: "dqlite::node", "unreadable control message: {reason}");
                }
            }
        }
    }

    fn handle_log_line(&mut self, line: String) {
        self.shared.log(line.clone());
        self.log.push(line);
    }

    fn handle_message(&mut self, message: FromNode) {
        match &message {
            FromNode::Hello {
                control,
                version,
                in_flight,
                ..
            } => {
                self.report.said_hello = true;
                self.in_flight = in_flight.and_then(|fd| self.open_in_flight_record(fd));
                if !control.contains(&VERSION) {
                    let versions = control
                        .iter()
                        .map(u32::to_string)
                        .collect::<Vec<_>>()
                        .join(", ");
                    let executable = self.plan.launch.executable.display();
                    self.report.stage = Stage::Config;
                    self.kill_because(&format!(
                        "{executable} {version} speaks control versions {versions}, \
                         this library speaks {VERSION}"
                    ));
                } else if !self.is_configured {
                    self.configure();
                }
            }
            FromNode::Engine { .. } => self.report.stage = Stage::Start,
            FromNode::Serving { .. } => self.report.served = true,
            FromNode::Beat { .. } => self.shared.lock().beat = Some(Instant::now()),
            FromNode::Watchdog { verdict, evidence } => {
                let reason = || format!("{verdict}: {evidence}");
                self.report.reason.get_or_insert_with(reason);
            }
            FromNode::Fatal {
                stage,
                code,
                text,
                tried,
                ..
            } => {
                self.report.fatal = Some(NodeFailure {
                    tried: tried.clone(),
                    needs_recovery: code == dqlite_control::NEEDS_RECOVERY,
                    ..NodeFailure::new(*stage, text.clone())
                });
            }
            FromNode::Bye {
                handed_over,
                leader,
                drained,
                ..
            } => {
                self.report.bye = Some(Bye {
                    handed_over: *handed_over,
                    leader: leader.clone(),
                    drained: *drained,
                });
            }
            _ => {}
        }
        self.shared.change(|node| node.apply(message));
    }

    fn open_in_flight_record(&self, fd: i32) -> Option<SharedRecord> {
        let opened = SharedRecord::open(self.process.pid(), fd);
        let log = |error: &std::io::Error| {
            tracing::debug!(
                target: "dqlite::node",
                "crash reports will list no statements: {error}"
            );
        };
        opened.inspect_err(log).ok()
    }

    fn configure(&mut self) {
        self.is_configured = true;
        self.report.stage = Stage::Load;
        self.sent_options
            .clone_from(&self.shared.lock().kept_options);
        let mut options = self.plan.options.clone();
        options.extend(self.sent_options.clone());
        let config = ToNode::Config {
            v: VERSION,
            options,
            app: self.plan.app.clone(),
        };
        if let Err(error) = self.process.send(&config) {
            self.kill_because(&format!("send the configuration: {error}"));
        }
    }

    /// Sends the requests of the application.
    fn send_requests(&mut self, now: Instant) {
        let (stop, requests, mut unsent) = {
            let mut node = self.shared.lock();
            let requests = std::mem::take(&mut node.requests);
            (node.stop, requests, node.kept_options.clone())
        };
        for request in &requests {
            self.send_request(request);
        }

        // An option may have been kept while this process started, and took no requests.
        unsent.retain(|name, value| self.sent_options.get(name) != Some(value));
        if self.is_configured && !unsent.is_empty() {
            let (n, options) = (UNAWAITED, unsent);
            self.send_request(&ToNode::Set { n, options });
        }

        match (stop, self.phase) {
            (Some(request), EndPhase::Running) => self.request_stop(request, now),
            (Some(request), EndPhase::Requested(until)) => {
                self.phase = EndPhase::Requested(until.min(request.deadline));
            }
            _ => {}
        }
    }

    fn send_request(&mut self, request: &ToNode) {
        if let ToNode::Set { options, .. } = request {
            self.sent_options.extend(options.clone());
        }
        if let Err(error) = self.process.send(request) {
            tracing::warn!(target: "dqlite::node", "send a request: {error}");
        }
    }

    fn request_stop(&mut self, request: StopRequest, now: Instant) {
        if !self.is_configured {
            self.terminate(now + TERM_TIMEOUT_AFTER_STOP);
            return;
        }
        // The node's deadline is earlier than ours, so that its last message arrives in time.
        let timeout = request.deadline.saturating_duration_since(now).mul_f64(0.9);
        let stop = ToNode::Stop {
            n: 0,
            handover: true,
            deadline_ms: u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX),
        };
        self.phase = match self.process.send(&stop) {
            Ok(()) => EndPhase::Requested(request.deadline),
            Err(_) => EndPhase::Requested(now),
        };
    }

    /// Ends the process if it has sent no sign of life for too long.
    fn check_beat(&mut self, now: Instant) {
        if self.process.is_output_closed() {
            let closed_at = *self.output_closed_at.get_or_insert(now);
            if now.duration_since(closed_at) >= CLOSED_OUTPUT_TIMEOUT
                && self.phase != EndPhase::Killed
            {
                self.kill();
            }
        }
        let (last, timeout) = match self.shared.lock().beat {
            Some(beat) => (beat, BEAT_TIMEOUT),
            None => (self.started, self.plan.start_timeout + BEAT_TIMEOUT),
        };
        let silence = now.duration_since(last);
        if self.phase != EndPhase::Running || silence < BEAT_MISSING_AFTER {
            return;
        }

        // A pause must be seen while it lasts. If only the timeout looked for one, a process that
        // continues after 9.99 s would be killed before it can send its next sign of life.
        if is_paused(self.process.pid()) {
            self.reset_beat_timeout(now);
            return;
        }

        if silence >= timeout {
            self.is_stuck = true;
            self.report.reason = Some(format!("no sign of life for {} s", silence.as_secs()));
            self.terminate(now + TERM_TIMEOUT_WHEN_STUCK);
        }
    }

    /// Restarts the timeout, because this process or the node was suspended.
    fn reset_beat_timeout(&mut self, now: Instant) {
        self.started = now;
        if let Some(beat) = &mut self.shared.lock().beat {
            *beat = now;
        }
    }

    /// Sends the next signal to a process that has not ended in time.
    fn continue_ending(&mut self, now: Instant) {
        match self.phase {
            EndPhase::Requested(until) if now >= until => {
                self.terminate(now + TERM_TIMEOUT_AFTER_STOP);
            }
            EndPhase::Terminated(until) if now >= until => self.kill(),
            _ => {}
        }
    }

    fn kill_because(&mut self, reason: &str) {
        self.report.reason.get_or_insert_with(|| reason.to_owned());
        self.kill();
    }

    fn terminate(&mut self, kill_at: Instant) {
        self.process.signal(Signal::SIGTERM);
        self.phase = EndPhase::Terminated(kill_at);
    }

    fn kill(&mut self) {
        self.process.signal(Signal::SIGKILL);
        self.phase = EndPhase::Killed;
    }

    fn next_check(&self, now: Instant) -> Duration {
        if self.process.is_output_closed() {
            return CLOSED_OUTPUT_WAIT;
        }
        match self.phase {
            EndPhase::Requested(until) | EndPhase::Terminated(until) => {
                until.saturating_duration_since(now).min(MAX_WAIT)
            }
            EndPhase::Running | EndPhase::Killed => MAX_WAIT,
        }
    }
}
