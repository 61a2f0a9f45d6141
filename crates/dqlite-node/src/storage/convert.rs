//! Turns the directory of a stopped node back into format 1.
//!
//! After a crash at any step, this version opens the directory, and a second run completes the
//! conversion. go-dqlite opens the directory only once all roots and all differences are gone.

use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use dqlite_log::names::{self, PAGES, RESERVE, TEMPORARY_PREFIX};
use dqlite_log::{
    Directory, EntryKind, Loaded, LoadedSnapshot, SEGMENT_BYTES, SystemDirectory, is_lack_of_space,
    snapshot,
};
use dqlite_store::PageFile;

use super::format_mark::{self, Mark};
use super::inspection::{give_to_owner, lock_directory};
use super::raft_log::{self, CheckedSnapshot};
use super::whole_pages;
use crate::error::HostError;

/// Returns the size of the converted data; `None` if the directory had no root.
pub fn to_format_1(path: &Path) -> Result<Option<u64>, HostError> {
    let fail = |reason: io::Error| HostError::data_dir(path, &reason);
    fs::metadata(path.join("info.yaml"))
        .map_err(|reason| HostError::data_dir(&path.join("info.yaml"), &reason))?;
    let _locks = lock_directory(path)
        .map_err(fail)?
        .map_err(|by| HostError::Locked {
            path: path.to_owned(),
            by,
        })?;
    let directory: Arc<dyn Directory> = Arc::new(SystemDirectory::at(path).map_err(fail)?);
    let loaded = raft_log::load(&directory).map_err(fail)?;
    if let Some(damage) = loaded.damage.first() {
        return Err(HostError::Damaged {
            path: path.to_owned(),
            reason: format!("{damage}; nothing was converted, see `dqlite doctor`"),
        });
    }
    if let Some(index) = last_reference(&loaded) {
        return Err(fail(io::Error::other(format!(
            "entry {index} of the log is a large copy, restore or transaction, which older \
             versions cannot apply; nothing was converted. Start the node, stop it after its next \
             snapshot, a few seconds later, and convert again. If no snapshot comes, the node's \
             log names the database that prevents it"
        ))));
    }

    // The node may run as another user than this process.
    let converted = remove_differences(&directory, loaded, SEGMENT_BYTES).and_then(|loaded| {
        refuse_draft(&loaded)?;
        convert(&*directory, loaded.snapshot)
    });
    let given = give_to_owner(path, path);
    converted
        .and_then(|bytes| given.map(|()| bytes))
        .map_err(fail)
}

/// Gives the log whole pages. Returns what the directory has then.
pub(crate) fn remove_differences(
    directory: &Arc<dyn Directory>,
    loaded: Loaded<CheckedSnapshot>,
    max_expanded_bytes: u64,
) -> io::Result<Loaded<CheckedSnapshot>> {
    let is_marked = format_mark::is_set(&**directory, Mark::Differences)?;
    if !is_marked && !whole_pages::has_differences(&loaded) {
        return Ok(loaded);
    }
    drop(loaded);

    directory.remove(RESERVE)?;
    whole_pages::rewrite_log(directory, max_expanded_bytes).map_err(|it| with_advice(&it))?;
    raft_log::load(directory)
}

fn refuse_draft(loaded: &Loaded<CheckedSnapshot>) -> io::Result<()> {
    // Upstream would never delete the draft, and would keep it in memory.
    let stored = loaded
        .snapshot
        .as_ref()
        .and_then(|it| it.state.stored.as_ref());
    if stored.is_some_and(|it| it.databases().any(|(name, _)| dqlite_store::is_draft(name))) {
        return Err(io::Error::other(
            "the snapshot has an unfinished large transaction or restore; nothing was converted. \
             Start the node, stop it a few seconds after that has ended, and convert again",
        ));
    }
    Ok(())
}

/// The last entry of the log that only this format knows.
fn last_reference<T>(loaded: &Loaded<T>) -> Option<u64> {
    let mut last = None;
    for (index, entry) in loaded.entries_after_snapshot() {
        if entry.kind == EntryKind::Command && !dqlite_store::is_portable(&entry.data) {
            last = Some(index);
        }
    }
    last
}

/// Adds the next step to the reason why the snapshot of format 1 could not be written.
fn with_advice(reason: &io::Error) -> io::Error {
    let repair = "start the node, so that another member repairs that database, or drop and \
                  restore it. Stop the node after its next snapshot, a few seconds later";
    let advice = if is_lack_of_space(reason) {
        "free space for a compressed copy of the data, or start the node and drop a database"
            .to_owned()
    } else if reason.kind() == io::ErrorKind::InvalidData {
        repair.to_owned()
    } else {
        format!("check the disk. If a read error in a database lasts, {repair}")
    };
    let text = format!("{reason}; nothing was converted: {advice}, and convert again");
    io::Error::new(reason.kind(), text)
}

pub(crate) fn convert(
    directory: &dyn Directory,
    newest: Option<LoadedSnapshot<CheckedSnapshot>>,
) -> io::Result<Option<u64>> {
    let (mut kept, mut bytes) = (newest.as_ref().map(|it| it.name), None);
    if let Some(LoadedSnapshot {
        name,
        description,
        state,
    }) = newest
        && let Some(data) = state.stored
    {
        let time_ms = name.time_ms + 1;
        directory.remove(RESERVE)?;
        snapshot::write(directory, &description, time_ms, |name| {
            snapshot::write_data(directory, name, &data, true)
        })
        .map_err(|reason| with_advice(&reason))?;
        (kept, bytes) = (
            Some(names::SnapshotName { time_ms, ..name }),
            Some(data.bytes()),
        );
    }
    let files = directory.list()?;
    if files.contains(PAGES) {
        // The kept snapshot must be durable before the others go.
        directory.sync()?;
        let mut others = names::snapshots(&files)
            .into_iter()
            .filter(|it| Some(*it) != kept);
        others.try_for_each(|name| snapshot::remove(directory, name))?;
        let mut unfinished = files.iter().filter(|it| it.starts_with(TEMPORARY_PREFIX));
        unfinished.try_for_each(|name| directory.remove(name))?;
    }
    directory.sync()?;
    format_mark::clear(directory, Mark::PageFile)?;
    directory.remove(PageFile::FAILED_SLOTS)?;
    directory.remove(PAGES)?;
    directory.sync().map(|()| bytes)
}
