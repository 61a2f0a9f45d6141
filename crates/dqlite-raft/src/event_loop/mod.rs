//! Runs the driver with real threads, files, sockets and timers.
//!
//! ```text
//! raft's thread   poll ─► receive ─► tick ─► settle ─► send ─► write the log ─► poll ...
//! the stand-in                                                 └─► polls while the write is slow
//! ```
//!
//! Raft's thread writes the log itself, right after it has sent the entries, so no commit waits for
//! another thread to wake. Other threads write snapshots, prepare segments, and record commits.
//!
//! All entries that wait share one sync. If a write is large or takes more than 5 ms, the stand-in
//! runs the loop meanwhile, so heartbeats and commits by the other voters go on. One mutex holds
//! the loop with its driver, and raft's thread releases it only for a write.

mod commit_recorder;
mod lateness;
mod stand_in;
mod streams;

use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{io, process};

use dqlite_log::{SystemDirectory, Writer};
use parking_lot::Mutex;

use self::commit_recorder::CommitRecorder;
use self::stand_in::StandIn;
use self::streams::Streams;
use crate::driver::{Call, Driver, LogWrite, Parts};
use crate::error::Error;

/// After a slower write, the stand-in takes over at once. Its wake-up then costs next to nothing.
const SLOW_WRITE: Duration = Duration::from_millis(2);

struct EventLoop {
    /// The messages in the streams belong to raft, so [`Self::close`] returns them first.
    streams: Streams,
    driver: Driver,
    recorder: CommitRecorder,
    next_tick: Instant,
    snapshot_thread: Option<JoinHandle<()>>,
}

/// Ends the process if its thread panics. A broken invariant must not reach the disk or a peer.
struct AbortOnPanic;

/// Starts raft, reports the result, and runs the event loop until raft is stopped.
pub(crate) fn run(parts: Parts, started: &mpsc::Sender<Result<(), Error>>) {
    let _guard = AbortOnPanic;
    // The caller waits for the result.
    let report = |result| drop(started.send(result));
    let shared = Arc::clone(&parts.shared);
    let (events, mut writer) = match EventLoop::start(parts) {
        Ok((events, writer)) => (Mutex::new(events), writer),
        Err(reason) => return report(Err(reason)),
    };

    let stand_in = StandIn::default();
    thread::scope(|scope| {
        let thread = thread::Builder::new().name("dqlite-stand-in".to_owned());
        if let Err(reason) = thread.spawn_scoped(scope, || run_stand_in(&events, &stand_in)) {
            return report(Err(Error::Other(format!("start a thread: {reason}"))));
        }

        // The scope waits for the stand-in, so a panic would never reach the outer guard.
        let _guard = AbortOnPanic;
        report(Ok(()));
        run_and_write(&events, &stand_in, &mut writer, || shared.waker.wake());
        stand_in.dismiss();
    });

    events.into_inner().close();
    if let Err(reason) = writer.close() {
        tracing::warn!("the next start closes the log: {reason}");
    }
}

/// The work of raft's thread: runs the loop until a write is due, writes, and begins again.
fn run_and_write(
    events: &Mutex<EventLoop>,
    stand_in: &StandIn,
    writer: &mut Writer,
    wake: impl Fn(),
) {
    let (mut locked, mut last_write_time) = (events.lock(), Duration::ZERO);
    let mut spares_thread: Option<JoinHandle<()>> = None;

    while let Some(write) = locked.run_until_write() {
        // Followers cannot store a message that the socket has not taken whole. So the stand-in
        // also takes over at once to send the rest.
        let is_slow =
            write.is_large() || locked.streams.is_sending() || last_write_time > SLOW_WRITE;
        drop(locked);

        let began = Instant::now();
        let written = stand_in.during(is_slow, || write.run(writer));
        last_write_time = began.elapsed();

        // The stand-in may sleep in its poll, with the lock.
        locked = events.try_lock().unwrap_or_else(|| {
            wake();
            events.lock()
        });

        // A follower's answer leaves first, because a commit waits for it.
        locked.driver.end_write(written);
        locked.send();
        // Messages that have arrived meanwhile share the next write.
        locked.turn(false);

        if writer.spares().are_requested()
            && spares_thread.as_ref().is_none_or(JoinHandle::is_finished)
        {
            let spares = Arc::clone(writer.spares());
            // Without the thread, the writer prepares each segment itself.
            spares_thread = spawn("dqlite-segment", move || spares.prepare()).ok();
        }
    }
    join(spares_thread);
}

fn run_stand_in(events: &Mutex<EventLoop>, stand_in: &StandIn) {
    let _guard = AbortOnPanic;
    while stand_in.wait_until_needed() {
        // The write may have ended meanwhile, and raft's thread has the lock again.
        let Some(mut locked) = events.try_lock() else {
            continue;
        };
        while stand_in.is_needed() {
            locked.turn(true);
        }
    }
}

impl EventLoop {
    fn start(parts: Parts) -> Result<(Self, Writer), Error> {
        parts.shared.waker.open()?;
        let directory = Arc::new(SystemDirectory::at(&parts.config.directory)?);

        let (driver, writer) = Driver::start(parts, directory.clone(), fastrand::Rng::new())?;
        let recorder = CommitRecorder::start(directory, Arc::clone(&driver.shared))
            .map_err(|reason| Error::Other(format!("start a thread: {reason}")))?;
        let events = Self {
            recorder,
            streams: Streams::default(),
            next_tick: Instant::now(),
            snapshot_thread: None,
            driver,
        };
        Ok((events, writer))
    }

    /// Returns `None` when raft is stopped.
    fn run_until_write(&mut self) -> Option<LogWrite> {
        while !self.driver.is_closing() {
            if let Some(write) = self.driver.begin_write() {
                return Some(write);
            }
            self.turn(true);
        }
        None
    }

    /// Waits for a message, a call or a timer, and does all that follows from it except a write.
    fn turn(&mut self, may_sleep: bool) {
        let timers = [self.driver.wake_time(), self.streams.wake_time()];
        let deadline = timers
            .into_iter()
            .flatten()
            .fold(self.next_tick, Instant::min);

        let leader_heard = self.driver.leader_heard();
        self.streams
            .poll(&self.driver, may_sleep.then_some(deadline));

        // Messages come before the tick. After a pause, they may prove that no timeout has passed.
        self.tick(self.driver.leader_heard() != leader_heard);
        self.driver.settle();
        self.send();
        self.recorder.update();

        if let Some(job) = self.driver.take_snapshot_job() {
            let shared = Arc::clone(&self.driver.shared);
            let write = move || {
                let written = job.spread(&shared.due_part);
                shared.post(Call::SnapshotWritten(written));
            };
            match spawn("dqlite-snapshot", write) {
                Ok(thread) => self.snapshot_thread = Some(thread),
                Err(reason) => self.driver.shared.post(Call::SnapshotWritten(Err(reason))),
            }
        }
    }

    /// A follower ticks with each message of its leader, so its timer fires only after a silence.
    /// The random part keeps the followers from becoming candidates at the same moment.
    fn tick(&mut self, has_heard_leader: bool) {
        let now = Instant::now();
        if !has_heard_leader && now < self.next_tick {
            return;
        }
        self.driver
            .note_lateness(lateness::since(self.next_tick, now));
        self.driver.tick();

        let intervals = if has_heard_leader {
            1.5 + fastrand::f64() / 2.0
        } else {
            1.0
        };
        self.next_tick = Instant::now() + self.driver.config.heartbeat.mul_f64(intervals);
    }

    fn send(&mut self) {
        self.streams.send(&self.driver);
    }

    fn close(self) {
        self.streams.close(&self.driver);
        join(self.snapshot_thread);
        self.recorder.close();
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<JoinHandle<()>> {
    thread::Builder::new().name(name.to_owned()).spawn(|| {
        let _guard = AbortOnPanic;
        work();
    })
}

fn join(thread: Option<JoinHandle<()>>) {
    if let Some(thread) = thread {
        thread.join().expect("a panic ends the process");
    }
}

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            process::abort();
        }
    }
}
