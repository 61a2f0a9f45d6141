//! Local copies: a database in a file on this machine, read with SQLite itself.
//!
//! Reads from a copy need no server, no leader and no network. Their data is as old as the copy.
//! Every [`LocalCopy`] has a [`Stamp`] with the time, the source, and the known lag of that node.
//! | read | answered by | sees |
//! |---|---|---|
//! | `query` | the leader | all acknowledged writes |
//! | a local copy | this machine | what one node had applied when the copy was taken |
//!
//! A copy contains the whole database. Use it for reports, searches and pages that may be seconds
//! old, not for each query of a large database. Followers are asked first.
//! Databases of more than 1 GiB are read from the leader page by page.
//! ```no_run
//! use std::time::Duration;
//! use dqlite_client::{Config, blocking::LocalCopies};
//!
//! # fn main() -> dqlite_client::Result<()> {
//! let copies = LocalCopies::new(&Config::parse("h1:9001,h2:9001/app")?, "/var/cache/app");
//! let copy = copies.no_older_than(Duration::from_secs(30))?;
//! println!("reading {}", copy.stamp());
//! // With rusqlite, for example:
//! // let flags = OpenFlags::SQLITE_OPEN_READ_ONLY;
//! // let database = rusqlite::Connection::open_with_flags(copy.path(), flags)?;
//! # Ok(())
//! # }
//! ```
//! The file is a normal database without a write-ahead log, which many processes can open for
//! reading. This crate links no SQLite; use the one of your program. A file never changes. It is
//! removed with the last clone of its [`LocalCopy`]. A killed process leaves its files, named
//! `dqlite-copy-*.db`, behind. Changes that you write to a copy are lost.

use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use dqlite_proto::Role;

mod acknowledged;
pub mod blocking;
mod database_file;
mod fetch;
mod page_format;
pub(crate) mod salvage;
pub(crate) mod to_file;
#[cfg(feature = "tokio")]
pub mod tokio;
pub(crate) mod unused_space;
mod wal;

/// A copy of a database with its source and age. Clones share the file.
#[derive(Clone, Debug)]
pub struct LocalCopy {
    file: Arc<TemporaryFile>,
    stamp: Arc<Stamp>,
    asked: Instant,
}

impl LocalCopy {
    /// The path of the database file. The file exists as long as this value or a clone.
    pub fn path(&self) -> &Path {
        &self.file.0
    }

    /// The time and the source of the copy.
    pub fn stamp(&self) -> &Stamp {
        &self.stamp
    }

    /// The time since the copy was requested. The lag of the node comes on top.
    pub fn age(&self) -> Duration {
        crate::clock::now().saturating_duration_since(self.asked)
    }
}

/// The source and the age of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stamp {
    /// The name of the database.
    pub database: String,
    /// The address of the copied node.
    pub address: String,
    /// The time of the request, by this machine's clock. The copy contains everything that the node
    /// had applied by then.
    pub taken: SystemTime,
    /// The role of the node.
    pub role: Option<Role>,
    /// The lag of the node behind the cluster.
    pub lag: Lag,
    /// The size of the database.
    pub bytes: u64,
}

/// The known lag of a node behind the cluster at the time of the copy. The protocol reports neither
/// raft's term nor its index.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lag {
    /// The node was the leader, so the copy contains all writes that it had acknowledged. The last
    /// moment may be missing if it had just been replaced or elected.
    Led,
    /// The node followed this leader. The lag is usually milliseconds, but it has no limit if the
    /// node was disconnected from the others.
    Followed(String),
    /// The node knew no leader. This is normal for members that are not voters. A voter may lag
    /// without limit.
    Unknown,
}

impl fmt::Display for Stamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a copy of {} from {}", self.database, self.address)?;
        match &self.lag {
            Lag::Led => f.write_str(", which led,"),
            Lag::Followed(leader) => write!(f, ", which followed {leader},"),
            Lag::Unknown => f.write_str(", which knew no leader,"),
        }?;
        match self.taken.elapsed() {
            Ok(age) => write!(f, " taken {:.1} s ago", age.as_secs_f64()),
            Err(_) => f.write_str(" taken in the future of this machine's clock"),
        }
    }
}

/// A file that is removed when this value is dropped.
#[derive(Debug)]
struct TemporaryFile(PathBuf);

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(&self.0) {
            let path = self.0.display();
            tracing::warn!(target: "dqlite", %path, %error, "a local copy cannot be removed");
        }
    }
}
