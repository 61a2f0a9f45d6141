//! The file `revoked`: a copy of the [`RevocationList`], as JSON.
//!
//! A member that starts alone cannot tell which entries of its log are committed. It serves local
//! reads from its snapshot, which may be older than a revocation that the member has enforced.

use std::io;
use std::path::Path;

use dqlite_client::internal::whole_file::{self, Limit};

use super::data_dir::DataDir;
use crate::revocation_list::RevocationList;

pub(super) const FILE: &str = "revoked";

/// A missing file has an empty list.
pub(crate) fn read(directory: &Path) -> io::Result<RevocationList> {
    match whole_file::read(directory.join(FILE), Limit::LIST) {
        Ok(text) => Ok(serde_json::from_slice(&text)?),
        Err(reason) if reason.kind() == io::ErrorKind::NotFound => Ok(RevocationList::default()),
        Err(reason) => Err(reason),
    }
}

pub(crate) fn write(directory: &DataDir, list: &RevocationList) -> io::Result<()> {
    directory.write(FILE, &serde_json::to_vec(list)?)
}

/// Empties the list of a node that starts over. It may join another cluster, where the numbers of
/// changes of its former cluster would undo revocations.
pub(crate) fn discard(directory: &DataDir) -> io::Result<()> {
    if !directory.path().join(FILE).try_exists()? {
        return Ok(());
    }
    write(directory, &RevocationList::default())
}
