//! A crash at any step of a repair leaves the log that the loader has found.
//!
//! Each directory is one that the comments in `load/repair.rs` give as the reason for an order.

use std::ops::RangeInclusive;
use std::sync::Arc;

use dqlite_log::names::{PAGES, SegmentName};
use dqlite_log::{Entry, Loaded, Position, SimulatedDirectory, Writer};

use crate::damage::{appends, changed, files, renamed};
use crate::history::{Files, SEGMENT_BYTES, Step, command, load, write_snapshot};

/// The files of a stopped node with the entries 1 to 4, of term 1.
fn first_entries() -> Files {
    files(&[appends(2..=4), vec![Step::Restart]].concat())
}

/// A segment with one batch for each index. The data of an entry is its index.
fn segment(name: &str, term: u64, indexes: RangeInclusive<u64>) -> Files {
    let directory = SimulatedDirectory::new(0);
    let mut writer = Writer::new(Arc::new(directory.clone()), *indexes.start(), SEGMENT_BYTES);
    for index in indexes.clone() {
        let entry = command(term, index.to_le_bytes().to_vec());
        writer.append(index, &[entry.borrowed()]).unwrap();
    }
    writer.close().unwrap();

    let written = closed(*indexes.start(), *indexes.end());
    renamed(directory.files(), &written, name)
}

fn closed(first: u64, last: u64) -> String {
    SegmentName::Closed(first, last).to_string()
}

fn snapshot(term: u64, index: u64) -> Files {
    let directory = SimulatedDirectory::new(0);
    write_snapshot(&directory, Position { term, index }).unwrap();
    directory.files()
}

fn metadata() -> Files {
    let mut files = first_entries();
    files.retain(|name, _| name.starts_with("metadata"));
    files
}

/// Flips a bit in the last byte of a file.
fn damaged(files: &Files, name: &str) -> Files {
    changed(files, name, |bytes| *bytes.last_mut().unwrap() ^= 1)
}

/// The end of the snapshot, and the entries after it.
fn log_of(loaded: &Loaded<Vec<u8>>) -> (u64, Vec<Entry>) {
    let covered = loaded.snapshot.as_ref().map_or(0, |it| it.name.last.index);

    let mut entries = Vec::new();
    for (index, entry) in (loaded.first_index()..).zip(loaded.entries()) {
        if index > covered {
            entries.push(entry.clone());
        }
    }
    (covered, entries)
}

/// Cuts the power at each step of the repair. The log ends with `last_index`, and must not change.
#[track_caller]
fn assert_survives_crashes(parts: &[Files], last_index: u64) {
    for seed in 0..8 {
        for steps in 0.. {
            let directory = SimulatedDirectory::new(seed);
            for (name, bytes) in parts.iter().flatten() {
                directory.put(name, bytes);
            }
            let before = load(&directory);
            assert_eq!(before.end().index, last_index);

            directory.fail_changes(steps, u64::MAX);
            let has_ended = before.repair(&directory).is_ok();
            directory.heal();
            directory.lose_power();

            let after = load(&directory);
            let place = format!("seed {seed}, step {steps}: {directory:?}");
            assert_eq!(log_of(&after), log_of(&before), "{place}");
            if before.damage.is_empty() {
                assert_eq!(after.damage, [], "{place}");
            }

            if has_ended {
                break;
            }
        }
    }
}

#[test]
fn open_segments_of_upstream_keep_their_indexes() {
    let (older, newer) = (segment("open-1", 1, 5..=6), segment("open-2", 1, 7..=8));
    assert_survives_crashes(&[first_entries(), older, newer], 8);
}

#[test]
fn open_segment_of_upstream_after_damage_stays_out_of_the_log() {
    // After a bad batch, only another batch proves damage.
    let older = changed(&segment("open-1", 1, 5..=8), "open-1", |it| it[120] ^= 1);
    let newer = segment("open-2", 1, 9..=10);
    assert_survives_crashes(&[first_entries(), older, newer], 6);
}

#[test]
fn open_segment_of_upstream_after_a_gap_stays_out_of_the_log() {
    let after_gap = segment(&closed(10, 12), 1, 10..=12);
    let open = segment("open-3", 1, 13..=14);
    assert_survives_crashes(&[first_entries(), after_gap, open], 4);
}

#[test]
fn open_segment_of_upstream_keeps_its_indexes_after_a_leftover() {
    let covered = damaged(&first_entries(), &closed(2, 4));
    let open = segment("open-1", 1, 5..=10);
    assert_survives_crashes(&[covered, snapshot(1, 8), open], 10);
}

#[test]
fn open_segment_of_upstream_keeps_its_indexes_after_a_damaged_snapshot() {
    let newest = damaged(&snapshot(1, 8), "snapshot-1-8-7");
    let open = segment("open-1", 1, 9..=10);
    assert_survives_crashes(&[metadata(), snapshot(1, 4), newest, open], 4);
}

#[test]
fn replaced_log_does_not_turn_into_a_gap() {
    let contradicting = segment(&closed(5, 9), 1, 5..=9);
    let continuing = segment(&closed(10, 12), 3, 10..=12);
    assert_survives_crashes(&[metadata(), snapshot(2, 7), contradicting, continuing], 7);
}

#[test]
fn open_segment_that_replaces_its_damaged_twin_stays() {
    let twin = damaged(&segment(&closed(5, 9), 1, 5..=9), &closed(5, 9));
    let open = segment(&SegmentName::Open(5).to_string(), 1, 5..=9);
    assert_survives_crashes(&[first_entries(), twin, open], 9);
}

#[test]
fn entries_before_the_damage_of_a_closed_segment_stay() {
    let cut = damaged(&segment(&closed(5, 9), 1, 5..=9), &closed(5, 9));
    assert_survives_crashes(&[first_entries(), cut], 8);
}

#[test]
fn damaged_snapshot_does_not_outlive_its_checksum() {
    let log = segment(&closed(5, 9), 1, 5..=9);
    let plain = damaged(&snapshot(1, 7), "snapshot-1-7-7");
    let mut parts = vec![first_entries(), log, plain];
    assert_survives_crashes(&parts, 9);

    // Beside a page file, the snapshot is removed instead of set aside.
    parts.push(Files::from([(PAGES.to_owned(), Vec::new())]));
    assert_survives_crashes(&parts, 9);
}
