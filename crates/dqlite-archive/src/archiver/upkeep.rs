//! Compacts the archive during a session, and checks the files of its newest point.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Session;
use super::scrub::Scrub;
use crate::error::{Error, Result};

/// A check reads all records since the last snapshot, so it is rarer than compaction.
const CHECK_INTERVAL: Duration = Duration::from_mins(10);
/// Compaction costs requests, so it waits for this many files, or else for this time.
pub(super) const PACK_FILES: u64 = 20;
const MAX_COMPACTION_DELAY: Duration = Duration::from_hours(1);

/// The last check.
struct Check {
    time: Instant,
    /// The number with which the archive began. It changes if somebody empties the place.
    beginning: Option<u64>,
}

/// The state between two steps.
struct Upkeep<'a> {
    session: &'a Session<'a>,
    keep: Duration,
    compacted: Instant,
    last_check: Option<Check>,
    scrub: Scrub,
    /// The first round of the scrub reads a batch at each step, and later rounds at each check.
    is_first_round: bool,
}

/// Ends the session if the newest point cannot be restored. `scrub` has the files that the session
/// has found at its start.
pub(super) fn run(session: &Session<'_>, keep: Duration, scrub: Scrub) -> Result<()> {
    let archiver = session.archiver;
    let mut upkeep = Upkeep {
        session,
        keep,
        compacted: Instant::now(),
        last_check: None,
        scrub,
        is_first_round: true,
    };

    let mut last_problem = None;
    let mut problem = upkeep.continue_first_round().err();
    loop {
        match &problem {
            Some(error @ (Error::Damaged(_) | Error::Settings(_) | Error::Conflict)) => {
                session.end.raise();
                return Err(error.clone());
            }
            Some(error) if problem != last_problem => {
                archiver.warn(format!("compaction has failed: {error}"));
                last_problem.clone_from(&problem);
            }
            _ => {}
        }

        if session.end.wait(archiver.compaction_interval) {
            return Ok(());
        }
        archiver.read_keys();

        problem = upkeep.continue_first_round().err();
        if problem.is_none() && upkeep.is_compaction_due() {
            problem = upkeep.check_and_compact().err();
            if problem.is_none() {
                last_problem = None;
            }
        }
    }
}

impl Upkeep<'_> {
    fn continue_first_round(&mut self) -> Result<()> {
        if !self.is_first_round {
            return Ok(());
        }
        let read = self.scrub.read_batch(self.session);
        self.is_first_round = !self.scrub.has_ended_round();
        read
    }

    /// Waits for at least one file, because the first record of the session may be the one that
    /// repairs the chain.
    fn is_compaction_due(&self) -> bool {
        let is_late = self.compacted.elapsed() >= MAX_COMPACTION_DELAY.min(self.keep);
        let awaited = if is_late { 1 } else { PACK_FILES };
        self.session.new_files.load(Ordering::Relaxed) >= awaited
    }

    fn check_and_compact(&mut self) -> Result<()> {
        self.session.new_files.store(0, Ordering::Relaxed);
        self.compacted = Instant::now();

        let archive = &self.session.archiver.archive;
        let listing = archive.listing()?;

        // The place may have looked empty at the start, like a folder that is mounted late. This
        // session then writes a second chain, under names that compaction has freed.
        if listing.highest_number() > self.session.last_number.load(Ordering::SeqCst) {
            return Err(Error::Conflict);
        }

        let beginning = listing.lowest_number();
        let is_due =
            |last: &Check| last.beginning != beginning || last.time.elapsed() >= CHECK_INTERVAL;
        if self.last_check.as_ref().is_none_or(is_due) {
            self.scrub.follow(&archive.replay_checked()?.index?);
            let time = Instant::now();
            self.last_check = Some(Check { time, beginning });
            self.scrub.read_batch(self.session)?;
        }

        archive.compact_listed(&listing, self.keep)
    }
}
