//! Carries a recovery out on a copy, and exchanges the copy with the original at the end.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Read as _};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{mem, thread};

use dqlite_log::names::PAGES;
use dqlite_log::{Directory, SystemDirectory};
use dqlite_proto::{NodeInfo, Role};
use dqlite_store::{INTERNAL_DATABASE, PAGE_BYTES, PageFile, is_draft};
use rustix::fs::{
    Access, AtFlags, CWD, SeekFrom, StatxAttributes, StatxFlags, access, seek, statx,
};
use rustix::io::Errno;

use super::{exchange, trial};
use crate::error::HostError;
use crate::membership::discovery::random_id;
use crate::storage::damaged_data::LOST_TABLE;
use crate::storage::data_dir::{CONSOLE_KEY_FILE, DataDir, is_bootstrap};
use crate::storage::format_mark::{self, Mark};
use crate::storage::info_yaml::StoredIdentity;
use crate::storage::inspection::{Inspection, free, give_to_owner, lock_directory};
use crate::storage::{raft_log, whole_pages};
use crate::time::unix_ms;

/// Raft prepares segments of 24 MiB.
const SPARE_BYTES: u64 = 32 << 20;
/// A read error counts as damage after this time, about as in a running node.
const PASSING_ERROR_TIME: Duration = Duration::from_secs(5);
/// The maximum number of times that a failed block is read again.
const MAX_RETRIES: u32 = 12;
/// The number of blocks of the copy that are probed. The disk counts as failed if it delivers none.
const PROBED_BLOCKS: usize = 64;

/// The blocks that could not be read, and the reasons.
type FailedBlocks = Vec<(Range<u64>, io::Error)>;

/// A recovered node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The only member of the new cluster.
    pub member: NodeInfo,
    /// Where the former data is.
    pub kept: SetAside,
}

/// The unchanged former directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetAside(pub PathBuf);

/// Makes the node of this directory the only member of a cluster, with all readable entries of its
/// log. `address` is its address from now on.
///
/// After an error the directory is as before.
pub fn apply(source: &Inspection, address: &str) -> Result<Outcome, HostError> {
    let info = new_identity(address)?;
    let member = NodeInfo {
        id: info.id,
        address: info.address.clone(),
        role: Role::Voter,
    };
    let kept = replace(&source.path, |copy| {
        copy_data(source, copy).map_err(|reason| HostError::data_dir(copy, &reason))?;
        let databases = trial::replace_members(&info, copy, &source.log.configuration.members)?;
        let directory = DataDir::open(copy, address)?;
        trial::check_restart(&info, &directory, &databases)?;
        directory.found(&info, std::slice::from_ref(&member), false)?;
        mark_differences(copy).map_err(|reason| HostError::data_dir(copy, &reason))?;
        directory.formed()
    })?;
    Ok(Outcome { member, kept })
}

/// The copy has the log of a node that may have crashed, and a new `info.yaml`.
fn mark_differences(copy: &Path) -> io::Result<()> {
    let directory: Arc<dyn Directory> = Arc::new(SystemDirectory::at(copy)?);
    if whole_pages::has_differences(&raft_log::load(&directory)?) {
        format_mark::set(&*directory, Mark::Differences)?;
    }
    Ok(())
}

/// Replaces a directory by an empty one whose node joins the cluster of `member` when it starts.
pub fn prepare_to_join(
    directory: &Path,
    address: &str,
    member: &NodeInfo,
) -> Result<SetAside, HostError> {
    let info = new_identity(address)?;
    replace(directory, |copy| {
        DataDir::open(copy, address)?.found(&info, std::slice::from_ref(member), true)
    })
}

/// A new id for the node at this address.
pub(in crate::host) fn new_identity(address: &str) -> Result<StoredIdentity, HostError> {
    let mut id = 0;
    while id == 0 || is_bootstrap(id) {
        id = random_id().map_err(|reason| HostError::Identity(format!("draw an id: {reason}")))?;
    }
    let address = address.to_owned();
    Ok(StoredIdentity { id, address })
}

/// Lets `fill` build a new directory, then exchanges it with `directory`.
fn replace(
    directory: &Path,
    fill: impl FnOnce(&Path) -> Result<(), HostError>,
) -> Result<SetAside, HostError> {
    let fail = |reason: io::Error| HostError::data_dir(directory, &reason);
    let _locks = lock_directory(directory)
        .map_err(fail)?
        .map_err(|by| HostError::Locked {
            path: directory.to_owned(),
            by,
        })?;
    let stays = is_mount_point(directory).map_err(fail)? || !has_writable_parent(directory);
    let place = |name: &str| {
        if stays {
            directory.join(name)
        } else {
            exchange::beside(directory, &format!(".{name}"))
        }
    };
    let copy = place("recovering");
    let filled = remove(&copy)
        .and_then(|()| DirBuilder::new().mode(0o700).create(&copy))
        .map_err(|reason| HostError::data_dir(&copy, &reason))
        .and_then(|()| fill(&copy))
        .and_then(|()| give_to_owner(&copy, directory).map_err(fail));
    if let Err(reason) = filled {
        // The first error is reported. The next attempt removes a leftover.
        let _ = remove(&copy);
        return Err(reason);
    }
    let aside = place(&format!("before-recover-{}", unix_ms()));
    if stays {
        exchange::files(&copy, directory, &aside)
    } else {
        exchange::directories(&copy, directory, &aside)
    }
    .map_err(fail)?;
    Ok(SetAside(aside))
}

fn remove(copy: &Path) -> io::Result<()> {
    match fs::remove_dir_all(copy) {
        Err(reason) if reason.kind() != io::ErrorKind::NotFound => Err(reason),
        _ => Ok(()),
    }
}

/// A mount point cannot be renamed, so its files are moved one by one.
fn is_mount_point(directory: &Path) -> io::Result<bool> {
    let parent = directory.parent().unwrap_or(directory);
    // A bind mount can have the device of its parent. Linux tells of it since version 5.8.
    let status = statx(CWD, directory, AtFlags::empty(), StatxFlags::empty());
    let is_root = status.is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    Ok(is_root || fs::metadata(directory)?.dev() != fs::metadata(parent)?.dev())
}

/// The owner of `/var/lib/app` can neither rename that directory nor create one beside it.
fn has_writable_parent(directory: &Path) -> bool {
    access(directory.join(".."), Access::WRITE_OK).is_ok()
}

/// Copies what a node needs.
fn copy_data(source: &Inspection, copy: &Path) -> io::Result<()> {
    let free = free(copy)?;
    if free < source.bytes + SPARE_BYTES {
        let needed = (source.bytes + SPARE_BYTES) >> 20;
        let text = format!(
            "a copy needs {needed} MiB, {} MiB are free; free some space, or move the directory \
             to a larger disk",
            free >> 20
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }

    let mut read_errors = Vec::new();
    for entry in fs::read_dir(&source.path)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !is_transient(&name) && entry.file_type()?.is_file() {
            let skipped = copy_file(&entry.path(), &copy.join(entry.file_name()))?;
            read_errors.extend(skipped.map(|reason| (entry.path(), reason)));
        }
    }

    // A bad sector does no harm if nothing needs it, or if the operator has accepted its loss. Any
    // other error may pass, and must not cost intact data.
    if let Some((file, reason)) = read_errors.first()
        && has_lost_more(&Inspection::read(copy)?, source)
    {
        let effect = "the copy would lack data that was readable before";
        return Err(refusal(file, reason, effect));
    }

    // A probe cannot see each outage: without direct I/O, the cache of the system answers it.
    if let Some((file, reason)) = read_errors.iter().find(|(file, _)| file.ends_with(PAGES))
        && has_lost_every_database(copy)?
    {
        return Err(refusal(file, reason, "the copy would lose every database"));
    }
    Ok(())
}

fn refusal(file: &Path, reason: &io::Error, effect: &str) -> io::Error {
    let file = file.display();
    let text = format!("read {file}: {reason}; {effect}. Check the disk, and recover again");
    io::Error::new(reason.kind(), text)
}

/// Returns true if each of the users' databases has lost its first page or an inner node.
fn has_lost_every_database(copy: &Path) -> io::Result<bool> {
    let directory: Arc<dyn Directory> = Arc::new(SystemDirectory::at(copy)?);
    let newest = raft_log::load(&directory)?.snapshot;
    let Some(stored) = newest.and_then(|it| it.state.stored) else {
        return Ok(false);
    };

    let lost = stored.with_lost_blocks();
    let names = stored.databases().map(|(name, _)| name);
    let of_users = names.filter(|name| !is_draft(name) && *name != INTERNAL_DATABASE.as_bytes());
    let names: Vec<&[u8]> = of_users.collect();
    Ok(!names.is_empty() && names.iter().all(|name| lost.contains(*name)))
}

/// A count of the damaged blocks would not do, because a lost inner node hides all damage below it.
fn has_lost_more(copy: &Inspection, source: &Inspection) -> bool {
    (&copy.log.snapshot, copy.log.end) != (&source.log.snapshot, source.log.end)
        || !copy.damaged_slots.is_subset(&source.damaged_slots)
}

/// Leaves zeros in place of the blocks that cannot be read. Returns the error of such a block.
fn copy_file(from: &Path, to: &Path) -> io::Result<Option<io::Error>> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true).mode(0o600);
    let mut file = options.open(to)?;
    let mut source = File::open(from)?;
    file.set_len(source.metadata()?.len())?;

    // The holes of the page file stay holes.
    let (mut end, mut data, mut failed) = (0, Vec::new(), Vec::new());
    loop {
        let start = match seek(&source, SeekFrom::Data(end)) {
            Err(Errno::NXIO) => break,
            start => start?,
        };
        end = seek(&source, SeekFrom::Hole(start))?;
        seek(&source, SeekFrom::Start(start))?;
        seek(&file, SeekFrom::Start(start))?;
        data.push(start..end);

        if io::copy(&mut (&mut source).take(end - start), &mut file).is_err() {
            failed.extend(copy_readable_blocks(&source, &file, start..end)?);
        }
    }

    let copy_block = |block| copy_readable_blocks(&source, &file, block);
    let mut failed = retry(failed, PASSING_ERROR_TIME, copy_block)?;

    // Bad sectors do not take a whole file. The inspection may have met the same outage, and the
    // copy would then pass for complete with zeros in place of all databases.
    if let Some((_, reason)) = failed.first()
        && from.ends_with(PAGES)
    {
        if !disk_delivers_pages(from, &file, &data)? {
            let effect = "no part of the file can be read from the disk";
            return Err(refusal(from, reason, effect));
        }

        // The outage may have ended between the last attempt and the probe.
        failed = retry(failed, Duration::ZERO, copy_block)?;
    }

    file.sync_all()?;
    Ok(failed.into_iter().next().map(|(_, reason)| reason))
}

/// Returns true if the disk itself delivers a block that the copy has got of the page file. During
/// an outage, the copy still gets the blocks that the system has in its cache.
fn disk_delivers_pages(source: &Path, copy: &File, data: &[Range<u64>]) -> io::Result<bool> {
    let directory = source.parent().expect("the file is in a directory");
    let uncached = SystemDirectory::at(directory)?.open_uncached(PAGES)?;

    // The system reads a hole without the disk, so zeros prove nothing.
    let has_data = |start: &u64| {
        let mut block = [0; PAGE_BYTES];
        copy.read_exact_at(&mut block, *start).is_ok() && block != [0; PAGE_BYTES]
    };
    let starts = data.iter().flat_map(|bytes| {
        let first = bytes.start.next_multiple_of(PAGE_BYTES as u64);
        (first..bytes.end).step_by(PAGE_BYTES)
    });

    let mut probed = starts.filter(has_data).take(PROBED_BLOCKS);
    Ok(probed.any(|start| uncached.read_at(&mut [0; PAGE_BYTES], start).is_ok()))
}

/// Copies the failed blocks again after a pause. Returns those that still fail.
///
/// One short outage could cover both the inspection and the copy, and would pass for damage. It
/// can also end in the middle of an attempt, so each attempt that gains a block is repeated.
fn retry(
    mut failed: FailedBlocks,
    pause: Duration,
    mut copy_block: impl FnMut(Range<u64>) -> io::Result<FailedBlocks>,
) -> io::Result<FailedBlocks> {
    for _ in 0..MAX_RETRIES {
        let count = failed.len();
        if count == 0 {
            break;
        }

        thread::sleep(pause);
        for (block, _) in mem::take(&mut failed) {
            failed.extend(copy_block(block)?);
        }
        if failed.len() == count {
            break;
        }
    }
    Ok(failed)
}

/// Returns the blocks that could not be read. Only an error of a write is a failure.
fn copy_readable_blocks(source: &File, copy: &File, bytes: Range<u64>) -> io::Result<FailedBlocks> {
    let mut failed = Vec::new();
    for start in bytes.clone().step_by(PAGE_BYTES) {
        let end = bytes.end.min(start + PAGE_BYTES as u64);
        let mut block = [0; PAGE_BYTES];
        let block = &mut block[..usize::try_from(end - start).expect("it is at most a page")];

        match source.read_exact_at(block, start) {
            Ok(()) => copy.write_all_at(block, start)?,
            Err(reason) => failed.push((start..end, reason)),
        }
    }
    Ok(failed)
}

/// The identity, marks, locks and temporary files of the former node.
fn is_transient(name: &str) -> bool {
    let ours = [
        "info.yaml",
        "cluster.yaml",
        "join",
        "forming",
        "left",
        "outdated",
        "node.lock",
        "dqlite-lock",
        "node.sock",
        CONSOLE_KEY_FILE,
        LOST_TABLE,
        PageFile::FAILED_SLOTS,
    ];
    ours.contains(&name) || name.starts_with("tmp-") || name.starts_with("corrupt-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outage_that_ends_during_a_retry_costs_only_the_bad_sector() {
        let failure = |block| (block, io::Error::other("read error"));
        let mut reads = 0;
        let copy_block = |block: Range<u64>| {
            reads += 1;
            let fails = reads <= 2 || block.start == 3;
            Ok(Vec::from_iter(fails.then(|| failure(block))))
        };

        let failed = (0..5).map(|start| failure(start..start + 1)).collect();
        let failed = retry(failed, Duration::ZERO, copy_block).unwrap();
        let starts: Vec<_> = failed.iter().map(|(block, _)| block.start).collect();
        assert_eq!(starts, [3]);
    }

    #[test]
    fn copy_may_lack_only_the_blocks_that_were_known_as_damaged() {
        let empty = tempfile::tempdir().unwrap();
        let with = |slots: &[u32]| Inspection {
            damaged_slots: slots.iter().copied().collect(),
            ..Inspection::read(empty.path()).unwrap()
        };

        let source = with(&[7, 8, 9]);
        assert!(!has_lost_more(&with(&[]), &source));
        assert!(!has_lost_more(&with(&[7, 8, 9]), &source));
        assert!(has_lost_more(&with(&[7, 70]), &source));
    }
}
