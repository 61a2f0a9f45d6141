//! Errors that prevent the start of a node or end it.

use std::io;
use std::path::{Path, PathBuf};

use dqlite_control::{FromNode, Stage, exit};
use nix::errno::Errno;
use nix::sys::statvfs::statvfs;

use crate::config::Complaint;

/// Raft can write nothing with less free space.
const FREE_BYTES_MIN: u64 = 64 << 10;

/// The reason why a node could not start, or had to end. Each has a stage, a message and a code.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HostError {
    /// Invalid options.
    #[error("{}", sentence(.0))]
    Config(Vec<Complaint>),
    /// The directory is in use.
    #[error("data directory {} is in use by {by}", path.display())]
    Locked {
        /// The directory.
        path: PathBuf,
        /// The process that uses it.
        by: String,
    },
    /// The directory cannot be created, read or written.
    #[error("data directory {}: {reason}", path.display())]
    DataDir {
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        reason: String,
        /// True if the disk is full.
        full: bool,
    },
    /// One of our files cannot be parsed.
    #[error("{}: {reason}", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The error in it.
        reason: String,
    },
    /// The data is damaged, and no other voter has it. No restart changes that.
    #[error("{}: {reason}", path.display())]
    NeedsRecovery {
        /// The directory.
        path: PathBuf,
        /// The damage, and the ways out.
        reason: String,
    },
    /// This node may not start with the directory.
    #[error("data directory {}: {refusal}", path.display())]
    Refused {
        /// The directory.
        path: PathBuf,
        /// The reason.
        refusal: StartRefusal,
    },
    /// Invalid certificates or keys.
    #[error("{0}")]
    Tls(String),
    /// An address cannot be bound.
    #[error("listen on {place}: {reason}")]
    Bind {
        /// The address or path.
        place: String,
        /// The error of the operating system.
        reason: String,
        /// True if another program listens there.
        taken: bool,
    },
    /// Raft refused to start.
    #[error("start raft: {0}")]
    Start(String),
    /// The identity and the cluster contradict each other.
    #[error("{0}")]
    Identity(String),
    /// The node is no longer a member of the cluster.
    #[error("node {id} at {address} was removed from the cluster")]
    Removed {
        /// Its id.
        id: u64,
        /// Its address.
        address: String,
    },
    /// The watchdog found raft stuck, so the process must end.
    #[error("watchdog: {}: {}", .0.name, .0.evidence)]
    Wedged(WatchdogVerdict),
    /// A bug in this program.
    #[error("internal error: {0}")]
    Bug(String),
}

/// The reason why a directory cannot be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartRefusal {
    /// The directory belongs to another id.
    #[error("the directory belongs to node {found}, not {wanted}")]
    OtherId {
        /// The id on disk.
        found: u64,
        /// The configured id.
        wanted: u64,
    },
    /// The directory belongs to another address.
    #[error(
        "the directory belongs to {found}, not {wanted}, and its cluster has other members: keep \
         the old address. To move this member, start it with that address, and let it leave the \
         cluster first. If all addresses have changed, see `dqlite recover --readdress`"
    )]
    OtherAddress {
        /// The address on disk.
        found: String,
        /// The configured address.
        wanted: String,
    },
    /// There is raft data but no `info.yaml`.
    #[error(
        "raft data without info.yaml: restore the file, or move the directory aside. If it is the \
         only copy, see `dqlite recover`"
    )]
    NoIdentity,
    /// A restore into the directory was killed or interrupted.
    #[error(
        "`dqlite restore --into` has not finished in this directory: run that command again, or \
         move the directory aside to start empty"
    )]
    UnfinishedRestore,
    /// There is `info.yaml` but no raft data.
    #[error(
        "info.yaml of node {id} without raft data: restore the raft files, or move the directory \
         aside to start empty"
    )]
    NoData {
        /// The id on disk.
        id: u64,
    },
    /// A node with the bootstrap id creates clusters and cannot join one.
    #[error("a node with the bootstrap id cannot join a cluster: move the directory aside")]
    BootstrapJoins,
    /// The node has left the cluster, or was removed.
    #[error("the node is no longer a member ({left}): move the directory aside to join again")]
    Left {
        /// The content of `left`.
        left: String,
    },
}

/// The reason why the process must end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchdogVerdict {
    /// `mute`, `detached` or `diverged`.
    pub name: &'static str,
    /// The observations behind it.
    pub evidence: String,
}

impl HostError {
    /// The step that failed.
    pub fn stage(&self) -> Stage {
        match self {
            Self::Config(_) => Stage::Config,
            Self::Locked { .. } => Stage::Lock,
            Self::DataDir { .. } | Self::Damaged { .. } | Self::NeedsRecovery { .. } => {
                Stage::DataDir
            }
            Self::Bind { .. } => Stage::Bind,
            Self::Tls(_) => Stage::Tls,
            Self::Start(_) | Self::Wedged(_) | Self::Bug(_) => Stage::Start,
            Self::Refused {
                refusal: StartRefusal::Left { .. },
                ..
            }
            | Self::Removed { .. } => Stage::Removed,
            Self::Refused { .. } | Self::Identity(_) => Stage::Identity,
        }
    }

    /// A stable name for the reason.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Config(_) => "bad_option",
            Self::Locked { .. } => "in_use",
            Self::DataDir { full: true, .. } => "disk_full",
            Self::DataDir { .. } => "not_usable",
            Self::Damaged { .. } => "damaged",
            Self::NeedsRecovery { .. } => dqlite_control::NEEDS_RECOVERY,
            Self::Tls(_) => "bad_certificates",
            Self::Bind { taken: true, .. } => "address_taken",
            Self::Bind { .. } => "cannot_listen",
            Self::Start(_) => "engine_refused",
            Self::Removed { .. } => "removed",
            Self::Identity(_) => "identity",
            Self::Wedged(_) => "watchdog",
            Self::Bug(_) => "bug",
            Self::Refused { refusal, .. } => match refusal {
                StartRefusal::OtherId { .. } => "other_id",
                StartRefusal::OtherAddress { .. } => "other_address",
                StartRefusal::NoIdentity => "no_identity",
                StartRefusal::UnfinishedRestore => "unfinished_restore",
                StartRefusal::NoData { .. } => "no_data",
                StartRefusal::BootstrapJoins => "bootstrap_joins",
                StartRefusal::Left { .. } => "left",
            },
        }
    }

    /// The exit status of the process.
    pub fn exit_status(&self) -> i32 {
        match self {
            Self::Config(_) => exit::CONFIG,
            Self::Locked { .. } => exit::LOCKED,
            Self::DataDir { full: true, .. } => exit::DISK_FULL,
            Self::Bind { .. } => exit::ADDRESS_TAKEN,
            Self::Tls(_) => exit::TLS,
            Self::DataDir { .. }
            | Self::Damaged { .. }
            | Self::NeedsRecovery { .. }
            | Self::Start(_) => exit::DAMAGED,
            Self::Refused {
                refusal: StartRefusal::Left { .. },
                ..
            }
            | Self::Removed { .. } => exit::REMOVED,
            Self::Refused { .. } | Self::Identity(_) => exit::IDENTITY,
            Self::Wedged(_) => exit::WATCHDOG,
            Self::Bug(_) => exit::BUG,
        }
    }

    /// The last message of the node.
    pub fn message(&self) -> FromNode {
        let advice = match self {
            Self::Locked { .. } => {
                "; if several workers of an application need this node, give each of them the \
                 option `shared`"
            }
            _ => "",
        };
        FromNode::Fatal {
            stage: self.stage(),
            code: self.code().to_owned(),
            text: format!("{self}{advice}"),
            tried: Vec::new(),
            restart: matches!(
                self.exit_status(),
                exit::BUG | exit::DISK_FULL | exit::WATCHDOG
            ),
        }
    }

    /// An error of the operating system about a path in the data directory.
    pub(crate) fn data_dir(path: &Path, reason: &io::Error) -> Self {
        let full = reason.kind() == io::ErrorKind::StorageFull;
        let hint = match reason.kind() {
            io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
                ": data_dir must be a directory, or a place to make one"
            }
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                ": let this user write there, or choose another data_dir"
            }
            io::ErrorKind::NotFound => ": choose a data_dir that can be made",
            _ => "",
        };
        Self::DataDir {
            path: path.to_owned(),
            reason: format!("{reason}{hint}"),
            full,
        }
    }

    /// An error of raft. Reports a full disk as such.
    pub(crate) fn start(path: &Path, reason: &dqlite_raft::Error) -> Self {
        if let dqlite_raft::Error::Damaged(what) = reason {
            let (path, reason) = (path.to_owned(), format!("the data is corrupt: {what}"));
            return Self::Damaged { path, reason };
        }
        let mut reason = reason.to_string();
        let mut full = reason.contains(Errno::ENOSPC.desc());
        if !full && is_full(path) {
            full = true;
            reason = format!("{reason}: {}", Errno::ENOSPC.desc());
        }
        if full {
            let path = path.to_owned();
            return Self::DataDir { path, reason, full };
        }
        Self::Start(with_advice_for_read_error(reason))
    }

    /// An error of the operating system about the address in an option.
    pub(crate) fn bind_option(option: &str, place: &str, reason: &io::Error) -> Self {
        Self::Bind {
            place: format!("{place} ({option})"),
            reason: reason.to_string(),
            taken: reason.kind() == io::ErrorKind::AddrInUse,
        }
    }

    /// An error of the operating system about an address to listen on.
    pub(crate) fn bind(place: &str, reason: &io::Error) -> Self {
        let taken = reason.kind() == io::ErrorKind::AddrInUse;
        let hint = match reason.kind() {
            _ if place.contains('/') => "",
            io::ErrorKind::AddrInUse => ": another program listens there; choose another port",
            io::ErrorKind::PermissionDenied => ": choose a port that this user may use",
            _ => ": set bind_address to an address of this machine",
        };
        Self::Bind {
            place: place.to_owned(),
            reason: format!("{reason}{hint}"),
            taken,
        }
    }
}

/// Raft does not report all failures that a full disk causes.
fn is_full(path: &Path) -> bool {
    let free = statvfs(path).map(|disk| disk.blocks_available() * disk.fragment_size());
    free.is_ok_and(|bytes| bytes < FREE_BYTES_MIN)
}

fn sentence(complaints: &[Complaint]) -> String {
    complaints
        .iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join("; ")
}

/// Names the way out if the disk has failed to read the log or a snapshot.
pub(crate) fn with_advice_for_read_error(reason: String) -> String {
    // The errors of a directory keep only the text of the system's error.
    let disk_error = io::Error::from(Errno::EIO).to_string();
    if !reason.contains("read ") || !reason.contains(&disk_error) {
        return reason;
    }

    format!(
        "{reason}; check the disk. If the error lasts and the other members have a leader, replace \
         this node. Otherwise copy its files to another disk with a tool that writes zeros for \
         unreadable sectors, such as GNU ddrescue, and use the copy"
    )
}
