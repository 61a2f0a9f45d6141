//! Starts and stops a node.

use std::sync::PoisonError;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use dqlite_control::Stage;

use crate::node::Node;
use crate::node_error::NodeError;
use crate::node_state::{
    NodeFailure, NodeSnapshot, Run, RunResult, StartProgress, StopRequest, Stopped, WaitResult,
};
use crate::supervisor;
use crate::wait::{BlockingWaiter, Waiter, block_on};

/// A start may take this many times `start_timeout` while the node sends signs of life.
const MAX_LOADING_FACTOR: u32 = 10;
/// The time for SIGTERM, SIGKILL and the kernel after the timeout of a stop. The kernel needs
/// seconds to free gigabytes of memory on a busy machine.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);

impl Node {
    /// Starts the node and returns when clients can connect. Then it waits up to `ready_grace` for
    /// the node to become ready; [`state`](Self::state) says whether it is.
    ///
    /// The timeout is the option `start_timeout`, and longer while the node loads its data. After
    /// an error no process is left behind.
    pub fn start(&self) -> Result<(), NodeError> {
        let timeout = self.options.start_timeout();
        block_on(self.start_with(timeout, &mut BlockingWaiter(None)))
    }

    /// [`start`](Self::start) with another timeout. `interrupt` is called every 100 ms. If it
    /// returns true, the node is stopped and the result is [`NodeError::Interrupted`].
    pub fn start_within(
        &self,
        timeout: Duration,
        interrupt: &mut dyn FnMut() -> bool,
    ) -> Result<(), NodeError> {
        block_on(self.start_with(timeout, &mut BlockingWaiter(Some(interrupt))))
    }

    pub(super) async fn start_with(
        &self,
        timeout: Duration,
        waiter: &mut impl Waiter,
    ) -> Result<(), NodeError> {
        self.check_owner()?;
        let started_at = Instant::now();
        let run = self.start_supervisor(timeout)?;
        self.wait_until_serving(&run, started_at, timeout, waiter)
            .await?;

        let deadline = Instant::now() + self.options.ready_grace();
        let is_ready = |node: &mut NodeSnapshot| match run.result() {
            Some(result) => Some(Err(result.clone())),
            None => {
                (node.progress == StartProgress::Ready || node.stop.is_some()).then_some(Ok(()))
            }
        };
        let guard = StopIfDropped(self, &run);
        let waited = waiter.wait(&self.shared, |_| deadline, is_ready).await;
        guard.disarm();
        match waited {
            WaitResult::Found(Err(result)) => Err(self.start_error(result)),
            WaitResult::Found(Ok(())) | WaitResult::TimedOut => Ok(()),
            WaitResult::Interrupted => self.interrupted_start(&run, waiter).await,
        }
    }

    pub(crate) fn start_supervisor(&self, start_timeout: Duration) -> Result<Run, NodeError> {
        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        if self.shared.lock().is_running() {
            let address = self.address().to_owned();
            return Err(NodeError::AlreadyRunning { address });
        }
        join(thread.take());
        *thread = Some(supervisor::start(
            &self.shared,
            &self.options,
            start_timeout,
        )?);
        // No other run can have begun, because `thread` is still locked.
        Ok(self.shared.lock().run.clone())
    }

    async fn wait_until_serving(
        &self,
        run: &Run,
        started_at: Instant,
        timeout: Duration,
        waiter: &mut impl Waiter,
    ) -> Result<(), NodeError> {
        let deadline = |node: &NodeSnapshot| match node.beat.filter(|_| node.engine.is_some()) {
            Some(beat) => {
                (beat + timeout).min(started_at + timeout.saturating_mul(MAX_LOADING_FACTOR))
            }
            None => started_at + timeout,
        };
        let is_serving = |node: &mut NodeSnapshot| match run.result() {
            Some(result) => Some(Err(result.clone())),
            None => (node.progress >= StartProgress::Serving).then_some(Ok(())),
        };
        let guard = StopIfDropped(self, run);
        let waited = waiter.wait(&self.shared, deadline, is_serving).await;
        guard.disarm();
        match waited {
            WaitResult::Found(Ok(())) => Ok(()),
            WaitResult::Found(Err(result)) => Err(self.start_error(result)),
            WaitResult::TimedOut => {
                let failure = self.timed_out_start(timeout);
                waiter.ignore_interrupts();
                self.stop_run(run, Duration::ZERO, waiter).await?;
                Err(self.start_error(RunResult::Failed(failure)))
            }
            WaitResult::Interrupted => self.interrupted_start(run, waiter).await,
        }
    }

    /// Stops the node after the caller has interrupted its start.
    async fn interrupted_start(
        &self,
        run: &Run,
        waiter: &mut impl Waiter,
    ) -> Result<(), NodeError> {
        waiter.ignore_interrupts();
        self.stop_run(run, Duration::ZERO, waiter).await?;
        Err(NodeError::Interrupted)
    }

    fn timed_out_start(&self, timeout: Duration) -> NodeFailure {
        let node = self.shared.lock();
        let said_hello = node.progress >= StartProgress::SaidHello;
        let text = if said_hello {
            let state = node.state.name();
            format!("did not serve within {timeout:?}, its state was {state}")
        } else {
            let executable = self.options.executable_text();
            format!("{executable} said nothing within {timeout:?}: is it a dqlite executable?")
        };
        NodeFailure {
            launch: !said_hello,
            ..NodeFailure::new(Stage::Start, text)
        }
    }

    /// Returns the error of a start during which the node ended.
    fn start_error(&self, result: RunResult) -> NodeError {
        let RunResult::Failed(failure) = result else {
            return self.not_running("it was stopped meanwhile");
        };

        let (address, is_rejection) = (self.address().to_owned(), failure.is_rejection());
        let NodeFailure {
            stage,
            text,
            tried,
            launch,
            ..
        } = failure;
        match stage {
            _ if is_rejection => NodeError::Rejected {
                address,
                stage,
                text,
                tried,
            },
            _ if launch => NodeError::Launch { text, tried },
            Stage::Locate => NodeError::EngineNotFound { text, tried },
            stage => NodeError::Start {
                address,
                stage,
                text,
                tried,
            },
        }
    }

    /// Stops the node: it transfers leadership, lets running requests finish and stops raft.
    /// After the option `stop_timeout` the process is killed. A `shared` node keeps running for its
    /// other workers. The last worker waits until that node has handed over.
    ///
    /// This can be called from any thread and more than once. If the node does not run, the result
    /// describes its last stop. The only possible error, besides a call in a forked process, is a
    /// process that the kernel does not end.
    pub fn stop(&self) -> Result<Stopped, NodeError> {
        let timeout = self.options.stop_timeout();
        block_on(self.stop_with(timeout, &mut BlockingWaiter(None)))
    }

    /// [`stop`](Self::stop) with another timeout; zero ends the process at once. If `interrupt`
    /// returns true the call ends, and the node continues to stop.
    pub fn stop_within(
        &self,
        timeout: Duration,
        interrupt: &mut dyn FnMut() -> bool,
    ) -> Result<Stopped, NodeError> {
        block_on(self.stop_with(timeout, &mut BlockingWaiter(Some(interrupt))))
    }

    pub(super) async fn stop_with(
        &self,
        timeout: Duration,
        waiter: &mut impl Waiter,
    ) -> Result<Stopped, NodeError> {
        self.check_owner()?;
        let run = self.shared.lock().run.clone();
        self.stop_run(&run, timeout, waiter).await
    }

    async fn stop_run(
        &self,
        run: &Run,
        timeout: Duration,
        waiter: &mut impl Waiter,
    ) -> Result<Stopped, NodeError> {
        self.request_stop(run, timeout);

        let has_ended = |_: &mut NodeSnapshot| run.result().cloned();
        let deadline = Instant::now() + timeout + KILL_TIMEOUT;
        match waiter.wait(&self.shared, |_| deadline, has_ended).await {
            WaitResult::Found(result) => {
                self.join_supervisor();
                Ok(match result {
                    RunResult::Stopped(stopped) => stopped,
                    RunResult::Failed(failure) => Stopped {
                        ending: failure.text,
                        ..Stopped::default()
                    },
                })
            }
            WaitResult::TimedOut => Err(NodeError::Stop {
                address: self.address().to_owned(),
                pid: self.shared.lock().pid.unwrap_or_default(),
            }),
            WaitResult::Interrupted => Err(NodeError::Interrupted),
        }
    }

    /// Asks the supervisor to end `run`, unless it is over. If that was requested before, the
    /// earlier deadline counts.
    pub(crate) fn request_stop(&self, run: &Run, timeout: Duration) {
        let now = Instant::now();
        let deadline = now + timeout;
        self.shared.change(|node| {
            if run.result().is_none() {
                let earlier = node.stop;
                node.stop = Some(StopRequest {
                    requested_at: earlier.map_or(now, |stop| stop.requested_at),
                    deadline: earlier.map_or(deadline, |stop| stop.deadline.min(deadline)),
                });
                node.wake();
            }
        });
    }

    /// Waits for the end of the supervisor thread.
    fn join_supervisor(&self) {
        let mut thread = self.thread.lock().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have started the node again.
        if !self.shared.lock().is_running() {
            join(thread.take());
        }
    }
}

/// Stops the node if the future of its start is dropped while it waits.
struct StopIfDropped<'a>(&'a Node, &'a Run);

impl StopIfDropped<'_> {
    fn disarm(self) {
        std::mem::forget(self);
    }
}

impl Drop for StopIfDropped<'_> {
    fn drop(&mut self) {
        self.0.request_stop(self.1, Duration::ZERO);
    }
}

fn join(thread: Option<JoinHandle<()>>) {
    if let Some(thread) = thread {
        // After a panic the thread has already set the result.
        let _panicked = thread.join();
    }
}
