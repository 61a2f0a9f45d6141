//! Calls raft, and is all that raft calls back. One thread at a time uses the driver.
//!
//! Raft's callbacks find the [`Driver`] through a pointer, and may be nested in each other. So they
//! take `&self`, and hold no borrow of a cell while they call raft. They only record what has
//! happened. [`Driver::settle`] acts on it, each time before the event loop sleeps.

mod callbacks;
mod changes;
mod commit_notices;
mod disk;
mod elections;
mod incoming_snapshot;
mod leader;
mod lease;
mod lifecycle;
mod lost_log;
mod offers;
mod promotion;
mod receive;
mod self_test;
mod send;
mod send_queue;
mod shared;
mod snapshot_job;
mod snapshots;
mod write_queue;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::ptr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_log::{Directory, Loaded, Metadata};
use dqlite_raft_sys as sys;

pub(crate) use self::lifecycle::Running;
pub(crate) use self::send_queue::SendQueue;
pub(crate) use self::shared::{Call, NewStream, Shared};
pub(crate) use self::snapshot_job::SnapshotJob;
pub(crate) use self::write_queue::LogWrite;

use self::incoming_snapshot::{Incoming, Postponed};
use self::leader::Leadership;
use self::lease::Lease;
use self::lifecycle::Library;
use self::send_queue::Outgoing;
use self::snapshots::Snapshots;
use self::write_queue::WriteQueue;
use crate::error::Error;
use crate::followers::Follower;
use crate::interface::{Config, Host, Snapshot, StateMachine};
use crate::libdqlite::memory;
use crate::status::{Member, Peer, State, Status, View};

/// What a driver is made of.
pub(crate) struct Parts {
    pub(crate) config: Config,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) shared: Arc<Shared>,
}

/// All that this node keeps beside raft. The driver does not move while raft has its address.
pub(crate) struct Driver {
    pub(crate) config: Config,
    machine: Arc<dyn StateMachine>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) shared: Arc<Shared>,
    directory: Arc<dyn Directory>,
    /// The term and the vote on the disk.
    metadata: Cell<Metadata>,
    /// The log of the start, until raft takes it.
    loaded: Cell<Option<Loaded<Arc<dyn Snapshot>>>>,
    random: RefCell<fastrand::Rng>,
    library: Library,
    phase: Cell<Phase>,
    leadership: Leadership,
    lease: Lease,
    /// When raft has last got a message of a leader, by its own clock.
    pub(crate) leader_heard: Cell<Duration>,
    /// When this node first asked for votes in the present election.
    candidate_since: Cell<Option<Instant>>,
    /// True once this node has tried to create both files for the term and the vote.
    has_both_metadata: Cell<bool>,
    /// Until then this node asks for commit notices.
    wants_commits_until: Cell<Option<Instant>>,
    followers: RefCell<HashMap<u64, Follower>>,
    incoming: RefCell<Incoming>,
    postponed_snapshot: RefCell<Option<Postponed>>,
    snapshots: Snapshots,
    /// The term of a leader, and the last entry that this log is known to share with it.
    matched: Cell<(u64, u64)>,
    refusal_logged: Cell<Option<Instant>>,
    outbox: RefCell<Vec<(Peer, Outgoing)>>,
    write_queue: WriteQueue,
    /// What must not be done within the callback that has asked for it.
    deferred: RefCell<Vec<Deferred>>,
    /// The last entry that the log had at the start, until it is applied.
    restore_until: Cell<u64>,
    /// The members, and the numbers that change whenever they or the leader do.
    members: RefCell<Vec<Member>>,
    view_key: Cell<Option<[u64; 3]>>,
}

type Deferred = Box<dyn FnOnce(&Driver)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Starting,
    Running,
    /// The disk or the state machine has failed. No message is sent or received any more.
    Failed,
    Closing,
}

impl Driver {
    pub(crate) fn is_closing(&self) -> bool {
        self.phase.get() == Phase::Closing
    }

    fn as_data(&self) -> *mut std::ffi::c_void {
        ptr::from_ref(self).cast_mut().cast()
    }

    const fn raft(&self) -> *mut sys::raft {
        self.library.raft.as_ptr()
    }

    /// Reads fields of raft. The function must not call raft.
    fn read<T>(&self, field: impl FnOnce(&sys::raft) -> T) -> T {
        // SAFETY: zeroed or filled by raft, which changes it only within calls on this thread.
        field(unsafe { &*self.raft() })
    }

    fn last_index(&self) -> u64 {
        // SAFETY: an initialized raft, on its thread.
        unsafe { sys::raft_last_index(self.raft()) }
    }

    /// The term of an entry of the log, or of the last entry of the snapshot.
    fn term_of(&self, index: u64) -> Option<u64> {
        // SAFETY: the log of an initialized raft. It asserts that the index is not 0.
        let term = (index > 0).then(|| unsafe { sys::logTermOf((*self.raft()).log, index) });
        term.filter(|term| *term > 0)
    }

    fn is_elected(&self) -> bool {
        self.read(|raft| raft.state) == sys::RAFT_LEADER
    }

    fn time_ms(&self) -> u64 {
        u64::try_from(self.host.now().as_millis()).unwrap_or(u64::MAX)
    }

    fn defer(&self, call: impl FnOnce(&Self) + 'static) {
        self.deferred.borrow_mut().push(Box::new(call));
    }

    fn run_deferred(&self) {
        while let calls = self.deferred.take()
            && !calls.is_empty()
        {
            for call in calls {
                call(self);
            }
        }
    }

    /// Stops taking part in the cluster, and tells the host.
    pub(crate) fn fail(&self, reason: Error) {
        if matches!(self.phase.get(), Phase::Starting | Phase::Running) {
            self.phase.set(Phase::Failed);
            self.end_leadership();
            self.snapshots.failure.replace(Some(reason.clone()));
            self.host.failed(reason);
        }
    }

    /// Does what other threads and raft's callbacks have asked for.
    pub(crate) fn settle(&self) {
        // Raft reads the clock only as a voter, and the host tells by it that this thread runs.
        self.host.now();
        self.notice_pause(self.host.boot_time());
        self.publish_view();
        for call in self.shared.take_calls() {
            self.answer(call);
        }
        if self.phase.get() == Phase::Running {
            self.deliver_snapshot();
            self.schedule_snapshot();
            self.lead();
            self.renew_lease();
            self.send_commit_notices();
            self.limit_promotion();
            self.expire_offers();
            self.watch_disks();
            self.create_both_metadata();
        }
        self.run_deferred();
        self.publish_view();
        self.publish_status();
    }

    fn answer(&self, call: Call) {
        match call {
            _ if self.phase.get() == Phase::Closing => call.refuse(),
            Call::Stop => self.close(),
            Call::Resigned => {
                self.end_leadership();
                self.view_key.set(None);
            }
            Call::Barrier(done) => self.queue_barrier(done),
            Call::Change(change, done) => self.change(change, done),
            Call::SnapshotWritten(result) => self.snapshot_written(&result),
            Call::Received(snapshot) => self.snapshot_received(snapshot),
            Call::Encoded(member, index, data) => self.send_offer(member, index, data),
        }
    }

    fn state(&self) -> State {
        match self.read(|raft| raft.state) {
            _ if self.phase.get() != Phase::Running => State::Unavailable,
            sys::RAFT_FOLLOWER => State::Follower,
            sys::RAFT_CANDIDATE => State::Candidate,
            sys::RAFT_LEADER if self.leadership.is_established() => State::Leader,
            sys::RAFT_LEADER => State::Elected,
            _ => State::Unavailable,
        }
    }

    fn publish_status(&self) {
        if self.phase.get() != Phase::Running {
            return self
                .shared
                .update(|status| status.state = State::Unavailable);
        }
        let (term, committed, applied, stored) = self.read(|raft| {
            (
                raft.current_term,
                raft.commit_index,
                raft.last_applied,
                raft.last_stored,
            )
        });
        // A new leader may have removed entries that were never committed.
        let restore_until = self.restore_until.get().min(self.last_index());
        self.restore_until.set(restore_until);
        let status = Status {
            state: self.state(),
            term,
            committed,
            applied,
            stored,
            is_restored: applied > 0 && applied >= restore_until,
            has_pending_snapshot: self.has_pending_snapshot(),
            lease_end: self.lease_end(),
            lease_renewal: self.lease_renewal(),
        };
        self.shared.update(|published| {
            self.assert_progress(published, &status);
            *published = status;
        });
    }

    /// Checks raft's numbers before any client or peer learns them.
    fn assert_progress(&self, before: &Status, now: &Status) {
        assert_eq!(
            now.term,
            self.metadata.get().term(),
            "the term is not stored"
        );
        assert!(
            now.term >= before.term
                && now.committed >= before.committed
                && now.applied >= before.applied,
            "raft goes back from {before:?} to {now:?}"
        );
        assert!(
            now.applied <= now.committed,
            "an uncommitted entry is applied: {now:?}"
        );
        assert!(
            now.log_end() <= self.last_index(),
            "the log lacks entries: {now:?}"
        );
    }

    fn publish_view(&self) {
        if self.phase.get() == Phase::Closing {
            return;
        }
        let (mut id, mut address) = (0, ptr::null());
        // Raft does not learn of every failure, and would name its last leader for ever.
        if self.phase.get() != Phase::Failed {
            // SAFETY: an initialized raft, and places for both results.
            unsafe { sys::raft_leader(self.raft(), &raw mut id, &raw mut address) };
        }
        let key = self.read(|raft| {
            [
                id,
                raft.configuration_committed_index,
                raft.configuration_uncommitted_index,
            ]
        });
        if self.view_key.replace(Some(key)) == Some(key) {
            return;
        }
        // SAFETY: raft's own list and address, which are copied before the next call.
        let view = unsafe {
            View {
                leader: (id != 0).then(|| Peer {
                    id,
                    address: memory::string(address),
                }),
                members: memory::members(self.read(|raft| raft.configuration)),
            }
        };
        self.members.replace(view.members.clone());
        self.shared.set_view(view.clone());
        self.host.view_changed(&view);
    }
}

fn milliseconds(time: Duration) -> u32 {
    u32::try_from(time.as_millis()).unwrap_or(u32::MAX)
}
