//! An archiver notices lost files, and remembers its retention time.

use super::*;
use crate::DEFAULT_KEEP;
use crate::index::Detail;

fn assert_newest_point_is_restored(model: &Model, archive: &Archive) {
    let file = restore_to(archive, "app", Target::Newest).unwrap();
    assert!(file == model.databases["app"].as_flattened());
}

#[test]
fn missing_file_of_pages_is_uploaded_again_at_the_start() {
    let (mut model, memory) = mixed();
    let snapshot = memory.archive().listing().unwrap().snapshots[0].last;
    let prefix = format!("pages/{snapshot:012}-");
    memory
        .files
        .lock()
        .retain(|name, _| !name.starts_with(&prefix));
    let warnings = model.archive(&memory.archive(), 1).unwrap();
    assert!(
        warnings[0].contains("is missing; all databases"),
        "{warnings:?}"
    );
    assert_newest_point_is_restored(&model, &memory.archive());
    assert_eq!(model.archive(&memory.archive(), 1).unwrap(), [""; 0]);
}

#[test]
fn place_that_is_emptied_under_a_running_archiver_is_filled_again() {
    let (mut model, memory) = (Model::new(), Memory::with(BTreeMap::new()));
    model
        .databases
        .insert("app".into(), vec![[2; PAGE_BYTES]; 100]);
    model.archive(&memory.archive(), 1).unwrap();
    model.compaction_interval = Duration::from_millis(1);
    let (emptied, mut has_been_emptied) = (Arc::clone(&memory), false);
    let (place, mut is_repaired) = (memory.archive(), false);
    model.before_capture = Box::new(move |_| {
        if !std::mem::replace(&mut has_been_emptied, true) {
            emptied.files.lock().clear();
        } else if !is_repaired {
            // The archiver gets time until it has repaired the archive.
            std::thread::sleep(Duration::from_millis(20));
            is_repaired = restore_to(&place, "app", Target::Newest).is_ok();
        }
    });
    let warnings = model.archive(&memory.archive(), 1000).unwrap();
    assert!(
        warnings.iter().any(|it| it.contains("uploaded again")),
        "{warnings:?}"
    );
    assert_newest_point_is_restored(&model, &memory.archive());
}

#[test]
fn archive_that_appears_after_the_start_is_continued() {
    let (mut model, memory) = (Model::new(), Memory::with(BTreeMap::new()));
    model.archive(&memory.archive(), 400).unwrap();
    model.archive(&memory.archive(), 1).unwrap();
    memory.archive().compact(FOREVER).unwrap();
    let (mut hidden, last) = (std::mem::take(&mut *memory.files.lock()), model.now);

    model.compaction_interval = Duration::from_millis(1);
    let (mounted, place) = (Arc::clone(&memory), memory.archive());
    let mut is_continued = false;
    model.before_capture = Box::new(move |_| {
        if is_continued {
            return;
        }

        // The archiver gets time until it has found the archive.
        std::thread::sleep(Duration::from_millis(20));
        if hidden.is_empty() {
            let newest = place.newest_record().unwrap();
            is_continued = newest.is_some_and(|it| it.point.time > last);
        } else if mounted.names().len() >= 2 {
            *mounted.files.lock() = std::mem::take(&mut hidden);
        }
    });
    model.archive(&memory.archive(), 300).unwrap();
    assert_newest_point_is_restored(&model, &memory.archive());
}

#[test]
fn forgotten_option_does_not_shorten_the_retention() {
    let (mut model, archive) = (Model::new(), Memory::with(BTreeMap::new()).archive());
    let (hour, month) = (Duration::from_hours(1), Duration::from_hours(720));
    for (given, expected) in [
        (Some(month), month),
        (None, month),
        (Some(hour), hour),
        (None, DEFAULT_KEEP),
    ] {
        model.keep = given;
        model.archive(&archive, 1).unwrap();
        archive.compact(Duration::ZERO).unwrap();
        assert_eq!(
            archive.replay_all(Detail::Hashes).unwrap().keep,
            Some(expected)
        );
    }
}

#[test]
fn place_that_forbids_deletions_gets_snapshots_and_short_listings() {
    let (mut model, memory) = (Model::new(), Memory::with(BTreeMap::new()));
    memory.forbids_deletions.store(true, Ordering::SeqCst);
    let archive = memory.archive();
    for round in 1..=3 {
        (0..3).for_each(|_| drop(model.archive(&archive, 1).unwrap()));
        let error = archive.compact(Duration::ZERO).unwrap_err().to_string();
        assert!(error.contains("forbids deletions"), "{error}");
        let listing = archive.listing().unwrap();
        assert_eq!((listing.recent.len(), listing.snapshots.len()), (1, round));
    }
    model.check(&archive, Time(0));
    model.check(&memory.archive(), Time(0));
}
