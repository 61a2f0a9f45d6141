//! Files from an earlier time of a directory never revert newer writes.

use dqlite_log::Position;
use dqlite_log::names::SegmentName;
use fastrand::Rng;

use crate::damage::{CLOSED, OPEN, appends, assert_refused, files, renamed, verdict};
use crate::history::{
    Files, Model, Node, Step, command, directory_of, draw, load, members, seeds, write_snapshot,
};

/// The files and the model after each step of a history.
fn moments(seed: u64) -> Vec<(Files, Model)> {
    let mut node = Node::bootstrap(seed);
    let run = |(step, model)| {
        node.run(&step).unwrap();
        (node.directory.files(), model)
    };
    draw(seed, 16).into_iter().map(run).collect()
}

#[test]
fn open_segment_of_an_older_copy_is_recognized() {
    let (old, new) = (files(&appends(2..=3)), files(&appends(2..=6)));
    assert_eq!(verdict(&old.into_iter().chain(new).collect()), Ok(6));
}

#[test]
fn open_segment_of_upstream_that_repeats_a_closed_one_is_refused() {
    let mut both = renamed(files(&appends(2..=3)), OPEN, "open-1");
    both.extend(files(&[appends(2..=6), vec![Step::Restart]].concat()));
    assert_refused(&both, &format!("open-1: repeats the beginning of {CLOSED}"));
}

#[test]
fn open_segment_of_upstream_with_an_older_term_is_refused() {
    let newer = [
        Step::Vote(2, 0),
        Step::Append(2, vec![command(2, vec![5; 8])]),
        Step::Restart,
    ];
    let mut both = renamed(files(&appends(2..=3)), OPEN, "open-1");
    both.extend(files(&newer));
    assert_refused(&both, "open-1: does not continue the log at entry 3");
}

#[test]
fn writes_in_a_cycle_are_no_leftover() {
    let toggle = |index: u8| Step::Append(index.into(), vec![command(1, vec![index % 2; 1600])]);
    let all = files(&(2..=6).map(toggle).collect::<Vec<_>>());
    assert_eq!(
        verdict(&renamed(all, "open-0000000000000006", "open-3")),
        Ok(6)
    );
}

#[test]
fn any_rest_of_the_log_that_upstream_was_replacing_is_removed() {
    for index in [3, 4, 7, 20] {
        let node = Node::after(
            0,
            &[appends(2..=10), vec![Step::Vote(2, 0), Step::Restart]].concat(),
        );
        write_snapshot(&node.directory, Position { term: 2, index }).unwrap();
        // Libdqlite removes the oldest segment first.
        let mut rest = node.directory.files();
        while rest.keys().next().unwrap().starts_with('0') {
            assert_eq!(verdict(&rest), Ok(index));
            rest.pop_first();
        }
    }
}

#[test]
fn long_tier_copy_over_an_older_copy_has_the_newest_log_or_is_refused() {
    let mut opened = 0;
    for seed in seeds(100) {
        let moments = moments(seed);
        let (newest, model) = moments.last().unwrap();
        for (older, _) in &moments {
            let both = older.clone().into_iter().chain(newest.clone()).collect();
            if verdict(&both).is_ok() {
                assert!(
                    model.equals(&load(&directory_of(&both))),
                    "seed {seed}: {:?}",
                    both.keys()
                );
                opened += 1;
            }
        }
    }
    assert!(
        opened > 8 * seeds(100).end,
        "only {opened} copies have opened"
    );
}

#[test]
fn long_tier_copy_of_a_running_node_has_a_log_that_the_node_had_or_is_refused() {
    for seed in seeds(1000) {
        let (moments, mut random) = (moments(seed), Rng::with_seed(seed));
        let later = &moments[random.usize(..moments.len())..];
        // After a truncation during the copy, a name can return after other entries. The format
        // does not link segments, so the loader cannot notice a mix of both logs.
        let is_reused = |name: &String| {
            let Some(SegmentName::Open(first) | SegmentName::Closed(first, _)) =
                SegmentName::parse(name)
            else {
                return false;
            };
            let before = ..usize::try_from(first - 1).unwrap();
            later.iter().any(|(files, model)| {
                files.contains_key(name)
                    && model.entries.get(before) != later[0].1.entries.get(before)
            })
        };
        if later[0].0.keys().any(is_reused) {
            continue;
        }
        // The copy lists the directory once, and reads each file at some later time.
        let read = |name: &String| Some((name.clone(), random.choice(later)?.0.get(name)?.clone()));
        let copy: Files = later[0].0.keys().filter_map(read).collect();
        if verdict(&copy).is_ok() {
            let loaded = load(&directory_of(&copy));
            assert!(
                later.iter().any(|(_, model)| model.begins_with(&loaded)),
                "seed {seed}: {:?} with the terms {:?}",
                copy.keys(),
                loaded.entries().map(|it| it.term).collect::<Vec<_>>()
            );
            assert!(loaded.metadata.term() >= loaded.end().term);
        }
    }
}

#[test]
fn forced_members_get_a_new_stored_term() {
    let directory = Node::after(0, &[appends(2..=3), vec![Step::Vote(7, 2)]].concat()).directory;
    load(&directory)
        .force_members(&directory, &members())
        .unwrap();
    directory.lose_power();
    assert_eq!(load(&directory).entries().last().unwrap().term, 8);
    assert_eq!(
        directory.files()["metadata1"],
        [1, 3, 8, 0].map(u64::to_le_bytes).concat()
    );
}
