//! A history is cut at each of its writes. No cut is damage, and none loses what was stored.

use dqlite_log::SimulatedDirectory;

use crate::history::{Model, Node, Step, command, draw, load, seeds};

/// A step that a fault has met.
pub(crate) struct Cut<'a> {
    pub(crate) node: Node,
    pub(crate) step: &'a Step,
    has_failed: bool,
    before: &'a Model,
    after: &'a Model,
    pub(crate) number: u64,
}

/// Runs a history once for each of its writes, and lets this many calls fail from that write on.
pub(crate) fn for_each_cut(seed: u64, failures: u64, mut check: impl FnMut(Cut<'_>)) {
    let (history, first) = (draw(seed, 12), Model::new());
    for number in 0.. {
        let (mut node, mut before) = (Node::bootstrap(seed << 16 | number), &first);
        let limit = node.directory.changes() + number;
        node.directory.fail_changes(number, failures);
        let mut steps = history.iter();
        let (step, after, has_failed) = loop {
            let Some((step, after)) = steps.next() else {
                return assert!(number > 12, "the history has too few writes");
            };
            let has_failed = node.run(step).is_err();
            if node.directory.changes() > limit {
                break (step, after, has_failed);
            }
            before = after;
        };
        node.directory.heal();
        check(Cut {
            node,
            step,
            has_failed,
            before,
            after,
            number,
        });
    }
}

impl Cut<'_> {
    /// Returns the end of the log, which must lie between the states around the step.
    fn check(&self, seed: u64) -> u64 {
        let (directory, after) = (&self.node.directory, self.after);
        let before = if self.has_failed { self.before } else { after };
        let (loaded, place) = (
            load(directory),
            format!("seed {seed}, {}: {directory:?}", self.number),
        );
        assert_eq!(
            [&loaded.damage[..], &loaded.harmless_damage].concat(),
            [],
            "{place}"
        );
        let shared = before
            .entries
            .iter()
            .zip(&after.entries)
            .take_while(|(a, b)| a == b);
        assert!(loaded.end().index >= shared.count() as u64, "{place}");
        assert!(
            before.begins_with(&loaded) || after.equals(&loaded),
            "{place}"
        );
        let vote = (loaded.metadata.term(), loaded.metadata.vote());
        assert!([before.vote, after.vote].contains(&vote), "{place}");
        loaded.end().index
    }
}

fn assert_takes_entries(node: &mut Node, end: u64) {
    let entry = command(load(&node.directory).metadata.term(), vec![9; 16]);
    node.writer.append(end + 1, &[entry.borrowed()]).unwrap();
    node.directory.lose_power();
    let loaded = load(&node.directory);
    assert_eq!(loaded.damage, []);
    assert_eq!(
        (loaded.end().index, loaded.entries().last()),
        (end + 1, Some(&entry))
    );
}

#[test]
fn long_tier_crash_at_any_write_and_again_during_the_start_loses_nothing() {
    for seed in seeds(60) {
        let mut random = fastrand::Rng::with_seed(seed);
        for_each_cut(seed, u64::MAX, |cut| {
            let directory: &SimulatedDirectory = &cut.node.directory;
            let (mut node, end) = loop {
                if random.u8(..4) > 0 {
                    directory.lose_power();
                }
                let end = cut.check(seed);
                directory.fail_changes(random.u64(..24), u64::MAX);
                let started = Node::start(directory);
                directory.heal();
                if let Ok(node) = started {
                    break (node, end);
                }
            };
            // A node acknowledges all that it has loaded.
            directory.lose_power();
            assert_eq!(cut.check(seed), end);
            assert_takes_entries(&mut node, end);
        });
    }
}

#[test]
fn long_tier_failed_call_leaves_the_log_as_it_was_or_breaks_the_writer() {
    let mut continued = 0;
    for seed in seeds(60) {
        for_each_cut(seed, 1 + seed % 3, |mut cut| {
            let end = cut.check(seed);
            if cut.node.writer.is_broken() {
                let entry = command(1, vec![9; 8]);
                assert!(
                    cut.node
                        .writer
                        .append(end + 1, &[entry.borrowed()])
                        .is_err()
                );
                cut.node.directory.lose_power();
                cut.check(seed);
            } else if !matches!(cut.step, Step::Restart) {
                assert!(!cut.has_failed || end == cut.before.end(), "seed {seed}");
                assert_takes_entries(&mut cut.node, end);
                continued += 1;
            }
        });
    }
    assert!(continued > 0);
}

#[test]
fn full_disk_refuses_a_large_entry_and_keeps_the_reserve() {
    let append = |index, bytes| Step::Append(index, vec![command(1, vec![1; bytes])]);
    let mut node = Node::after(0, &[append(2, 4000), Step::PrepareSpares]);
    node.directory.fill(0);
    let error = node.run(&append(3, 9000)).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    node.run(&append(3, 4000)).unwrap();
    node.run(&append(4, 4000)).unwrap();
    assert!(node.run(&append(5, 4000)).is_err());
    node.directory.heal();
    assert_takes_entries(&mut node, 4);
}
