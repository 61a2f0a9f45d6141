//! Where each member has its data on its own machine. A program that finds an empty directory there
//! asks for this, to tell a wrong `data_dir` from a lost disk.
//!
//! The file `member-directories` keeps the paths over a restart. It is not synced: without it, such
//! a program replaces the member, with a warning.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dqlite_client::internal::whole_file::{self, Limit};
use parking_lot::Mutex;

use crate::storage::data_dir::write_unsynced;

/// By the id of the member.
pub(crate) type Directories = BTreeMap<u64, String>;

pub(crate) struct MemberDirectories {
    known: Mutex<Directories>,
    file: PathBuf,
}

impl MemberDirectories {
    /// A missing or damaged file has no paths.
    pub(in crate::replica) fn read(directory: &Path, own_id: u64) -> Self {
        let file = directory.join("member-directories");
        let text = whole_file::read(&file, Limit::SETTINGS).unwrap_or_default();
        let mut known: Directories = serde_json::from_slice(&text).unwrap_or_default();
        known.insert(own_id, directory.display().to_string());

        Self {
            known: Mutex::new(known),
            file,
        }
    }

    pub(crate) fn get(&self) -> Directories {
        self.known.lock().clone()
    }

    /// Replaces all paths. This waits for the disk.
    pub(crate) fn set(&self, directories: Directories) {
        let text = serde_json::to_vec(&directories).expect("a map of strings");
        *self.known.lock() = directories;
        if let Err(error) = write_unsynced(&self.file, &text) {
            tracing::debug!("cannot write {}: {error}", self.file.display());
        }
    }
}
