//! Random histories of a log, and what a directory must hold after each step.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::ops::Range;
use std::sync::Arc;

use dqlite_log::snapshot::{self, Description, FullSpeed};
use dqlite_log::{
    Directory, Entry, EntryKind, Loaded, Member, Metadata, Position, Role, SimulatedDirectory,
    Writer, members,
};
use fastrand::Rng;

pub(crate) const SEGMENT_BYTES: u64 = 4096;

pub(crate) type Files = BTreeMap<String, Vec<u8>>;

#[derive(Clone, Debug)]
pub(crate) enum Step {
    /// The index of the first entry, and the entries.
    Append(u64, Vec<Entry>),
    Truncate(u64),
    /// The end of the snapshot, and the first entry that stays.
    Snapshot(Position, u64),
    Install(Position),
    Vote(u64, u64),
    PrepareSpares,
    Restart,
}

/// What a node has stored.
#[derive(Clone, Debug)]
pub(crate) struct Model {
    /// All entries from the first on, also those in a snapshot.
    pub(crate) entries: Vec<Entry>,
    pub(crate) snapshot: u64,
    pub(crate) vote: (u64, u64),
}

/// `DQLITE_SIM_SEEDS` seeds, or this many.
pub(crate) fn seeds(usual: u64) -> Range<u64> {
    0..std::env::var("DQLITE_SIM_SEEDS").map_or(usual, |it| it.parse().unwrap())
}

pub(crate) fn members() -> Vec<Member> {
    let (address, role) = ("h1:9001".to_owned(), Role::Voter);
    vec![Member {
        id: 1,
        address,
        role,
    }]
}

pub(crate) fn command(term: u64, data: Vec<u8>) -> Entry {
    let kind = EntryKind::Command;
    Entry { term, kind, data }
}

pub(crate) fn content(last: Position) -> Vec<u8> {
    format!("the state at {last:?}; ").repeat(30).into_bytes()
}

pub(crate) fn description(last: Position) -> Description {
    Description {
        last,
        members: members(),
        members_index: 1,
    }
}

/// Reads a snapshot. Like the store, this refuses other bytes unless they have the right beginning.
pub(crate) fn decode(input: &mut dyn Read, _: bool) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    bytes
        .starts_with(b"the state")
        .then_some(bytes)
        .ok_or_else(|| io::Error::other("foreign"))
}

pub(crate) fn load(directory: &dyn Directory) -> Loaded<Vec<u8>> {
    dqlite_log::load(directory, &decode).unwrap()
}

pub(crate) fn directory_of(files: &Files) -> SimulatedDirectory {
    let directory = SimulatedDirectory::new(0);
    for (name, bytes) in files {
        directory.put(name, bytes);
    }
    directory
}

/// The steps after a bootstrap, each with the model after it.
pub(crate) fn draw(seed: u64, steps: usize) -> Vec<(Step, Model)> {
    let (mut random, mut model, mut history) = (Rng::with_seed(seed), Model::new(), Vec::new());
    while history.len() < steps {
        for step in model.draw_steps(&mut random) {
            model.apply(&step);
            history.push((step, model.clone()));
        }
    }
    history
}

/// Sizes lie around the ends of sectors, blocks and segments. Some data has sectors of zeros.
fn draw_entry(term: u64, random: &mut Rng) -> Entry {
    let boundary = random.choice([72, 72, 512, 1024, 4096, 5120]).unwrap();
    let mut data = vec![0; boundary - 8 * random.usize(..9)];
    for part in data.chunks_mut(704) {
        if random.u8(..3) > 0 {
            random.fill(part);
        }
    }
    random.fill(&mut data[..8]);
    command(term, data)
}

impl Model {
    pub(crate) fn new() -> Self {
        let (kind, data) = (EntryKind::Members, members::encode(&members()));
        Self {
            entries: vec![Entry {
                term: 1,
                kind,
                data,
            }],
            snapshot: 0,
            vote: (1, 0),
        }
    }

    pub(crate) fn end(&self) -> u64 {
        self.entries.len() as u64
    }

    fn entry(&self, index: u64) -> Option<&Entry> {
        self.entries.get(usize::try_from(index).unwrap() - 1)
    }

    fn draw_steps(&self, random: &mut Rng) -> Vec<Step> {
        let (term, end, committed) = (self.vote.0, self.end(), self.snapshot.max(1));
        let election = Step::Vote(term + 1, random.u64(..3));
        let append = |first, term, random: &mut Rng| {
            Step::Append(
                first,
                (0..random.u8(1..4))
                    .map(|_| draw_entry(term, random))
                    .collect(),
            )
        };
        match random.u8(..14) {
            0 | 1 if end > committed => {
                let index = random.u64(committed + 1..=end);
                vec![
                    election,
                    Step::Truncate(index),
                    append(index, term + 1, random),
                ]
            }
            2 | 3 if end > committed => {
                let index = random.u64(committed + 1..=end);
                let term = self.entry(index).unwrap().term;
                vec![Step::Snapshot(
                    Position { term, index },
                    random.u64(committed..=index),
                )]
            }
            4 => {
                let (term, index) = (term + 1, random.u64(committed + 1..end + 4));
                vec![election, Step::Install(Position { term, index })]
            }
            5 => vec![Step::PrepareSpares],
            6 => vec![Step::Restart],
            _ => vec![append(end + 1, term, random)],
        }
    }

    fn apply(&mut self, step: &Step) {
        let count = |index: u64| usize::try_from(index).unwrap();
        match *step {
            Step::Append(_, ref entries) => self.entries.extend_from_slice(entries),
            Step::Truncate(index) => self.entries.truncate(count(index - 1)),
            Step::Snapshot(last, _) => self.snapshot = last.index,
            Step::Install(Position { term, index }) => {
                self.entries.truncate(count(index - 1));
                self.entries.resize(count(index), command(term, vec![1; 8]));
                self.snapshot = index;
            }
            Step::Vote(term, vote) => self.vote = (term, vote),
            Step::PrepareSpares | Step::Restart => {}
        }
    }

    /// Returns true if the loaded snapshot and the entries after it are a beginning of this log.
    pub(crate) fn begins_with(&self, loaded: &Loaded<Vec<u8>>) -> bool {
        let base = loaded.snapshot.as_ref().map(|it| (it.name.last, &it.state));
        let fits = |(last, state): (Position, &Vec<u8>)| {
            self.entry(last.index)
                .is_some_and(|it| it.term == last.term)
                && *state == content(last)
        };
        let covered = base.map_or(0, |(last, _)| last.index);
        let entries = (loaded.first_index()..).zip(loaded.entries());
        let mut newer = entries.filter(|(index, _)| *index > covered);
        assert!(loaded.first_index() <= covered + 1 && loaded.end().index >= covered);
        base.is_none_or(fits) && newer.all(|(index, entry)| self.entry(index) == Some(entry))
    }

    pub(crate) fn equals(&self, loaded: &Loaded<Vec<u8>>) -> bool {
        self.begins_with(loaded) && loaded.end().index == self.end()
    }
}

/// The files of a running node.
pub(crate) struct Node {
    pub(crate) directory: SimulatedDirectory,
    pub(crate) writer: Writer,
    metadata: Metadata,
}

impl Node {
    pub(crate) fn bootstrap(seed: u64) -> Self {
        let directory = SimulatedDirectory::new(seed);
        load(&directory)
            .force_members(&directory, &members())
            .unwrap();
        Self::start(&directory).unwrap()
    }

    pub(crate) fn after<'a>(seed: u64, steps: impl IntoIterator<Item = &'a Step>) -> Self {
        let mut node = Self::bootstrap(seed);
        for step in steps {
            node.run(step).unwrap();
        }
        node
    }

    pub(crate) fn start(directory: &SimulatedDirectory) -> io::Result<Self> {
        let loaded = load(directory);
        assert_eq!(loaded.damage, [], "{directory:?}");
        loaded.repair(directory)?;
        Ok(Self {
            writer: Writer::new(
                Arc::new(directory.clone()),
                loaded.end().index + 1,
                SEGMENT_BYTES,
            ),
            directory: directory.clone(),
            metadata: loaded.metadata,
        })
    }

    pub(crate) fn run(&mut self, step: &Step) -> io::Result<()> {
        let directory = &self.directory.clone();
        match *step {
            Step::Append(first, ref entries) => {
                let entries: Vec<_> = entries.iter().map(Entry::borrowed).collect();
                self.writer.append(first, &entries)?;
            }
            Step::Truncate(index) => self.writer.truncate(index)?,
            Step::Snapshot(last, first_kept) => {
                self.writer.close_segment()?;
                write_snapshot(directory, last)?;
                snapshot::remove_old_files(directory, first_kept, &FullSpeed)?;
            }
            Step::Install(last) => self
                .writer
                .install(last.index, || write_snapshot(directory, last))?,
            Step::Vote(term, vote) => self.metadata.store(directory, term, vote)?,
            Step::PrepareSpares => self.writer.spares().prepare(),
            Step::Restart => *self = Self::start(directory)?,
        }
        Ok(())
    }
}

/// Snapshots with an even index are compressed.
pub(crate) fn write_snapshot(directory: &dyn Directory, last: Position) -> io::Result<()> {
    snapshot::write(directory, &description(last), 7, |name| {
        snapshot::write_data(
            directory,
            name,
            &content(last),
            last.index.is_multiple_of(2),
        )
    })
}
