//! Offers the newest state to members that need a snapshot.
//!
//! An *offer* is a snapshot that the leader holds for one member. Our members get a message with a
//! *ticket*, which names the offer, and fetch the data beside raft. So heartbeats do not wait
//! behind the data, and its size has no limit. Other members get the data in the message, as from
//! an upstream leader.
//!
//! An offer ends when the member confirms its last entry, when the member stops working on it, when
//! its [cost](crate::offer_cost) is too high for the disk, or with the leadership. A member whose
//! attempt has failed gets a new offer: the newest state may lack the database for which the member
//! has no room, or have a page that was damaged before.
//!
//! A member that is between two attempts also gets a new offer as soon as the data has shrunk. A
//! moment later, new data may have followed the drop, and would not fit beside the dropped data.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_log::message::{AppendResult, MAX_DATA_BYTES, Message, SnapshotHeader};

use super::send_queue::Data;
use super::{Call, Driver};
use crate::error::Error;
use crate::followers::features;
use crate::interface::{Snapshot, SnapshotTicket};
use crate::offer_cost::OfferCost;
use crate::status::Peer;

/// No snapshot begins like this: its first word is its format.
const TICKET_MARK: [u8; 8] = *b"dqticket";
const PAGED_TICKET_MARK: [u8; 8] = *b"dqpages\0";
/// The time without work by the member after which an offer ends.
const OFFER_TIMEOUT: Duration = Duration::from_secs(30);
/// The time after which a member that has not begun to fetch gets a newer state.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);
/// A ticket is sent again after this time, unless the member works on it.
const TICKET_INTERVAL: Duration = Duration::from_millis(500);

/// A snapshot for one member. While there is one, the log after it is kept.
pub(super) struct Offer {
    pub(super) snapshot: Arc<dyn Snapshot>,
    header: SnapshotHeader,
    member: Peer,
    /// Only an offer in the page file takes space on the disk.
    is_paged: bool,
    cost: OfferCost,
    /// When it was made, or when the member last worked on it.
    used: Instant,
    sent: Option<Instant>,
    /// True once the member has said that it fetches the snapshot.
    was_taken: bool,
}

impl Offer {
    pub(super) fn has_ticket(&self, ticket: SnapshotTicket) -> bool {
        self.index() == ticket.index && self.snapshot.size() == ticket.bytes
    }

    /// The last entry in the snapshot.
    const fn index(&self) -> u64 {
        self.header.snapshot.last.index
    }

    /// Returns true if a member whose last answer had these flags should get a newer state.
    fn is_outdated(&self, flags: u64, segment_bytes: u64, now: Instant) -> bool {
        let is_idle = flags & features::TICKETS != 0 && flags & features::RECEIVING_SNAPSHOT == 0;
        let has_shrunk = self.cost.has_dropped_data(segment_bytes);
        is_idle && (self.was_taken || now - self.used >= RENEWAL_INTERVAL || has_shrunk)
    }

    /// Returns true if a member whose last answer had these flags needs the message now.
    fn is_due(&self, flags: u64, now: Instant) -> bool {
        if flags & features::RECEIVING_SNAPSHOT != 0 {
            return false;
        }
        match self.sent {
            None => true,
            // A ticket is small, so it is repeated. A whole snapshot is sent once on each stream.
            Some(sent) => flags & features::TICKETS != 0 && now - sent >= TICKET_INTERVAL,
        }
    }
}

/// The data of a message with a ticket: a mark, and the size of the snapshot.
fn encode_ticket(bytes: u64, is_paged: bool) -> Vec<u8> {
    let mark = if is_paged {
        PAGED_TICKET_MARK
    } else {
        TICKET_MARK
    };
    [mark, bytes.to_le_bytes()].concat()
}

/// Returns the ticket if the data of a message is one.
pub(super) fn parse_ticket(index: u64, data: &[u8]) -> Option<SnapshotTicket> {
    let (mark, size) = data.split_first_chunk()?;
    let is_paged = match *mark {
        TICKET_MARK => false,
        PAGED_TICKET_MARK => true,
        _ => return None,
    };

    Some(SnapshotTicket {
        index,
        bytes: u64::from_le_bytes(size.try_into().ok()?),
        is_paged,
    })
}

impl Driver {
    /// Offers a snapshot to a member, or reminds it of the one that it was offered.
    pub(super) fn offer_snapshot(&self, member: Peer) {
        // Raft may be in the middle of a step, where its indexes and the state do not agree yet.
        self.defer(move |driver| {
            if driver.is_elected()
                && let Err(reason) = driver.renew_offer(&member)
            {
                tracing::error!("offer a snapshot to {}: {reason}", member.address);
            }
        });
    }

    /// Sends the message of the offer up to `index`, with its ticket or its data.
    pub(super) fn send_offer(&self, id: u64, index: u64, data: Vec<u8>) {
        // The offer may have ended, or was replaced, while another thread encoded the data.
        let offers = self.shared.offers.lock();
        let Some(offer) = offers.get(&id).filter(|offer| offer.index() == index) else {
            return;
        };

        let header = Message::InstallSnapshot(offer.header.clone(), &data).encode_header();
        self.enqueue(offer.member.clone(), header, Data::Snapshot(data));
    }

    /// Keeps the offer while the member fetches the snapshot, and ends the offer once the member
    /// has the entries.
    pub(super) fn update_offer(&self, id: u64, answer: &AppendResult, is_first_answer: bool) {
        let (now, stored) = (self.host.instant(), answer.last_index);
        let is_accepted = answer.rejected == 0;

        let mut offers = self.shared.offers.lock();
        if let Some(offer) = offers.get_mut(&id) {
            if is_accepted && stored >= offer.index() {
                offers.remove(&id);
                self.with_follower(id, |follower| follower.begin_catch_up(stored, now));
            } else if answer.features & features::RECEIVING_SNAPSHOT != 0 {
                offer.used = now;
                offer.was_taken = true;
            } else if is_first_answer {
                // The member is back after a broken stream, and may have missed the message.
                offer.sent = None;
            }
        }

        if is_accepted {
            let snapshot = self.snapshots.newest();
            self.with_follower(id, |follower| follower.catch_up(stored, snapshot, now));
        }
    }

    pub(super) fn expire_offers(&self) {
        if self.shared.offers.lock().is_empty() {
            return;
        }

        let (changes, data_bytes) = (self.snapshots.changes(), self.machine.data_bytes());
        let (now, room) = (self.host.instant(), self.machine.disk_room());
        self.shared.offers.lock().retain(|_, offer| {
            offer.cost.update(changes, data_bytes);
            if offer.is_paged && offer.cost.is_too_high(room, self.config.segment_bytes) {
                let address = &offer.member.address;
                tracing::info!("the disk needs the space of the snapshot for {address}");
                return false;
            }
            now - offer.used < OFFER_TIMEOUT
        });
    }

    /// The index after which the log must stay for members that get a snapshot, or just got one.
    ///
    /// Without that, a member never catches up with a busy leader: each time that it has installed
    /// a snapshot, the leader has already dropped the entries after it.
    pub(super) fn log_needed_after(&self) -> Option<u64> {
        let (offers, followers) = (self.shared.offers.lock(), self.followers.borrow());
        let now = self.host.instant();

        let offered = offers.values().map(Offer::index);
        let installed = followers.values().filter_map(|it| it.needs_log_after(now));
        offered.chain(installed).min()
    }

    fn renew_offer(&self, member: &Peer) -> Result<(), Error> {
        // Only an answer tells whether the member knows tickets. An upstream node would take a
        // ticket for data. Raft asks again.
        let Some(flags) = self.with_follower(member.id, |follower| follower.features) else {
            return Ok(());
        };

        // Other threads look offers up, so the lock is not held while the state machine runs.
        let (now, segment_bytes) = (self.host.instant(), self.config.segment_bytes);
        let is_outdated = |offer: &Offer| offer.is_outdated(flags, segment_bytes, now);
        let former = self.shared.offers.lock().get(&member.id).map(is_outdated);
        if former != Some(false) {
            let offer = self.new_offer(member)?;
            if former.is_none() {
                let mebibytes = offer.snapshot.size() >> 20;
                tracing::info!("{} needs a snapshot of {mebibytes} MiB", member.address);
            }
            self.shared.offers.lock().insert(member.id, offer);
        }

        let mut offers = self.shared.offers.lock();
        let offer = offers
            .get_mut(&member.id)
            .expect("only this thread removes offers");
        if !offer.is_due(flags, now) {
            return Ok(());
        }
        offer.sent = Some(now);
        let (index, snapshot) = (offer.index(), Arc::clone(&offer.snapshot));
        // `send_offer` takes the lock again.
        drop(offers);

        if flags & features::TICKETS == 0 {
            return self.encode_snapshot(member, index, snapshot);
        }
        let is_paged = flags & features::PAGED_TICKETS != 0 && snapshot.is_paged();
        self.send_offer(member.id, index, encode_ticket(snapshot.size(), is_paged));
        Ok(())
    }

    /// An offer of the present state. That is newer than the last snapshot on the disk, so the
    /// member needs fewer entries after it.
    fn new_offer(&self, member: &Peer) -> Result<Offer, Error> {
        let header = SnapshotHeader {
            term: self.raft.term(),
            snapshot: self.describe_present_state()?,
        };

        let snapshot = self.machine.snapshot();
        Ok(Offer {
            is_paged: snapshot.is_paged(),
            snapshot,
            header,
            member: member.clone(),
            cost: OfferCost::new(self.snapshots.changes(), self.machine.data_bytes()),
            used: self.host.instant(),
            sent: None,
            was_taken: false,
        })
    }

    /// Copies a snapshot into one block, on another thread. The block returns as `Call::Encoded`.
    fn encode_snapshot(
        &self,
        member: &Peer,
        index: u64,
        snapshot: Arc<dyn Snapshot>,
    ) -> Result<(), Error> {
        let bytes = snapshot.size();
        if bytes > MAX_DATA_BYTES || !self.host.has_room(bytes) {
            self.host.cannot_catch_up(member, bytes);
            return Ok(());
        }

        let (shared, id) = (Arc::clone(&self.shared), member.id);
        let encode = move || match snapshot.to_bytes() {
            Ok(data) => shared.post(Call::Encoded(id, index, data)),
            Err(reason) => tracing::error!("read the snapshot for node {id}: {reason}"),
        };
        let thread = thread::Builder::new().name("dqlite-snapshot".to_owned());
        thread.spawn(encode)?;
        Ok(())
    }
}
