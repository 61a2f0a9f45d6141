//! Creates the data directory of a new cluster's first node from the pages of databases.
//!
//! The pages go straight into a page file, so the first start copies nothing. Only small data
//! becomes a snapshot of format 1, as in a running node.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use dqlite_log::names::PAGES;
use dqlite_log::snapshot::{self, Content, Description};
use dqlite_log::{Directory, Member, Metadata, Position, SystemDirectory};
use dqlite_proto::{NodeInfo, Role};
use dqlite_store::{PAGE_BYTES, PageFile, SnapshotBuilder};

use super::offline_recovery::new_identity;
use crate::error::HostError;
use crate::replica::sizes::DEFAULT_THRESHOLD_BYTES;
use crate::revocation_list::RevocationList;
use crate::storage::data_dir::{DataDir, DirectoryContents};
use crate::storage::inspection::free;
use crate::storage::raft_log::{self, CACHE_BYTES};
use crate::storage::{replay, revocation_file, unfinished_restore};
use crate::time::unix_ms;

/// The segments of the log and the reserve file, which a node creates at its start.
const START_BYTES: u64 = 36 << 20;

/// The disk space of a new node with so many databases, which have so many bytes in all. PURE.
pub const fn needed_bytes(databases: u64, bytes: u64) -> u64 {
    START_BYTES + dqlite_store::page_file_bytes(databases, bytes)
}

/// A data directory that no node has used yet. If it is dropped before [`Self::found`], it is
/// empty again.
#[derive(Debug)]
pub struct NewDirectory {
    directory: DataDir,
    address: String,
}

/// The databases of a new node, in a temporary directory on the node's file system.
pub struct NewData {
    path: PathBuf,
    builder: SnapshotBuilder,
}

/// Takes the bytes of one database, in whole pages.
pub struct DatabaseWriter<'a> {
    builder: &'a mut SnapshotBuilder,
    name: &'a str,
}

impl NewDirectory {
    /// Creates the directory if necessary, and locks it. Returns `None` if it has the data of a
    /// node.
    pub fn open(path: &Path, address: &str) -> Result<Option<Self>, HostError> {
        let fail = |reason| HostError::data_dir(path, &reason);
        let directory = DataDir::open(path, address)?;
        unfinished_restore::clear(&directory).map_err(fail)?;
        if directory.read()? != DirectoryContents::default() || path.join(PAGES).exists() {
            return Ok(None);
        }

        unfinished_restore::begin(&directory).map_err(fail)?;
        let address = address.to_owned();
        Ok(Some(Self { directory, address }))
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

    /// Takes the data. The node of this directory then leads a cluster of its own, which others can
    /// join.
    pub fn found(self, data: NewData) -> Result<NodeInfo, HostError> {
        let info = new_identity(&self.address)?;
        let member = NodeInfo {
            id: info.id,
            address: info.address.clone(),
            role: Role::Voter,
        };
        let path = self.directory.path();
        create_log(path, data, &member).map_err(|reason| HostError::data_dir(path, &reason))?;

        // The identity comes last, because it makes the directory one of a node.
        let members = std::slice::from_ref(&member);
        self.directory.found(&info, members, false)?;
        self.directory.formed()?;
        Ok(member)
    }
}

impl Drop for NewDirectory {
    fn drop(&mut self) {
        // If this fails, the mark stays, and the next restore tries again.
        let _ = unfinished_restore::clear(&self.directory);
    }
}

impl NewData {
    /// The caller removes `temporary` after [`NewDirectory::found`].
    pub fn new(temporary: &Path) -> io::Result<Self> {
        let directory = Arc::new(SystemDirectory::at(temporary)?);
        let store = replay::new_store(Arc::new(PageFile::new(directory, CACHE_BYTES)));
        Ok(Self {
            path: temporary.to_owned(),
            builder: SnapshotBuilder::new(store),
        })
    }

    /// Adds a database. It must get all its pages, or the data must be dropped.
    pub fn database<'a>(&'a mut self, name: &'a str) -> DatabaseWriter<'a> {
        self.builder.begin(name);
        let builder = &mut self.builder;
        DatabaseWriter { builder, name }
    }
}

impl io::Write for DatabaseWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let (pages, _) = bytes.as_chunks::<PAGE_BYTES>();
        for page in pages {
            self.builder.push(self.name, page)?;
        }
        Ok(pages.len() * PAGE_BYTES)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn create_log(path: &Path, data: NewData, member: &NodeInfo) -> io::Result<()> {
    let directory: Arc<dyn Directory> = Arc::new(SystemDirectory::at(path)?);
    let (id, address, role) = (member.id, member.address.clone(), dqlite_log::Role::Voter);
    let description = Description {
        last: Position { term: 1, index: 1 },
        members: vec![Member { id, address, role }],
        members_index: 1,
    };
    let write = |content: &dyn Content| {
        snapshot::write(&*directory, &description, unix_ms(), |name| {
            snapshot::write_data(&*directory, name, content, true)
        })
    };

    let databases = data.builder.snapshot();
    if fits_format_1(databases.bytes(), free(path)?) {
        write(databases)?;
    } else {
        let root = data.builder.into_root()?;
        fs::rename(data.path.join(PAGES), path.join(PAGES))?;
        directory.sync()?;
        write(&root)?;
    }
    Metadata::default().store(&*directory, 1, 0)?;

    // The operator must not learn only at the start that the restore is of no use.
    match raft_log::load(&directory)?.damage.first() {
        Some(damage) => Err(io::Error::other(format!("{damage}; no node was created"))),
        None => Ok(()),
    }
}

/// Upstream reads only format 1. But that is a second copy beside the page file, both here and in
/// a node that has too little memory for the data. PURE.
const fn fits_format_1(bytes: u64, free_bytes: u64) -> bool {
    bytes <= DEFAULT_THRESHOLD_BYTES && needed_bytes(1, bytes) <= free_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn only_small_data_with_room_for_a_copy_gets_format_1() {
        assert!(fits_format_1(128 * MIB, 200 * MIB));
        assert!(!fits_format_1(128 * MIB, 150 * MIB));
        assert!(!fits_format_1(129 * MIB, u64::MAX));
    }

    #[test]
    fn used_directory_is_refused_and_keeps_its_files() {
        for name in ["metadata1", PAGES] {
            let folder = tempfile::tempdir().unwrap();
            fs::write(folder.path().join(name), "").unwrap();
            assert!(NewDirectory::open(folder.path(), "h1:1").unwrap().is_none());
            assert!(folder.path().join(name).exists());
        }
    }

    #[test]
    fn files_of_a_killed_restore_are_removed_unless_they_have_an_identity() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        let files = ["restoring", "metadata1", "snapshot-1-1-1", PAGES, "forming"];
        let leave_files = || files.map(|name| fs::write(path.join(name), "").unwrap());

        leave_files();
        assert!(NewDirectory::open(path, "h1:1").unwrap().is_some());
        assert!(!files.iter().any(|name| path.join(name).exists()));

        leave_files();
        let identity = new_identity("h1:1").unwrap().render();
        fs::write(path.join("info.yaml"), identity).unwrap();
        assert!(NewDirectory::open(path, "h1:1").unwrap().is_none());
        assert!(files[1..].iter().all(|name| path.join(name).exists()));
    }
}
