//! Copies and recoveries of a cluster meet its archive.

use super::*;

/// A cluster that has archived some points under a mark.
fn production() -> (Model, Arc<Memory>) {
    let (mut model, memory) = mixed();
    model.elect();
    model.archive(&memory.archive(), 1).unwrap();
    (model, memory)
}

/// A copy of the data directory, started an hour later.
fn copy_of(model: &Model) -> Model {
    let mut copy = Model {
        now: model.now.plus(Duration::from_hours(1)),
        position: model.position,
        lineage: model.lineage.clone(),
        databases: model.databases.clone(),
        ..Model::new()
    };
    copy.elect();
    copy
}

fn recovered(model: &Model) -> Model {
    let mut copy = copy_of(model);
    copy.lineage
        .as_mut()
        .unwrap()
        .recoveries
        .push(fastrand::u64(..));
    copy
}

fn assert_refused(model: &mut Model, memory: &Arc<Memory>) {
    let before = memory.names();
    let error = model.archive(&memory.archive(), 1).unwrap_err();
    assert!(error.to_string().contains("does not continue"), "{error}");
    assert_eq!(memory.names(), before);
}

#[test]
fn old_copy_is_refused_also_when_its_log_is_longer() {
    let (mut model, memory) = production();
    let mut copy = copy_of(&model);
    model.archive(&memory.archive(), 1).unwrap();
    assert_refused(&mut copy, &memory);
    // The mark outlasts a capture without a lineage, and the expiry of its record.
    let lineage = model.lineage.take();
    model.archive(&memory.archive(), 1).unwrap();
    memory.archive().compact(Duration::ZERO).unwrap();
    copy.position += 1000;
    copy.elect();
    assert_refused(&mut copy, &memory);
    model.lineage = lineage;
    model.elect();
    assert_eq!(model.archive(&memory.archive(), 1).unwrap(), [""; 0]);
}

#[test]
fn shorter_log_is_refused_without_marks() {
    let (mut model, memory) = mixed();
    model.position = 1;
    assert_refused(&mut model, &memory);
    model.elect();
    assert_refused(&mut model, &memory);
}

#[test]
fn each_recovery_begins_one_timeline() {
    let (mut model, memory) = production();
    let (archive, mut first, mut second) = (memory.archive(), recovered(&model), recovered(&model));
    second.now.0 += 60_000;
    for cluster in [&mut model, &mut first, &mut second] {
        cluster.archive(&archive, 1).unwrap();
    }
    assert_eq!(sound(&archive).new_timelines.len(), 2);
    for cluster in [&model, &first, &second] {
        cluster.check(&archive, Time(0));
    }
    assert_refused(&mut model, &memory);
    assert_refused(&mut first, &memory);
}

#[test]
fn moved_log_adds_only_to_archives_from_after_its_move() {
    let (model, memory) = production();
    let own = Memory::with(BTreeMap::new());
    for mut copy in [copy_of(&model), recovered(&model)] {
        copy.lineage.as_mut().unwrap().last_move = Some(7);
        let before = memory.names();
        let error = copy.archive(&memory.archive(), 1).unwrap_err();
        assert!(error.to_string().contains("archive claim"), "{error}");
        assert_eq!(memory.names(), before);
    }

    // Its own archive remembers the move, also after the expiry of the first record.
    let mut copy = copy_of(&model);
    copy.lineage.as_mut().unwrap().last_move = Some(7);
    copy.archive(&own.archive(), 1).unwrap();
    own.archive().compact(Duration::ZERO).unwrap();
    copy.archive(&own.archive(), 1).unwrap();

    copy.lineage.as_mut().unwrap().last_move = Some(8);
    assert!(copy.archive(&own.archive(), 1).is_err());
    copy.lineage.as_mut().unwrap().last_move = None;
    copy.archive(&own.archive(), 1).unwrap();
}

#[test]
fn restart_of_an_idle_node_is_no_gap() {
    let (model, memory) = production();
    let mut restarted = copy_of(&model);
    (restarted.is_idle, restarted.position) = (true, model.position + 1);
    assert_eq!(restarted.archive(&memory.archive(), 1).unwrap(), [""; 0]);
}
