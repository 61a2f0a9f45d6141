//! Holds the leader's snapshot back until all its data is here and checked.
//!
//! Raft discards its log as soon as it gets the message of a snapshot, and refuses to vote until
//! the snapshot is stored. So raft gets the message only at the end of the transfer. To raft it is
//! then a late message, so the member keeps its id, its vote and raft's own checks.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use dqlite_log::message::{Message, SnapshotHeader};
use dqlite_log::{Position, is_lack_of_space};

use super::offers::parse_ticket;
use super::write_queue::WriteRequest;
use super::{Call, Driver};
use crate::interface::{Done, Snapshot};
use crate::status::Peer;

/// The pause after a failed attempt to fetch a snapshot.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The pause after any attempt on a disk that is almost full.
const FULL_DISK_DELAY: Duration = Duration::from_secs(2);
/// A member needs no snapshot any more if none is offered for this long. It may be a spare now, and
/// would never get a role again while it reports a full disk.
const OFFER_TIMEOUT: Duration = Duration::from_secs(30);

/// The snapshots that this node gets from a leader, or from its own disk.
#[derive(Default)]
pub(super) struct IncomingSnapshots {
    step: RefCell<Step>,
    postponed: RefCell<Option<Postponed>>,
    /// Until then tickets are ignored, because an attempt has failed or has left little room.
    paused_until: Cell<Option<Instant>>,
    need: Cell<Option<Need>>,
}

/// The log of the leader does not reach back to this node, and the node has not caught up yet.
#[derive(Clone, Copy)]
struct Need {
    /// The last index of the newest offered snapshot.
    index: u64,
    /// When that snapshot was offered, or an attempt has ended.
    seen: Instant,
}

/// How far the present snapshot is. The steps follow each other in this order.
#[derive(Default)]
enum Step {
    #[default]
    None,
    /// Another thread fetches or decodes the data.
    Reading(Peer, SnapshotHeader),
    /// The data is checked, and waits for this node's earlier writes.
    Complete(Peer, SnapshotHeader, Arc<dyn Snapshot>),
    /// Raft restores this snapshot, which ends at this index, as soon as the disk has it.
    Installing(u64, Arc<dyn Snapshot>),
}

/// A message with a whole snapshot that has arrived after an older one. An upstream leader would
/// repeat the message only after 30 s.
struct Postponed {
    sender: Peer,
    header: SnapshotHeader,
    data: Vec<u8>,
}

impl IncomingSnapshots {
    /// Call this right before raft hears of the snapshot.
    pub(super) fn begin_install(&self, index: u64, snapshot: Arc<dyn Snapshot>) {
        let before = self.step.replace(Step::Installing(index, snapshot));
        assert!(
            matches!(before, Step::None),
            "two snapshots are on their way"
        );
    }

    pub(super) fn is_installing(&self) -> bool {
        matches!(*self.step.borrow(), Step::Installing(..))
    }

    /// The last index and the data of the snapshot that raft installs.
    pub(super) fn installing(&self) -> Option<(u64, Arc<dyn Snapshot>)> {
        match &*self.step.borrow() {
            Step::Installing(index, snapshot) => Some((*index, Arc::clone(snapshot))),
            _ => None,
        }
    }

    pub(super) fn end_install(&self) -> (u64, Arc<dyn Snapshot>) {
        let Step::Installing(index, snapshot) = self.step.take() else {
            unreachable!("raft restores only the snapshots that the driver gives it");
        };
        (index, snapshot)
    }

    /// The last index of the snapshot that is on its way.
    fn index(&self) -> Option<u64> {
        match &*self.step.borrow() {
            Step::None => None,
            Step::Reading(_, header) | Step::Complete(_, header, _) => {
                Some(header.snapshot.last.index)
            }
            Step::Installing(index, _) => Some(*index),
        }
    }
}

impl Driver {
    pub(super) fn is_receiving_snapshot(&self) -> bool {
        self.incoming.index().is_some()
    }

    pub(super) fn needs_snapshot(&self) -> bool {
        self.incoming.need.get().is_some()
    }

    fn record_need(&self, index: u64) {
        let seen = self.host.instant();
        self.incoming.need.set(Some(Need { index, seen }));
    }

    /// The log of a new leader can end the need, too.
    fn forget_past_need(&self) {
        let Some(need) = self.incoming.need.get() else {
            return;
        };

        let has_caught_up = self.raft.last_applied() >= need.index;
        let is_offered =
            self.is_receiving_snapshot() || self.host.instant() < need.seen + OFFER_TIMEOUT;
        if has_caught_up || !is_offered {
            self.incoming.need.set(None);
            self.shared.disk_writes.lock().refused_snapshot = None;
        }
    }

    /// Begins to read the data of a snapshot, unless another one is on its way.
    pub(super) fn hold_snapshot(&self, sender: &Peer, header: SnapshotHeader, data: Vec<u8>) {
        let is_outdated = header.term < self.raft.term();
        if is_outdated || self.is_unwritable() {
            return;
        }

        let last = header.snapshot.last;
        // A leader soon repeats a ticket, so only a message with data is worth keeping.
        let has_data = parse_ticket(last.index, &data).is_none();
        if let Some(running_index) = self.incoming.index() {
            if last.index > running_index && has_data {
                self.incoming.postponed.replace(Some(Postponed {
                    sender: sender.clone(),
                    header,
                    data,
                }));
            }
            return;
        }

        if self.has_entry(last) {
            // This is a copy of a message, or a late one. Raft only answers it.
            return self.deliver_header(sender, header);
        }
        self.record_need(last.index);

        // The host checks that the snapshot fits. If an own snapshot took that space afterwards,
        // the installation would fail, and raft would stop.
        let is_paused = self.incoming.paused_until.get() > Some(self.host.instant());
        if (is_paused || self.snapshots.is_running()) && !has_data {
            return;
        }

        let reading = Step::Reading(sender.clone(), header);
        self.incoming.step.replace(reading);
        self.begin_reading(sender, last.index, data);
    }

    /// Takes the result of [`Self::begin_reading`]. After an error, the leader offers again.
    pub(super) fn snapshot_received(&self, snapshot: io::Result<Arc<dyn Snapshot>>) {
        let Step::Reading(sender, header) = self.incoming.step.take() else {
            return;
        };

        match snapshot {
            Ok(snapshot) => {
                // A node with an almost full disk gets no entries, and would fetch without pause.
                if self.machine.disk_room().change_bytes < self.kept_room_bytes() {
                    let until = self.host.instant() + FULL_DISK_DELAY;
                    self.incoming.paused_until.set(Some(until));
                }

                let complete = Step::Complete(sender, header, snapshot);
                self.incoming.step.replace(complete);
            }
            Err(reason) => {
                let (index, address) = (header.snapshot.last.index, &sender.address);
                tracing::error!(
                    "the snapshot up to entry {index} from {address} is not used: {reason}"
                );
                self.record_need(index);

                let delay = if is_lack_of_space(&reason) {
                    self.shared.disk_writes.lock().refused_snapshot = Some(reason.to_string());

                    // The pages must fit beside the old log, which only the installation removes.
                    self.write_queue.push(WriteRequest::RemoveSpares);
                    self.snapshot_without_entry();
                    FULL_DISK_DELAY
                } else {
                    RETRY_DELAY
                };
                let until = self.host.instant() + delay;
                self.incoming.paused_until.set(Some(until));
            }
        }
    }

    /// Gives raft the message of a complete snapshot, once all earlier writes have ended.
    pub(super) fn deliver_snapshot(&self) {
        self.forget_past_need();
        if !self.is_receiving_snapshot()
            && let Some(postponed) = self.incoming.postponed.take()
        {
            self.hold_snapshot(&postponed.sender, postponed.header, postponed.data);
        }

        // Rule 20.
        let is_complete = matches!(*self.incoming.step.borrow(), Step::Complete(..));
        if !is_complete || self.write_queue.has_appends() {
            return;
        }
        self.give_up_failed_snapshot();
        if self.snapshots.is_writing() {
            return;
        }

        let Step::Complete(sender, header, snapshot) = self.incoming.step.take() else {
            unreachable!("the snapshot is complete");
        };
        let index = header.snapshot.last.index;
        self.incoming.begin_install(index, snapshot);
        self.deliver_header(&sender, header);

        // Raft has asked for no write if it has the entries already, or follows a newer leader.
        if !self.snapshots.is_writing() {
            self.incoming.step.replace(Step::None);
        }
    }

    fn deliver_header(&self, sender: &Peer, header: SnapshotHeader) {
        // Raft answers at once in this case, and rule 11 must let that answer reach the snapshot.
        if self.has_entry(header.snapshot.last) {
            self.record_match(header.term, header.snapshot.last.index);
        }
        self.deliver(sender, &Message::InstallSnapshot(header, &[]));
    }

    /// Returns true if the log or an applied snapshot has this committed entry.
    fn has_entry(&self, entry: Position) -> bool {
        match self.raft.term_of(entry.index) {
            Some(own_term) => own_term == entry.term,
            None => entry.index <= self.raft.last_applied(),
        }
    }

    /// Fetches or decodes the data of a snapshot on another thread.
    fn begin_reading(&self, sender: &Peer, index: u64, data: Vec<u8>) {
        let shared = Arc::clone(&self.shared);
        let done: Done<_> = Box::new(move |snapshot| shared.post(Call::Received(snapshot)));
        if let Some(ticket) = parse_ticket(index, &data) {
            return self.host.fetch(sender, ticket, done);
        }

        // The message itself has the snapshot, as from an upstream leader.
        let machine = Arc::clone(&self.machine);
        let decode = move || done(machine.read_snapshot(&mut &data[..]));
        let thread = thread::Builder::new().name("dqlite-snapshot".to_owned());
        if let Err(reason) = thread.spawn(decode) {
            self.snapshot_received(Err(reason));
        }
    }
}
