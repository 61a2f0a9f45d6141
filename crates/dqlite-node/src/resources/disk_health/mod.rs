//! Watches the disk of this node.
//!
//! ```text
//! raft's writes ──────┐                          ┌─► status, log, readiness, errors of clients
//! free space, tests ──┴─► assessment ─► problem ─┼─► raft: stand for election? take entries?
//!                                                └─► succession: the leader hands over
//! ```
//!
//! Only the thread `dqlite-disk` touches the disk, so everything else works while that stalls.
//!
//! If raft's thread is blocked, the leader cannot hand over. It then releases its clients, and no
//! longer tells the other voters that it is only busy, so they elect a successor.

pub(crate) mod assessment;
pub(crate) mod succession;
mod tester;

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use std::{mem, thread};

use dqlite_raft::{DiskFitness, Raft};
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::time::sleep;

use self::assessment::{Evidence, Problem, Test, TestResult};
use crate::status::node_state::NodeState;
use crate::time::until_next;

/// How often the disk is looked at.
pub(crate) const INTERVAL: Duration = Duration::from_millis(50);
/// The interval after a second without writes and problems.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// The time without a problem after which a disk counts as sound. Many stall again and again.
const PROBATION: Duration = Duration::from_secs(3);

/// The health of the disk. Only [`test`](Self::test) and a measurement wait for it.
#[derive(Debug)]
pub(crate) struct DiskHealth {
    raft: Raft,
    known: Mutex<Known>,
    test_changed: Condvar,
    is_handing_over: AtomicBool,
    /// The free space at the last look, plus all that the log had written by then.
    space_for_log_bytes: AtomicU64,
}

#[derive(Debug, Default)]
struct Known {
    evidence: Evidence,
    /// Somebody waits for a test.
    wants_test: bool,
    /// The last problem, and when it was last seen.
    last_problem: Option<(Problem, Instant)>,
    /// When a write was last seen.
    last_write: Option<Instant>,
}

impl Known {
    fn interval(&self) -> Duration {
        let last_event = self
            .last_write
            .max(self.last_problem.as_ref().map(|(_, seen)| *seen));
        if last_event.is_some_and(|at| at.elapsed() < IDLE_AFTER) {
            INTERVAL
        } else {
            until_next(IDLE_INTERVAL)
        }
    }
}

impl DiskHealth {
    pub(crate) fn new(raft: Raft) -> Self {
        Self {
            raft,
            known: Mutex::default(),
            test_changed: Condvar::new(),
            is_handing_over: AtomicBool::new(false),
            space_for_log_bytes: AtomicU64::new(u64::MAX),
        }
    }

    /// Tests the disk when necessary, and reports its problems, for as long as the node runs.
    pub(crate) async fn watch(self: Arc<Self>, directory: PathBuf, state: Arc<NodeState>) {
        let health = Arc::clone(&self);
        let (_alive, ended) = mpsc::channel::<()>();
        let examine = move || {
            while ended.try_recv() == Err(mpsc::TryRecvError::Empty) {
                health.examine(&directory);
            }
        };
        let thread = thread::Builder::new().name("dqlite-disk".to_owned());
        if let Err(reason) = thread.spawn(examine) {
            tracing::error!("the disk cannot be tested: start a thread: {reason}");
        }
        self.report(&state).await;
    }

    /// The time until the next look at the disk.
    pub(crate) fn interval(&self) -> Duration {
        self.current().interval()
    }

    /// The free space; the largest number if it is not known.
    ///
    /// The log since the last look counts. Otherwise a follower would offer its leader the space
    /// that a large entry has just taken.
    pub(crate) fn free_bytes(&self) -> u64 {
        match self.space_for_log_bytes.load(Ordering::Relaxed) {
            u64::MAX => u64::MAX,
            bytes => bytes.saturating_sub(self.raft.disk_writes().total_bytes),
        }
    }

    /// Records and returns the free space that `look` finds.
    pub(crate) fn measure_free_bytes(&self, look: impl FnOnce() -> Option<u64>) -> Option<u64> {
        let written_bytes = self.raft.disk_writes().ended_bytes();
        let free_bytes = look();

        let bytes = free_bytes.unwrap_or(u64::MAX).saturating_add(written_bytes);
        self.space_for_log_bytes.store(bytes, Ordering::Relaxed);
        free_bytes
    }

    /// Records that a temporary file could not be written, or has not returned its bytes.
    pub(crate) fn record_bad_temporary_file(&self, reason: String) {
        self.known.lock().evidence.bad_temporary_file = Some((Instant::now(), reason));
    }

    /// The problem at this moment.
    pub(crate) fn problem(&self) -> Option<Problem> {
        let (mut known, now) = (self.current(), Instant::now());
        let problem = known.evidence.problem(now)?;
        known.last_problem = Some((problem.clone(), now));
        Some(problem)
    }

    /// The problem at this moment, or one that has just ended.
    pub(crate) fn recent_problem(&self) -> Option<Problem> {
        self.problem().or_else(|| {
            let (problem, seen) = self.known.lock().last_problem.clone()?;
            (seen.elapsed() < PROBATION).then_some(problem)
        })
    }

    pub(crate) fn fitness(&self) -> DiskFitness {
        match self.recent_problem() {
            None => DiskFitness::Sound,
            Some(_) if self.problem().is_some_and(|it| it.fails_writes()) => {
                DiskFitness::Unwritable
            }
            Some(_) => DiskFitness::Doubtful,
        }
    }

    /// Returns the time of a new test; `None` if it fails, or does not end within `timeout`.
    pub(crate) fn test(&self, timeout: Duration) -> Option<Duration> {
        let (asked, mut known) = (Instant::now(), self.known.lock());
        let result = |known: &Known| known.evidence.last_test.filter(|it| it.began >= asked);
        known.wants_test = true;
        self.test_changed.notify_all();
        self.test_changed
            .wait_while_for(&mut known, |known| result(known).is_none(), timeout);
        result(&known)?.took
    }

    /// True while another voter should take over. Nothing excuses the silence of this node then.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.is_handing_over.load(Ordering::Relaxed)
    }

    pub(crate) fn set_handing_over(&self, is_handing_over: bool) {
        self.is_handing_over
            .store(is_handing_over, Ordering::Relaxed);
    }

    /// Warns of each new kind of problem, and logs its end.
    async fn report(&self, state: &NodeState) {
        let mut reported = Vec::new();
        loop {
            sleep(self.interval()).await;
            let Some(problem) = self.recent_problem() else {
                if !mem::take(&mut reported).is_empty() {
                    tracing::info!("the disk works again");
                }
                continue;
            };
            let code = match problem {
                Problem::Stalled(_) => "disk_stalled",
                _ if problem.is_lack_of_space() => "disk_full",
                _ => "disk_failed",
            };
            if !reported.contains(&mem::discriminant(&problem)) {
                reported.push(mem::discriminant(&problem));
                state.warn(code, format!("the disk {problem}"));
            }
        }
    }

    fn current(&self) -> MutexGuard<'_, Known> {
        let mut known = self.known.lock();
        let writes = self.raft.disk_writes();
        if writes.pending.is_some() || writes != known.evidence.writes {
            known.last_write = Some(Instant::now());
        }
        known.evidence.writes = writes;
        known
    }

    /// Measures the free space, and runs a test or waits for an interval.
    fn examine(&self, directory: &Path) {
        let free_bytes = self.measure_free_bytes(|| tester::free_bytes(directory));
        let (mut known, began) = (self.current(), Instant::now());
        known.evidence.free_bytes = free_bytes;
        let wanted = mem::take(&mut known.wants_test).then_some(Test::Write);
        if let Some(test) = known.evidence.next_test(began).or(wanted) {
            known.evidence.testing_since = Some(began);
            let passed = MutexGuard::unlocked(&mut known, || tester::run(test, directory));
            let took = passed.ok().map(|()| began.elapsed());
            known.evidence.record(TestResult { test, began, took });
            self.test_changed.notify_all();
        }
        let interval = known.interval();
        self.test_changed
            .wait_while_for(&mut known, |known| !known.wants_test, interval);
    }
}
