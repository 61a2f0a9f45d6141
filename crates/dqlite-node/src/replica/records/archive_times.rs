//! Until when each archive is complete, as its archiver has reported it. PURE.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// Clients choose the names, so their number is limited. Administrators and limited credentials
/// each have this many.
const MAX_ARCHIVES: usize = 16;
/// An archive that is so far behind another one is no longer in use.
const RETIRED_AFTER_MS: u64 = 24 * 60 * 60 * 1000;
/// The time for the first upload. It is also the age at which the alert rule fires.
const FIRST_UPLOAD_MS: u64 = 5 * 60 * 1000;
/// The time of an archive that has stored nothing. The alert rule takes 0 for "unknown".
const NEVER_S: u64 = 1;
/// The name becomes a label of a metric.
const MAX_PLACE_CHARS: usize = 512;
const ID_DIGITS: usize = 16;

/// The name of an archive.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ArchiveName {
    /// The folder or the URL. It is empty if the archiver has named none.
    place: String,
    /// Distinguishes folders that have the same path on different machines.
    id: Option<u64>,
    /// A limited credential may name any place, so it must not speak for an administrator's.
    is_limited: bool,
}

impl ArchiveName {
    /// Reads `PLACE` or `PLACE#ID`.
    pub(crate) fn parse(text: &str, is_limited: bool) -> Self {
        let (mut place, mut id) = (text, None);
        if let Some((before, digits)) = text.rsplit_once('#')
            && digits.len() == ID_DIGITS
            && let Ok(number) = u64::from_str_radix(digits, 16)
        {
            (place, id) = (before, Some(number));
        }
        Self {
            place: place.chars().take(MAX_PLACE_CHARS).collect(),
            id,
            is_limited,
        }
    }

    fn label(&self) -> String {
        if self.is_limited && !self.place.is_empty() {
            return format!("limited:{}", self.place);
        }
        self.place.clone()
    }
}

/// What the leader knows of an archive. Times are milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
enum State {
    /// An archiver has named the archive at this time, and none has reported an upload.
    Announced(u64),
    /// The archive is complete until this time.
    Stored(u64),
}

impl State {
    const fn time(self) -> u64 {
        match self {
            Self::Announced(time) | Self::Stored(time) => time,
        }
    }
}

type States = BTreeMap<ArchiveName, State>;

/// The archives that archivers have named.
#[derive(Debug, Default)]
pub(crate) struct ArchiveTimes(Mutex<States>);

impl ArchiveTimes {
    /// Takes the name that an archiver gives before its captures.
    pub(crate) fn announce(&self, name: &ArchiveName, now_ms: u64) {
        let mut states = self.0.lock();

        // An archiver knows no id while its folder fails. That entry would never be updated again.
        if name.id.is_some() {
            states.remove(&ArchiveName {
                id: None,
                ..name.clone()
            });
        }

        let announced = State::Announced(now_ms);
        states.entry(name.clone()).or_insert(announced);
        limit(&mut states, name.is_limited);
    }

    /// Takes the report of an archiver. One that stands by or has stored nothing yet reports 0.
    pub(crate) fn note(&self, name: &ArchiveName, archived_ms: u64, now_ms: u64) {
        if archived_ms == 0 || archived_ms > now_ms {
            return;
        }
        let mut states = self.0.lock();

        // A time in the future comes from a clock that was set back since.
        let knows_later = matches!(
            states.get(name),
            Some(State::Stored(known)) if (archived_ms..=now_ms).contains(known)
        );
        if !knows_later {
            states.insert(name.clone(), State::Stored(archived_ms));
        }

        // A limited credential cannot make the node forget an administrator's archive.
        let is_peer = |other: &ArchiveName| other.is_limited || !name.is_limited;
        states.retain(|other, state| {
            !is_peer(other) || archived_ms.saturating_sub(state.time()) < RETIRED_AFTER_MS
        });
        limit(&mut states, name.is_limited);
    }

    /// Each label, and the time in seconds of its oldest archive. A former leader may keep a time
    /// of a wrong clock. A future time would silence the alert, so it becomes 0.
    pub(crate) fn seconds(&self, now_ms: u64) -> Vec<(String, u64)> {
        let states = self.0.lock();
        let mut oldest = BTreeMap::new();
        for (name, state) in states.iter() {
            let archived_ms = match *state {
                State::Stored(time) => time,
                State::Announced(time) if now_ms.saturating_sub(time) < FIRST_UPLOAD_MS => continue,
                State::Announced(_) if is_stored_by_other_path(&states, name) => continue,
                State::Announced(_) => NEVER_S * 1000,
            };
            let known = oldest.entry(name.label()).or_insert(archived_ms);
            *known = archived_ms.min(*known);
        }

        let seconds = |time: u64| if time <= now_ms { time / 1000 } else { 0 };
        let labels = oldest.into_iter();
        labels.map(|(label, time)| (label, seconds(time))).collect()
    }
}

/// An archiver that stands by may have mounted the folder elsewhere.
fn is_stored_by_other_path(states: &States, name: &ArchiveName) -> bool {
    let is_same = |other: &ArchiveName| (other.id, other.is_limited) == (name.id, name.is_limited);
    let mut stored = states.iter().filter(|it| matches!(it.1, State::Stored(_)));
    name.id.is_some() && stored.any(|(other, _)| is_same(other))
}

/// Forgets the oldest archive of a kind if there are too many.
fn limit(states: &mut States, is_limited: bool) {
    let of_kind = || states.iter().filter(|it| it.0.is_limited == is_limited);
    if of_kind().count() > MAX_ARCHIVES
        && let Some(oldest) = of_kind()
            .min_by_key(|it| it.1.time())
            .map(|it| it.0.clone())
    {
        states.remove(&oldest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_000_000;
    const LATER: u64 = START + FIRST_UPLOAD_MS;

    #[test]
    fn archive_that_never_stores_is_shown_after_the_time_for_its_first_upload() {
        let (times, broken) = (ArchiveTimes::default(), ArchiveName::parse("/a", false));
        for now in [START, LATER - 1] {
            times.announce(&broken, now);
            times.note(&broken, 0, now);
            assert_eq!(times.seconds(now), []);
        }
        assert_eq!(times.seconds(LATER), [("/a".to_owned(), NEVER_S)]);

        let repaired = ArchiveName::parse("/a#00000000000000ff", false);
        times.announce(&repaired, LATER);
        times.note(&repaired, LATER, LATER);
        assert_eq!(times.seconds(2 * LATER), [("/a".to_owned(), LATER / 1000)]);
    }

    #[test]
    fn standby_with_another_path_is_no_archive_of_its_own() {
        let times = ArchiveTimes::default();
        times.announce(&ArchiveName::parse("/b#00000000000000ff", false), START);
        times.note(
            &ArchiveName::parse("/a#00000000000000ff", false),
            LATER,
            LATER,
        );
        assert_eq!(times.seconds(LATER), [("/a".to_owned(), LATER / 1000)]);
    }
}
