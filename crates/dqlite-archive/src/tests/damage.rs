//! Files of the archive are damaged or missing, or the leader cannot read a database.

use super::*;

#[test]
fn damage_to_any_file_is_found_and_never_restored() {
    let (model, original) = mixed();
    let names = original.names();
    for (name, is_deleted) in names.iter().flat_map(|it| [(it, false), (it, true)]) {
        let memory = original.copy();
        let (archive, mut file) = (
            memory.archive(),
            memory.files.lock().remove(name).unwrap().to_vec(),
        );
        if !is_deleted {
            file[20] ^= 1;
            memory.files.lock().insert(name.clone(), file.into());
        }
        let (inventory, mut lost) = (archive.inventory(Depth::Pages).unwrap(), Vec::new());
        for (&time, databases) in &model.states {
            match restore(&archive, "app", time) {
                Ok(file) => assert!(file == databases["app"].as_flattened(), "{name}"),
                Err(_) => lost.push(time),
            }
        }
        // Without its first or last file, an archive is just shorter.
        let is_listed = |time: &Time| {
            inventory
                .ranges
                .iter()
                .any(|it| (it.from..=it.to).contains(time))
        };
        let is_honest = is_deleted && !lost.iter().any(is_listed);
        assert!(is_honest || !inventory.damage.is_empty(), "{name}");
    }
}

#[test]
fn packs_without_a_recent_file_are_damage() {
    let (mut model, memory) = mixed();
    let archive = memory.archive();
    let is_kept = |name: &String, _: &mut Bytes| !name.starts_with("recent");
    memory.files.lock().retain(is_kept);

    let refusal = restore_to(&archive, "app", Target::Newest).unwrap_err();
    assert!(matches!(refusal, Error::Damaged(_)), "{refusal}");
    let inventory = archive.inventory(Depth::Records).unwrap();
    assert!(inventory.damage[0].contains("newest records are missing"));

    // The error names the last point that is left.
    let last = inventory.ranges.last().unwrap().to;
    assert!(refusal.to_string().contains(&last.to_string()), "{refusal}");
    assert!(restore(&archive, "app", last).unwrap() == model.states[&last]["app"].as_flattened());

    let warnings = model.archive(&archive, 1).unwrap();
    assert!(warnings[0].contains("uploaded again"), "{warnings:?}");
    model.check(&archive, model.now);
}

#[test]
fn a_broken_chain_is_repaired_by_a_full_record() {
    let (mut model, memory) = mixed();
    let newest = memory
        .names()
        .into_iter()
        .rfind(|it| it.starts_with("recent"));
    memory
        .files
        .lock()
        .insert(newest.unwrap(), Bytes::from("torn"));
    let (archive, before) = (memory.archive(), model.now);
    let warnings = model.archive(&archive, 1).unwrap();
    assert!(warnings[0].contains("uploaded again"), "{warnings:?}");
    archive.compact(FOREVER).unwrap();
    model.check(&archive, Time(before.0 + 1));
    let inventory = archive.inventory(Depth::Pages).unwrap();
    assert_eq!((inventory.damage.len(), inventory.gaps().count()), (1, 1));
}

#[test]
fn an_unreadable_database_stays_behind_also_in_a_snapshot() {
    const NAME: &str = "7 days";
    let (mut model, archive) = (Model::new(), Memory::with(BTreeMap::new()).archive());
    model.databases.insert(NAME.into(), vec![[1; PAGE_BYTES]]);
    model.archive(&archive, 1).unwrap();
    let last = model.now;

    model.databases.insert(NAME.into(), vec![[2; PAGE_BYTES]]);
    model.unreadable = Some(NAME);
    for _ in 0..2 {
        let error = model.archive(&archive, 2).unwrap_err();
        assert!(error.to_string().contains(&last.to_string()), "{error}");
        archive.compact(Duration::ZERO).unwrap();
    }
    assert!(!archive.listing().unwrap().snapshots.is_empty());
    assert!(restore(&archive, NAME, last).unwrap() == [1; PAGE_BYTES]);
    model.check(&archive, model.now);
    assert!(matches!(
        restore(&archive, NAME, model.now),
        Err(Error::Unreadable(_))
    ));
    assert!(restore_to(&archive, NAME, Target::Newest).unwrap() == [1; PAGE_BYTES]);
    assert_eq!(archive.inventory(Depth::Pages).unwrap().damage.len(), 1);

    model.unreadable = None;
    model.archive(&archive, 1).unwrap();
    assert!(restore(&archive, NAME, model.now).unwrap() == [2; PAGE_BYTES]);
    sound(&archive);
}

#[test]
fn the_last_state_outlives_full_records_and_a_whole_retention_time_after_the_drop() {
    const KEEP: Duration = Duration::from_secs(10);
    let (mut model, memory) = (Model::new(), Memory::with(BTreeMap::new()));
    let archive = memory.archive();
    let pass = |model: &mut Model, seconds| {
        for _ in 0..seconds / 2 {
            let result = model.archive(&archive, 1);
            assert_eq!(result.is_err(), model.unreadable.is_some(), "{result:?}");
            archive.compact(KEEP).unwrap();
        }
    };

    // In the second round, the database is damaged again after a repair.
    let mut last = model.now;
    for content in [1, 2] {
        let pages = vec![[content; PAGE_BYTES]];
        model.databases.insert("idle".into(), pages);
        model.unreadable = None;
        pass(&mut model, 30);
        last = model.now;

        // A torn file makes the next archiver begin with a full record, which lacks the database.
        model.unreadable = Some("idle");
        let torn =
            crate::layout::recent_name(archive.newest_record().unwrap().unwrap().point.number + 1);
        memory.files.lock().insert(torn, Bytes::from("torn"));
        pass(&mut model, 40);

        assert!(restore_to(&archive, "idle", Target::Newest).unwrap() == [content; PAGE_BYTES]);
        let refusal = restore(&archive, "idle", model.now).unwrap_err();
        assert!(refusal.to_string().contains(&last.to_string()), "{refusal}");
    }

    model.databases.remove("idle");
    model.unreadable = None;
    pass(&mut model, 10);
    assert!(restore(&archive, "idle", last).unwrap() == [2; PAGE_BYTES]);

    pass(&mut model, 30);
    assert!(sound(&archive).ranges[0].from > last);
}
