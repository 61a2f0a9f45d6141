//! The handle through which other threads use raft.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dqlite_log::{CommitHistory, SimulatedDirectory};
use parking_lot::Mutex;

use crate::disk_writes::DiskWrites;
use crate::driver::{self, Parts, Shared};
use crate::error::Error;
use crate::event_loop;
use crate::interface::{Change, Config, Done, Host, Snapshot, SnapshotTicket, StateMachine};
use crate::read_index::Confirmation;
use crate::read_permit::PermitStatistics;
use crate::simulation::Simulation;
use crate::status::{Peer, Status, Topology};
use crate::stream::Stream;

/// One node of raft. The node does nothing before [`start`](Self::start) and after
/// [`stop`](Self::stop), and requests then fail with [`Error::NotLeader`].
#[derive(Clone, Default)]
pub struct Raft {
    shared: Arc<Shared>,
    lifecycle: Arc<Mutex<Lifecycle>>,
}

/// A node runs once, because late results of its host must not reach a second run.
#[derive(Default)]
enum Lifecycle {
    #[default]
    New,
    Running(JoinHandle<()>),
    Ended,
}

impl Raft {
    /// Loads the directory and starts raft's thread, once. Returns when the newest snapshot is
    /// installed.
    pub fn start(
        &self,
        config: Config,
        machine: Arc<dyn StateMachine>,
        host: Arc<dyn Host>,
    ) -> Result<(), Error> {
        let mut lifecycle = self.lifecycle.lock();
        let parts = self.begin(&mut lifecycle, config, machine, host);

        let (started, result) = mpsc::channel();
        let thread = thread::Builder::new()
            .name("dqlite-raft".to_owned())
            .spawn(move || event_loop::run(parts, &started))
            .map_err(|reason| Error::Other(format!("start raft's thread: {reason}")))?;

        let result = result.recv().expect("a panic ends the process");
        match result {
            Ok(()) => *lifecycle = Lifecycle::Running(thread),
            Err(_) => drop(thread.join()),
        }
        result
    }

    /// Starts on a simulated disk, without a thread.
    pub fn simulate(
        &self,
        config: Config,
        machine: Arc<dyn StateMachine>,
        host: Arc<dyn Host>,
        disk: SimulatedDirectory,
        random: fastrand::Rng,
    ) -> Result<Simulation, Error> {
        let parts = self.begin(&mut self.lifecycle.lock(), config, machine, host);
        Simulation::start(parts, disk, random)
    }

    fn begin(
        &self,
        lifecycle: &mut Lifecycle,
        config: Config,
        machine: Arc<dyn StateMachine>,
        host: Arc<dyn Host>,
    ) -> Parts {
        assert!(
            matches!(lifecycle, Lifecycle::New),
            "raft was started before"
        );
        // A start that fails counts as a run, too.
        *lifecycle = Lifecycle::Ended;

        Parts {
            config,
            machine,
            host,
            shared: Arc::clone(&self.shared),
        }
    }

    /// Stops raft, and waits for its writes to the disk.
    pub fn stop(&self) {
        let mut lifecycle = self.lifecycle.lock();
        if let Lifecycle::Running(thread) = std::mem::replace(&mut *lifecycle, Lifecycle::Ended) {
            self.shared.post(driver::Call::Stop);
            thread.join().expect("a panic ends the process");
        }
    }

    /// The progress of this node.
    pub fn status(&self) -> Status {
        self.shared.status()
    }

    /// Returns [`Status::has_lease`] for a read that arrives now. Asks for a renewal if the lease
    /// has ended or will end soon.
    pub fn use_lease(&self, now: Duration) -> bool {
        let status = self.status();

        // Of many reads, only the first one wakes raft's thread.
        if status.lease_renewal.is_some_and(|due| now >= due) {
            let was_asked = self.shared.wants_lease.swap(true, Ordering::Relaxed);
            if !was_asked {
                self.wake();
            }
        }

        status.has_lease(now)
    }

    /// Lets this follower ask for a read permit, and keep it for the next second. That needs no
    /// wake-up: a holder has a timer, and any other read calls [`Self::confirm_read`].
    pub fn want_permit(&self) {
        self.shared.wants_permit.store(true, Ordering::Relaxed);
    }

    /// Returns the read permit of this node for good, so that no commit waits for its stop.
    pub fn stop_reading(&self) {
        self.shared.post(driver::Call::StopReading);
    }

    /// The holders of this leader's grants, and the commits that have waited for holders.
    pub fn permit_statistics(&self) -> PermitStatistics {
        self.shared.permit_statistics.lock().clone()
    }

    /// The leader and the members.
    pub fn topology(&self) -> Topology {
        self.shared.topology()
    }

    /// The stored entries that this node knows as committed.
    pub fn history(&self) -> CommitHistory {
        self.shared.history.lock().clone()
    }

    /// Compares the history of a node that opens a stream. Returns false if that node is a rival.
    ///
    /// A former rival is none any more if it has got its right directory back.
    pub fn agrees_with(&self, id: u64, history: &CommitHistory) -> bool {
        let agrees = !self.shared.history.lock().contradicts(history);

        let mut rivals = self.shared.rivals.lock();
        if agrees {
            rivals.remove(&id);
        } else {
            rivals.insert(id);
        }
        agrees
    }

    /// The ids of the nodes that have other entries in the place of those that this node knows as
    /// committed. Raft gets none of their messages.
    pub fn rivals(&self) -> BTreeSet<u64> {
        self.shared.rivals.lock().clone()
    }

    /// How the writes to the disk are getting on.
    pub fn disk_writes(&self) -> DiskWrites {
        self.shared.disk_writes.lock().clone()
    }

    /// Stops acting as the leader while raft's thread is blocked, so that clients look for another.
    /// `follow` must do what [`StateMachine::follow`] does. If this node still leads when the
    /// thread continues, it begins again as after an election.
    pub fn resign(&self, follow: impl FnOnce()) {
        self.shared.resign(follow);
    }

    /// Waits until the status meets a condition. Returns `None` at the deadline.
    pub fn wait_for(&self, deadline: Instant, is_met: impl Fn(&Status) -> bool) -> Option<Status> {
        self.shared.wait_for(deadline, is_met)
    }

    /// Lets raft ask the state machine for entries.
    pub fn wake(&self) {
        self.shared.waker.wake();
    }

    /// Asks the leader to tell this node of each commit at once, for the next seconds.
    pub fn want_commits(&self) {
        self.shared.wants_commits.store(true, Ordering::Relaxed);
    }

    /// Confirms that this node has led after this call, and has applied all that was committed
    /// before it. Concurrent calls share one entry.
    pub fn barrier(&self, done: Done<Result<(), Error>>) {
        self.shared.post(driver::Call::Barrier(done));
    }

    /// Waits until this follower has applied all that was committed before this call. The wait
    /// ends after an election timeout.
    ///
    /// A reader with a permit may know that the log up to the index `enough` has all of that. Its
    /// wait then ends with that entry, unless the leader's answer is quicker.
    pub fn confirm_read(&self, enough: Option<u64>, done: Done<Confirmation>) {
        self.shared.post(driver::Call::Read(enough, done));
    }

    /// Returns false if [`confirm_read`](Self::confirm_read) would fail at once: this node follows
    /// no leader, follows an older one, or waits for a snapshot.
    pub fn can_ask_leader(&self) -> bool {
        self.shared.can_ask_leader.load(Ordering::Relaxed)
    }

    /// Begins a snapshot, unless one is on its way or has all applied entries. After `done`,
    /// [`Status::has_pending_snapshot`] is true until that snapshot is written or has failed.
    pub fn begin_snapshot(&self, done: Done<()>) {
        self.shared.post(driver::Call::BeginSnapshot(done));
    }

    /// Changes the members or the leader.
    pub fn change(&self, change: Change, done: Done<Result<(), Error>>) {
        self.shared.post(driver::Call::Change(change, done));
    }

    /// Reads raft's messages from a stream that this node has opened.
    pub fn accept(&self, sender: Peer, stream: Box<dyn Stream>) {
        self.shared
            .add_stream(driver::NewStream::From(sender, stream));
    }

    /// The snapshot of a ticket that a member has got from this node.
    pub fn offered(&self, member: u64, ticket: SnapshotTicket) -> Option<Arc<dyn Snapshot>> {
        self.shared.offered(member, ticket)
    }
}

impl std::fmt::Debug for Raft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Raft").field(&self.status()).finish()
    }
}
