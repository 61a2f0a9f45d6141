//! Keeps an archive up to date.
//!
//! ```text
//! recorder: leader ─► records ─► bounded queue ─► uploader ─► place ◄─ compaction
//! ```
//!
//! These three threads form a *session*. It begins with the chain as the place has it, and so
//! trusts nothing that an earlier session knew.

mod last_check;
mod queue;
mod recorder;
mod scrub;
mod signal;
mod standby;
mod unreadable;
mod upkeep;
mod uploader;

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use self::queue::Queue;
use self::recorder::Recorder;
use self::scrub::Scrub;
use self::signal::Signal;
use crate::archive::Archive;
use crate::capture::Source;
use crate::error::{Error, Result};
use crate::record::Point;
use crate::time::Time;

/// The time between two captures.
const INTERVAL: Duration = Duration::from_millis(500);
/// An idle cluster gets records that show that nothing has changed. Each costs requests, so the
/// time between them grows.
pub(crate) const MIN_HEARTBEAT: Duration = Duration::from_secs(10);
pub(crate) const MAX_HEARTBEAT: Duration = Duration::from_mins(3);
/// The retention time without an option.
pub const DEFAULT_KEEP: Duration = Duration::from_hours(7 * 24);
const COMPACTION_INTERVAL: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// After two conflicts within this time, the other archiver may go on alone.
const CONFLICT_MEMORY: Duration = Duration::from_mins(1);
/// The same problem is not reported more often.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// A failure of the cluster or the place may pass by itself, and counts only after this time.
/// An archiver that has stored nothing yet gets no such time.
const FAILURE_GRACE: Duration = Duration::from_secs(15);

/// What an archiver reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The archive is up to date, for the first time or after a problem.
    Archiving(Time),
    /// Something has failed, and is tried again.
    Problem(Error),
    /// An operator should know this, for example of a gap.
    Warning(String),
}

/// Writes the commits of a cluster to an archive.
pub struct Archiver {
    archive: Archive,
    keep: Option<Duration>,
    pub(crate) interval: Duration,
    pub(crate) compaction_interval: Duration,
    on_event: Box<dyn Fn(Event) + Send + Sync>,
    /// The last point that this archiver has stored with all databases.
    archived: Mutex<Option<Point>>,
    /// The leadership of the last point that it has stored.
    stored_leadership: Mutex<Option<u64>>,
    health: Mutex<Health>,
    stop: Signal,
}

enum Health {
    /// Nothing is stored since this archiver has become responsible.
    Starting,
    Archiving,
    /// Another archiver writes the archive.
    StandingBy,
    Failing {
        error: Error,
        /// From this time on the failure counts.
        counts: Instant,
        reported: Option<Instant>,
    },
}

/// What the threads of a session share.
struct Session<'a> {
    archiver: &'a Archiver,
    queue: Queue,
    /// The files of records since the last compaction.
    new_files: AtomicU64,
    /// The number of the last record whose upload has begun.
    last_number: AtomicU64,
    end: Signal,
}

/// Ends the other threads of a session when one ends, also by a panic. What is queued is stored.
struct Closing<'a>(&'a Session<'a>);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.queue.close();
        self.0.end.raise();
    }
}

impl Archiver {
    /// The last `keep` stay restorable. Without `keep`, the time that the archive has stored
    /// applies, and at least [`DEFAULT_KEEP`].
    pub fn new(
        archive: Archive,
        keep: Option<Duration>,
        on_event: impl Fn(Event) + Send + Sync + 'static,
    ) -> Self {
        Self {
            archive,
            keep,
            interval: INTERVAL,
            compaction_interval: COMPACTION_INTERVAL,
            on_event: Box::new(on_event),
            archived: Mutex::default(),
            stored_leadership: Mutex::default(),
            health: Mutex::new(Health::Starting),
            stop: Signal::default(),
        }
    }

    /// Archives until [`stop`](Self::stop), through all failures except [`Error::Settings`]. Any
    /// other error says that the last commits before the stop may be missing.
    pub fn run(&self, source: &mut dyn Source) -> Result<()> {
        let (mut last_conflict, mut trusts_archive) = (None::<Instant>, true);
        while !self.stop.is_raised() {
            if !source.is_responsible() {
                *self.health.lock() = Health::Starting;
                self.stop.wait(RETRY_PAUSE);
                continue;
            }
            let ended = self.run_session(source, trusts_archive);
            source.reset();
            match ended {
                Err(error @ Error::Settings(_)) => {
                    self.note_failure(&error);
                    return Err(error);
                }
                ended if self.stop.is_raised() => return ended,
                Ok(()) => trusts_archive = true,
                // The first one may be the last upload of the leader before.
                Err(Error::Conflict) => {
                    let before = last_conflict.replace(Instant::now());
                    if before.is_some_and(|time| time.elapsed() < CONFLICT_MEMORY)
                        && !self.has_other_leader_written()
                    {
                        self.warn(format!("{}; this one stands by", Error::Conflict));
                        *self.health.lock() = Health::StandingBy;
                        standby::wait(self, source);
                    }
                    trusts_archive = true;
                }
                Err(damage @ Error::Damaged(_)) => {
                    self.report_damage(&damage);
                    trusts_archive = false;
                }
                Err(error) => {
                    self.report(error.clone());
                    if self.stop.wait(self.interval) {
                        return Err(error);
                    }
                }
            }
        }
        Ok(())
    }

    /// Makes [`run`](Self::run) store the last commits and return.
    pub fn stop(&self) {
        self.stop.raise();
    }

    /// Reads the newest point back, after [`run`](Self::run) has returned. Returns the time up to
    /// which a restore has all commits; `None` if this archiver has nothing to answer for.
    ///
    /// After damage, it uploads all databases again, and [`failure`](Self::failure) names the
    /// damage meanwhile. The time grows with the data, so call this in a thread that you can leave.
    pub fn check_stored(&self, source: &mut dyn Source) -> Result<Option<Time>> {
        assert!(self.stop.is_raised(), "a session would not end by itself");
        if !source.is_responsible() {
            return Ok(None);
        }
        let check = || {
            let Some(stored) = *self.archived.lock() else {
                return Ok(None);
            };
            last_check::run(&self.archive, stored).map(|()| Some(stored.time))
        };

        match check() {
            Err(damage @ Error::Damaged(_)) => self.report_damage(&damage),
            checked => return checked,
        }

        // After the stop, a session stores one record.
        let uploaded = self.run_session(source, false);
        source.reset();
        uploaded?;
        check()
    }

    /// Stores a point at once, and waits for that. Returns at once unless the archiver is working.
    pub fn flush(&self, timeout: Duration) {
        let (begun, goal) = (Instant::now(), Time::now());
        self.stop.wake();
        let is_working = || matches!(*self.health.lock(), Health::Archiving);
        while is_working() && self.archived() < Some(goal) && begun.elapsed() < timeout {
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// Why the archive is not up to date, if an operator should know that.
    pub fn failure(&self) -> Option<Error> {
        match &*self.health.lock() {
            Health::Failing { error, counts, .. } if *counts <= Instant::now() => {
                Some(error.clone())
            }
            _ => None,
        }
    }

    /// Returns true until the first upload or failure since this archiver has become responsible.
    pub fn is_starting(&self) -> bool {
        matches!(*self.health.lock(), Health::Starting)
    }

    /// The time up to which this archiver has stored all commits; `None` before the first upload.
    pub fn archived(&self) -> Option<Time> {
        self.archived.lock().map(|point| point.time)
    }

    fn run_session(&self, source: &mut dyn Source, trusts_archive: bool) -> Result<()> {
        let session = Session {
            archiver: self,
            queue: Queue::default(),
            new_files: AtomicU64::new(0),
            last_number: AtomicU64::new(0),
            end: Signal::default(),
        };
        self.read_keys();
        self.archive.kept_recent.store(0, Ordering::Relaxed);
        let resumed = Recorder::resume(&session, trusts_archive);

        // The name of a folder is a file in it. A refused archiver must not create the folder.
        if resumed.as_ref().is_ok_and(Recorder::begins_archive) {
            source.check_rights()?;
        }
        source.set_archive(&self.archive.place.name());
        let recorder = resumed.inspect_err(|_| source.announce())?;
        let (session, keep) = (&session, recorder.keep);

        let mut scrub = Scrub::default();
        if let Some(index) = recorder.index() {
            scrub.follow(index);
        }

        thread::scope(|scope| {
            let uploader = scope.spawn(|| {
                let _closing = Closing(session);
                uploader::run(session)
            });
            let compaction = scope.spawn(move || upkeep::run(session, keep, scrub));
            let recorded = {
                let _closing = Closing(session);
                recorder.run(source)
            };
            let join = |thread: thread::ScopedJoinHandle<'_, Result<()>>| {
                let joined = thread.join();
                joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            };
            join(uploader).and(join(compaction)).and(recorded)
        })
    }

    /// The other archiver may then be that of a copy, to which this one must not yield.
    fn has_other_leader_written(&self) -> bool {
        let newest = self.archive.newest_record().ok().flatten();
        let other = newest.and_then(|record| record.leadership());
        let own = *self.stored_leadership.lock();
        own.zip(other).is_some_and(|(own, other)| own != other)
    }

    /// `lack` says which databases the stored point lacks. With it, the archive is not up to date.
    fn note_stored(&self, point: Point, leadership: Option<u64>, lack: Option<Error>) {
        *self.stored_leadership.lock() = leadership;
        if let Some(lack) = lack {
            return self.report(lack);
        }

        *self.archived.lock() = Some(point);
        let before = std::mem::replace(&mut *self.health.lock(), Health::Archiving);
        if !matches!(before, Health::Archiving) {
            (self.on_event)(Event::Archiving(point.time));
        }
    }

    fn note_failure(&self, error: &Error) {
        let may_pass = matches!(
            error,
            Error::Cluster(_) | Error::Place(_) | Error::Unreadable(_)
        );
        let counts = Instant::now()
            + if may_pass {
                FAILURE_GRACE
            } else {
                Duration::ZERO
            };
        let mut health = self.health.lock();
        let (counts, reported) = match *health {
            Health::Failing {
                counts: known,
                reported,
                ..
            } => (known.min(counts), reported),
            Health::Starting => (Instant::now(), None),
            Health::Archiving | Health::StandingBy => (counts, None),
        };
        *health = Health::Failing {
            error: error.clone(),
            counts,
            reported,
        };
    }

    fn report(&self, problem: Error) {
        self.note_failure(&problem);
        let mut health = self.health.lock();
        if let Health::Failing { reported, .. } = &mut *health
            && reported.is_none_or(|time| time.elapsed() >= REPORT_INTERVAL)
        {
            *reported = Some(Instant::now());
            drop(health);
            (self.on_event)(Event::Problem(problem));
        }
    }

    fn report_damage(&self, damage: &Error) {
        self.note_failure(damage);
        self.warn(format!("{damage}; all databases are uploaded again"));
    }

    fn read_keys(&self) {
        if let Err(error) = self.archive.read_keys() {
            self.warn(format!("{error}; the former keys stay in use"));
        }
    }

    fn warn(&self, text: String) {
        (self.on_event)(Event::Warning(text));
    }
}

impl std::fmt::Debug for Archiver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Archiver").field(&self.archive).finish()
    }
}
