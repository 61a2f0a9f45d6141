//! The socket and the messages between workers and the supervisor process that they share.
//!
//! A worker sends a [`Join`], and then the requests of the control channel. It receives
//! [`ToWorker`]. A reload can bring workers of a newer release, so these messages, with the types
//! in them, only gain optional fields and variants.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dqlite_control::options::{drop_removed, find};
use dqlite_control::{App, FromNode, Options};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::settings::{ARCHIVE_VARIABLES, Settings, Version};
use crate::crash_report::CrashReport;
use crate::node_state::{REVOKED_OPTION, RunResult};

/// A peer that reads nothing for this long, while its buffer is full, is disconnected.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// These options concern only the worker that names them, or have a rule of their own.
const OF_EACH_WORKER: [&str; 7] = [
    "data_dir",
    "executable",
    "ready_grace",
    "shared",
    "shared_linger",
    "start_timeout",
    REVOKED_OPTION,
];
/// Python's `Node` sends these options with their defaults, also if the program names none.
const IMPLIED_BY_PYTHON: [&str; 2] = ["busy_timeout_ms", "network_latency_ms"];

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Join {
    /// All options.
    pub(crate) options: Options,
    /// What has changed at runtime, as far as this worker knows.
    pub(crate) kept_options: Options,
    pub(crate) app: App,
    /// The process that would start the worker's successor.
    pub(crate) parent: i32,
    pub(crate) program: Program,
}

/// What a worker tells beside its options.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Program {
    pub(crate) executable: PathBuf,
    pub(crate) version: Option<Version>,
    /// See [`ARCHIVE_VARIABLES`].
    pub(crate) archive_variables: Options,
    /// See [`this_service`].
    pub(crate) service: String,
    pub(crate) is_embedded: bool,
    /// True until the worker's start has returned. Only then can the worker get an error.
    pub(crate) is_starting: bool,
    /// What the node had under the worker's last supervisor.
    pub(crate) inherited: Option<Settings>,
}

/// Tells a worker that a signal has stopped the node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Termination {
    /// Only the supervisor got the signal, which is the way to stop the node for all workers. A
    /// service manager signals the node process, too.
    pub(crate) is_for_all: bool,
    /// The worker is in the supervisor's service, so it may be about to end as well.
    pub(crate) is_in_service: bool,
    /// This worker should start the next supervisor.
    pub(crate) is_successor: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ToWorker {
    /// The first message: the events that make up the node's present state.
    Joined(Vec<FromNode>),
    Control(FromNode),
    Log(String),
    /// The node's present `tls_revoked`. Each worker keeps it, because any of them may start the
    /// next supervisor.
    Revoked(Vec<Value>),
    Crashed(#[serde(with = "crash")] CrashReport),
    /// The node's present settings, which each worker keeps for the same reason. They come before
    /// all other messages, and after each change.
    Settings(Settings),
    /// Comes before `Ended`.
    Terminated(Termination),
    /// The last message: the node has ended, or the worker is refused.
    Ended(RunResult),
}

impl Join {
    /// Returns what this worker wants of the node.
    pub(crate) fn settings(&self) -> Settings {
        let program = &self.program;
        let mut options = self.options.clone();
        options.retain(|name, _| !OF_EACH_WORKER.contains(&name.as_str()));
        // Only a worker of version 0.4.0 can name these. They are not worth a restart.
        drop_removed(&mut options);

        if self.app.name == "python" && !program.is_embedded {
            options.retain(|name, value| {
                let is_default = find(name).is_some_and(|option| option.default() == *value);
                !(is_default && IMPLIED_BY_PYTHON.contains(&name.as_str()))
            });
        }

        if !program.archive_variables.is_empty() {
            let variables = Value::Object(program.archive_variables.clone());
            options.insert(ARCHIVE_VARIABLES.to_owned(), variables);
        }
        Settings {
            executable: program.executable.clone(),
            version: program.version,
            options,
            replaced: Vec::new(),
        }
    }
}

/// Identifies the processes that a service manager or a container ends together with this one.
pub(crate) fn this_service() -> String {
    let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    format!("{} {groups}", namespace.display())
}

pub(super) fn is_archive_variable(name: &str) -> bool {
    name.starts_with("AWS_")
}

/// Returns the variables of this process from which an archive in S3 takes its keys.
pub(crate) fn archive_variables() -> Options {
    let mut variables = Options::new();
    for (name, value) in std::env::vars_os() {
        if let (Some(name), Some(value)) = (name.to_str(), value.to_str())
            && is_archive_variable(name)
        {
            variables.insert(name.to_owned(), value.into());
        }
    }
    variables
}

/// Opens the data directory, and creates it as the node would.
pub(crate) fn open_directory(path: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    File::open(path)
}

/// The path goes through the descriptor, because the address of a socket has only 108 bytes.
pub(crate) fn socket_path(directory: &File) -> PathBuf {
    format!("/proc/self/fd/{}/workers.sock", directory.as_raw_fd()).into()
}

/// A crash report as a list of its fields. The crate that defines suspects has no serde.
mod crash {
    use dqlite_client::proto::RequestKind;
    use dqlite_client::proto::in_flight_record::{InFlightRecord, InFlightRequest};
    use serde::{Deserialize, Deserializer, Serialize as _, Serializer};

    use super::CrashReport;

    pub(super) fn serialize<S: Serializer>(report: &CrashReport, to: S) -> Result<S::Ok, S::Error> {
        let InFlightRecord { listed, unlisted } = &report.suspects;
        let listed: Vec<_> = listed
            .iter()
            .map(|it| (it.kind.0, &it.text, it.bytes, it.hash))
            .collect();
        (
            &report.ending,
            &report.evidence,
            &report.log,
            listed,
            unlisted,
        )
            .serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<CrashReport, D::Error> {
        let (ending, evidence, log, listed, unlisted) = Deserialize::deserialize(from)?;
        let suspect = |(kind, text, bytes, hash)| InFlightRequest {
            kind: RequestKind(kind),
            text,
            bytes,
            hash,
        };
        let listed = Vec::into_iter(listed).map(suspect).collect();
        Ok(CrashReport {
            ending,
            evidence,
            suspects: InFlightRecord { listed, unlisted },
            log,
        })
    }
}
