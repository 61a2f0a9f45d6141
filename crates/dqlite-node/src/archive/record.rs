//! Lets the cluster remember its archive, so that a leader without that option is noticed.
//!
//! The first leader that has the option `archive` records it. An operator changes the record by
//! giving all members another archive, and deletes it with `dqlite archive forget`.

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::Failure;
use dqlite_raft::State;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::node_context::NodeContext;
use crate::peer::client::PeerClient;
use crate::replica::Replica;
use crate::replica::records::archive_table::{self, ArchivePlaces};
use crate::session::failures::{check_disks, not_leader, of_store};
use crate::time::{unix_ms, until_next};

const INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A separate archiver that has reported within this time counts as writing its archive.
const MAX_REPORT_AGE_S: u64 = 300;

/// Runs for as long as the node.
pub(crate) async fn run(node: Arc<NodeContext>) {
    let archive = node.live.get(|_, extra| super::open(extra)).ok().flatten();
    node.replica.archive_places.lock().own = archive.map(|it| it.to_string());

    let mut read_in = None;
    loop {
        let status = node.replica.raft.status();
        if status.state == State::Leader && node.replica.affiliation.cluster().is_some() {
            if read_in != Some(status.term) {
                read_in = as_leader(&node, read).await.then_some(status.term);
            }
            if read_in.is_some() && should_record_own(&node).await {
                as_leader(&node, record_own).await;
            }
        }
        sleep(until_next(INTERVAL)).await;
    }
}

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
            "this leader writes {own}, and not the cluster's archive {recorded}. Give all nodes the \
             same option archive"
        ),
        None => format!(
            "this leader lacks the option archive, so nobody writes {recorded}. Give all nodes that \
             option, or run `dqlite archive forget`"
        ),
    })
}

/// Answers `FORGET_ARCHIVE`.
pub(crate) fn forget(replica: &Replica) -> Result<(), Failure> {
    check_leader(replica)?;
    write(replica, None)?;
    tracing::warn!("an administrator has let the cluster forget its archive");
    Ok(())
}

async fn should_record_own(node: &NodeContext) -> bool {
    let ArchivePlaces { own, recorded } = node.replica.archive_places.lock().clone();
    let Some(own) = own.filter(|own| Some(own) != recorded.as_ref()) else {
        return false;
    };
    if recorded.is_none() {
        return true;
    }

    // One machine with a wrong option must not move the archive.
    for member in node.replica.members() {
        if member.id != node.id && place_of(node, &member.address).await.as_ref() != Some(&own) {
            return false;
        }
    }
    true
}

async fn place_of(node: &NodeContext, address: &str) -> Option<String> {
    let mut peer = PeerClient::connect(&node.security, address, ANSWER_TIMEOUT)
        .await
        .ok()?;
    let status = peer.status(Duration::ZERO).await.ok()??;
    Some(status["archive"]["own"].as_str()?.to_owned())
}

/// Returns false if the step must be repeated. A full or failing disk is reported elsewhere.
async fn as_leader(node: &NodeContext, step: fn(&Replica) -> Result<(), Failure>) -> bool {
    let replica = Arc::clone(&node.replica);
    let done = spawn_blocking(move || check_leader(&replica).and_then(|()| step(&replica)));
    matches!(done.await, Ok(Ok(())))
}

/// With the lease, a new leader has applied the entries of its predecessor.
fn check_leader(replica: &Replica) -> Result<(), Failure> {
    if replica.affiliation.is_sound() && (replica.has_lease() || replica.wait_for_lease()) {
        return Ok(());
    }
    Err(not_leader())
}

fn read(replica: &Replica) -> Result<(), Failure> {
    let recorded = archive_table::read(&replica.store).map_err(|error| of_store(error, replica))?;
    replica.archive_places.lock().recorded = recorded;
    Ok(())
}

fn record_own(replica: &Replica) -> Result<(), Failure> {
    let own = replica.archive_places.lock().own.clone();
    write(replica, own.as_deref())
}

fn write(replica: &Replica, place: Option<&str>) -> Result<(), Failure> {
    check_disks(replica)?;
    archive_table::write(&replica.store, place).map_err(|error| of_store(error, replica))?;
    read(replica)
}
