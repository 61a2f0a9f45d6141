//! The supervisor thread of a worker whose node is `shared`. The thread joins the supervisor
//! process of the data directory, starts that process if none runs, and mirrors the node's state.
//!
//! ```text
//!  connect ── no supervisor ──► launch ──► connect
//!     └──► join ── connection lost ──► connect
//!            ├──── node ended ──► restart_policy ── pause ──► connect
//!            └──── stop requested ──► wait for the handover
//! ```

use std::io::{self, ErrorKind, Read as _};
use std::net::Shutdown;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::net::UnixStream;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Output, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{iter, mem};

use dqlite_control::{FromNode, Lines, Options, Received, Stage, State, decode, exit, write};
use nix::sys::signal::Signal;
use nix::unistd::getppid;
use serde_json::Value;

use super::open_executable::ask_version;
use super::restart_policy::should_revive;
use super::settings::{Settings, Version};
use super::sharing::{
    Join, Program, Termination, ToWorker, WRITE_TIMEOUT, archive_variables, open_directory,
    socket_path, this_service,
};
use super::{Supervisor, child_process, final_end, wake_pipe};
use crate::checked_options::{Owner, Sharing};
use crate::node_state::{NodeSnapshot, REVOKED_OPTION, RunResult, StartProgress, Stopped};

const RETRY_PAUSE: Duration = Duration::from_millis(50);
const VERSION_TIMEOUT: Duration = Duration::from_secs(10);
/// A service that is being stopped has mostly ended by then, and so starts no further node.
const PAUSE_IN_SERVICE: Duration = Duration::from_secs(1);
/// The other workers start a supervisor only if the chosen successor has not.
const PAUSE_FOR_SUCCESSOR: Duration = Duration::from_secs(3);
/// The pause after a failed start doubles from the first value to the second.
const MIN_FAILURE_PAUSE: Duration = Duration::from_millis(500);
const MAX_FAILURE_PAUSE: Duration = Duration::from_secs(10);

pub(super) struct Worker<'a> {
    supervisor: &'a Supervisor,
    sharing: &'a Sharing,
    version: Option<Version>,
    /// True once the node has accepted connections.
    has_served: bool,
    /// The last known settings of the node.
    settings: Option<Settings>,
    /// How the last supervisor was terminated, if it was.
    termination: Option<Termination>,
    /// True if a signal has stopped a node in this worker's service.
    may_be_stopping: bool,
    failure_pause: Duration,
}

/// One connection to a supervisor.
struct Connection<'s> {
    stream: &'s UnixStream,
    lines: Lines,
    has_joined: bool,
}

/// The thread that waits for a supervisor process, which would otherwise stay a zombie.
type Launched = JoinHandle<io::Result<Output>>;

impl<'a> Worker<'a> {
    pub(super) const fn new(supervisor: &'a Supervisor, sharing: &'a Sharing) -> Self {
        Self {
            supervisor,
            sharing,
            version: None,
            has_served: false,
            settings: None,
            termination: None,
            may_be_stopping: false,
            failure_pause: MIN_FAILURE_PAUSE,
        }
    }

    /// Returns when this worker leaves, or when the node stays down.
    pub(super) fn run(mut self) -> RunResult {
        let Supervisor { shared, plan, .. } = self.supervisor;
        shared.change(|node| node.set_state(State::Starting, ""));
        self.version = ask_version(self.command(), VERSION_TIMEOUT.min(plan.start_timeout));

        let mut launch_at = Instant::now();
        loop {
            let end = self.stay_joined(launch_at).unwrap_or_else(|error| {
                let directory = self.sharing.data_dir.display();
                let text = format!("join the shared node in {directory}: {error}");
                RunResult::failed(Stage::Start, text)
            });
            if self.is_leaving() {
                return end;
            }

            let termination = self.termination.take();
            if !should_revive(
                (&end, termination),
                self.has_served,
                plan.owner,
                plan.restart,
            ) {
                // Otherwise the caller of `start` gets the error.
                if self.has_served {
                    shared.log(final_end(&end));
                }
                return end;
            }

            if let RunResult::Failed(failure) = &end {
                self.note_restart(&failure.text);
                self.supervisor.sleep_unless_stopped(self.failure_pause);
                self.failure_pause = (self.failure_pause * 2).min(MAX_FAILURE_PAUSE);
                launch_at = Instant::now();
            } else {
                self.note_restart("a signal has stopped it");
                self.may_be_stopping |= termination.is_none_or(|it| it.is_in_service);
                launch_at = Instant::now() + pause_after(termination);
            }
        }
    }

    fn is_leaving(&self) -> bool {
        self.supervisor.shared.lock().stop.is_some()
    }

    fn command(&self) -> Command {
        child_process::command(&self.supervisor.plan.launch, &self.supervisor.executable)
    }

    fn note_restart(&self, reason: &str) {
        let shared = &self.supervisor.shared;
        shared.log(restart_line(reason));
        shared.change(|node| {
            node.reset();
            node.set_state(State::Restarting, reason);
        });
    }

    /// Joins one supervisor after the other, until one reports the end of the node. This worker
    /// starts none before `launch_at`.
    fn stay_joined(&mut self, launch_at: Instant) -> io::Result<RunResult> {
        let timeout = self.supervisor.plan.start_timeout;
        let (mut launched, mut deadline) = (None, launch_at + timeout);

        while !self.is_leaving() {
            let directory = open_directory(&self.sharing.data_dir)?;
            let connected = UnixStream::connect(socket_path(&directory));
            drop(directory);

            match connected {
                Ok(stream) => {
                    launched = None;
                    match self.join(&stream) {
                        Ok(Some(end)) => return Ok(end),
                        Ok(None) => break,
                        // A newer worker must start the next supervisor before an older one does.
                        Err(Lost::AfterJoin) => {
                            deadline = Instant::now() + timeout;
                            continue;
                        }
                        Err(Lost::BeforeJoin) => {}
                    }
                }
                Err(error) if !is_absent(&error) => return Err(error),
                Err(_) if Instant::now() < launch_at => {}
                Err(_) => launched = Some(self.launch(launched)?),
            }

            if Instant::now() > deadline {
                let text = format!("its supervisor did not answer within {timeout:?}");
                return Err(io::Error::other(text));
            }
            thread::sleep(RETRY_PAUSE);
        }

        Ok(RunResult::Stopped(Stopped {
            ending: "this process has left the shared node".to_owned(),
            ..Stopped::default()
        }))
    }

    /// Starts a supervisor process, unless the `last` one still runs. If several workers start
    /// one, all but one process exit at the lock.
    fn launch(&self, last: Option<Launched>) -> io::Result<Launched> {
        let executable = self.supervisor.plan.launch.executable.display();
        let failed = |reason: String| io::Error::other(format!("start {executable}: {reason}"));
        if let Some(last) = last {
            if !last.is_finished() {
                return Ok(last);
            }

            // The application may have read the exit status itself.
            let kills = [Signal::SIGKILL, Signal::SIGTERM].map(|signal| Some(signal as i32));
            if let Ok(Ok(Output { status, stderr, .. })) = last.join()
                && !matches!(status.code(), Some(exit::CLEAN | exit::LOCKED))
                && !kills.contains(&status.signal())
            {
                let said = String::from_utf8_lossy(&stderr);
                return Err(failed(format!("{status}: {}", said.trim())));
            }
        }

        let mut command = self.command();
        command.arg("shared-supervisor").arg(&self.sharing.data_dir);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let child = command.spawn().map_err(|error| failed(error.to_string()))?;

        let thread = thread::Builder::new().name("dqlite-reaper".into());
        thread.spawn(|| child.wait_with_output())
    }

    /// Returns the end of the node, or `None` when this worker has left.
    fn join(&mut self, stream: &UnixStream) -> Result<Option<RunResult>, Lost> {
        let Supervisor { shared, wake, .. } = self.supervisor;
        let mut connection = Connection {
            stream,
            lines: Lines::default(),
            has_joined: false,
        };

        shared.set_fds_to_close_after_fork([stream.as_raw_fd(), wake.as_raw_fd()].into_iter());
        let ended = self.exchange(&mut connection);
        if matches!(ended, Ok(None)) {
            self.leave(&mut connection);
        }
        shared.set_fds_to_close_after_fork(iter::empty());
        // A forked child may have a copy of the descriptor.
        let _closed = stream.shutdown(Shutdown::Both);

        ended.map_err(|error| {
            if !connection.has_joined {
                return Lost::BeforeJoin;
            }
            self.note_restart(&format!("lost the shared supervisor: {error}"));
            Lost::AfterJoin
        })
    }

    fn introduction(&self) -> Join {
        let Supervisor { shared, plan, .. } = self.supervisor;
        let mut options = self.sharing.options.clone();
        // A service manager would wait for a node that lingers in a stopped service.
        if self.may_be_stopping {
            options.insert("shared_linger".to_owned(), 0.into());
        }

        let program = Program {
            executable: self.supervisor.executable.path_for_others(),
            version: self.version,
            archive_variables: keys_for_archive(&options),
            service: this_service(),
            is_embedded: plan.owner == Owner::Embedding,
            is_starting: !self.has_served,
            inherited: self.settings.clone(),
        };

        Join {
            options,
            kept_options: shared.lock().kept_options.clone(),
            app: plan.app.clone(),
            parent: getppid().as_raw(),
            program,
        }
    }

    /// Returns the end of the node, or `None` after a stop request.
    fn exchange(&mut self, connection: &mut Connection<'_>) -> io::Result<Option<RunResult>> {
        let mut stream = connection.stream;
        stream.set_write_timeout(Some(WRITE_TIMEOUT))?;

        // After a failed write, the read finds the last message or the end of the stream.
        let mut sent = write(&mut stream, &self.introduction());
        while !self.is_leaving() {
            let requests = mem::take(&mut self.supervisor.shared.lock().requests);
            sent = sent.and_then(|()| requests.iter().try_for_each(|it| write(&mut stream, it)));
            if sent.is_err() {
                stream.shutdown(Shutdown::Both)?;
            }

            // The callers' waits have the deadlines, and a stop request wakes this thread.
            if let Some(end) = self.receive(connection, None)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    /// Waits until the supervisor closes the connection. If this is the last worker, the node hands
    /// over before that: the end of a container kills all its processes.
    fn leave(&mut self, connection: &mut Connection<'_>) {
        if connection.stream.shutdown(Shutdown::Write).is_err() {
            return;
        }

        loop {
            // A second call of `stop` may bring an earlier deadline.
            let deadline = self.supervisor.shared.lock().stop.map(|it| it.deadline);
            let is_late = deadline.is_none_or(|deadline| Instant::now() >= deadline);
            if is_late || !matches!(self.receive(connection, deadline), Ok(None)) {
                return;
            }
        }
    }

    /// Waits once, and handles the messages that have come. Returns the end of the node.
    fn receive(
        &mut self,
        connection: &mut Connection<'_>,
        until: Option<Instant>,
    ) -> io::Result<Option<RunResult>> {
        let (mut stream, mut chunk) = (connection.stream, [0; 8 << 10]);
        if wake_pipe::wait(&self.supervisor.wake, Some(stream.as_fd()), until) {
            match stream.read(&mut chunk)? {
                0 => return Err(ErrorKind::UnexpectedEof.into()),
                read => connection.lines.push(&chunk[..read]),
            }
        }

        while let Some(line) = connection.lines.line()? {
            connection.has_joined = true;
            if let Received::Message(message) = decode(&line)
                && let Some(end) = self.handle(message)
            {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn handle(&mut self, message: ToWorker) -> Option<RunResult> {
        let shared = &self.supervisor.shared;
        match message {
            ToWorker::Joined(events) => self.mirror_all(events),
            ToWorker::Control(event) => self.mirror_all(vec![event]),
            ToWorker::Log(line) => shared.log(line),
            ToWorker::Revoked(names) => shared.lock().keep_option(REVOKED_OPTION, names.into()),
            ToWorker::Crashed(crash) => shared.report_crash(crash),
            ToWorker::Settings(settings) => self.settings = Some(settings),
            ToWorker::Terminated(termination) => self.termination = Some(termination),
            ToWorker::Ended(end) => return Some(end),
        }
        None
    }

    fn mirror_all(&mut self, events: Vec<FromNode>) {
        let shared = &self.supervisor.shared;
        for event in &events {
            match event {
                FromNode::Ready { .. } => self.failure_pause = MIN_FAILURE_PAUSE,
                FromNode::State {
                    to: State::Restarting,
                    why,
                    ..
                } => shared.log(restart_line(why)),
                _ => {}
            }
        }

        self.has_served |= shared.change(|node| {
            for event in events {
                mirror(node, event);
            }
            node.progress >= StartProgress::Serving
        });
    }
}

/// When a connection to a supervisor was lost.
enum Lost {
    BeforeJoin,
    AfterJoin,
}

/// Returns nothing for a program that lacks the keys, such as a timer, so that it takes none away.
fn keys_for_archive(options: &Options) -> Options {
    let place = options
        .get("archive")
        .and_then(Value::as_str)
        .unwrap_or_default();
    let variables = archive_variables();
    let has_keys =
        variables.contains_key("AWS_ACCESS_KEY_ID") || place.contains("credentials=role");
    if place.starts_with("s3://") && has_keys {
        variables
    } else {
        Options::new()
    }
}

fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::ConnectionRefused
    )
}

fn restart_line(reason: &str) -> String {
    format!("node ended, and is started again: {reason}")
}

/// Returns how long a worker waits before it starts the next supervisor.
const fn pause_after(termination: Option<Termination>) -> Duration {
    match termination {
        Some(termination) if !termination.is_successor => PAUSE_FOR_SUCCESSOR,
        Some(termination) if !termination.is_in_service => Duration::ZERO,
        _ => PAUSE_IN_SERVICE,
    }
}

/// Applies an event, and what the shared supervisor has noted about the process with that event.
fn mirror(node: &mut NodeSnapshot, event: FromNode) {
    match event {
        FromNode::Hello { pid, .. } => node.pid = Some(pid),
        FromNode::Beat { .. } => node.beat = Some(Instant::now()),
        FromNode::State {
            to: State::Restarting,
            ..
        } => {
            node.reset();
            node.restarts += 1;
        }
        // This worker decides whether the node stays down.
        FromNode::State {
            to: State::Stopped | State::Failed,
            ..
        } => return,
        _ => {}
    }
    node.apply(event);
}
