//! Decides what is wrong with the disk of this node. PURE.
//!
//! A write that takes long does not prove a stall. The write may be large, or raft's thread may be
//! too busy to notice its end. So another thread then tests the disk with a small write.
//! A node that does not write notices no stall.

use std::fmt;
use std::time::{Duration, Instant};

use dqlite_raft::{DiskWrites, PendingWrite, WriteFailure};

/// Raft reserves the space for its log in segments of this size, up to three in advance.
const SEGMENT_BYTES: u64 = 8 << 20;
/// The time for a small write.
const STALL_TIMEOUT: Duration = Duration::from_millis(750);
/// A large write gets the time that a very slow disk needs.
const MIN_BYTES_PER_MS: u64 = (2 << 20) / 1000;
/// A test begins when a write has taken this long, and confirms a stall when it has taken as long.
const TEST_DELAY: Duration = Duration::from_millis(300);
/// A write that is overdue by this time has stalled, whatever the tests say.
const MAX_OVERDUE: Duration = Duration::from_secs(10);
/// The pause between the tests of a disk on which a write has failed.
const RETEST_DELAY: Duration = Duration::from_millis(500);
/// Writes wait for a disk that stalls for less than this. Then they are refused.
const MAX_STALL: Duration = Duration::from_secs(5);
/// How long a bad temporary file counts. That is enough for a leader to hand over, so that the
/// next attempt of the transaction gets another disk.
const BAD_TEMPORARY_FILE_TIME: Duration = Duration::from_secs(5);

/// All that is known of the disk.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    /// What raft writes.
    pub(crate) writes: DiskWrites,
    /// `None` if the file system does not tell.
    pub(crate) free_bytes: Option<u64>,
    /// The beginning of the test that is running.
    pub(crate) testing_since: Option<Instant>,
    /// The last test that has ended.
    pub(crate) last_test: Option<TestResult>,
    /// When and why a temporary file has last failed.
    pub(crate) bad_temporary_file: Option<(Instant, String)>,
    /// The beginning of the last test that could reserve a segment.
    reserved: Option<Instant>,
}

/// The result of a test of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TestResult {
    /// What was tested.
    pub(crate) test: Test,
    /// When it began.
    pub(crate) began: Instant,
    /// How long it took; `None` if it failed.
    pub(crate) took: Option<Duration>,
}

/// A test of the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Test {
    /// Writes one block, and waits until the disk has it.
    Write,
    /// Also reserves the space of a small segment for a moment.
    Reserve,
}

/// What is wrong with a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// A write has failed for lack of space.
    Full,
    /// A write has failed for this other reason.
    Failed(String),
    /// A temporary file has just failed for this reason. The log may still work.
    BadTemporaryFile(String),
    /// A write has been waiting for this long.
    Stalled(Duration),
    /// The number of free bytes. The log lives on the space that it has reserved.
    AlmostFull(u64),
    /// Snapshots fail, and the log has used its share of the memory. Entries can still be written,
    /// so the node can lead, and a drop can end the problem.
    LogFull { lacks_space: bool },
    /// The leader's snapshot does not fit for this reason, so the node cannot catch up.
    CannotCatchUp(String),
    /// A snapshot of this many bytes could not be written, and does not fit. The log keeps growing.
    NoRoomForSnapshot(u64),
    /// Pages of this database cannot be read. Only the handover counts that as a problem.
    Damaged(String),
    /// A transaction was refused, and one of its kind has room for this many bytes. Only the
    /// handover counts that, too.
    Refused { grows: bool, room_bytes: u64 },
}

impl Evidence {
    /// The worst problem at this time.
    pub(crate) fn problem(&self, now: Instant) -> Option<Problem> {
        let free_below = |bytes| self.free_bytes.filter(|free| *free < bytes);
        if let Some(failure) = self.failure() {
            return Some(
                if failure.lacks_space || free_below(failure.bytes + SEGMENT_BYTES).is_some() {
                    Problem::Full
                } else {
                    Problem::Failed(failure.reason.clone())
                },
            );
        }
        if let (true, Some(bytes)) = (self.writes.is_log_full, self.writes.failed_snapshot_bytes) {
            let lacks_space = free_below(bytes + SEGMENT_BYTES).is_some();
            return Some(Problem::LogFull { lacks_space });
        }
        if let Some(time) = self.stall(now) {
            return Some(Problem::Stalled(time));
        }
        if let Some((at, reason)) = &self.bad_temporary_file
            && now < *at + BAD_TEMPORARY_FILE_TIME
        {
            return Some(Problem::BadTemporaryFile(reason.clone()));
        }
        if let Some(free) = free_below(SEGMENT_BYTES) {
            return Some(Problem::AlmostFull(free));
        }
        if let Some(reason) = &self.writes.refused_snapshot {
            return Some(Problem::CannotCatchUp(reason.clone()));
        }

        let snapshot_bytes = self.writes.failed_snapshot_bytes?;
        free_below(snapshot_bytes).map(|_| Problem::NoRoomForSnapshot(snapshot_bytes))
    }

    /// The test that should begin now.
    pub(crate) fn next_test(&self, now: Instant) -> Option<Test> {
        let age = |since| now.saturating_duration_since(since);
        if self.testing_since.is_some() {
            return None;
        }
        if let Some(failure) = self.failure() {
            let last = self.last_test.filter(|it| it.test == Test::Reserve);
            let last = last.map_or(failure.at, |it| it.began.max(failure.at));
            return (age(last) >= RETEST_DELAY).then_some(Test::Reserve);
        }
        (age(self.writes.pending?.since) >= TEST_DELAY).then_some(Test::Write)
    }

    /// Ends the running test.
    pub(crate) fn record(&mut self, result: TestResult) {
        (self.testing_since, self.last_test) = (None, Some(result));
        if result.test == Test::Reserve && result.took.is_some() {
            self.reserved = Some(result.began);
        }
    }

    /// The failure of raft's last write, unless a segment could be reserved since.
    fn failure(&self) -> Option<&WriteFailure> {
        let failure = self.writes.failure.as_ref();
        failure.filter(|failure| self.reserved < Some(failure.at))
    }

    fn stall(&self, now: Instant) -> Option<Duration> {
        let age = |since| now.saturating_duration_since(since);
        let testing = self.testing_since.map_or_default(age);
        let Some(PendingWrite { since, bytes }) = self.writes.pending else {
            return (testing >= STALL_TIMEOUT).then_some(testing);
        };
        let allowed = STALL_TIMEOUT + Duration::from_millis(bytes / MIN_BYTES_PER_MS);
        let overdue = age(since).checked_sub(allowed)?;
        (testing >= TEST_DELAY || overdue >= MAX_OVERDUE).then(|| age(since))
    }
}

impl Problem {
    /// The value of `disk.state` in the status document.
    pub(crate) const fn state(&self) -> &'static str {
        match self {
            Self::Stalled(_) => "stalled",
            _ if self.is_lack_of_space() => "full",
            _ => "failed",
        }
    }

    /// Returns true if more space would end it.
    pub(crate) const fn is_lack_of_space(&self) -> bool {
        match self {
            Self::Full
            | Self::AlmostFull(_)
            | Self::CannotCatchUp(_)
            | Self::NoRoomForSnapshot(_)
            | Self::Refused { .. } => true,
            Self::LogFull { lacks_space } => *lacks_space,
            Self::Failed(_) | Self::BadTemporaryFile(_) | Self::Stalled(_) | Self::Damaged(_) => {
                false
            }
        }
    }

    /// Returns true if the node can serve clients for a long time yet.
    pub(crate) const fn allows_readiness(&self) -> bool {
        matches!(self, Self::NoRoomForSnapshot(_))
    }

    /// Returns true if the next write would fail.
    pub(crate) const fn fails_writes(&self) -> bool {
        matches!(self, Self::Full | Self::Failed(_))
    }

    /// Returns true if a client is better served by an error than by an attempt to commit.
    pub(crate) fn refuses_writes(&self) -> bool {
        match self {
            Self::Full | Self::Failed(_) | Self::LogFull { .. } => true,
            Self::Stalled(time) => *time >= MAX_STALL,
            Self::BadTemporaryFile(_)
            | Self::AlmostFull(_)
            | Self::CannotCatchUp(_)
            | Self::NoRoomForSnapshot(_)
            | Self::Damaged(_)
            | Self::Refused { .. } => false,
        }
    }

    /// Returns true if even the drop of a database is refused, although it frees space.
    pub(crate) fn refuses_drops(&self) -> bool {
        self.refuses_writes() && !matches!(self, Self::LogFull { .. })
    }

    /// The cause, and what to do about it.
    pub(crate) fn detail(&self) -> String {
        let lack = match self {
            Self::Failed(reason) => return format!("{reason}; check the disk, or replace it"),
            Self::BadTemporaryFile(reason) => {
                return format!(
                    "a temporary file is lost ({reason}); check the disk, or replace it"
                );
            }
            Self::Stalled(time) => {
                let seconds = time.as_secs_f64();
                return format!("a write has taken {seconds:.1} s; check the disk and its load");
            }
            Self::CannotCatchUp(reason) => return format!("the node cannot catch up: {reason}"),
            Self::Damaged(name) => return format!("pages of the database {name:?} cannot be read"),
            Self::Refused { room_bytes, .. } => {
                format!("a transaction has room for {} KiB", room_bytes >> 10)
            }
            Self::Full => return "no space is left for the log; free some space".to_owned(),
            Self::AlmostFull(free) => {
                format!("{} KiB are free, so the log uses its reserve", free >> 10)
            }
            Self::LogFull { lacks_space } => {
                let cause = "no snapshot can be written, and the log is full";
                if !lacks_space {
                    return format!("{cause}; check the disk, or replace it");
                }
                cause.to_owned()
            }
            Self::NoRoomForSnapshot(bytes) => {
                let mebibytes = bytes.div_ceil(1 << 20);
                format!(
                    "a snapshot of up to {mebibytes} MiB does not fit, so the log keeps growing"
                )
            }
        };
        format!("{lack}; free some space, or drop a database")
    }
}

/// Continues a sentence that begins with "the disk".
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if self.is_lack_of_space() { "is" } else { "has" };
        write!(f, "{verb} {}: {}", self.state(), self.detail())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn writing(bytes: u64, since: Instant) -> Evidence {
        let mut evidence = Evidence::default();
        evidence.writes.pending = Some(PendingWrite { since, bytes });
        evidence
    }

    #[test]
    fn write_has_stalled_if_a_test_hangs_too() {
        let start = Instant::now();
        let mut evidence = writing(4096, start);
        assert_eq!(evidence.next_test(start + ms(100)), None);
        assert_eq!(evidence.next_test(start + ms(300)), Some(Test::Write));
        evidence.testing_since = Some(start + ms(300));
        assert_eq!(evidence.next_test(start + ms(400)), None);
        assert_eq!(evidence.problem(start + ms(700)), None);
        let stalled = evidence.problem(start + ms(800)).unwrap();
        assert_eq!(stalled, Problem::Stalled(ms(800)));
        assert!(!stalled.refuses_writes());
        assert!(evidence.problem(start + ms(5000)).unwrap().refuses_writes());
    }

    #[test]
    fn write_that_a_busy_thread_has_not_noticed_is_no_stall() {
        let start = Instant::now();
        let mut evidence = writing(4096, start);
        evidence.testing_since = Some(start + ms(4990));
        assert_eq!(evidence.problem(start + ms(5000)), None);
        evidence.testing_since = None;
        assert!(evidence.problem(start + ms(11_000)).is_some());
    }

    #[test]
    fn large_write_to_a_slow_disk_is_no_stall() {
        let start = Instant::now();
        let mut evidence = writing(100 << 20, start);
        evidence.testing_since = Some(start + ms(300));
        assert_eq!(evidence.problem(start + ms(45_000)), None);
        assert!(evidence.problem(start + ms(55_000)).is_some());
    }

    #[test]
    fn failure_lasts_until_a_segment_can_be_reserved() {
        let at = Instant::now();
        let mut evidence = Evidence::default();
        evidence.writes.failure = Some(WriteFailure {
            at,
            bytes: 4096,
            lacks_space: false,
            reason: "I/O error".to_owned(),
        });
        assert_eq!(evidence.problem(at).unwrap().state(), "failed");
        assert_eq!(evidence.next_test(at), None);
        assert_eq!(evidence.next_test(at + ms(500)), Some(Test::Reserve));
        evidence.free_bytes = Some(0);
        let began = at + ms(500);
        for (test, took) in [(Test::Reserve, None), (Test::Write, Some(ms(1)))] {
            evidence.record(TestResult { test, began, took });
            assert_eq!(evidence.problem(began), Some(Problem::Full));
        }
        let (test, took) = (Test::Reserve, Some(ms(1)));
        evidence.record(TestResult { test, began, took });
        assert_eq!(evidence.problem(began), Some(Problem::AlmostFull(0)));
        evidence.free_bytes = Some(SEGMENT_BYTES);
        assert_eq!(evidence.problem(began), None);
    }

    #[test]
    fn bad_temporary_file_counts_for_some_time_and_refuses_no_other_write() {
        let at = Instant::now();
        let evidence = Evidence {
            bad_temporary_file: Some((at, "other bytes".to_owned())),
            ..Evidence::default()
        };

        let problem = evidence.problem(at).unwrap();
        assert_eq!(problem.state(), "failed");
        assert!(!problem.allows_readiness());
        assert!(!problem.refuses_writes() && !problem.fails_writes());
        assert_eq!(evidence.problem(at + BAD_TEMPORARY_FILE_TIME), None);
    }

    #[test]
    fn node_that_cannot_catch_up_is_full_and_still_takes_entries() {
        let mut evidence = Evidence::default();
        evidence.writes.refused_snapshot = Some("it needs 9 KiB".to_owned());

        let problem = evidence.problem(Instant::now()).unwrap();
        assert_eq!(problem.state(), "full");
        assert!(!problem.allows_readiness() && !problem.fails_writes());
    }

    #[test]
    fn full_log_refuses_writes_but_neither_entries_nor_drops() {
        let mut evidence = Evidence::default();
        evidence.writes.failed_snapshot_bytes = Some(1 << 30);
        evidence.writes.is_log_full = true;

        for (free, state) in [(0, "full"), (2 << 30, "failed")] {
            evidence.free_bytes = Some(free);
            let problem = evidence.problem(Instant::now()).unwrap();
            assert_eq!(problem.state(), state);
            assert!(problem.refuses_writes());
            assert!(!problem.refuses_drops() && !problem.fails_writes());
        }
    }

    #[test]
    fn failed_snapshot_counts_while_it_does_not_fit() {
        let (now, bytes) = (Instant::now(), 1 << 30);
        let mut evidence = Evidence::default();
        evidence.writes.failed_snapshot_bytes = Some(bytes);
        evidence.free_bytes = Some(bytes / 2);
        assert_eq!(
            evidence.problem(now),
            Some(Problem::NoRoomForSnapshot(bytes))
        );
        evidence.free_bytes = Some(bytes);
        assert_eq!(evidence.problem(now), None);
    }
}
