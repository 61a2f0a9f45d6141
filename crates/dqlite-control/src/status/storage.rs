//! The disk, the databases and the archive.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The disk of a node. In JSON, both parts are fields of one object.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Disk {
    /// `None` until the data directory is measured.
    #[serde(flatten)]
    pub usage: Option<DiskUsage>,
    /// `None` if the node has no cluster yet.
    #[serde(flatten)]
    pub health: Option<DiskHealth>,
}

/// A measurement of the data directory.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DiskUsage {
    /// Its size.
    pub data_dir_bytes: u64,
    /// The free space on its disk.
    pub free_bytes: Option<u64>,
    /// The files of the log.
    pub segments: usize,
    /// The snapshots.
    pub snapshots: usize,
    /// The folders with committed writes that the cluster has lost.
    pub diverged: Vec<String>,
}

/// Whether a disk takes writes, and returns what it has stored.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct DiskHealth {
    /// `ok`, or what is wrong in one word.
    pub state: String,
    /// What is wrong, in a sentence.
    pub detail: Option<String>,
    /// False if the disk keeps the node from being ready.
    pub ready: Option<bool>,
    /// The largest transaction that it admits; `None` if the file system has no size.
    pub room_bytes: Option<u64>,
    /// The same for a transaction that makes a database larger.
    pub growth_bytes: Option<u64>,
    /// The number of damaged databases.
    #[serde(default)]
    pub damaged_count: usize,
    /// The first of their names.
    #[serde(default)]
    pub damaged: Vec<String>,
}

impl DiskHealth {
    /// The state of a disk without a problem.
    pub const OK: &str = "ok";

    /// Returns true if the disk has no problem.
    pub fn is_ok(&self) -> bool {
        self.state == Self::OK
    }

    /// Returns false if the disk keeps the node from being ready.
    pub fn is_ready(&self) -> bool {
        self.ready != Some(false)
    }
}

/// A write to the disk, as a test.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct DiskTest {
    /// `None` if it has failed, or has not ended in time.
    pub took_ms: Option<f64>,
}

/// A database on a node.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Database {
    /// Its name.
    pub name: String,
    /// Its size; absent in the list of the oldest backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size_bytes: Option<u64>,
    /// When its last backup was finished, since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_backup_s: Option<u64>,
}

/// The places of archives: folders or URLs, without their options.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Archive {
    /// That of the option `archive`.
    pub own: Option<String>,
    /// That of the cluster, when this node has last read it as the leader.
    pub recorded: Option<String>,
    /// When the cluster has left each former archive, in seconds since 1970. The empty place stands
    /// for all but the cluster's own.
    pub given_up: BTreeMap<String, i64>,
}
