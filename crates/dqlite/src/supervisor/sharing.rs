//! The socket and the messages between workers and the supervisor process that they share.
//!
//! A worker sends a [`Join`], and then the requests of the control channel. It receives
//! [`ToWorker`]. A reload can bring workers of a newer release, so these messages, with the types
//! in them, only gain optional fields and variants.

use std::fs::{DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dqlite_control::{App, FromNode, Options};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::crash_report::CrashReport;
use crate::shared_state::RunResult;

/// A peer that reads nothing for this long, while its buffer is full, is disconnected.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Join {
    /// All options. Those of the first worker start the node.
    pub(crate) options: Options,
    /// What has changed at runtime, as far as this worker knows. It is no part of `options`,
    /// because the supervisor of an earlier release refuses a worker with another `tls_revoked`.
    #[serde(default)]
    pub(crate) kept_options: Options,
    pub(crate) app: App,
    /// The process that would start the worker's successor.
    pub(crate) parent: i32,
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
    /// The last message: the node has ended, or the worker is refused.
    Ended(RunResult),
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
