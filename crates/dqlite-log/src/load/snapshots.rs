//! Finds the newest intact snapshot.

use std::collections::BTreeSet;
use std::io;

use super::LoadedSnapshot;
use crate::damage::Damage;
use crate::directory::Directory;
use crate::names::SnapshotName;
use crate::snapshot::{self, Decode};

/// The newest intact snapshot, the damaged ones above it, and all incomplete ones.
pub(super) struct Snapshots<T> {
    pub(super) intact: Option<LoadedSnapshot<T>>,
    pub(super) unusable: Vec<(SnapshotName, Flaw)>,
}

pub(super) enum Flaw {
    NoData,
    NoDescription,
    Empty,
    Damaged(Damage),
}

pub(super) fn read_snapshots<T>(
    directory: &dyn Directory,
    names: &BTreeSet<String>,
    decode: Decode<'_, T>,
) -> io::Result<Snapshots<T>> {
    let all: BTreeSet<_> = names
        .iter()
        .filter_map(|it| SnapshotName::parse(it))
        .collect();
    let (mut intact, mut unusable) = (None, Vec::new());
    for name in all.into_iter().rev() {
        if !names.contains(&name.data()) {
            unusable.push((name, Flaw::NoData));
        } else if !names.contains(&name.meta()) {
            unusable.push((name, Flaw::NoDescription));
        } else if directory.open(&name.data())?.size()? == 0 {
            unusable.push((name, Flaw::Empty));
        } else if intact.is_none() {
            match snapshot::read(directory, name, decode)? {
                Ok((description, state)) => {
                    intact = Some(LoadedSnapshot {
                        name,
                        description,
                        state,
                    });
                }
                Err(damage) => unusable.push((name, Flaw::Damaged(damage))),
            }
        }
    }
    Ok(Snapshots { intact, unusable })
}
