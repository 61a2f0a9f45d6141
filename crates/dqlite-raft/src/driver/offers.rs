//! Offers the newest state to members that need a snapshot.
//!
//! Our members get a message with a ticket, and fetch the data beside raft. Other members get the
//! data in the message, as from an upstream leader.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_log::Position;
use dqlite_log::message::{AppendResult, MAX_DATA_BYTES, Message, SnapshotHeader};
use dqlite_log::snapshot::Description;
use dqlite_raft_sys as sys;

use super::{Call, Driver};
use crate::error::Error;
use crate::followers::features;
use crate::interface::{Snapshot, Ticket};
use crate::libdqlite::memory::{self, Configuration};
use crate::status::Peer;

/// No snapshot begins like this: its first word is its format.
const TICKET_MARK: [u8; 8] = *b"dqticket";
const PAGED_TICKET_MARK: [u8; 8] = *b"dqpages\0";
/// An offer ends if the member does not work on it for so long.
const OFFER_TIMEOUT: Duration = Duration::from_secs(30);
/// A ticket is sent again after this time, unless the member works on it.
const TICKET_INTERVAL: Duration = Duration::from_millis(500);

/// A snapshot for one member. While there is one, the log after it is kept.
pub(super) struct Offer {
    pub(super) snapshot: Arc<dyn Snapshot>,
    header: SnapshotHeader,
    member: Peer,
    /// When it was made, or when the member last worked on it.
    used: Instant,
    sent: Option<Instant>,
}

impl Offer {
    pub(super) fn has_ticket(&self, ticket: Ticket) -> bool {
        (self.header.snapshot.last.index, self.snapshot.size()) == (ticket.index, ticket.bytes)
    }
}

/// Returns the ticket if the data of a message is one.
pub(super) fn parse_ticket(index: u64, data: &[u8]) -> Option<Ticket> {
    let (mark, bytes) = data.split_first_chunk()?;
    let is_paged = *mark == PAGED_TICKET_MARK;
    let bytes = u64::from_le_bytes(bytes.try_into().ok()?);
    (is_paged || *mark == TICKET_MARK).then_some(Ticket {
        index,
        bytes,
        is_paged,
    })
}

impl Driver {
    /// Offers a snapshot to a member, or reminds it of the one that it was offered.
    pub(super) fn offer_snapshot(&self, member: Peer) {
        // Raft may be in the middle of applying an entry.
        self.defer(move |driver| {
            if driver.is_elected()
                && let Err(reason) = driver.renew_offer(&member)
            {
                tracing::error!("offer a snapshot to {}: {reason}", member.address);
            }
        });
    }

    fn renew_offer(&self, member: &Peer) -> Result<(), Error> {
        // An upstream node would take a ticket for data. Raft asks again.
        let Some(flags) = self.with_follower(member.id, |follower| follower.features) else {
            return Ok(());
        };
        if !self.shared.offers.lock().contains_key(&member.id) {
            let offer = self.new_offer(member)?;
            self.shared.offers.lock().insert(member.id, offer);
        }
        let mut offers = self.shared.offers.lock();
        let Some(offer) = offers.get_mut(&member.id) else {
            return Ok(());
        };
        let knows_tickets = flags & features::TICKETS != 0;
        let now = self.host.instant();
        let is_due = |sent: Instant| knows_tickets && now - sent >= TICKET_INTERVAL;
        if flags & features::RECEIVING_SNAPSHOT != 0 || !offer.sent.is_none_or(is_due) {
            return Ok(());
        }
        offer.sent = Some(now);
        let (index, snapshot) = (
            offer.header.snapshot.last.index,
            Arc::clone(&offer.snapshot),
        );
        drop(offers);
        if knows_tickets {
            let is_paged = flags & features::PAGED_TICKETS != 0 && snapshot.is_paged();
            let mark = if is_paged {
                PAGED_TICKET_MARK
            } else {
                TICKET_MARK
            };
            let ticket = [mark, snapshot.size().to_le_bytes()];
            self.send_offer(member.id, index, ticket.concat());
            return Ok(());
        }
        self.encode(member, index, snapshot)
    }

    fn new_offer(&self, member: &Peer) -> Result<Offer, Error> {
        let (term, index) = self.read(|raft| (raft.current_term, raft.last_applied));
        let mut members = Configuration::EMPTY.into_raw();
        // SAFETY: a running raft, outside of its callbacks. It fills the list if it succeeds.
        let members = unsafe {
            let code =
                sys::membershipFetchLastCommittedConfiguration(self.raft(), &raw mut members);
            memory::result(code)?;
            Configuration::from_raw(members).members()
        };
        let description = Description {
            last: Position {
                term: self
                    .term_of(index)
                    .expect("the log reaches the applied entry"),
                index,
            },
            members,
            members_index: self.read(|raft| raft.configuration_committed_index),
        };
        let snapshot = self.machine.snapshot();
        tracing::info!(
            "{} needs a snapshot of {} MiB",
            member.address,
            snapshot.size() >> 20
        );
        Ok(Offer {
            snapshot,
            header: SnapshotHeader {
                term,
                snapshot: description,
            },
            member: member.clone(),
            used: self.host.instant(),
            sent: None,
        })
    }

    /// Copies a snapshot into one block, on another thread.
    fn encode(&self, member: &Peer, index: u64, snapshot: Arc<dyn Snapshot>) -> Result<(), Error> {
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
        thread
            .spawn(encode)
            .map(drop)
            .map_err(|reason| Error::Other(reason.to_string()))
    }

    /// Sends the message of an offer, with its ticket or its data.
    pub(super) fn send_offer(&self, id: u64, index: u64, data: Vec<u8>) {
        let offers = self.shared.offers.lock();
        let offer = offers
            .get(&id)
            .filter(|offer| offer.header.snapshot.last.index == index);
        let Some(Offer { header, member, .. }) = offer else {
            return;
        };
        let header = Message::InstallSnapshot(header.clone(), &data).encode_header();
        self.enqueue(member.clone(), (header, [data.into()]), u64::MAX, None);
    }

    /// Keeps the offer while the member fetches the snapshot, and ends the offer once the member
    /// has the entries. A member that is back after a broken stream may have missed the message.
    pub(super) fn update_offer(&self, id: u64, answer: &AppendResult, is_back: bool) {
        let (now, stored) = (self.host.instant(), answer.last_index);
        let mut offers = self.shared.offers.lock();
        if let Some(offer) = offers.get_mut(&id) {
            if answer.rejected == 0 && stored >= offer.header.snapshot.last.index {
                offers.remove(&id);
                self.with_follower(id, |follower| follower.begin_catch_up(stored, now));
            } else if answer.features & features::RECEIVING_SNAPSHOT != 0 {
                offer.used = now;
            } else if is_back {
                offer.sent = None;
            }
        }
        if answer.rejected == 0 {
            let snapshot = self.snapshots.newest();
            self.with_follower(id, |follower| follower.catch_up(stored, snapshot, now));
        }
    }

    pub(super) fn expire_offers(&self) {
        self.shared
            .offers
            .lock()
            .retain(|_, offer| self.host.instant() - offer.used < OFFER_TIMEOUT);
    }

    /// The index after which the log must stay for members that get a snapshot, or just got one.
    pub(super) fn log_needed_after(&self) -> Option<u64> {
        let (offers, followers) = (self.shared.offers.lock(), self.followers.borrow());
        let offered = offers
            .values()
            .map(|offer| offer.header.snapshot.last.index);
        let now = self.host.instant();
        let installed = followers.values().filter_map(|it| it.needs_log_after(now));
        offered.chain(installed).min()
    }
}
