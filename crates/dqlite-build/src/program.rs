//! Runs the system's programs, with a deadline.

use std::ffi::OsString;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, io, thread};

use crate::Result;

/// For one program. The longest run fetches 11 MB.
const TIMEOUT: Duration = Duration::from_mins(5);

/// What a program has printed.
pub(crate) struct Finished {
    pub(crate) has_succeeded: bool,
    pub(crate) output: String,
    /// Its standard error, in one line.
    pub(crate) errors: String,
}

/// Returns what `program` printed, or fails with its standard error.
pub(crate) fn output(program: &str, arguments: &[&str]) -> Result<String> {
    let finished = run(program, arguments)?;
    if !finished.has_succeeded {
        return Err(finished.errors.into());
    }
    Ok(finished.output)
}

/// Fails only if `program` does not start, or does not end.
pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<Finished> {
    let mut child = Command::new(program)
        .args(arguments)
        .env("LC_ALL", "C")
        .envs(proxy_variables())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| format!("cannot start {program}: {error}"))?;
    let (output, errors) = (collect(child.stdout.take()), collect(child.stderr.take()));

    let deadline = Instant::now() + TIMEOUT;
    while child.try_wait()?.is_none() {
        if Instant::now() > deadline {
            child.kill()?;
            return Err(format!("{program} did not finish within {TIMEOUT:?}").into());
        }
        thread::sleep(Duration::from_millis(10));
    }

    let errors = errors.join().unwrap_or_default();
    Ok(Finished {
        has_succeeded: child.wait()?.success(),
        output: output.join().unwrap_or_default(),
        errors: errors.split_whitespace().collect::<Vec<_>>().join(" "),
    })
}

/// The settings of a proxy that the user has written only in capitals. Cargo and pip obey those,
/// but apt does not, and curl ignores `HTTP_PROXY`.
fn proxy_variables() -> Vec<(&'static str, OsString)> {
    let mut variables = Vec::new();
    for name in ["http_proxy", "https_proxy", "no_proxy"] {
        if env::var_os(name).is_none()
            && let Some(value) = env::var_os(name.to_uppercase())
        {
            variables.push((name, value));
        }
    }
    variables
}

/// Reads a pipe to its end, so that the program never waits for room in it.
fn collect(pipe: Option<impl io::Read + Send + 'static>) -> thread::JoinHandle<String> {
    thread::spawn(|| {
        let mut bytes = Vec::new();
        if let Some(mut pipe) = pipe {
            let _ = pipe.read_to_end(&mut bytes);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    })
}
