//! Lets the cluster remember its archive, so that a leader without that option is noticed.
//!
//! The first leader that has the option `archive` records it. An operator changes the record by
//! giving all members another archive, and deletes it with `dqlite archive forget`.

use dqlite_proto::Failure;
use dqlite_raft::State;

use crate::replica::Replica;
use crate::replica::records::archive_table::{self, ArchivePlaces};
use crate::session::failures::{check_disks, not_leader, of_store, refused};
use crate::time::unix_ms;

/// A separate archiver that has reported within this time counts as writing its archive.
const MAX_REPORT_AGE_S: u64 = 300;

/// Says why the archive of the cluster is not written, if this node leads.
pub(crate) fn problem(replica: &Replica) -> Option<String> {
    let ArchivePlaces { own, recorded } = replica.archive_places.lock().clone();
    let recorded = recorded.filter(|place| Some(place) != own.as_ref())?;

    let now_ms = unix_ms();
    let is_written = |(place, time): &(String, u64)| {
        *place == recorded && (now_ms / 1000).saturating_sub(*time) < MAX_REPORT_AGE_S
    };
    let leads = replica.raft.status().state == State::Leader;
    if !leads || replica.archives.seconds(now_ms).iter().any(is_written) {
        return None;
    }

    Some(match own {
        Some(own) => format!(
            "this leader writes {own}, and not the cluster's archive {recorded}. Give all nodes \
             the same option archive"
        ),
        None => format!(
            "this leader lacks the option archive, so nobody writes {recorded}. Give all nodes \
             that option, or run `dqlite archive forget`"
        ),
    })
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
    replica.archive_places.lock().recorded = recorded;
    Ok(())
}

pub(crate) fn record_own(replica: &Replica) -> Result<(), Failure> {
    let own = replica.archive_places.lock().own.clone();
    write(replica, own.as_deref())
}

fn write(replica: &Replica, place: Option<&str>) -> Result<(), Failure> {
    check_disks(replica)?;
    archive_table::write(&replica.store, place).map_err(|error| of_store(error, replica))?;
    read(replica)
}
