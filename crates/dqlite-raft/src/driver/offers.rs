//! Offers the newest state to members that need a snapshot.
//!
//! Our members get a message with a ticket, and fetch the data beside raft. Other members get the
//! data in the message, as from an upstream leader. Nothing is read from the disk.

use std::ffi::{c_int, c_void};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dqlite_raft_sys as sys;

use super::{Call, Driver};
use crate::error::Error;
use crate::followers::{MAX_MESSAGE_BYTES, features};
use crate::interface::{Snapshot, Ticket};
use crate::memory::{self, Buffer, Configuration};
use crate::status::{Member, Peer};

/// No snapshot begins like this: its first word is its format.
const TICKET_MARK: [u8; 8] = *b"dqticket";
/// An offer ends if the member does not work on it for so long.
const OFFER_TIMEOUT: Duration = Duration::from_secs(30);
/// A ticket is sent again after this time, unless the member works on it.
const TICKET_INTERVAL: Duration = Duration::from_millis(500);

/// Where a snapshot stands in the log.
#[derive(Clone, Debug)]
pub(super) struct SnapshotHeader {
    /// The term of the leader that sends it.
    pub(super) term: u64,
    pub(super) last_index: u64,
    pub(super) last_term: u64,
    pub(super) members: Vec<Member>,
    pub(super) members_index: u64,
}

impl SnapshotHeader {
    /// Raft believes these numbers.
    pub(super) fn is_valid(&self) -> bool {
        (1..=self.term).contains(&self.last_term)
            && (1..u64::MAX).contains(&self.last_index)
            && self.members_index > 0
            && !self.members.is_empty()
    }

    /// The message to or from this node. It borrows the address, the members and the data.
    pub(super) fn message(
        &self,
        (server_id, address): (u64, &std::ffi::CStr),
        conf: sys::raft_configuration,
        data: sys::raft_buffer,
    ) -> sys::raft_message {
        let install_snapshot = sys::raft_install_snapshot {
            version: 0,
            term: self.term,
            last_index: self.last_index,
            last_term: self.last_term,
            conf,
            conf_index: self.members_index,
            data,
            result: 0,
        };
        sys::raft_message {
            kind: sys::RAFT_IO_INSTALL_SNAPSHOT,
            server_id,
            server_address: address.as_ptr(),
            body: sys::raft_message_body { install_snapshot },
        }
    }
}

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
    pub(super) fn ticket(&self) -> Ticket {
        Ticket {
            index: self.header.last_index,
            bytes: self.snapshot.size(),
        }
    }
}

/// The size of the snapshot, if this data of a message is a ticket.
pub(super) fn ticket_bytes(data: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(
        data.strip_prefix(&TICKET_MARK)?.try_into().ok()?,
    ))
}

/// `raft_io.snapshot_get`. The snapshot is empty: only `send` learns who needs it.
pub(super) unsafe extern "C" fn get(
    io: *mut sys::raft_io,
    request: *mut c_void,
    got: sys::raft_io_snapshot_get_cb,
) -> c_int {
    // SAFETY: raft passes its table, and a request that stays valid until `got` is called. Raft
    // frees the snapshot and its one buffer, for both of which zeros are valid.
    unsafe {
        Driver::of_io(io).defer(move |_| {
            let snapshot: *mut sys::raft_snapshot =
                memory::allocate(size_of::<sys::raft_snapshot>());
            (*snapshot).bufs = memory::allocate(size_of::<sys::raft_buffer>());
            (*snapshot).n_bufs = 1;
            got(request, snapshot, 0);
        });
    }
    0
}

impl Driver {
    /// Offers a snapshot to a member, or reminds it of the one that it was offered.
    pub(super) fn offer_snapshot(&self, member: Peer) {
        // Raft may be in the middle of applying an entry.
        self.defer(move |driver| {
            if driver.read(|raft| raft.state) == sys::RAFT_LEADER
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
        let (index, snapshot) = (offer.header.last_index, Arc::clone(&offer.snapshot));
        drop(offers);
        if knows_tickets {
            let ticket = [TICKET_MARK, snapshot.size().to_le_bytes()];
            self.send_offer(member.id, index, Buffer::copy_of(ticket.as_flattened()));
            return Ok(());
        }
        self.encode(member, index, snapshot)
    }

    fn new_offer(&self, member: &Peer) -> Result<Offer, Error> {
        let (term, last_index, members_index, log) = self.read(|raft| {
            (
                raft.current_term,
                raft.last_applied,
                raft.configuration_committed_index,
                raft.log,
            )
        });
        let mut members = Configuration::EMPTY.into_raw();
        // SAFETY: a running raft, outside of its callbacks. It fills the list if it succeeds.
        let (members, last_term) = unsafe {
            let raft = self.raft();
            memory::result(sys::membershipFetchLastCommittedConfiguration(
                raft,
                &raw mut members,
            ))?;
            (
                Configuration::from_raw(members).members(),
                sys::logTermOf(log, last_index),
            )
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
                last_index,
                last_term,
                members,
                members_index,
            },
            member: member.clone(),
            used: self.host.instant(),
            sent: None,
        })
    }

    /// Copies a snapshot into one block, on another thread.
    fn encode(&self, member: &Peer, index: u64, snapshot: Arc<dyn Snapshot>) -> Result<(), Error> {
        let bytes = snapshot.size();
        if bytes > MAX_MESSAGE_BYTES || !self.host.has_room(bytes) {
            self.host.cannot_catch_up(member, bytes);
            return Ok(());
        }
        let (shared, id) = (Arc::clone(&self.shared), member.id);
        let encode = move || shared.post(Call::Encoded(id, index, Buffer::of(&*snapshot)));
        let thread = thread::Builder::new().name("dqlite-snapshot".to_owned());
        thread
            .spawn(encode)
            .map(drop)
            .map_err(|reason| Error::Other(reason.to_string()))
    }

    /// Sends the message of an offer, with its ticket or its data.
    pub(super) fn send_offer(&self, id: u64, index: u64, data: Buffer) {
        let offers = self.shared.offers.lock();
        let offer = offers
            .get(&id)
            .filter(|offer| offer.header.last_index == index);
        let Some(Offer { header, member, .. }) = offer else {
            return;
        };
        let address = memory::c_string(member.address.as_str());
        let (Ok(address), Ok(members)) = (address, Configuration::of(&header.members)) else {
            return;
        };
        let message = header.message((id, &address), members.as_raw(), data.as_raw());
        drop(offers);
        let size = (u64::MAX, data.bytes().len() as u64);
        // SAFETY: libdqlite copies the address and the members. The data lives until it is sent.
        unsafe { self.transmit(&message, size, None, Box::new(move |_| drop(data))) };
    }

    /// Keeps the offer of a member that works on it, and ends that of one that has its entries.
    /// A member that is back after a broken stream may have missed the message.
    pub(super) fn update_offer(
        &self,
        id: u64,
        answer: &sys::raft_append_entries_result,
        is_back: bool,
    ) {
        let (now, stored) = (self.host.instant(), answer.last_log_index);
        let mut offers = self.shared.offers.lock();
        if let Some(offer) = offers.get_mut(&id) {
            if answer.rejected == 0 && stored >= offer.header.last_index {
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
        let offered = offers.values().map(|offer| offer.header.last_index);
        let now = self.host.instant();
        let installed = followers.values().filter_map(|it| it.needs_log_after(now));
        offered.chain(installed).min()
    }
}
