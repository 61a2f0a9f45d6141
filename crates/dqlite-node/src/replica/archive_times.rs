//! Until when each archive is complete, as its archiver has reported it. PURE.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Clients choose the names, so their number is limited. Administrators and limited credentials
/// each have this many.
const MAX_ARCHIVES: usize = 16;
/// An archive that is so far behind another one is no longer in use.
const RETIRED_AFTER_MS: u64 = 24 * 60 * 60 * 1000;

/// The name of an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ArchiveName {
    /// The folder or the URL. It is empty for an archiver of an earlier release.
    pub(crate) place: String,
    /// A limited credential may name any place, so it must not speak for an administrator's.
    pub(crate) is_limited: bool,
}

/// The times in milliseconds since 1970.
#[derive(Debug, Default)]
pub(crate) struct ArchiveTimes(Mutex<BTreeMap<ArchiveName, u64>>);

impl ArchiveTimes {
    /// Takes the report of an archiver. One that stands by or has stored nothing yet reports 0.
    pub(crate) fn note(&self, name: &ArchiveName, archived_ms: u64, now_ms: u64) {
        if archived_ms == 0 || archived_ms > now_ms {
            return;
        }
        let mut times = self.0.lock();

        // A time in the future comes from a clock that was set back since.
        let known = times.entry(name.clone()).or_default();
        if *known < archived_ms || *known > now_ms {
            *known = archived_ms;
        }

        // A limited credential cannot make the node forget an administrator's archive.
        let is_peer = |other: &ArchiveName| other.is_limited || !name.is_limited;
        times.retain(|other, time| {
            !is_peer(other) || archived_ms.saturating_sub(*time) < RETIRED_AFTER_MS
        });

        let of_kind = || times.iter().filter(|it| it.0.is_limited == name.is_limited);
        if of_kind().count() > MAX_ARCHIVES
            && let Some(oldest) = of_kind().min_by_key(|it| it.1).map(|it| it.0.clone())
        {
            times.remove(&oldest);
        }
    }

    /// The label and the time in seconds of each archive. A former leader may keep a time of a
    /// wrong clock. A future time would silence the alert, so it becomes 0.
    pub(crate) fn seconds(&self, now_ms: u64) -> Vec<(String, u64)> {
        let mut all = Vec::new();
        for (name, &archived_ms) in self.0.lock().iter() {
            let mut label = name.place.clone();
            if name.is_limited && !label.is_empty() {
                label.insert_str(0, "limited:");
            }
            let is_believable = archived_ms <= now_ms;
            all.push((label, if is_believable { archived_ms / 1000 } else { 0 }));
        }
        all
    }
}
