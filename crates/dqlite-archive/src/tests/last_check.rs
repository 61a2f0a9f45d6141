//! After a stop, an archiver answers only for what a restore can read.

use super::*;

/// Checks with the archiver that has run last.
fn check_stored(model: &mut Model) -> Result<Option<Time>> {
    let archiver = Arc::clone(&model.run.as_ref().unwrap().0);
    archiver.check_stored(model)
}

#[test]
fn intact_archive_is_checked_without_an_upload() {
    let (mut model, memory) = mixed();
    let before = memory.names();
    assert_eq!(check_stored(&mut model), Ok(Some(model.now)));
    assert_eq!(memory.names(), before);
}

#[test]
fn loss_of_any_file_is_repaired_before_the_answer() {
    let file_count = mixed().1.names().len();
    for position in 0..file_count {
        for is_deleted in [false, true] {
            let (mut model, memory) = mixed();
            // Uploads may share a file, so the number of files varies.
            let names = memory.names();
            let name = &names[position % names.len()];
            let file = memory.files.lock().remove(name).unwrap();
            if !is_deleted {
                let truncated = file.slice(..file.len() / 2);
                memory.files.lock().insert(name.clone(), truncated);
            }

            let time = check_stored(&mut model).unwrap().unwrap();
            let restored = restore_to(&memory.archive(), "app", Target::Newest).unwrap();
            assert_eq!(time, model.now, "{name}");
            assert!(restored == model.databases["app"].as_flattened(), "{name}");
        }
    }
}

#[test]
fn emptied_place_is_filled_again() {
    let (mut model, memory) = mixed();
    memory.files.lock().clear();
    assert_eq!(check_stored(&mut model), Ok(Some(model.now)));
    model.check(&memory.archive(), model.now);
}

#[test]
fn damage_that_cannot_be_repaired_is_an_error() {
    let (mut model, memory) = mixed();
    memory.files.lock().clear();
    memory.budget.store(0, Ordering::SeqCst);
    assert!(check_stored(&mut model).is_err());
}

#[test]
fn chain_that_another_archiver_has_continued_has_the_commits() {
    let (mut model, memory) = mixed();
    let (first, time) = (model.run.take(), model.now);
    model.archive(&memory.archive(), 1).unwrap();
    model.run = first;
    assert_eq!(check_stored(&mut model), Ok(Some(time)));
}
