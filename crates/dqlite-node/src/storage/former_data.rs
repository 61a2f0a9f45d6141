//! Puts aside the data of a node that is no member any more, so that it can join again.
//!
//! ```text
//! DIR/former.part/      collects the files
//! DIR/former-CLUSTER/   has them afterwards
//! ```
//!
//! A node may leave at each stop, so only its last data of each cluster is kept. The mark `left`
//! stays meanwhile: an interrupted move is never started, and the next start finishes it.

use std::path::Path;
use std::{fs, io};

use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_log::SystemDirectory;
use dqlite_log::names::is_of_raft;

use super::damaged_data::{collect, sync};
use super::data_dir::CLUSTER_ID_FILE;
use crate::peer::cluster_id::ClusterId;
use crate::time::unix_ms;

const UNFINISHED: &str = "former.part";

/// Moves raft's files and the identity away. The list of members stays: it leads to the cluster.
pub(crate) fn move_aside(directory: &Path) -> io::Result<()> {
    let (unfinished, names) = (
        directory.join(UNFINISHED),
        SystemDirectory::names(directory)?,
    );
    if !names.contains(UNFINISHED) && !names.iter().any(|name| is_of_raft(name)) {
        return Ok(());
    }
    collect(directory, &unfinished, &["info.yaml"])?;
    let name = cluster(directory).map_or_else(|| unix_ms().to_string(), |id| id.to_string());
    let former = directory.join(format!("former-{name}"));
    if former.exists() {
        fs::remove_dir_all(&former)?;
    }
    fs::rename(unfinished, former)?;
    sync(directory)
}

fn cluster(directory: &Path) -> Option<ClusterId> {
    let text = whole_file::read_text(directory.join(CLUSTER_ID_FILE), Limit::SETTINGS).ok()?;
    ClusterId::parse(text.split(' ').next()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_data_of_each_cluster_is_kept() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = temporary.path();
        let [one, other] = [7, 8].map(|number| ClusterId::from_number(number).unwrap());
        // The second move was interrupted, and the last one finds nothing to keep.
        for (cluster, file) in [
            (one, "open-1"),
            (one, "former.part/open-2"),
            (other, "open-3"),
            (other, "cluster.yaml"),
        ] {
            fs::create_dir_all(directory.join(file).parent().unwrap()).unwrap();
            fs::write(directory.join(file), "x").unwrap();
            let id = format!("{cluster} of node 1\n");
            fs::write(directory.join(CLUSTER_ID_FILE), id).unwrap();
            move_aside(directory).unwrap();
        }
        let list =
            |name: &str| Vec::from_iter(SystemDirectory::names(&directory.join(name)).unwrap());
        let [one, other] = [one, other].map(|cluster| format!("former-{cluster}"));
        assert_eq!(list(&one), ["open-2"]);
        assert_eq!(list(&other), ["open-3"]);
        assert_eq!(list(""), [CLUSTER_ID_FILE, "cluster.yaml", &one, &other]);
    }
}
