//! What raft's thread shares with other threads: calls to it, and its status.

use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Instant;

use dqlite_raft_sys as sys;
use parking_lot::{Condvar, Mutex};

use super::offers::Offer;
use crate::disk_writes::DiskWrites;
use crate::error::Error;
use crate::interface::{Change, Done, Snapshot, Ticket};
use crate::memory::Buffer;
use crate::status::{Peer, State, Status, View};

/// Work for raft's thread.
pub(crate) enum Call {
    Stop,
    /// A worker thread cannot change the files.
    Fail(Error),
    /// Another thread has told the state machine that this node does not lead.
    Resigned,
    Barrier(Done<Result<(), Error>>),
    Change(Change, Done<Result<(), Error>>),
    Accept(Peer, OwnedFd),
    /// The attempt to connect with this number has ended.
    Connected(u64, io::Result<OwnedFd>),
    /// The snapshot that the leader has announced was read.
    Received(io::Result<Arc<dyn Snapshot>>),
    /// The snapshot for this member, up to this index, is one block now.
    Encoded(u64, u64, Buffer),
}

impl Call {
    /// Answers a call for which there is no raft.
    pub(super) fn refuse(self) {
        if let Self::Barrier(done) | Self::Change(_, done) = self {
            done(Err(Error::NotLeader));
        }
    }
}

#[derive(Default)]
pub(crate) struct Shared {
    inbox: Mutex<Inbox>,
    status: Mutex<Status>,
    status_changed: Condvar,
    view: Mutex<View>,
    pub(crate) disk_writes: Mutex<DiskWrites>,
    /// A client has waited for a commit since the last answer to the leader.
    pub(crate) wants_commits: AtomicBool,
    /// A read has asked for a renewal of the lease.
    pub(crate) wants_lease: AtomicBool,
    /// The snapshots that members may fetch, by their ids.
    pub(super) offers: Mutex<HashMap<u64, Offer>>,
}

#[derive(Default)]
struct Inbox {
    /// `None` while raft does not run.
    calls: Option<Vec<Call>>,
    /// `None` while no event loop runs.
    waker: Option<Waker>,
}

struct Waker(*mut sys::uv_handle_t);

// SAFETY: any thread may call `uv_async_send`, which is all that is done with the handle.
unsafe impl Send for Waker {}

impl Shared {
    pub(crate) fn post(&self, call: Call) {
        let mut inbox = self.inbox.lock();
        let Some(calls) = &mut inbox.calls else {
            drop(inbox);
            return call.refuse();
        };
        calls.push(call);
        drop(inbox);
        self.wake();
    }

    pub(crate) fn wake(&self) {
        if let Some(Waker(handle)) = self.inbox.lock().waker {
            // SAFETY: the handle is not closed while it is in the inbox, which is locked.
            unsafe { sys::uv_async_send(handle) };
        }
    }

    pub(crate) fn status(&self) -> Status {
        *self.status.lock()
    }

    pub(crate) fn view(&self) -> View {
        self.view.lock().clone()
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
        if self.status().is_elected() {
            self.update(|status| (status.state, status.lease_end) = (State::Follower, None));
            self.view.lock().leader = None;
            follow();
            self.post(Call::Resigned);
        }
    }

    pub(crate) fn offered(&self, member: u64, ticket: Ticket) -> Option<Arc<dyn Snapshot>> {
        let offers = self.offers.lock();
        let offer = offers
            .get(&member)
            .filter(|offer| offer.ticket() == ticket)?;
        Some(Arc::clone(&offer.snapshot))
    }

    /// Accepts calls from now on.
    ///
    /// # Safety
    /// `waker` is a handle of the kind async, and stays open until [`close`](Self::close).
    pub(super) unsafe fn open(&self, waker: Option<*mut sys::uv_handle_t>) {
        *self.inbox.lock() = Inbox {
            calls: Some(Vec::new()),
            waker: waker.map(Waker),
        };
    }

    /// Refuses all waiting and later calls.
    pub(super) fn close(&self) {
        let Inbox { calls, .. } = std::mem::take(&mut *self.inbox.lock());
        calls.into_iter().flatten().for_each(Call::refuse);
        self.offers.lock().clear();
        self.set_view(View::default());
    }

    pub(super) fn take_calls(&self) -> Vec<Call> {
        let mut inbox = self.inbox.lock();
        inbox.calls.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Status)) {
        change(&mut self.status.lock());
        self.status_changed.notify_all();
    }

    pub(super) fn set_view(&self, view: View) {
        *self.view.lock() = view;
    }
}
