//! Finds the newest intact snapshot, and tells an interrupted snapshot from a damaged one.

use std::collections::BTreeSet;
use std::io;

use super::LoadedSnapshot;
use crate::damage::Damage;
use crate::directory::Directory;
use crate::names::SnapshotName;
use crate::snapshot::{self, Decode};

/// The snapshots of a directory.
pub(super) struct Snapshots<T> {
    /// The newest intact snapshot.
    pub(super) intact: Option<LoadedSnapshot<T>>,
    /// The damaged snapshots that are newer, and all incomplete ones. The newest comes first.
    pub(super) unusable: Vec<(SnapshotName, Defect)>,
}

/// Why a snapshot cannot be used.
pub(super) enum Defect {
    NoData,
    NoDescription,
    /// The file of the data has no bytes.
    Empty,
    Damaged(Damage),
}

impl Defect {
    /// Returns `None` if an interrupted write or removal explains the defect, and nothing is lost.
    ///
    /// `is_needed` is true if the snapshot `name` ends after the last readable entry.
    /// `log_is_detached` is true if segments lie after a gap, and no segment continues the intact
    /// snapshot.
    pub(super) fn into_damage(
        self,
        name: SnapshotName,
        is_needed: bool,
        log_is_detached: bool,
    ) -> Option<Damage> {
        let (file, state) = match self {
            Self::Damaged(damage) => return Some(damage),

            // The log or a newer snapshot has all its entries. The files of old snapshots are
            // removed in any order, so a crash can leave any of them.
            _ if !is_needed => return None,

            // The data gets its name last, when the data and the description are durable. So this
            // snapshot was complete once.
            Self::Empty => (name.data(), "is empty"),
            Self::NoDescription => (name.meta(), "is missing"),

            // `snapshot-1-4-MS`, `snapshot-1-8-MS.meta` and the segment `8-9`: the entries 5 to 7
            // were removed, and only a complete snapshot up to entry 8 allows that.
            Self::NoData if log_is_detached => (name.data(), "is missing"),

            // The segment `1-9` and `snapshot-2-20-MS.meta`: the node has crashed while it wrote
            // the leader's snapshot. The node has acknowledged no entry after 9.
            Self::NoData => return None,
        };

        let what = format!("{state}, and the log does not reach back to its beginning");
        Some(Damage::new(file, what))
    }
}

/// Reads the snapshots from the newest on, until one is intact. Of the older ones, it checks only
/// that their files exist.
pub(super) fn read_snapshots<T>(
    directory: &dyn Directory,
    names: &BTreeSet<String>,
    decode: Decode<'_, T>,
) -> io::Result<Snapshots<T>> {
    let parsed = names.iter().filter_map(|name| SnapshotName::parse(name));
    let all: BTreeSet<SnapshotName> = parsed.collect();

    let mut intact = None;
    let mut unusable = Vec::new();

    for name in all.into_iter().rev() {
        if !names.contains(&name.data()) {
            unusable.push((name, Defect::NoData));
        } else if !names.contains(&name.meta()) {
            unusable.push((name, Defect::NoDescription));
        } else if directory.open(&name.data())?.size()? == 0 {
            unusable.push((name, Defect::Empty));
        } else if intact.is_none() {
            match snapshot::read(directory, name, decode)? {
                Ok((description, state)) => {
                    intact = Some(LoadedSnapshot {
                        name,
                        description,
                        state,
                    });
                }
                Err(damage) => unusable.push((name, Defect::Damaged(damage))),
            }
        }
    }

    Ok(Snapshots { intact, unusable })
}
