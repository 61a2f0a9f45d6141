//! What a test needs from the machine. A test or its fixture declares a need before it does
//! anything else:
//!
//! ```no_run
//! dqlite_testkit::needs::user_namespaces();
//! ```
//!
//! If the machine lacks the need, the test fails with the remedy. Under `tools/run-tests` the test
//! is skipped instead, unless `DQLITE_NO_SKIPS` is set.
//!
//! Rust's test harness cannot skip a test that has begun. So a skipped test records its reason in
//! a file, and ends its process with success; nextest gives each test a process of its own.
//! `tools/run-tests` reads the file, and counts these tests as skipped, not as passed.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::{env, io};

/// Names a directory that is empty at the start of a run. Only `tools/run-tests` sets it.
const RUN_DIRECTORY: &str = "DQLITE_NEEDS_DIRECTORY";
/// The file in that directory with one line for each skipped test.
const SKIPPED: &str = "skipped";

struct Need {
    /// The file in the run's directory that says that the probe has succeeded.
    mark: &'static str,
    /// A shell command that succeeds if the machine has what is needed.
    probe: &'static str,
    /// What is needed, and how to get it.
    text: &'static str,
}

/// The test makes network namespaces or loop devices, or traces a node.
pub fn root() {
    require(&Need {
        mark: "root",
        probe: "unshare --net --mount true && hash ip strace mkfs.ext4",
        text: "root, and: apt-get install iproute2 strace e2fsprogs",
    });
}

/// The test gives a node mounts or clocks of its own.
pub fn user_namespaces() {
    require(&Need {
        mark: "user-namespaces",
        probe: "unshare --map-root-user --mount --time true",
        text: "user namespaces, which this system does not allow this user",
    });
}

/// The test downloads libdqlite 1.11 or go-dqlite with the machine's apt client.
pub fn debian_12_packages() {
    require(&Need {
        mark: "debian-12-packages",
        probe: "apt-cache show libraft2 | grep Filename",
        text: "libdqlite 1.11 and go-dqlite from Debian 12, and: sudo apt-get update",
    });
}

/// Returns only if the machine has what is needed.
fn require(need: &Need) {
    let directory = env::var_os(RUN_DIRECTORY).map(PathBuf::from);
    if is_met(need, directory.as_deref()) {
        return;
    }

    let reason = format!("needs {}", need.text);
    let forbids_skips = env::var_os("DQLITE_NO_SKIPS").is_some_and(|value| !value.is_empty());
    match directory {
        Some(directory) if !forbids_skips => {
            record_skip(&directory, &reason).expect("the run's directory is writable");
            process::exit(0);
        }
        _ => panic!("this test {reason}"),
    }
}

/// A run remembers a success, because `apt-cache` can take seconds.
fn is_met(need: &Need, directory: Option<&Path>) -> bool {
    let mark = directory.map(|directory| directory.join(need.mark));
    if mark.as_deref().is_some_and(Path::exists) {
        return true;
    }

    let probe = Command::new("bash").args(["-c", need.probe]).output();
    let has_succeeded = probe.expect("bash runs").status.success();
    if has_succeeded && let Some(mark) = mark {
        fs::write(mark, "").expect("the run's directory is writable");
    }
    has_succeeded
}

fn record_skip(directory: &Path, reason: &str) -> io::Result<()> {
    let path = directory.join(SKIPPED);
    let mut file = File::options().create(true).append(true).open(path)?;
    // One write, so that the lines of parallel tests do not mix.
    file.write_all(format!("{reason}\n").as_bytes())
}
