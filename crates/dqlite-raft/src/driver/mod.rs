//! Drives raft, and is all that raft calls back. One thread at a time uses the driver.
//!
//! The event loop or a simulation tells the driver what has happened, and takes its output:
//!
//! | input | output |
//! |---|---|
//! | [`Driver::receive`]: a message | [`Driver::take_messages`]: messages to send |
//! | [`Driver::tick`]: a heartbeat interval | [`Driver::begin_write`]: a change of the log |
//! | [`Driver::end_write`]: the disk is done | [`Driver::take_snapshot_job`]: a snapshot to write |
//! | a [`Call`] of another thread | the status and the topology in [`Shared`] |
//!
//! Raft calls back in the middle of its steps. So all methods take `&self`, and hold no borrow of a
//! cell while raft runs. A callback must not start another step of raft; it only records what has
//! happened. [`Driver::settle`] acts on that, each time before the event loop sleeps.
//!
//! Read `leader.rs`, `write_queue.rs`, `send.rs` and `receive.rs` for the way of an entry, and
//! `lease.rs` for what stops the reads of a deposed leader. [`rules`] lists all that the driver
//! adds to raft; comments refer to it as "rule 3".

#![forbid(unsafe_code)]

mod callbacks;
mod changes;
mod commit_notices;
mod differences;
mod disk;
mod divergence;
mod elections;
mod grants;
mod incoming_snapshot;
mod leader;
mod lease;
mod lifecycle;
mod lost_log;
mod offers;
mod promotion;
mod publish;
mod read_index;
mod read_permit;
mod receive;
pub(crate) mod rules;
mod send;
mod send_queue;
mod shared;
mod snapshot_job;
mod snapshots;
mod timeouts;
mod write_queue;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

pub(crate) use self::send_queue::SendQueue;
pub(crate) use self::shared::{Call, NewStream, Shared};
pub(crate) use self::snapshot_job::SnapshotJob;
pub(crate) use self::write_queue::LogWrite;

use self::differences::Substitutes;
use self::disk::Disk;
use self::divergence::Commits;
use self::grants::Grants;
use self::incoming_snapshot::IncomingSnapshots;
use self::leader::Leadership;
use self::lease::Lease;
use self::publish::Published;
use self::read_index::Reads;
use self::read_permit::Holding;
use self::receive::Following;
use self::send_queue::Outgoing;
use self::snapshots::Snapshots;
use self::write_queue::WriteQueue;
use crate::error::Error;
use crate::followers::Follower;
use crate::interface::{Config, Host, StateMachine};
use crate::libdqlite::{Consensus, RaftState};
use crate::patience::Patience;
use crate::status::{Peer, State};

/// What a driver is made of.
pub(crate) struct Parts {
    pub(crate) config: Config,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) shared: Arc<Shared>,
}

/// Raft, and all that this node keeps beside it.
pub(crate) struct Driver {
    // The surroundings.
    pub(crate) config: Config,
    machine: Arc<dyn StateMachine>,
    pub(crate) host: Arc<dyn Host>,
    pub(crate) shared: Arc<Shared>,
    disk: Disk,
    random: RefCell<fastrand::Rng>,

    // The state of this node.
    raft: Consensus<Self>,
    phase: Cell<Phase>,
    patience: Cell<Patience>,
    following: Following,
    commits: Commits,
    leadership: Leadership,
    /// What this node knows about each node to which it has sent a message, by id.
    followers: RefCell<HashMap<u64, Follower>>,
    lease: Lease,
    reads: Reads,
    holding: Holding,
    grants: Grants,
    snapshots: Snapshots,
    incoming: IncomingSnapshots,
    substitutes: Substitutes,
    published: Published,

    // The work that waits.
    outbox: RefCell<Vec<(Peer, Outgoing)>>,
    write_queue: WriteQueue,
    /// What must not be done within the callback that has asked for it.
    deferred: RefCell<Vec<Deferred>>,
}

type Deferred = Box<dyn FnOnce(&Driver) + Send>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Starting,
    Running,
    /// The disk or the state machine has failed. No message is sent or received any more.
    Failed,
    Closing,
}

impl Driver {
    /// Lets raft look at its clock.
    pub(crate) fn tick(&self) {
        // After a failure, a leader may still step down. But the node must not begin an election:
        // it sends no message any more, and its log may be incomplete.
        let was_elected = self.is_elected();
        if !self.is_running() && !was_elected {
            return;
        }

        self.adapt_election_timeout();
        self.restart_expired_election();
        self.repeat_pre_vote();
        self.raft.tick(self);

        if was_elected && self.raft.state() == RaftState::Follower {
            self.stand_again();
        }
    }

    /// Does what other threads and raft's callbacks have asked for.
    pub(crate) fn settle(&self) {
        // Raft reads the clock only as a voter, and the host tells by it that this thread runs.
        self.host.now();
        self.notice_pause(self.host.boot_time());

        // The steps below use the published members, so those must be up to date.
        self.publish_topology();
        for call in self.shared.take_calls() {
            self.answer(call);
        }

        if self.is_running() {
            self.adapt_election_timeout();
            self.deliver_snapshot();
            self.schedule_snapshot();
            self.release_commits();
            self.submit_waiting_changes();
            self.lead();
            self.renew_lease();
            self.answer_questions();
            self.serve_holders();
            self.send_commit_notices();
            self.limit_promotion();
            self.expire_offers();
            self.forget_substitutes();
            self.forget_ended_candidacy();
            self.publish_blocking_voters();
            self.create_both_metadata();
        }
        self.publish_due_part();
        self.hold_permit();
        self.serve_readers();
        self.run_deferred();

        // The topology comes first, because the lease in the status is counted from its voters.
        self.publish_topology();
        self.publish_status();
        self.publish_history();
    }

    /// When [`Self::settle`] has work even without an event.
    pub(crate) fn wake_time(&self) -> Option<Instant> {
        if !self.is_running() {
            return None;
        }

        let permit_times = [self.holding.wake_time(), self.grants.wake_time()];
        let for_permits = permit_times.into_iter().flatten().min();
        let for_permits = for_permits
            .map(|time| self.host.instant() + time.saturating_sub(self.host.boot_time()));
        [for_permits, self.proposal_time()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Stops taking part in the cluster, and tells the host. Only the first failure counts.
    pub(crate) fn fail(&self, reason: Error) {
        if !matches!(self.phase.get(), Phase::Starting | Phase::Running) {
            return;
        }

        self.phase.set(Phase::Failed);
        self.end_leadership();
        self.published.failure.replace(Some(reason.clone()));
        self.host.failed(reason);
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.phase.get() == Phase::Closing
    }

    fn answer(&self, call: Call) {
        // A stop ends the calls that were taken together with it.
        if self.is_closing() {
            return call.refuse();
        }

        match call {
            Call::Stop => self.close(),
            Call::Resigned => {
                self.end_leadership();
                self.published.forget_topology();
            }
            Call::Barrier(done) => self.queue_barrier(done),
            Call::Read(enough, done) => self.reads.add_reader(enough, done),
            Call::StopReading => self.holding.is_stopping.set(true),
            Call::Change(change, done) => self.change(change, done),
            Call::BeginSnapshot(done) => {
                self.begin_snapshot();
                self.publish_status();
                done(());
            }
            Call::SnapshotWritten(result) => self.snapshot_written(&result),
            Call::Received(snapshot) => self.snapshot_received(snapshot),
            Call::Encoded(member, index, data) => self.send_offer(member, index, data),
            Call::Expanded(result) => self.substitutes_made(result),
        }
    }

    /// The state that other threads see. It has the step between an election and leading.
    fn state(&self) -> State {
        if !self.is_running() {
            return State::Unavailable;
        }

        match self.raft.state() {
            RaftState::Unavailable => State::Unavailable,
            RaftState::Follower => State::Follower,
            RaftState::Candidate => State::Candidate,
            RaftState::Leader if self.leadership.is_established() => State::Leader,
            RaftState::Leader => State::Elected,
        }
    }

    fn is_running(&self) -> bool {
        self.phase.get() == Phase::Running
    }

    /// Returns true if raft leads, even if the driver has failed or serves no client yet.
    fn is_elected(&self) -> bool {
        self.raft.state() == RaftState::Leader
    }

    fn time_ms(&self) -> u64 {
        u64::try_from(self.host.now().as_millis()).unwrap_or(u64::MAX)
    }

    /// Runs `call` outside of raft's callbacks, at the latest in the next [`Self::settle`].
    fn defer(&self, call: impl FnOnce(&Self) + Send + 'static) {
        self.deferred.borrow_mut().push(Box::new(call));
    }

    fn run_deferred(&self) {
        // A deferred call can defer others.
        loop {
            let calls = self.deferred.take();
            if calls.is_empty() {
                return;
            }
            for call in calls {
                call(self);
            }
        }
    }
}
