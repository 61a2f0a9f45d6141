//! What raft's thread shares with other threads: calls to it, and its status.
//!
//! Each lock here is held only for a moment, and never during a step of raft or a write to the
//! disk. This crate takes none of them while it holds another one.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use dqlite_log::CommitHistory;
use parking_lot::{Condvar, Mutex};

use super::offers::Offer;
use crate::disk_writes::DiskWrites;
use crate::error::Error;
use crate::interface::{Change, Done, Snapshot, SnapshotTicket, WholeEntries};
use crate::read_index::Confirmation;
use crate::read_permit::PermitStatistics;
use crate::spreading::DuePart;
use crate::status::{Peer, State, Status, Topology};
use crate::stream::Stream;
use crate::waker::Waker;

/// Work for raft's thread.
pub(crate) enum Call {
    Stop,
    /// Another thread has told the state machine that this node does not lead.
    Resigned,
    Barrier(Done<Result<(), Error>>),
    /// A read waits until this follower has all that was committed before, or the entry at this
    /// index.
    Read(Option<u64>, Done<Confirmation>),
    /// The node stops, and holds no read permit from now on.
    StopReading,
    Change(Change, Done<Result<(), Error>>),
    /// The host wants a snapshot now, and waits until the status shows it.
    BeginSnapshot(Done<()>),
    /// The write of this node's own snapshot has ended.
    SnapshotWritten(io::Result<()>),
    /// The snapshot that the leader has announced was read.
    Received(io::Result<Arc<dyn Snapshot>>),
    /// The snapshot for this member, up to this index, is one block now.
    Encoded(u64, u64, Vec<u8>),
    /// The host has made substitutes for entries with differences.
    Expanded(io::Result<WholeEntries>),
}

/// A stream from the host.
pub(crate) enum NewStream {
    From(Peer, Box<dyn Stream>),
    /// An attempt to connect has ended.
    To(Peer, io::Result<Box<dyn Stream>>),
}

impl Call {
    /// Answers a call for which there is no raft.
    pub(super) fn refuse(self) {
        match self {
            Self::Barrier(done) | Self::Change(_, done) => done(Err(Error::NotLeader)),
            Self::Read(_, done) => done(Confirmation::Refused),
            Self::BeginSnapshot(done) => done(()),
            _ => {}
        }
    }
}

/// All that the handle and the driver have in common.
#[derive(Default)]
pub(crate) struct Shared {
    /// `None` while raft does not run.
    inbox: Mutex<Option<Inbox>>,
    pub(crate) waker: Waker,
    status: Mutex<Status>,
    status_changed: Condvar,
    topology: Mutex<Topology>,
    /// The stored entries that this node knows as committed.
    pub(crate) history: Mutex<CommitHistory>,
    /// The ids of the nodes that lack such entries, and have others in their place.
    pub(crate) rivals: Mutex<BTreeSet<u64>>,
    pub(crate) disk_writes: Mutex<DiskWrites>,
    pub(crate) due_part: DuePart,
    /// A client has waited for a commit since the last answer to the leader.
    pub(crate) wants_commits: AtomicBool,
    /// A read has asked for a renewal of the lease.
    pub(crate) wants_lease: AtomicBool,
    /// A read has wanted a permit since raft's thread last looked.
    pub(crate) wants_permit: AtomicBool,
    pub(crate) permit_statistics: Mutex<PermitStatistics>,
    /// This node follows a leader that confirms its reads.
    pub(crate) can_ask_leader: AtomicBool,
    /// The snapshots that members may fetch, by their ids.
    pub(super) offers: Mutex<HashMap<u64, Offer>>,
}

#[derive(Default)]
struct Inbox {
    calls: Vec<Call>,
    streams: Vec<NewStream>,
}

impl Shared {
    /// Hands a call to raft's thread, which answers calls in their order.
    pub(crate) fn post(&self, call: Call) {
        let mut inbox = self.inbox.lock();
        let Some(Inbox { calls, .. }) = &mut *inbox else {
            // The callback of the call may post another one.
            drop(inbox);
            return call.refuse();
        };
        calls.push(call);
        drop(inbox);

        self.waker.wake();
    }

    pub(crate) fn add_stream(&self, stream: NewStream) {
        if let Some(inbox) = &mut *self.inbox.lock() {
            inbox.streams.push(stream);
        }
        self.waker.wake();
    }

    pub(crate) fn take_streams(&self) -> Vec<NewStream> {
        match &mut *self.inbox.lock() {
            Some(inbox) => std::mem::take(&mut inbox.streams),
            None => Vec::new(),
        }
    }

    pub(crate) fn status(&self) -> Status {
        *self.status.lock()
    }

    pub(crate) fn topology(&self) -> Topology {
        self.topology.lock().clone()
    }

    pub(crate) fn wait_for(
        &self,
        deadline: Instant,
        is_met: impl Fn(&Status) -> bool,
    ) -> Option<Status> {
        let mut status = self.status.lock();
        self.status_changed
            .wait_while_until(&mut status, |status| !is_met(status), deadline);
        is_met(&status).then_some(*status)
    }

    /// See [`Raft::resign`](crate::Raft::resign).
    pub(crate) fn resign(&self, follow: impl FnOnce()) {
        if !self.status().is_elected() {
            return;
        }

        // The clients that `follow` wakes must find neither a lease nor this leader.
        self.update(|status| {
            status.state = State::Follower;
            status.lease_end = None;
        });
        self.topology.lock().leader = None;
        follow();

        self.post(Call::Resigned);
    }

    pub(crate) fn offered(&self, member: u64, ticket: SnapshotTicket) -> Option<Arc<dyn Snapshot>> {
        let offers = self.offers.lock();
        let offer = offers.get(&member)?;
        if !offer.has_ticket(ticket) {
            return None;
        }
        Some(Arc::clone(&offer.snapshot))
    }

    /// Accepts calls from now on.
    pub(super) fn open(&self) {
        *self.inbox.lock() = Some(Inbox::default());
    }

    /// Refuses all waiting and later calls.
    pub(super) fn close(&self) {
        // The lock is free again before the callbacks run.
        let Inbox { calls, .. } = self.inbox.lock().take().unwrap_or_default();
        for call in calls {
            call.refuse();
        }

        self.offers.lock().clear();
        self.set_topology(Topology::default());
    }

    pub(super) fn take_calls(&self) -> Vec<Call> {
        match &mut *self.inbox.lock() {
            Some(inbox) => std::mem::take(&mut inbox.calls),
            None => Vec::new(),
        }
    }

    /// Changes the status, and wakes those that wait for a condition of it.
    pub(super) fn update(&self, change: impl FnOnce(&mut Status)) {
        change(&mut self.status.lock());
        self.status_changed.notify_all();
    }

    pub(super) fn set_topology(&self, topology: Topology) {
        *self.topology.lock() = topology;
    }
}
