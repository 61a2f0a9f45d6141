//! Libdqlite's loader reads what our writer leaves, and our loader what libdqlite's writer leaves.

use std::fs;
use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::process::Command;

use dqlite_log::names::{self, SegmentName};
use dqlite_log::{Entry, Loaded, Position, SEGMENT_BYTES, SystemDirectory};
use tempfile::TempDir;

use crate::crashes::for_each_cut;
use crate::damage::files;
use crate::history::{
    Files, Model, Node, Step, command, content, directory_of, draw, load, members, seeds,
};

/// The input and the output of the program; see `stock_cluster/log.c` in `dqlite-testkit`.
#[derive(Default, PartialEq)]
struct Words(Vec<u8>);

impl Words {
    fn numbers(&mut self, numbers: &[u64]) -> &mut Self {
        self.0
            .extend(numbers.iter().flat_map(|it| it.to_le_bytes()));
        self
    }

    fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.numbers(&[bytes.len() as u64]).0.extend(bytes);
        self
    }

    fn entries<'a>(&mut self, entries: impl IntoIterator<Item = &'a Entry>) -> &mut Self {
        entries.into_iter().fold(self, |words, it| {
            words.numbers(&[it.term, it.kind as u64]).bytes(&it.data)
        })
    }

    fn snapshot(&mut self, last: Position, trailing: u64) -> &mut Self {
        let members = dqlite_log::members::encode(&members());
        self.numbers(&[3, trailing, last.term, last.index])
            .bytes(&members)
            .bytes(&content(last))
    }

    fn step(&mut self, step: &Step) -> &mut Self {
        match *step {
            Step::Append(_, ref entries) => {
                self.numbers(&[1, entries.len() as u64]).entries(entries)
            }
            Step::Truncate(index) => self.numbers(&[2, index]),
            Step::Snapshot(last, first_kept) => self.snapshot(last, last.index + 1 - first_kept),
            Step::Install(last) => self.snapshot(last, 0),
            Step::Vote(term, vote) => self.numbers(&[4, term, vote]),
            Step::PrepareSpares | Step::Restart => self,
        }
    }

    fn of(loaded: &Loaded<Vec<u8>>) -> Self {
        let (mut words, mut covered) = (Self::default(), 0);
        words.numbers(&[loaded.metadata.term(), loaded.metadata.vote()]);
        if let Some(snapshot) = &loaded.snapshot {
            covered = snapshot.name.last.index;
            words
                .numbers(&[snapshot.name.last.term, covered])
                .bytes(&snapshot.state);
        }
        let entries = (loaded.first_index()..).zip(loaded.entries());
        words.entries(entries.filter(|(index, _)| *index > covered).map(|it| it.1));
        words
    }
}

/// Lets libdqlite load a directory, run these steps, and end as if it were killed. Returns what it
/// has loaded, or its error.
fn run_upstream<'a>(
    directory: &Path,
    segment_bytes: u64,
    steps: impl IntoIterator<Item = &'a Step>,
) -> Result<Words, String> {
    let mut input = tempfile::tempfile().unwrap();
    input
        .write_all(&steps.into_iter().fold(&mut Words::default(), Words::step).0)
        .unwrap();
    input.rewind().unwrap();
    // Libdqlite reads only the format of snapshots that it is set to write.
    let newest = names::snapshots(&SystemDirectory::names(directory).unwrap()).pop_last();
    let is_plain =
        newest.is_some_and(|it| fs::read(directory.join(it.data())).unwrap() == content(it.last));
    let mut program = Command::new(dqlite_testkit::stock_cluster::LOG_PROGRAM);
    let ran = program
        .arg(directory)
        .arg(segment_bytes.to_string())
        .arg(if is_plain { "0" } else { "1" })
        .stdin(input)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&ran.stderr).into_owned();
    assert!(ran.status.code().is_some(), "libdqlite has aborted: {said}");
    ran.status
        .success()
        .then_some(Words(ran.stdout))
        .ok_or(said)
}

fn export(files: &Files) -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    for (name, bytes) in files {
        fs::write(folder.path().join(name), bytes).unwrap();
    }
    folder
}

fn assert_loaders_agree(files: &Files) {
    match run_upstream(export(files).path(), SEGMENT_BYTES, []) {
        Ok(theirs) if theirs == Words::of(&load(&directory_of(files))) => {}
        // Libdqlite cannot load its own interrupted truncation either.
        _ if has_twins(files) => {}
        other => panic!("{:?}: {:?}", other.err(), files.keys()),
    }
}

fn has_twins(files: &Files) -> bool {
    let all = Vec::from_iter(names::segments(&files.keys().cloned().collect()));
    (all.windows(2))
        .any(|it| matches!(it, [SegmentName::Closed(a, _), SegmentName::Closed(b, _)] if a == b))
}

#[test]
fn long_tier_upstream_loads_our_random_histories() {
    for seed in seeds(40) {
        assert_loaders_agree(
            &Node::after(seed, draw(seed, 30).iter().map(|it| &it.0))
                .directory
                .files(),
        );
    }
}

#[test]
fn long_tier_upstream_loads_what_a_power_failure_leaves_of_our_writes() {
    for seed in seeds(10) {
        for_each_cut(seed, u64::MAX, |cut| {
            if (cut.number + seed).is_multiple_of(8) {
                cut.node.directory.lose_power();
                assert_loaders_agree(&cut.node.directory.files());
            }
        });
    }
}

#[test]
fn long_tier_upstream_loads_our_entries_that_end_near_the_end_of_a_segment() {
    for bytes in (4024..=4064).chain(5048..=5088).filter(|it| it % 8 == 0) {
        assert_loaders_agree(&files(&[Step::Append(2, vec![command(1, vec![3; bytes])])]));
    }
}

#[test]
fn long_tier_we_load_and_repair_the_random_histories_of_upstream() {
    for seed in seeds(20) {
        let folder = export(&files(&[]));
        let directory = SystemDirectory::at(folder.path()).unwrap();
        for part in draw(seed, 24).split_inclusive(|(step, _)| matches!(step, Step::Restart)) {
            run_upstream(folder.path(), 16 << 10, part.iter().map(|it| &it.0)).unwrap();
            let (loaded, model): (_, &Model) = (load(&directory), &part.last().unwrap().1);
            assert_eq!(loaded.damage, [], "seed {seed}");
            assert!(model.equals(&loaded), "seed {seed}");
            assert_eq!((loaded.metadata.term(), loaded.metadata.vote()), model.vote);
            loaded.repair(&directory).unwrap();
        }
    }
}

#[test]
fn long_tier_we_load_the_segment_on_which_upstream_aborts() {
    // The batch ends 8 bytes before the end of the file.
    let (folder, entry) = (export(&files(&[])), command(1, vec![3; (32 << 10) - 48]));
    run_upstream(
        folder.path(),
        16 << 10,
        &[Step::Append(2, vec![entry.clone()])],
    )
    .unwrap();
    let loaded = load(&SystemDirectory::at(folder.path()).unwrap());
    assert!(loaded.damage.is_empty() && loaded.entries().last() == Some(&entry));
}
