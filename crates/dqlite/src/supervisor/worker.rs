//! The supervisor thread of a worker whose node is `shared`. The thread joins the supervisor
//! process of the data directory, starts that process if none runs, and mirrors the node's state.

use std::io::{self, ErrorKind, PipeReader, Read as _};
use std::net::Shutdown;
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::net::UnixStream;
use std::process::{Output, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{iter, mem};

use dqlite_control::{FromNode, Lines, Received, Stage, State, decode, exit, write};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::getppid;

use super::sharing::{Join, ToWorker, WRITE_TIMEOUT, open_directory, socket_path};
use super::{child_process, wake_pipe};
use crate::checked_options::{Sharing, SupervisorPlan};
use crate::log_line::LogLine;
use crate::shared_state::{Event, NodeSnapshot, REVOKED_OPTION, RunResult, SharedState, Stopped};

const RETRY_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Worker<'a> {
    pub(super) shared: &'a SharedState,
    pub(super) plan: &'a SupervisorPlan,
    pub(super) sharing: &'a Sharing,
    pub(super) wake: &'a PipeReader,
}

/// The thread that waits for a supervisor process, which would otherwise stay a zombie.
type Launched = JoinHandle<io::Result<Output>>;

impl Worker<'_> {
    /// Returns when this worker leaves, or when the node has ended.
    pub(super) fn run(&self) -> RunResult {
        self.shared
            .change(|node| node.set_state(State::Starting, ""));
        self.stay_joined().unwrap_or_else(|error| {
            let directory = self.sharing.data_dir.display();
            RunResult::failed(
                Stage::Start,
                format!("join the shared node in {directory}: {error}"),
            )
        })
    }

    fn stay_joined(&self) -> io::Result<RunResult> {
        let (mut launched, mut joined_at) = (None, Instant::now());
        while self.shared.lock().stop.is_none() {
            let connected =
                UnixStream::connect(socket_path(&open_directory(&self.sharing.data_dir)?));
            let error = connected.as_ref().err().map(io::Error::kind);
            if matches!(
                error,
                Some(ErrorKind::NotFound | ErrorKind::ConnectionRefused)
            ) {
                launched = Some(self.launch(launched)?);
            } else if let Some(result) = self.join(&connected?, &mut joined_at) {
                return Ok(result);
            } else {
                launched = None;
            }
            if joined_at.elapsed() > self.plan.start_timeout {
                let timeout = self.plan.start_timeout;
                return Err(io::Error::other(format!(
                    "its supervisor did not answer within {timeout:?}"
                )));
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
        let executable = self.plan.launch.executable.display();
        let failed = |reason: String| io::Error::other(format!("start {executable}: {reason}"));
        if let Some(last) = last {
            if !last.is_finished() {
                return Ok(last);
            }
            // The application may have read the exit status itself.
            if let Ok(Ok(Output { status, stderr, .. })) = last.join()
                && !matches!(status.code(), Some(exit::CLEAN | exit::LOCKED))
            {
                let said = String::from_utf8_lossy(&stderr);
                return Err(failed(format!("{status}: {}", said.trim())));
            }
        }
        let mut command = child_process::command(&self.plan.launch);
        command.arg("shared-supervisor").arg(&self.sharing.data_dir);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let child = command.spawn().map_err(|error| failed(error.to_string()))?;
        let thread = thread::Builder::new().name("dqlite-reaper".into());
        thread.spawn(|| child.wait_with_output())
    }

    /// Returns the end of the node; `None` after a stop request or the loss of the connection.
    fn join(&self, stream: &UnixStream, joined_at: &mut Instant) -> Option<RunResult> {
        let fds = [stream.as_raw_fd(), self.wake.as_raw_fd()];
        self.shared.set_fds_to_close_after_fork(fds.into_iter());
        let mut has_joined = false;
        let ended = self.exchange(stream, &mut has_joined);
        self.shared.set_fds_to_close_after_fork(iter::empty());
        // A forked child may have a copy of the descriptor.
        let _closed = stream.shutdown(Shutdown::Both);
        if has_joined {
            *joined_at = Instant::now();
            if let Err(error) = &ended {
                let why = format!("lost the shared supervisor: {error}");
                tracing::warn!(target: "dqlite::node", "{why}");
                self.shared.change(|node| {
                    node.reset();
                    node.set_state(State::Restarting, &why);
                });
            }
        }
        ended.ok().flatten()
    }

    fn exchange(
        &self,
        mut stream: &UnixStream,
        has_joined: &mut bool,
    ) -> io::Result<Option<RunResult>> {
        stream.set_write_timeout(Some(WRITE_TIMEOUT))?;
        let join = Join {
            options: self.sharing.options.clone(),
            kept_options: self.shared.lock().kept_options.clone(),
            app: self.plan.app.clone(),
            parent: getppid().as_raw(),
        };
        // After a failed write, the read finds the last message or the end of the stream.
        let mut sent = write(&mut stream, &join);
        let (mut lines, mut chunk) = (Lines::default(), [0; 8 << 10]);
        while self.shared.lock().stop.is_none() {
            let requests = mem::take(&mut self.shared.lock().requests);
            sent = sent.and_then(|()| requests.iter().try_for_each(|it| write(&mut stream, it)));
            if sent.is_err() {
                stream.shutdown(Shutdown::Both)?;
            }
            let mut fds =
                [stream.as_fd(), self.wake.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN));
            // The callers' waits have the deadlines, and a stop request wakes this thread.
            let _interrupted = poll(&mut fds, PollTimeout::NONE);
            wake_pipe::drain(self.wake);
            if fds[0].any() == Some(true) {
                match stream.read(&mut chunk)? {
                    0 => return Err(ErrorKind::UnexpectedEof.into()),
                    read => lines.push(&chunk[..read]),
                }
            }
            while let Some(line) = lines.line()? {
                *has_joined = true;
                if let Received::Message(message) = decode(&line)
                    && let Some(result) = self.handle(message)
                {
                    return Ok(Some(result));
                }
            }
        }
        Ok(None)
    }

    fn handle(&self, message: ToWorker) -> Option<RunResult> {
        match message {
            ToWorker::Joined(events) => self.shared.change(|node| {
                for event in events {
                    mirror(node, event);
                }
            }),
            ToWorker::Control(event) => self.shared.change(|node| mirror(node, event)),
            ToWorker::Log(line) => {
                LogLine::parse(&line).trace();
                self.shared.lock().publish(&Event::Log(line));
            }
            ToWorker::Revoked(names) => {
                self.shared.lock().keep_option(REVOKED_OPTION, names.into());
            }
            ToWorker::Crashed(crash) => self.shared.report_crash(crash),
            ToWorker::Ended(result) => return Some(result),
        }
        None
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
        _ => {}
    }
    node.apply(event);
}
