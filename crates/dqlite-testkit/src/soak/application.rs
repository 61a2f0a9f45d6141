//! The Python process with all clients. `tests/soak/application.py` describes its input and output.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use crate::chaos::Error;
use crate::chaos::unknown_outcomes::UnknownWrite;
use crate::chaos::workloads::PYTHON_TIMEOUT;

/// The application may first have to load its data, or to end a migration of the large table.
const READY_TIMEOUT: Duration = Duration::from_mins(10);

/// The process is killed when this is dropped.
#[derive(Debug)]
pub(super) struct Application {
    process: Child,
    /// Passes the output on, except for the lines `ready`.
    relay: Option<JoinHandle<io::Result<()>>>,
    ready: Receiver<()>,
}

impl Application {
    /// Starts the process, and waits until its clients work.
    pub(super) fn start(command: &mut Command) -> io::Result<Self> {
        let process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let (is_ready, ready) = mpsc::channel();
        let mut application = Self {
            process,
            relay: None,
            ready,
        };

        let output = application.process.stdout.take();
        let output = output.ok_or(io::ErrorKind::BrokenPipe)?;
        application.relay = Some(thread::spawn(move || relay(output, &is_ready)));

        application.wait_until_ready("its start")?;
        Ok(application)
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Sends a line, and waits until the application has acted on it.
    pub(super) fn announce(&mut self, line: &str) -> io::Result<()> {
        let input = self.process.stdin.as_mut();
        writeln!(input.ok_or(io::ErrorKind::BrokenPipe)?, "{line}")?;
        self.wait_until_ready(line)
    }

    fn wait_until_ready(&self, after: &str) -> io::Result<()> {
        self.ready.recv_timeout(READY_TIMEOUT).map_err(|reason| {
            io::Error::other(format!(
                "the application is not ready after {after:?}: {reason}"
            ))
        })
    }

    /// Ends the clients. Returns true if the checks of the data have passed.
    pub(super) fn finish(mut self) -> io::Result<bool> {
        // Waiting ends the input first. Each step of the application has a timeout.
        let status = self.process.wait()?;

        if let Some(relay) = self.relay.take() {
            relay.join().expect("copying does not panic")?;
        }
        Ok(status.success())
    }
}

fn relay(output: ChildStdout, is_ready: &Sender<()>) -> io::Result<()> {
    for line in BufReader::new(output).lines() {
        let line = line?;
        if line == "ready" {
            // Nobody waits any more if the run has failed.
            let _ = is_ready.send(());
        } else {
            writeln!(io::stdout(), "{line}")?;
        }
    }
    Ok(())
}

/// Reads the unknown outcomes that the application has recorded. The times count from `origin`.
pub(super) fn unknown_writes(
    directory: &Path,
    origin: SystemTime,
) -> Result<Vec<UnknownWrite>, Error> {
    let lines = fs::read_to_string(directory.join("unknown-outcomes"))?;
    let origin = origin.duration_since(SystemTime::UNIX_EPOCH)?;
    lines.lines().map(|it| parse_write(it, origin)).collect()
}

/// A line has the Unix times of the call's beginning and end, the class of the error, and a text.
fn parse_write(line: &str, origin: Duration) -> Result<UnknownWrite, Error> {
    let [began, ended, class, text] = line.splitn(4, ' ').collect::<Vec<_>>()[..] else {
        return Err(format!("the application has recorded {line:?}").into());
    };
    let time = |seconds: &str| -> Result<Duration, Error> {
        Ok(Duration::try_from_secs_f64(seconds.parse()?)?.saturating_sub(origin))
    };

    Ok(UnknownWrite {
        began: time(began)?,
        ended: time(ended)?,
        client_asks: true,
        is_timeout: class == PYTHON_TIMEOUT,
        text: text.to_owned(),
    })
}

impl Drop for Application {
    fn drop(&mut self) {
        // Both fail if it has ended.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recorded_write_has_times_from_the_origin() {
        let origin = Duration::from_secs(100);
        let write = parse_write("101.5 103.0 StatementTimeoutError order: too late", origin);

        let write = write.unwrap();
        assert_eq!(
            (write.began.as_millis(), write.ended.as_millis()),
            (1500, 3000)
        );
        assert_eq!((write.is_timeout, &*write.text), (true, "order: too late"));
        assert!(parse_write("101.5 soon", origin).is_err());
    }
}
