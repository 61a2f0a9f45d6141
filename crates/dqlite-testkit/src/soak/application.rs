//! The Python process with all clients. `tests/soak/application.py` describes its input and output.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use crate::chaos::Error;
use crate::chaos::unknown_outcomes::UnknownWrite;
use crate::chaos::workloads::PYTHON_TIMEOUT;

/// The process is killed when this is dropped.
#[derive(Debug)]
pub(super) struct Application {
    process: Child,
    /// Passes the output on.
    relay: Option<JoinHandle<io::Result<u64>>>,
}

impl Application {
    /// Starts the process, and waits until its clients work.
    pub(super) fn start(command: &mut Command) -> io::Result<Self> {
        let process = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut application = Self {
            process,
            relay: None,
        };

        let output = application.process.stdout.take();
        let mut output = BufReader::new(output.ok_or(io::ErrorKind::BrokenPipe)?);
        if output.read_line(&mut String::new())? == 0 {
            return Err(io::Error::other("the application has not started"));
        }

        let relay = move || io::copy(&mut output, &mut io::stdout());
        application.relay = Some(thread::spawn(relay));
        Ok(application)
    }

    pub(super) fn pid(&self) -> u32 {
        self.process.id()
    }

    /// Lets the clients begin that need the present version on all nodes.
    pub(super) fn announce_upgrade(&mut self) -> io::Result<()> {
        let input = self.process.stdin.as_mut();
        writeln!(input.ok_or(io::ErrorKind::BrokenPipe)?, "upgraded")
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
