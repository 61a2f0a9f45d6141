//! Holds the leader's snapshot back until all its data is here and checked.
//!
//! To raft it is then a late message, so the member keeps its id, its vote and raft's own checks.

use std::sync::Arc;
use std::{io, thread};

use dqlite_log::Position;
use dqlite_log::message::{Message, SnapshotHeader};

use super::offers::parse_ticket;
use super::{Call, Driver};
use crate::interface::{Done, Snapshot};
use crate::status::Peer;

/// The snapshot that this node gets from a leader, or from its own disk.
#[derive(Default)]
pub(super) enum Incoming {
    #[default]
    None,
    Reading(Peer, SnapshotHeader),
    /// Raft would drop the message while it writes a snapshot of its own.
    Complete(Peer, SnapshotHeader, Arc<dyn Snapshot>),
    /// Raft restores this snapshot, which ends at this index, as soon as the disk has it.
    Installing(u64, Arc<dyn Snapshot>),
}

/// A message with a whole snapshot that has arrived behind an older one. An upstream leader would
/// repeat the message only after 30 s.
pub(super) struct Postponed(Peer, SnapshotHeader, Vec<u8>);

impl Incoming {
    const fn index(&self) -> Option<u64> {
        match self {
            Self::None => None,
            Self::Reading(_, header) | Self::Complete(_, header, _) => {
                Some(header.snapshot.last.index)
            }
            Self::Installing(index, _) => Some(*index),
        }
    }
}

impl Driver {
    pub(super) fn is_receiving_snapshot(&self) -> bool {
        !matches!(*self.incoming.borrow(), Incoming::None)
    }

    /// Begins to read the data of a snapshot, unless another one is on its way.
    pub(super) fn hold_snapshot(&self, sender: &Peer, header: SnapshotHeader, data: Vec<u8>) {
        let is_outdated = header.term < self.read(|raft| raft.current_term);
        if is_outdated || self.is_unwritable() {
            return;
        }
        let last = header.snapshot.last;
        if let Some(index) = self.incoming.borrow().index() {
            if index < last.index && parse_ticket(last.index, &data).is_none() {
                self.postponed_snapshot
                    .replace(Some(Postponed(sender.clone(), header, data)));
            }
            return;
        }
        if self.has_entry(last) {
            // This is a copy of a message, or a late one. Raft only answers it.
            return self.deliver_header(sender, header);
        }
        self.incoming
            .replace(Incoming::Reading(sender.clone(), header));
        self.read_snapshot(sender, last.index, data);
    }

    pub(super) fn snapshot_received(&self, snapshot: io::Result<Arc<dyn Snapshot>>) {
        let Incoming::Reading(sender, header) = self.incoming.take() else {
            return;
        };
        match snapshot {
            Ok(snapshot) => {
                *self.incoming.borrow_mut() = Incoming::Complete(sender, header, snapshot);
            }
            Err(reason) => tracing::error!(
                "the snapshot up to entry {} from {} is not used: {reason}",
                header.snapshot.last.index,
                sender.address
            ),
        }
    }

    /// Gives raft the message of a complete snapshot, once all earlier writes have ended.
    pub(super) fn deliver_snapshot(&self) {
        if !self.is_receiving_snapshot()
            && let Some(Postponed(sender, header, data)) = self.postponed_snapshot.take()
        {
            self.hold_snapshot(&sender, header, data);
        }
        let is_complete = matches!(*self.incoming.borrow(), Incoming::Complete(..));
        if !is_complete || self.snapshots.is_writing() || self.write_queue.has_appends() {
            return;
        }
        let Incoming::Complete(sender, header, snapshot) = self.incoming.take() else {
            return;
        };
        self.incoming
            .replace(Incoming::Installing(header.snapshot.last.index, snapshot));
        self.deliver_header(&sender, header);
        if !self.snapshots.is_writing() {
            // Raft has the entries already, or follows a newer leader.
            self.incoming.take();
        }
    }

    fn deliver_header(&self, sender: &Peer, header: SnapshotHeader) {
        if self.has_entry(header.snapshot.last) {
            self.record_match(header.term, header.snapshot.last.index);
        }
        self.deliver(sender, &Message::InstallSnapshot(header, &[]));
    }

    /// Returns true if the log or an applied snapshot has this committed entry.
    fn has_entry(&self, Position { term, index }: Position) -> bool {
        self.term_of(index)
            .map_or(index <= self.read(|raft| raft.last_applied), |own| {
                own == term
            })
    }

    /// Fetches or decodes the data of a snapshot on another thread.
    fn read_snapshot(&self, sender: &Peer, index: u64, data: Vec<u8>) {
        let shared = Arc::clone(&self.shared);
        let done: Done<_> = Box::new(move |snapshot| shared.post(Call::Received(snapshot)));
        if let Some(ticket) = parse_ticket(index, &data) {
            return self.host.fetch(sender, ticket, done);
        }
        let machine = Arc::clone(&self.machine);
        let thread = thread::Builder::new().name("dqlite-snapshot".to_owned());
        if let Err(reason) = thread.spawn(move || done(machine.read_snapshot(&mut &data[..]))) {
            self.snapshot_received(Err(reason));
        }
    }
}
