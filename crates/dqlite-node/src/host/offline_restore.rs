//! Creates the data directory of a new cluster's first node from one database.
//!
//! ```text
//! snapshot-1-1-MS        an LZ4 frame: u64 format 1, u64 number of databases, and for each its
//!                        name, u64 size, u64 size of the log, and its pages of 4 KiB
//! snapshot-1-1-MS.meta   u64 format 1, u64 checksum of the rest, u64 index of the members,
//!                        u64 size of the members, the members
//! ```
//!
//! Numbers are little-endian. Names and members are padded to 8 bytes.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use dqlite_proto::{NodeInfo, Role};

use crate::error::HostError;
use crate::host::offline_recovery::new_identity;
use crate::storage::data_dir::{DataDir, DirectoryContents};
use crate::storage::raft_log;
use crate::time::unix_ms;

/// The begin of a snapshot with one database. The pages follow it.
pub fn snapshot_head(database: &str, bytes: u64) -> Vec<u8> {
    let mut head = [1, 1].map(u64::to_le_bytes).concat();
    head.extend(database.as_bytes());
    head.push(0);
    pad(&mut head);
    head.extend([bytes, 0].map(u64::to_le_bytes).concat());
    head
}

/// A data directory that nothing has used yet.
#[derive(Debug)]
pub struct NewDirectory {
    directory: DataDir,
    address: String,
}

impl NewDirectory {
    /// Creates the directory if necessary, and locks it. Returns `None` if it has the data of a
    /// node.
    pub fn open(path: &Path, address: &str) -> Result<Option<Self>, HostError> {
        let directory = DataDir::open(path, address)?;
        let is_new = directory.read()? == DirectoryContents::default();
        let address = address.to_owned();
        Ok(is_new.then_some(Self { directory, address }))
    }

    /// Takes a complete snapshot from the same file system. The node of this directory then leads a
    /// cluster of its own, which others can join.
    pub fn found(self, snapshot: &Path) -> Result<NodeInfo, HostError> {
        let info = new_identity(&self.address)?;
        let member = NodeInfo {
            id: info.id,
            address: info.address.clone(),
            role: Role::Voter,
        };
        let members = std::slice::from_ref(&member);
        let place = self
            .directory
            .path()
            .join(format!("snapshot-1-1-{}", unix_ms()));
        let files = [
            (with_suffix(&place, ".meta"), description(members)),
            // Format, version, term, and no vote.
            (
                self.directory.path().join("metadata1"),
                [1, 1, 1, 0].map(u64::to_le_bytes).concat(),
            ),
        ];
        let written = fs::rename(snapshot, &place)
            .and_then(|()| files.iter().try_for_each(|(path, data)| write(path, data)))
            .and_then(|()| File::open(self.directory.path())?.sync_all())
            .map_err(|reason| HostError::data_dir(self.directory.path(), &reason))
            // The identity comes last, because it makes the directory one of a node.
            .and_then(|()| self.directory.found(&info, members, false))
            .and_then(|()| self.directory.formed());
        if let Err(error) = written {
            for path in files.iter().map(|(path, _)| path).chain([&place]) {
                // The first error is reported.
                let _ = fs::remove_file(path);
            }
            return Err(error);
        }
        Ok(member)
    }
}

fn description(members: &[NodeInfo]) -> Vec<u8> {
    let mut members = raft_log::encode(members);
    pad(&mut members);
    let mut rest = [1, members.len() as u64].map(u64::to_le_bytes).concat();
    rest.extend(members);
    let mut all = [1, u64::from(dqlite_raft::checksum(&rest, 0))]
        .map(u64::to_le_bytes)
        .concat();
    all.extend(rest);
    all
}

fn pad(bytes: &mut Vec<u8>) {
    bytes.resize(bytes.len().next_multiple_of(8), 0);
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn write(path: &Path, data: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(data)?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dqlite_raft::file_formats::check_snapshot_meta;

    #[test]
    fn description_is_that_of_the_engine() {
        let member = NodeInfo {
            id: 7,
            address: "h1:1".to_owned(),
            role: Role::Voter,
        };
        let bytes = description(&[member]);
        assert_eq!(check_snapshot_meta(&bytes), Ok(()));
        assert_eq!(bytes.len(), 32 + 24);
        let head = snapshot_head("app", 4096);
        assert_eq!(&head[16..24], b"app\0\0\0\0\0");
        assert_eq!(head.len(), 40);
    }

    #[test]
    fn used_directory_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("metadata1"), "").unwrap();
        assert!(NewDirectory::open(folder.path(), "h1:1").unwrap().is_none());
    }
}
