//! The file `cluster-id`: a copy of the cluster's id for the time before the log is applied, and
//! for spares, which have no log.
//!
//! It also names the node. So it does not count after the directory has got another identity, also
//! not from a program that does not know the file.

use std::io;
use std::path::Path;

use dqlite_client::internal::whole_file::{self, Limit};

use crate::peer::cluster_id::ClusterId;
use crate::storage::data_dir::{CLUSTER_ID_FILE, DataDir};

/// A file that cannot be read counts as missing, because the node learns the id again.
pub(crate) fn read(directory: &Path, node: u64) -> Option<ClusterId> {
    let text = whole_file::read_text(directory.join(CLUSTER_ID_FILE), Limit::SETTINGS).ok()?;
    let (cluster, owner) = text.trim_end().split_once(" of node ")?;
    ClusterId::parse(cluster).filter(|_| owner.parse() == Ok(node))
}

pub(crate) fn write(dir: &DataDir, node: u64, cluster: ClusterId) -> io::Result<()> {
    dir.write(
        CLUSTER_ID_FILE,
        format!("{cluster} of node {node}\n").as_bytes(),
    )
}
