//! What a record says about clocks, timelines, retention, revocations and damage. PURE.
//!
//! A note is a name and some numbers, or a text. A file has it as the name of an extent without
//! pages. A reader passes over the notes that it does not know, so all nodes can use the archive
//! during a rolling upgrade.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::clock::{Setback, Uptime};
use crate::time::Time;
use crate::timeline::{Mark, Timeline};

/// The databases whose state a point lacks, because the leader could not read them. Each has the
/// time of the state that the point has instead; `None` if it has no state of that database.
pub(crate) type Behind = BTreeMap<String, Option<Time>>;

/// Stored records may have no notes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Notes {
    pub(crate) steady: Option<Time>,
    pub(crate) uptime: Option<Uptime>,
    pub(crate) timeline: Option<Timeline>,
    /// The retention time of the archiver.
    pub(crate) keep: Option<Duration>,
    /// A running archiver adds the next point within this time.
    pub(crate) heartbeat: Option<Duration>,
    /// In a snapshot, the setbacks up to its point.
    pub(crate) setbacks: Vec<Setback>,
    /// All names that are revoked. Each record has them, so that damage to others loses none.
    pub(crate) revoked: Option<Vec<String>>,
    pub(crate) behind: Behind,
}

/// What retention needs to know of a snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotNotes {
    pub(crate) steady: Time,
    /// The snapshot lacks commits of a database.
    pub(crate) is_behind: bool,
}

impl Notes {
    pub(crate) fn encode(&self) -> Vec<String> {
        let mut notes = Vec::new();
        notes.extend(self.steady.map(|time| format!("steady {}", time.0)));
        notes.extend(
            self.uptime
                .map(|it| format!("uptime {} {}", it.boot, it.ms)),
        );
        notes.extend(self.keep.map(|time| format!("keep {}", time.as_secs())));
        notes.extend(
            self.heartbeat
                .map(|time| format!("heartbeat {}", time.as_secs())),
        );
        if let Some(timeline) = &self.timeline {
            notes.push(format!("timeline {}", timeline.number));
            notes.extend(
                timeline
                    .mark
                    .map(|it| format!("mark {} {}", it.leadership, it.position)),
            );
            notes.extend(
                timeline
                    .recoveries
                    .iter()
                    .map(|id| format!("recovery {id}")),
            );
            notes.extend(timeline.copies.iter().map(|id| format!("copy {id}")));
            notes.extend(timeline.last_move.map(|id| format!("move {id}")));
        }
        for Setback { number, from, to } in &self.setbacks {
            notes.push(format!("setback {number} {} {}", from.0, to.0));
        }
        if let Some(names) = &self.revoked {
            // The count tells an empty list from a stored record without a list.
            notes.push(format!("revocations {}", names.len()));
            notes.extend(names.iter().map(|name| format!("revoked {name}")));
        }
        for (name, time) in &self.behind {
            notes.push(format!("behind {} {name}", time.unwrap_or_default().0));
        }
        notes
    }

    /// Ignores the notes of newer versions.
    pub(crate) fn decode<'a>(texts: impl Iterator<Item = &'a str>) -> Self {
        let mut notes = Self::default();
        for (name, rest) in texts.filter_map(|text| text.split_once(' ')) {
            let numbers: Vec<u64> = rest.split(' ').map_while(|it| it.parse().ok()).collect();
            let timeline = &mut notes.timeline;
            match (name, numbers.as_slice()) {
                ("steady", &[ms]) => notes.steady = Some(Time(ms)),
                ("uptime", &[boot, ms]) => notes.uptime = Some(Uptime { boot, ms }),
                ("keep", &[seconds]) => notes.keep = Some(Duration::from_secs(seconds)),
                ("heartbeat", &[seconds]) => notes.heartbeat = Some(Duration::from_secs(seconds)),
                ("timeline", &[number]) => timeline.get_or_insert_default().number = number,
                ("mark", &[leadership, position]) => {
                    timeline.get_or_insert_default().mark = Some(Mark {
                        leadership,
                        position,
                    });
                }
                ("recovery", &[id]) => timeline.get_or_insert_default().recoveries.push(id),
                ("copy", &[id]) => timeline.get_or_insert_default().copies.push(id),
                ("move", &[id]) => timeline.get_or_insert_default().last_move = Some(id),
                ("setback", &[number, from, to]) => {
                    let (from, to) = (Time(from), Time(to));
                    notes.setbacks.push(Setback { number, from, to });
                }
                ("revocations", _) => notes.revoked = Some(Vec::new()),
                ("revoked", _) => notes.revoked.get_or_insert_default().push(rest.to_owned()),
                ("behind", &[ms, ..]) => {
                    let (_, database) = rest.split_once(' ').unwrap_or_default();
                    let time = (ms > 0).then_some(Time(ms));
                    notes.behind.insert(database.to_owned(), time);
                }
                _ => {}
            }
        }
        notes
    }
}

/// Says that a database is behind, and what the archive has of it.
pub(crate) fn lacks_state(database: &str, last: Option<Time>) -> String {
    let lack = match last {
        Some(time) => format!("the archive has its commits only until {time}"),
        None => "the archive has no state of it".to_owned(),
    };
    format!("the leader could not read the database {database}, so {lack}")
}
