//! Compacts the archive during a session, and checks that its newest point has all its files.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::Session;
use crate::archive::Archive;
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

/// Ends the session if the newest point cannot be restored.
pub(super) fn run(session: &Session<'_>, keep: Duration) -> Result<()> {
    let archiver = session.archiver;
    let (mut compacted, mut last_check, mut last_problem) = (Instant::now(), None, None);
    while !session.end.wait(archiver.compaction_interval) {
        archiver.read_keys();
        // The first record of the session may be the one that mends the chain.
        let is_late = compacted.elapsed() >= MAX_COMPACTION_DELAY.min(keep);
        if session.new_files.load(Ordering::Relaxed) < if is_late { 1 } else { PACK_FILES } {
            continue;
        }
        session.new_files.store(0, Ordering::Relaxed);
        compacted = Instant::now();
        let problem = check_and_compact(&archiver.archive, keep, &mut last_check).err();
        match &problem {
            Some(error @ (Error::Damaged(_) | Error::Settings(_))) => {
                session.end.raise();
                return Err(error.clone());
            }
            Some(error) if problem != last_problem => {
                archiver.warn(format!("compaction has failed: {error}"));
            }
            _ => {}
        }
        last_problem = problem;
    }
    Ok(())
}

fn check_and_compact(archive: &Archive, keep: Duration, last: &mut Option<Check>) -> Result<()> {
    let listing = archive.listing()?;
    let beginning = listing.lowest_number();
    let is_due =
        |last: &Check| last.beginning != beginning || last.time.elapsed() >= CHECK_INTERVAL;
    if last.as_ref().is_none_or(is_due) {
        archive.replay_checked()?.index?;
        let time = Instant::now();
        *last = Some(Check { time, beginning });
    }
    archive.compact_listed(&listing, keep)
}
