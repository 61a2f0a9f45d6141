//! Lets the cluster remember its archive, so that a leader without that option is noticed.
//!
//! The first leader that has the option `archive` records it. An operator changes the record by
//! giving all members another archive, and deletes it with `dqlite archive forget`.

use dqlite_proto::Failure;
use dqlite_raft::State;

use super::lineage;
use crate::replica::Replica;
use crate::replica::records::archive_table;
use crate::session::failures::{check_disks, not_leader, of_store, refused};
use crate::time::unix_ms;

/// A separate archiver that has reported within this time counts as writing its archive.
const MAX_REPORT_AGE_S: u64 = 300;

/// Says why the archive of the cluster is not written, if this node leads.
pub(crate) fn problem(replica: &Replica) -> Option<String> {
    if replica.raft.status().state != State::Leader {
        return None;
    }
    let places = replica.archive_places.lock().clone();
    let written = written_places(replica);

    let missed = places.recorded.filter(|place| !written.contains(place));
    match (places.own, missed) {
        (Some(own), Some(recorded)) if own != recorded => Some(format!(
            "this leader writes {own}, and not the cluster's archive {recorded}. Give all nodes \
             the same option archive"
        )),
        (None, Some(recorded)) => Some(format!(
            "this leader lacks the option archive, so nobody writes {recorded}. Give all nodes \
             that option, or run `dqlite archive forget`"
        )),
        (None, None) if places.awaits_archive && written.is_empty() => Some(
            "the cluster has not been archived since it got a new address. If it replaces the \
             original, run `dqlite archive claim` for it, and start its archiver. If it needs no \
             archive, run `dqlite archive forget`"
                .to_owned(),
        ),
        _ => None,
    }
}

/// The archives that are up to date.
pub(crate) fn written_places(replica: &Replica) -> Vec<String> {
    let now_ms = unix_ms();
    let mut places = Vec::new();
    for (place, time) in replica.archives.seconds(now_ms) {
        if (now_ms / 1000).saturating_sub(time) < MAX_REPORT_AGE_S {
            places.push(place);
        }
    }
    places
}

/// Answers `CLAIM_ARCHIVE`.
pub(crate) fn claim(replica: &Replica) -> Result<(), Failure> {
    check_leader(replica)?;
    let moved = lineage::last_move(&replica.store).map_err(|error| of_store(error, replica))?;
    if moved.is_none() {
        return Err(refused(
            "the cluster has no new address to confirm, so nothing was changed. If its archive \
             refuses it, `dqlite cluster status` says what to do"
                .to_owned(),
        ));
    }

    check_disks(replica)?;
    lineage::confirm_move(&replica.store).map_err(|error| of_store(error, replica))?;
    tracing::warn!("an administrator has let the cluster continue the archive of its old address");
    read(replica)
}

/// Answers `FORGET_ARCHIVE`.
pub(crate) fn forget(replica: &Replica) -> Result<(), Failure> {
    check_leader(replica)?;
    let own = replica.archive_places.lock().own.clone();
    if let Some(own) = own {
        return Err(refused(format!(
            "the leader still writes {own}, and would record it again. First start all nodes \
             without the option archive"
        )));
    }

    write(replica, None)?;
    lineage::record_end_of_archive(&replica.store).map_err(|error| of_store(error, replica))?;
    end_wait(replica)?;
    tracing::warn!("an administrator has let the cluster forget its archive");
    Ok(())
}

/// With the lease, a new leader has applied the entries of its predecessor.
pub(crate) fn check_leader(replica: &Replica) -> Result<(), Failure> {
    if replica.affiliation.is_sound() && (replica.has_lease() || replica.wait_for_lease()) {
        return Ok(());
    }
    Err(not_leader())
}

pub(crate) fn read(replica: &Replica) -> Result<(), Failure> {
    let recorded = archive_table::read(&replica.store).map_err(|error| of_store(error, replica))?;
    let given_up =
        archive_table::read_given_up(&replica.store).map_err(|error| of_store(error, replica))?;
    let moved = lineage::last_move(&replica.store).map_err(|error| of_store(error, replica))?;

    let mut places = replica.archive_places.lock();
    places.recorded = recorded;
    places.given_up = given_up;
    places.awaits_archive = moved.is_some_and(|it| it.awaits_archive);
    Ok(())
}

/// Records that a cluster with a new address has an archive again, or needs none.
pub(crate) fn end_wait(replica: &Replica) -> Result<(), Failure> {
    check_disks(replica)?;
    lineage::end_wait_for_archive(&replica.store).map_err(|error| of_store(error, replica))?;
    read(replica)
}

pub(crate) fn record_own(replica: &Replica) -> Result<(), Failure> {
    let own = replica.archive_places.lock().own.clone();
    write(replica, own.as_deref())
}

fn write(replica: &Replica, place: Option<&str>) -> Result<(), Failure> {
    check_disks(replica)?;
    let now_s = unix_ms() / 1000;
    archive_table::write(&replica.store, place, now_s).map_err(|error| of_store(error, replica))?;
    read(replica)
}
