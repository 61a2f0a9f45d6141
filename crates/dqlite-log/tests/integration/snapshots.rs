//! The files of snapshots.

use std::fs::File;

use dqlite_log::{Directory as _, Position, SystemDirectory, names};

use crate::damage::{appends, assert_refused, changed, files, renamed, verdict};
use crate::history::{Files, Step, content, directory_of, load, write_snapshot};

fn snapshot(index: u64, first_kept: u64) -> Step {
    Step::Snapshot(Position { term: 1, index }, first_kept)
}

fn log_with(snapshots: &[Step]) -> Files {
    files(&[&appends(2..=9), snapshots].concat())
}

#[test]
fn every_changed_byte_and_every_cut_is_found() {
    for (index, name) in [
        (5, "snapshot-1-5-7"),
        (6, "snapshot-1-6-7"),
        (6, "snapshot-1-6-7.meta"),
    ] {
        let good = log_with(&[snapshot(index, index)]);
        for at in 0..good[name].len() {
            assert_refused(&changed(&good, name, |it| it[at] ^= 0x80), name);
            assert_refused(&changed(&good, name, |it| it.truncate(at)), name);
            assert_refused(
                &changed(&good, name, |it| it.extend_from_within(..=at)),
                name,
            );
        }
    }
}

#[test]
fn plain_snapshot_has_only_the_content_and_opens_without_its_checksum() {
    let good = log_with(&[snapshot(5, 5)]);
    assert_eq!(
        good["snapshot-1-5-7"],
        content(Position { term: 1, index: 5 })
    );
    assert_eq!(verdict(&renamed(good, "checksum-1-5-7", "gone")), Ok(9));
}

#[test]
fn incomplete_snapshot_is_damage_only_if_the_log_needs_it() {
    for half in ["snapshot-1-8-7", "snapshot-1-8-7.meta"] {
        let without = |kept| renamed(log_with(&[snapshot(4, 4), snapshot(8, kept)]), half, "gone");
        assert_eq!(verdict(&without(5)), Ok(9));
        assert_refused(&without(8), &format!("{half}: is missing"));
    }
}

#[test]
fn older_snapshot_and_log_stand_in_for_a_damaged_snapshot() {
    let good = log_with(&[snapshot(4, 4), snapshot(8, 5)]);
    let loaded = load(&directory_of(&changed(&good, "snapshot-1-8-7", |it| {
        it[30] ^= 1;
    })));
    assert_eq!(
        (loaded.damage.len(), loaded.is_cut, loaded.end().index),
        (1, false, 9)
    );
}

#[test]
fn two_snapshots_stay_with_their_checksums() {
    let mut left = log_with(&[snapshot(3, 3), snapshot(5, 3), snapshot(8, 7)]);
    left.remove("metadata1");
    let expected = [
        "0000000000000005-0000000000000007",
        "0000000000000008-0000000000000009",
        "checksum-1-5-7",
        "snapshot-1-5-7",
        "snapshot-1-5-7.meta",
        "snapshot-1-8-7",
        "snapshot-1-8-7.meta",
    ];
    assert_eq!(left.keys().collect::<Vec<_>>(), expected);
}

#[test]
fn older_snapshot_makes_room_only_if_it_is_large() {
    for (bytes, expected) in [(1 << 27, &[9, 10, 11][..]), (1 << 30, &[10, 11])] {
        let folder = tempfile::tempdir().unwrap();
        for name in ["snapshot-1-9-7", "snapshot-1-10-5"] {
            File::create(folder.path().join(name))
                .unwrap()
                .set_len(bytes)
                .unwrap();
            File::create(folder.path().join(format!("{name}.meta"))).unwrap();
        }
        let directory = SystemDirectory::at(folder.path()).unwrap();
        write_snapshot(&directory, Position { term: 1, index: 11 }).unwrap();
        let left = names::snapshots(&directory.list().unwrap());
        assert_eq!(
            left.iter().map(|it| it.last.index).collect::<Vec<_>>(),
            expected
        );
    }
}
