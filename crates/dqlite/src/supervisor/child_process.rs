//! A node process with its three pipes, which never block.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write as _};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use dqlite_control::{FromNode, Lines, Received, decode, encode};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::open_executable::OpenExecutable;
use super::restart_policy::ProcessExit;
use crate::executable::{Launch, REMOVED};

/// The size of the log that is kept for reports.
const MAX_LOG_BYTES: usize = 64 << 10;
/// Longer log lines are split.
const MAX_LOG_LINE_BYTES: usize = 8 << 10;
/// The number of bytes that are read from one pipe before the other one.
const MAX_READ_BYTES: usize = 64 << 10;

/// One line of output of a node process.
#[derive(Debug)]
pub(crate) enum ProcessOutput {
    /// A message, from its standard output.
    Message(Received<FromNode>),
    /// A line of its log, from its standard error.
    Log(String),
}

/// A started process. Dropping it kills the process and waits for its end.
#[derive(Debug)]
pub(crate) struct ChildProcess {
    child: Child,
    stdin: Option<ChildStdin>,
    stdout: Option<ChildStdout>,
    stderr: Option<ChildStderr>,
    unsent: VecDeque<u8>,
    lines: Lines,
    log_line: Vec<u8>,
    output: VecDeque<ProcessOutput>,
    exit: Option<ProcessExit>,
}

impl ChildProcess {
    pub(crate) fn spawn(command: Command) -> io::Result<Self> {
        let mut child = start(command)?;
        let process = Self {
            stdin: child.stdin.take(),
            stdout: child.stdout.take(),
            stderr: child.stderr.take(),
            child,
            unsent: VecDeque::new(),
            lines: Lines::default(),
            log_line: Vec::new(),
            output: VecDeque::new(),
            exit: None,
        };
        for fd in process.fds() {
            let flags = OFlag::from_bits_retain(fcntl(fd, FcntlArg::F_GETFL)?);
            fcntl(fd, FcntlArg::F_SETFL(flags | OFlag::O_NONBLOCK))?;
        }
        Ok(process)
    }

    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the open pipes.
    pub(crate) fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        let stdin = self.stdin.as_ref().map(AsFd::as_fd);
        let stdout = self.stdout.as_ref().map(AsFd::as_fd);
        stdin
            .into_iter()
            .chain(stdout)
            .chain(self.stderr.as_ref().map(AsFd::as_fd))
    }

    /// Queues a message. It is written as fast as the process reads.
    pub(crate) fn send(&mut self, message: &impl serde::Serialize) -> io::Result<()> {
        self.unsent.extend(encode(message)?);
        self.flush();
        Ok(())
    }

    /// Sends a signal, unless the process has ended: another process may have its id then.
    pub(crate) fn signal(&self, signal: Signal) {
        if self.exit.is_none()
            && let Ok(pid) = i32::try_from(self.child.id())
        {
            // The only possible error is that the process has ended, as intended.
            let _ended = kill(Pid::from_raw(pid), signal);
        }
    }

    /// Waits until the process has written something, `wake` is readable, or the timeout is over.
    /// Then reads and writes what is possible.
    pub(crate) fn wait(&mut self, wake: BorrowedFd<'_>, timeout: Duration) -> io::Result<()> {
        let mut fds = vec![PollFd::new(wake, PollFlags::POLLIN)];
        for fd in [
            self.stdout.as_ref().map(AsFd::as_fd),
            self.stderr.as_ref().map(AsFd::as_fd),
        ] {
            fds.extend(fd.map(|fd| PollFd::new(fd, PollFlags::POLLIN)));
        }
        if let Some(stdin) = self.stdin.as_ref().filter(|_| !self.unsent.is_empty()) {
            fds.push(PollFd::new(stdin.as_fd(), PollFlags::POLLOUT));
        }
        // `poll` counts milliseconds. Rounding down would make the last wait a busy loop.
        let rounded = timeout + Duration::from_micros(999);
        let timeout = PollTimeout::try_from(rounded).unwrap_or(PollTimeout::MAX);
        match poll(&mut fds, timeout) {
            Ok(_) | Err(nix::errno::Errno::EINTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        self.flush();
        self.read_lines()?;
        self.read_log();
        Ok(())
    }

    /// Returns the next line that the process has written.
    pub(crate) fn next_output(&mut self) -> Option<ProcessOutput> {
        self.output.pop_front()
    }

    /// Returns true if the process has closed its standard output, usually because it has ended.
    pub(crate) fn is_output_closed(&self) -> bool {
        self.stdout.is_none()
    }

    /// Returns how the process ended, if it has. All its output can be read then.
    pub(crate) fn exit(&mut self) -> Option<ProcessExit> {
        if self.exit.is_none() {
            self.exit = match self.child.try_wait() {
                Ok(None) => return None,
                Ok(Some(status)) => Some(status.signal().map_or_else(
                    || {
                        status
                            .code()
                            .map_or(ProcessExit::Unknown, ProcessExit::Status)
                    },
                    ProcessExit::Signal,
                )),
                // The application ignores SIGCHLD or waits for any child, and has read the status.
                Err(_) => Some(ProcessExit::Unknown),
            };
            // The pipes still hold what was written last. The last line may be incomplete.
            let _incomplete = self.read_lines();
            self.read_log();
            self.end_log_line();
        }
        self.exit
    }

    fn flush(&mut self) {
        while let Some(stdin) = &mut self.stdin
            && !self.unsent.is_empty()
        {
            match stdin.write(self.unsent.as_slices().0) {
                Ok(sent) => drop(self.unsent.drain(..sent)),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                // The process ends, or the monitor kills it.
                Err(_) => self.stdin = None,
            }
        }
    }

    fn read_lines(&mut self) -> io::Result<()> {
        let mut bytes = Vec::new();
        if drain(&mut self.stdout, &mut bytes) {
            self.stdout = None;
        }
        self.lines.push(&bytes);
        while let Some(line) = self.lines.line()? {
            self.output.push_back(ProcessOutput::Message(decode(&line)));
        }
        Ok(())
    }

    fn read_log(&mut self) {
        let mut bytes = Vec::new();
        let ended = drain(&mut self.stderr, &mut bytes);
        for byte in bytes {
            if byte == b'\n' || self.log_line.len() >= MAX_LOG_LINE_BYTES {
                self.end_log_line();
            }
            if byte != b'\n' {
                self.log_line.push(byte);
            }
        }
        if ended {
            self.end_log_line();
            self.stderr = None;
        }
    }

    fn end_log_line(&mut self) {
        if !self.log_line.is_empty() {
            let line = String::from_utf8_lossy(&self.log_line).into_owned();
            self.output.push_back(ProcessOutput::Log(line));
            self.log_line.clear();
        }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        if self.exit().is_none() {
            self.signal(Signal::SIGKILL);
            // There is nothing left to do if this fails.
            let _reaped = self.child.wait();
        }
    }
}

/// Starts the process, with pipes for all three streams that no other child inherits.
///
/// The process gets its own group: Ctrl-C in a terminal goes to the application, which
/// decides. It dies with the *thread* that calls this, by the kernel's parent-death signal.
fn start(mut command: Command) -> io::Result<Child> {
    command.args(["node", "--control", "stdio"]);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command.process_group(0).spawn()
}

/// The executable with its environment.
pub(super) fn command(launch: &Launch, executable: &OpenExecutable) -> Command {
    let mut command = Command::new(executable.path());
    command.arg0(&launch.executable);
    for name in REMOVED {
        command.env_remove(name);
    }
    command.envs(launch.env.iter().map(|(name, value)| (name, value)));
    command
}

/// Reads the available bytes up to a limit. Returns true at the end of the stream.
fn drain(from: &mut Option<impl Read>, into: &mut Vec<u8>) -> bool {
    let Some(from) = from else { return false };
    let mut chunk = [0; 8 << 10];
    while into.len() < MAX_READ_BYTES {
        match from.read(&mut chunk) {
            Ok(0) => return true,
            Ok(read) => into.extend_from_slice(chunk.get(..read).unwrap_or_default()),
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(error) => return error.kind() != ErrorKind::WouldBlock,
        }
    }
    false
}

/// The last lines of a log.
#[derive(Debug, Default)]
pub(crate) struct LogTail {
    lines: VecDeque<String>,
    bytes: usize,
}

impl LogTail {
    pub(crate) fn push(&mut self, line: String) {
        self.bytes += line.len() + 1;
        self.lines.push_back(line);
        while self.bytes > MAX_LOG_BYTES
            && let Some(oldest) = self.lines.pop_front()
        {
            self.bytes -= oldest.len() + 1;
        }
    }

    /// Returns at most `max_lines` lines.
    pub(crate) fn last(&self, max_lines: usize) -> Vec<String> {
        let skipped = self.lines.len().saturating_sub(max_lines);
        self.lines.iter().skip(skipped).cloned().collect()
    }
}
