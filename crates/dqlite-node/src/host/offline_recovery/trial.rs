//! Starts the copy of a directory without a network: once to recover it, and once to check it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use dqlite_control::Options;
use dqlite_control::address::canonical;
use dqlite_log::message::MAX_DATA_BYTES;
use dqlite_proto::NodeInfo;
use dqlite_raft::Peer;
use dqlite_store::{State, Store};

use crate::archive::lineage;
use crate::config::NodeConfig;
use crate::error::HostError;
use crate::replica::{Replica, Setup};
use crate::resources::memory_limit;
use crate::storage::data_dir::DataDir;
use crate::storage::info_yaml::StoredIdentity;
use crate::storage::{aside, raft_log};

/// The number of entries causes no snapshot. The size of the log still can.
const SNAPSHOT_THRESHOLD: u32 = 1 << 30;

/// A checksum of the pages of each database, by name; `None` if it has lost an inner node.
pub(super) type Checksums = BTreeMap<String, Option<u64>>;

/// Replaces the members in the log, and starts raft to see that it leads. `former` are the
/// members that the log has had.
pub(super) fn replace_members(
    info: &StoredIdentity,
    directory: &Path,
    former: &[NodeInfo],
) -> Result<Checksums, HostError> {
    let fail = |reason| HostError::data_dir(directory, &reason);
    raft_log::force_only_member(directory, info.id, &info.address).map_err(fail)?;
    // The original directory keeps the damaged files.
    for name in aside::names(directory).map_err(fail)? {
        fs::remove_file(directory.join(name)).map_err(fail)?;
    }

    let address = canonical(&info.address);
    let has_moved = former.iter().all(|it| canonical(&it.address) != address);
    as_leader(info, directory, |store| {
        let failed = |reason| HostError::Start(format!("record the recovery: {reason}"));
        lineage::record_recovery(store).map_err(failed)?;
        if has_moved {
            lineage::record_move(store).map_err(failed)?;
        }
        Ok(checksums(store))
    })
}

/// Fails unless the directory starts again, with the expected databases.
pub(super) fn check_restart(
    info: &StoredIdentity,
    directory: &DataDir,
    expected: &Checksums,
) -> Result<(), HostError> {
    let failed = |what: String| HostError::Damaged {
        path: directory.path().to_owned(),
        reason: format!("the recovered copy {what}; the original directory is unchanged"),
    };
    let found = as_leader(info, directory.path(), |store| Ok(checksums(store)))
        .map_err(|reason| failed(format!("does not start a second time: {reason}")))?;
    let mut names = expected.keys().chain(found.keys());
    match names.find(|name| expected.get(*name) != found.get(*name)) {
        Some(name) => Err(failed(format!("has other data in {name} after a restart"))),
        None => Ok(()),
    }
}

/// Starts raft, calls `work` when the whole log is applied, and stops raft.
fn as_leader<T>(
    info: &StoredIdentity,
    directory: &Path,
    work: impl FnOnce(&Store) -> Result<T, HostError>,
) -> Result<T, HostError> {
    let failed = |reason| HostError::start(directory, &reason);
    let replica = Replica::start(setup(info, directory)).map_err(failed)?;
    let leads = replica.barrier().map_err(failed);
    let result = leads.and_then(|()| work(&replica.store));
    replica.raft.stop();
    result
}

fn setup(info: &StoredIdentity, directory: &Path) -> Setup {
    let mut config = NodeConfig {
        snapshot_threshold: SNAPSHOT_THRESHOLD,
        ..NodeConfig::read_checked(&Options::new())
    };
    // The node's own threshold is not known, so the format stays if the memory allows it.
    let memory = memory_limit::budget(&config).limit().unwrap_or(u64::MAX);
    config.page_file_threshold_bytes = Some(MAX_DATA_BYTES.min(memory / 2));
    Setup {
        config,
        own: Peer {
            id: info.id,
            address: info.address.clone(),
        },
        directory: directory.to_owned(),
        network: None,
    }
}

/// Runs no SQL and fails for no stored page, so that one corrupt database does not prevent the
/// recovery of all.
fn checksums(store: &Store) -> Checksums {
    let mut checksums = Checksums::new();
    for (name, state) in store.snapshot().databases() {
        // Each start discards an unfinished restore, whose name is not UTF-8.
        let Ok(name) = str::from_utf8(name) else {
            continue;
        };

        let mut sum = 0_u64;
        let read = state.visit_pages_not_in(&State::default(), |_, page| {
            sum = sum.wrapping_add(page);
        });
        checksums.insert(name.to_owned(), read.ok().map(|()| sum));
    }
    checksums
}

#[cfg(test)]
mod tests {

    use dqlite_log::names::SegmentName;

    use super::*;
    use crate::replica::records::internal_database;

    #[test]
    fn copy_that_loses_data_after_its_first_start_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let (path, address) = (folder.path(), "h1:1".to_owned());
        let directory = DataDir::open(path, &address).unwrap();
        let info = StoredIdentity { id: 1, address };
        let commit = |sql| {
            let work = |store: &Store| Ok(internal_database::commit(store, sql));
            as_leader(&info, path, work).unwrap().unwrap();
        };
        commit("CREATE TABLE t AS SELECT 1 AS v");
        let expected = replace_members(&info, path, &[]).unwrap();
        let check = || check_restart(&info, &directory, &expected).map_err(|it| it.to_string());
        assert_eq!(check(), Ok(()));

        commit("UPDATE t SET v = 2");
        assert!(check().unwrap_err().contains("has other data"));

        fs::remove_file(path.join(SegmentName::Closed(1, 1).to_string())).unwrap();
        assert!(check().unwrap_err().contains("does not start"));
    }
}
