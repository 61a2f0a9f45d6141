//! Waits while another archiver writes the archive.
//!
//! Each look at the place costs a request. So the standby looks only while the other archiver owes
//! a file: after a change in the cluster, or after the longest heartbeat.

use std::time::{Duration, Instant};

use super::{Archiver, MAX_HEARTBEAT, MIN_HEARTBEAT};
use crate::capture::{Capture, Source};
use crate::layout::recent_numbers;
use crate::record::MAX_UNSEEN_TIME;
use crate::time::Time;

/// The other archiver has stopped if it owes a file for this time.
const TAKEOVER_TIMEOUT: Duration = MIN_HEARTBEAT.saturating_add(MAX_UNSEEN_TIME);

/// Returns when the other archiver has stopped, or this one.
pub(super) fn wait(archiver: &Archiver, source: &mut dyn Source) {
    let (mut state, mut changed) = (None, Instant::now());
    let (mut newest, mut due) = (None, Instant::now());
    while due.elapsed() < TAKEOVER_TIMEOUT && !archiver.stop.wait(MAX_UNSEEN_TIME) {
        let (seen, now) = (source.capture(Time(0)).ok().map(checksums), Instant::now());
        if seen != state {
            (state, changed, due) = (seen, now, due.min(now));
        }
        if now < due {
            continue;
        }
        let names = archiver.archive.list_recent().unwrap_or_default();
        let found = recent_numbers(&names).max();
        if found != newest {
            // The new file may precede the last change.
            let may_lack_change = now - changed < 2 * MAX_UNSEEN_TIME;
            (newest, due) = (found, now + MAX_HEARTBEAT * u32::from(!may_lack_change));
        }
    }
    source.reset();
}

fn checksums(capture: Capture) -> Vec<(String, u64)> {
    let databases = capture.databases.into_iter();
    databases.map(|it| (it.name, it.checksum)).collect()
}
