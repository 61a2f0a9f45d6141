//! The loader tells a torn write from damage, and drops no synced entry silently.

use std::fs;

use dqlite_log::{Position, SystemDirectory};
use fastrand::Rng;

use crate::history::{Files, Node, Step, command, decode, directory_of, draw, load, seeds};

pub(crate) const OPEN: &str = "open-0000000000000002";
pub(crate) const CLOSED: &str = "0000000000000002-0000000000000004";
/// The size of each batch of `appends`.
const BATCH: usize = 32 + 1200;

/// Entries of term 1 with these indexes. Each has a sector of zeros, as most pages do.
pub(crate) fn appends(indexes: std::ops::RangeInclusive<u8>) -> Vec<Step> {
    let entry = |index| command(1, [&[index; 8][..], &[0; 1184], &[index; 8]].concat());
    indexes
        .map(|index| Step::Append(index.into(), vec![entry(index)]))
        .collect()
}

pub(crate) fn files(steps: &[Step]) -> Files {
    Node::after(0, steps).directory.files()
}

pub(crate) fn renamed(mut files: Files, from: &str, to: &str) -> Files {
    let bytes = files.remove(from).unwrap();
    files.insert(to.to_owned(), bytes);
    files
}

pub(crate) fn changed(files: &Files, name: &str, change: impl FnOnce(&mut Vec<u8>)) -> Files {
    let mut files = files.clone();
    change(files.get_mut(name).unwrap());
    files
}

/// The end of the log, or the damage. A repair must leave that log, without any damage.
pub(crate) fn verdict(files: &Files) -> Result<u64, String> {
    let directory = directory_of(files);
    let loaded = load(&directory);
    assert!(directory.files() == *files, "the loader has changed a file");
    loaded.repair(&directory).unwrap();
    let mut repaired = load(&directory);
    repaired
        .damage
        .retain(|it| !it.file.starts_with("metadata"));
    assert_eq!(
        [&repaired.damage[..], &repaired.harmless_damage].concat(),
        []
    );
    assert!(repaired.end() == loaded.end() && repaired.entries().eq(loaded.entries()));
    let damage: Vec<_> = loaded.damage.iter().map(ToString::to_string).collect();
    if damage.is_empty() {
        Ok(loaded.end().index)
    } else {
        Err(damage.join("; "))
    }
}

#[track_caller]
pub(crate) fn assert_refused(files: &Files, words: &str) {
    let said = verdict(files).unwrap_err();
    assert!(said.contains(words), "{said}");
}

#[test]
fn flipped_bit_in_any_byte_of_a_segment_is_named_even_in_the_last_batch() {
    for (name, last) in [(OPEN, 4), (CLOSED, 5)] {
        let good = files(&appends(2..=last));
        for at in 0..8 + 3 * BATCH {
            let said = verdict(&changed(&good, name, |it| it[at] ^= 1 << (at % 8))).unwrap_err();
            assert!(
                said.starts_with(name) && said.contains("at byte"),
                "{at}: {said}"
            );
        }
    }
}

#[test]
fn closed_segment_that_is_cut_anywhere_is_damage() {
    let good = files(&[appends(2..=4), vec![Step::Restart]].concat());
    for at in 0..good[CLOSED].len() {
        assert_refused(&changed(&good, CLOSED, |it| it.truncate(at)), CLOSED);
    }
}

#[test]
fn lost_sector_is_a_torn_write_only_in_the_last_batch() {
    for name in [OPEN, "open-1"] {
        let good = renamed(files(&appends(2..=4)), OPEN, name);
        for lost in [8 + 2 * BATCH..2560, 3584..4096] {
            assert_eq!(verdict(&changed(&good, name, |it| it[lost].fill(0))), Ok(3));
        }
        for lost in [0..512, 1024..1536] {
            assert_refused(
                &changed(&good, name, |it| it[lost].fill(0)),
                "whole entries follow",
            );
        }
    }
}

#[test]
fn torn_first_write_is_dropped_even_without_the_format() {
    for name in [OPEN, "open-1"] {
        let good = renamed(files(&appends(2..=2)), OPEN, name);
        assert_eq!(
            verdict(&changed(&good, name, |it| it[..512].fill(0))),
            Ok(1)
        );
    }
}

#[test]
fn batch_within_a_blob_does_not_turn_a_torn_write_into_damage() {
    let blob = [&[7; 600], &files(&appends(2..=5))[CLOSED][..]].concat();
    let good = files(&[Step::Append(2, vec![command(1, blob)])]);
    assert_eq!(
        verdict(&changed(&good, OPEN, |it| it[8..512].fill(0))),
        Ok(1)
    );
}

#[test]
fn open_segment_of_upstream_may_end_at_any_byte() {
    let good = renamed(files(&appends(2..=4)), OPEN, "open-1");
    for at in 8..4096 {
        let whole = 1 + ((at - 8) / BATCH) as u64;
        assert_eq!(
            verdict(&changed(&good, "open-1", |it| it.truncate(at))),
            Ok(whole)
        );
    }
}

#[test]
fn torn_batch_of_upstream_is_damage_if_another_segment_goes_on() {
    let good = renamed(files(&appends(2..=5)), CLOSED, "open-9");
    let good = renamed(good, "open-0000000000000005", "open-10");
    assert_eq!(verdict(&good), Ok(5));
    let torn = changed(&good, "open-9", |it| it[3584..].fill(0));
    assert_refused(&torn, "open-10 goes on");
    assert_eq!(verdict(&changed(&torn, "open-10", |it| it.fill(0))), Ok(3));
}

#[test]
fn long_tier_damage_costs_nothing_as_far_as_the_snapshot_reaches() {
    for (index, covered_batches) in [(3, 2), (4, 3), (5, 3)] {
        let snapshot = Step::Snapshot(Position { term: 1, index }, 1);
        let good = files(&[appends(2..=6), vec![snapshot], appends(7..=7)].concat());
        for at in (0..8 + 3 * BATCH).step_by(7) {
            let bad = changed(&good, CLOSED, |it| it[at] ^= 4);
            let is_covered = at < 8 + covered_batches * BATCH;
            assert_eq!(verdict(&bad).ok(), is_covered.then_some(7), "{index}, {at}");
            assert_eq!(
                load(&directory_of(&bad)).harmless_damage.len(),
                usize::from(is_covered)
            );
        }
    }
}

#[test]
fn salvage_ends_the_log_before_the_damage_and_keeps_the_damaged_file() {
    for last in [7, 8] {
        let bad = changed(&files(&appends(2..=last)), CLOSED, |it| it[2000] ^= 1);
        let directory = directory_of(&bad);
        let loaded = load(&directory);
        assert_eq!(
            (loaded.damage.len(), loaded.is_cut, loaded.end().index),
            (1, true, 2)
        );
        loaded.repair(&directory).unwrap();
        assert!(directory.files().values().any(|kept| *kept == bad[CLOSED]));
    }
}

#[test]
fn missing_segment_is_found_also_in_front_of_the_open_one() {
    for last in [5, 8] {
        let bad = renamed(files(&appends(2..=last)), CLOSED, "gone");
        assert_refused(
            &bad,
            "begins with entry 5, but its first index should have been 2",
        );
    }
}

#[test]
fn metadata_files_are_checked_together() {
    let good = files(&[Step::Vote(2, 1)]);
    let cut = changed(&good, "metadata2", |it| it.truncate(3));
    assert_eq!(verdict(&cut), Ok(1));
    assert_refused(
        &changed(&cut, "metadata1", Vec::clear),
        "cut off, although there is a log",
    );
    let missing = renamed(renamed(good.clone(), "metadata1", "a"), "metadata2", "b");
    assert_refused(&missing, "missing, although there is a log");
    for (at, value, words) in [
        (0, 9, "format 9, not 1"),
        (8, 2, "both are version 2"),
        (23, 255, "impossible"),
    ] {
        assert_refused(&changed(&good, "metadata1", |it| it[at] = value), words);
    }
}

#[test]
fn long_tier_flipped_bit_in_any_history_is_reported_or_loses_nothing() {
    for seed in seeds(1000) {
        let (history, mut random) = (draw(seed, 14), Rng::with_seed(seed));
        let good = Node::after(seed, history.iter().map(|it| &it.0))
            .directory
            .files();
        let names: Vec<_> = good
            .keys()
            .filter(|it| !it.starts_with("metadata"))
            .collect();
        let name = random.choice(names).unwrap();
        let (at, bit) = (random.usize(..good[name].len()), random.u8(..8));
        let bad = changed(&good, name, |it| it[at] ^= 1 << bit);
        let model = &history.last().unwrap().1;
        match verdict(&bad) {
            Ok(_) => assert!(model.equals(&load(&directory_of(&bad))), "seed {seed}"),
            Err(said) => assert!(
                said.contains(name.trim_start_matches("checksum")),
                "{seed}: {said}"
            ),
        }
    }
}

#[test]
fn foreign_files_are_refused_by_their_names() {
    let folder = tempfile::tempdir().unwrap();
    let (directory, path) = (
        SystemDirectory::at(folder.path()).unwrap(),
        folder.path().join(CLOSED),
    );
    fs::write(&path, [1, 7, u64::MAX].map(u64::to_le_bytes).concat()).unwrap();
    let said = load(&directory).damage[0].to_string();
    assert_eq!(said, format!("{CLOSED}: wrong sum of the header at byte 8"));
    fs::remove_file(&path).unwrap();
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).unwrap();
    let said = dqlite_log::load(&directory, &decode)
        .unwrap_err()
        .to_string();
    assert_eq!(said, format!("open {CLOSED}: it is not a regular file"));
}
