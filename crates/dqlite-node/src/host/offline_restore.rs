//! Creates the data directory of a new cluster's first node from a snapshot.
//!
//! ```text
//! snapshot-1-1-MS        an LZ4 frame: u64 format 1, u64 number of databases, and for each its
//!                        name, u64 size, u64 size of the log, and its pages of 4 KiB
//! ```
//!
//! Numbers are little-endian. Names are padded to 8 bytes.

use std::path::Path;
use std::{fs, io};

use dqlite_log::snapshot::{self, Description};
use dqlite_log::{Directory as _, Member, Metadata, Position, SystemDirectory, names};
use dqlite_proto::{NodeInfo, Role};

use super::offline_recovery::new_identity;
use crate::error::HostError;
use crate::revocation_list::RevocationList;
use crate::storage::data_dir::{DataDir, DirectoryContents};
use crate::storage::revocation_file;
use crate::time::unix_ms;

/// The beginning of a snapshot. It has the number of databases that follow.
pub fn snapshot_head(databases: u64) -> Vec<u8> {
    [1, databases].map(u64::to_le_bytes).concat()
}

/// The beginning of a database in a snapshot. Its pages follow it.
pub fn database_head(name: &str, bytes: u64) -> Vec<u8> {
    let mut head = name.as_bytes().to_vec();
    head.push(0);
    head.resize(head.len().next_multiple_of(8), 0);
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

    /// Makes the node refuse these names from its start. It commits them when it leads.
    pub fn revoke(&self, names: &[String]) -> Result<(), HostError> {
        let mut list = RevocationList::default();
        for name in names {
            list.merge(&list.change(name, true));
        }

        let written = revocation_file::write(&self.directory, &list);
        written.map_err(|reason| HostError::data_dir(self.directory.path(), &reason))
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
        let path = self.directory.path();
        let written = create_log(path, snapshot, &member)
            .map_err(|reason| HostError::data_dir(path, &reason))
            // The identity comes last, because it makes the directory one of a node.
            .and_then(|()| self.directory.found(&info, members, false))
            .and_then(|()| self.directory.formed());
        if let Err(error) = written {
            let all = SystemDirectory::names(path).unwrap_or_default();
            for name in all.iter().filter(|name| names::is_of_member(name)) {
                // The first error is reported.
                let _ = fs::remove_file(path.join(name));
            }
            return Err(error);
        }
        Ok(member)
    }
}

fn create_log(path: &Path, data: &Path, member: &NodeInfo) -> io::Result<()> {
    let directory = SystemDirectory::at(path)?;
    let (id, address, role) = (member.id, member.address.clone(), dqlite_log::Role::Voter);
    let description = Description {
        last: Position { term: 1, index: 1 },
        members: vec![Member { id, address, role }],
        members_index: 1,
    };
    snapshot::write(&directory, &description, unix_ms(), |name| {
        fs::rename(data, path.join(name.data())).and_then(|()| directory.sync())
    })?;
    Metadata::default().store(&directory, 1, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn head_pads_the_name() {
        let head = database_head("app", 4096);
        assert_eq!(&head[..8], b"app\0\0\0\0\0");
        assert_eq!(head.len(), 24);
    }

    #[test]
    fn used_directory_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("metadata1"), "").unwrap();
        assert!(NewDirectory::open(folder.path(), "h1:1").unwrap().is_none());
    }
}
