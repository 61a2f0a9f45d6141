//! The Python process with all clients. `tests/soak/application.py` describes its input and output.

use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::thread::{self, JoinHandle};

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

impl Drop for Application {
    fn drop(&mut self) {
        // Both fail if it has ended.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}
