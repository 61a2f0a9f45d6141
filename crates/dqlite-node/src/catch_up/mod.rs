//! Copies the data of another member into a node that has none, or whose data is too old.
//!
//! ```text
//!  newcomer: identity ─► which member has how much? ─► small: raft sends it, as to any member
//!                                                  └─► large: copy files ─► start engine ─► join
//!  member:   raft cannot send what it lacks ─► restart ─► new identity ─► like a newcomer
//! ```
//!
//! *Engine*: raft sends everything that a member lacks in one message, and members drop messages of
//! more than 500 MiB. The leader also forgets what it must send to a member only when the member is
//! removed, so a member that was away for too long gets a new id, as after the loss of its disk.
//!
//! The newcomer copies before it is a member, because the leader promotes a new member at once. A
//! node sends its files to whoever may add a member.

mod outdated;
mod oversized;
mod progress;
mod protocol;
mod received_files;
mod source;
mod source_client;

use std::path::Path;

use dqlite_control::{Missing, State};
use dqlite_proto::NodeInfo;
use nix::sys::statvfs::statvfs;
use tokio::task::JoinSet;

pub(crate) use self::outdated::{restart_if_outdated, tell_outdated_members};
pub(crate) use self::oversized::OversizedMessages;
use self::progress::Progress;
pub(crate) use self::protocol::SCHEMA;
use self::received_files::{ReceivedFiles, log_bytes};
pub(crate) use self::received_files::{finish, is_outdated, mark_outdated};
pub(crate) use self::source::FileSource;
use self::source_client::{CopyError, SourceClient};
use crate::config::NodeConfig;
use crate::config::address::canonical;
use crate::error::HostError;
use crate::host::memory_limit;
use crate::membership::discovery::RetryDelay;
use crate::memory_budget;
use crate::node_state::NodeState;
use crate::storage::data_dir::DataDir;
use crate::storage::integrity::snapshot_numbers;
use crate::tls::Security;

/// The node that needs data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Newcomer<'a> {
    pub(crate) config: &'a NodeConfig,
    pub(crate) dir: &'a DataDir,
    pub(crate) state: &'a NodeState,
    pub(crate) security: &'a Security,
    /// An id that has never voted.
    pub(crate) id: u64,
    /// The members that may have the data.
    pub(crate) members: &'a [NodeInfo],
}

/// What a member can send.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Offer {
    address: String,
    leads: bool,
    /// The index of the last entry.
    last: u64,
    /// The size of the message that raft would send.
    message_bytes: u64,
    /// The size of the files.
    file_bytes: u64,
}

/// Fills the data directory with a copy if there is too much data for raft. Returns false if raft
/// should send the data, also if no member can send files.
///
/// Tries all members until one copy is complete.
pub(crate) async fn copy_large_data(node: Newcomer<'_>) -> Result<bool, HostError> {
    let path = node.dir.path();
    let failed = |reason| HostError::data_dir(path, &reason);
    let mut files: Option<ReceivedFiles> = None;
    let mut progress = Progress::new(node.state, node.config.copy_bytes_per_second);
    let mut pause = RetryDelay::default();
    loop {
        let (offers, mut missing) = node.offers().await;
        let most = offers.iter().map(|offer| offer.message_bytes).max();
        // Raft has already failed for an outdated node, perhaps for lack of the leader's memory.
        let is_large =
            most.is_some_and(|bytes| bytes > max_message_bytes(node.config) || is_outdated(path));
        if files.is_none() && !is_large {
            return Ok(false);
        }
        for offer in by_preference(offers, u64::from(node.config.snapshot_trailing) / 2) {
            if files.is_none() {
                check_space(path, offer.file_bytes)?;
                files = Some(ReceivedFiles::begin(path).map_err(failed)?);
            }
            let Some(received) = files.as_mut() else {
                break;
            };
            match node
                .copy_from(&offer.address, received, &mut progress)
                .await
            {
                Ok(()) => {
                    if let Some(complete) = files.take() {
                        complete.install().map_err(failed)?;
                    }
                    tracing::info!("the copy from {} is complete", offer.address);
                    return Ok(true);
                }
                Err(CopyError::Disk(reason)) => return Err(failed(reason)),
                Err(reason) => {
                    tracing::warn!("copy data from {}: {reason}", offer.address);
                    if matches!(reason, CopyError::Outpaced | CopyError::Damaged(_)) {
                        files = None;
                    }
                    missing.push(Missing::new(offer.address, reason.to_string()));
                }
            }
        }
        let text = "copies data: no member sends it";
        node.state.enter(State::Joining, text, missing);
        pause.wait().await;
    }
}

/// The most data that this node takes as one message. It holds the message, its old data and the
/// new data in memory at the same time.
pub(crate) fn max_message_bytes(config: &NodeConfig) -> u64 {
    let room = memory_limit::limit(config).map_or(u64::MAX, memory_budget::reserve);
    room.min(config.copy_above_bytes.into())
}

impl Newcomer<'_> {
    async fn connect(self, address: &str) -> Result<Option<SourceClient>, CopyError> {
        let own = (self.id, self.config.address.as_str());
        SourceClient::connect(self.security, own, address).await
    }

    async fn copy_from(
        self,
        address: &str,
        files: &mut ReceivedFiles,
        progress: &mut Progress<'_>,
    ) -> Result<(), CopyError> {
        let source = self.connect(address).await?;
        let mut source =
            source.ok_or_else(|| CopyError::Refused("can no longer send files".to_owned()))?;
        files.fetch(address, &mut source, progress).await
    }

    /// Asks all members at the same time what they can send.
    async fn offers(self) -> (Vec<Offer>, Vec<Missing>) {
        let own = canonical(&self.config.address);
        let others = self.members.iter().map(|member| member.address.clone());
        let mut tasks = JoinSet::new();
        for address in others.filter(|address| canonical(address) != own) {
            let (security, id) = (self.security.clone(), self.id);
            let own = self.config.address.clone();
            tasks.spawn(async move {
                let offer = offer(&security, (id, &own), &address).await;
                offer.map_err(|reason| Missing::new(address, reason.to_string()))
            });
        }
        let (mut offers, mut missing) = (Vec::new(), Vec::new());
        for answer in tasks.join_all().await {
            match answer {
                Ok(offer) => offers.extend(offer),
                Err(reason) => missing.push(reason),
            }
        }
        (offers, missing)
    }
}

/// What the member at `address` can send; `None` if it has no data or cannot send files.
async fn offer(
    security: &Security,
    own: (u64, &str),
    address: &str,
) -> Result<Option<Offer>, CopyError> {
    let Some(mut source) = SourceClient::connect(security, own, address).await? else {
        return Ok(None);
    };
    let list = source.list(0).await?;
    let snapshot = list.snapshot.as_ref();
    let begin = snapshot.and_then(|file| snapshot_numbers(&file.name));
    let begin = begin.map_or(0, |(_, index, _)| index);
    let log = log_bytes(&list, begin);
    let segments = list.log.iter();
    let last = segments.filter_map(|file| crate::storage::integrity::closed(&file.name));
    let last = last.map(|(_, last)| last).max().unwrap_or(0).max(begin);
    Ok((last > 0).then(|| Offer {
        address: address.to_owned(),
        leads: source.leads,
        last,
        message_bytes: snapshot
            .map_or(0, |file| file.content_bytes)
            .saturating_add(log),
        file_bytes: snapshot.map_or(0, |file| file.bytes).saturating_add(log),
    }))
}

/// The offers in the order in which they are tried: followers first, because the leader has more to
/// do. A member that lacks more than `lag` entries comes last.
fn by_preference(mut offers: Vec<Offer>, lag: u64) -> Vec<Offer> {
    let newest = offers.iter().map(|offer| offer.last).max().unwrap_or(0);
    offers.sort_by_key(|offer| {
        let lags = offer.last.saturating_add(lag) < newest;
        (lags, offer.leads, std::cmp::Reverse(offer.last))
    });
    offers
}

/// Fails if the copy cannot fit on the disk.
fn check_space(path: &Path, bytes: u64) -> Result<(), HostError> {
    let free = statvfs(path).map(|disk| disk.blocks_available() * disk.fragment_size());
    match free {
        Ok(free) if free < bytes => Err(HostError::DataDir {
            path: path.to_owned(),
            reason: format!(
                "the copy of the cluster's data needs {} MiB, and {} MiB are free",
                bytes >> 20,
                free >> 20
            ),
            full: true,
        }),
        _ => Ok(()),
    }
}

/// Deletes data that is too old, so that raft sends all of it.
pub(crate) fn remove_outdated(dir: &DataDir) -> Result<(), HostError> {
    received_files::remove_outdated(dir.path())
        .map_err(|reason| HostError::data_dir(dir.path(), &reason))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_that_are_up_to_date_come_first() {
        let offer = |address: &str, leads, last| Offer {
            address: address.to_owned(),
            leads,
            last,
            message_bytes: 0,
            file_bytes: 0,
        };
        let offers = vec![
            offer("old", false, 100),
            offer("leader", true, 5000),
            offer("follower", false, 4500),
            offer("other", false, 4600),
        ];
        let order: Vec<String> = by_preference(offers, 1000)
            .into_iter()
            .map(|offer| offer.address)
            .collect();
        assert_eq!(order, ["other", "follower", "leader", "old"]);
    }
}
