//! Archives a model of a cluster into memory, with failures at every step, and restores each point.

#![expect(
    clippy::manual_assert_eq,
    reason = "a failure would print whole databases"
)]

mod clocks;
mod damage;
mod last_check;
mod many_databases;
mod timelines;
mod upkeep;

use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dqlite_tls::Secret;
use parking_lot::Mutex;

use crate::envelope::Keys;
use crate::place::{Deletion, Place};
use crate::{
    Archive, Archiver, Capture, Change, Depth, Error, Event, IfBehind, Inventory, Lineage, Mark,
    PAGE_BYTES, Result, Source, Span, Target, Time, Uptime, page_hash,
};

type Databases = BTreeMap<String, Vec<[u8; PAGE_BYTES]>>;
const FOREVER: Duration = Duration::from_hours(1_000_000);

/// Files in memory. When its budget of changes is used up, it fails like a killed process.
struct Memory {
    files: Mutex<BTreeMap<String, Bytes>>,
    budget: AtomicUsize,
    /// The number of coming uploads that fail after they have created their file.
    lost_replies: AtomicUsize,
    forbids_deletions: AtomicBool,
    /// How often each file was asked for.
    reads: Mutex<BTreeMap<String, usize>>,
}

impl Memory {
    fn with(files: BTreeMap<String, Bytes>) -> Arc<Self> {
        Arc::new(Self {
            files: Mutex::new(files),
            budget: usize::MAX.into(),
            lost_replies: 0.into(),
            forbids_deletions: false.into(),
            reads: Mutex::default(),
        })
    }

    fn copy(&self) -> Arc<Self> {
        Self::with(self.files.lock().clone())
    }

    fn archive(self: &Arc<Self>) -> Archive {
        let (place, keys) = (self.clone(), Arc::default());
        Archive {
            place,
            keys,
            key_file: None,
            known_snapshots: Arc::default(),
            kept_recent: Arc::default(),
            cache: None,
        }
    }

    fn names(&self) -> Vec<String> {
        self.files.lock().keys().cloned().collect()
    }

    fn spend(&self) -> Result<()> {
        take(&self.budget)
            .then_some(())
            .ok_or(Error::Place("killed".into()))
    }
}

fn take(count: &AtomicUsize) -> bool {
    let taken = count.try_update(Ordering::SeqCst, Ordering::SeqCst, |it| it.checked_sub(1));
    taken.is_ok()
}

impl std::fmt::Display for Memory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("memory")
    }
}

impl Place for Memory {
    fn create(&self, name: &str, file: Bytes) -> Result<bool> {
        self.spend()?;
        let mut files = self.files.lock();
        let is_new = !files.contains_key(name);
        files.entry(name.to_owned()).or_insert(file);
        if take(&self.lost_replies) {
            return Err(Error::Place("timeout".into()));
        }
        Ok(is_new)
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>> {
        *self.reads.lock().entry(name.to_owned()).or_default() += 1;
        Ok(self.files.lock().get(name).cloned())
    }

    fn list(&self, directory: &str, after: &str) -> Result<Vec<String>> {
        let within = |name: &String| Some(name.strip_prefix(directory)?[1..].to_owned());
        let is_later = |name: &String| name.as_str() > after;
        Ok(self
            .names()
            .iter()
            .filter_map(within)
            .filter(is_later)
            .collect())
    }

    fn delete(&self, name: &str) -> Result<Deletion> {
        self.spend()?;
        if self.forbids_deletions.load(Ordering::SeqCst) {
            return Ok(Deletion::Forbidden);
        }
        self.files.lock().remove(name);
        Ok(Deletion::Done)
    }
}

/// A cluster that changes before each capture, with a clock that advances by a second.
struct Model {
    cluster: u64,
    random: fastrand::Rng,
    now: Time,
    /// What the clock shows more than `now`, in milliseconds.
    clock_error: i64,
    boot: u64,
    is_idle: bool,
    position: u64,
    /// `None` for a capture without it.
    lineage: Option<Lineage>,
    databases: Databases,
    states: BTreeMap<Time, Databases>,
    sent_pages: usize,
    /// The leader cannot read the pages of this database.
    unreadable: Option<&'static str>,
    keep: Option<Duration>,
    compaction_interval: Duration,
    /// The archiver, and the captures until it is stopped.
    run: Option<(Arc<Archiver>, usize)>,
    before_capture: Box<dyn FnMut(usize)>,
}

impl Model {
    fn new() -> Self {
        Self {
            cluster: 1,
            random: fastrand::Rng::with_seed(7),
            now: Time(1_000_000),
            clock_error: 0,
            boot: 1,
            is_idle: false,
            position: 0,
            lineage: None,
            databases: [("app".to_owned(), vec![[1; PAGE_BYTES]; 3])].into(),
            states: BTreeMap::new(),
            sent_pages: 0,
            unreadable: None,
            keep: Some(FOREVER),
            compaction_interval: FOREVER,
            run: None,
            before_capture: Box::new(|_| {}),
        }
    }

    /// Runs an archiver for this many captures and the one of its stop. Returns its warnings.
    fn archive(&mut self, archive: &Archive, captures: usize) -> Result<Vec<String>> {
        let warnings = Arc::new(Mutex::new(Vec::new()));
        let seen = Arc::clone(&warnings);
        let mut archiver = Archiver::new(archive.clone(), self.keep, move |event| {
            if let Event::Warning(text) = event {
                seen.lock().push(text);
            }
        });
        archiver.interval = Duration::ZERO;
        archiver.compaction_interval = self.compaction_interval;
        let archiver = Arc::new(archiver);
        self.run = Some((Arc::clone(&archiver), captures));
        archiver.run(self)?;
        Ok(warnings.lock().clone())
    }

    fn shown(&self) -> Time {
        Time(self.now.0.saturating_add_signed(self.clock_error))
    }

    fn elect(&mut self) {
        let (leadership, position) = (fastrand::u64(..), self.position);
        self.lineage.get_or_insert_default().marks.push(Mark {
            leadership,
            position,
        });
    }

    fn change(&mut self) {
        self.position += 1;
        if let Some(lineage) = &mut self.lineage {
            lineage.marks.last_mut().unwrap().position = self.position;
        }
        let (random, app) = (&mut self.random, self.databases.get_mut("app").unwrap());
        app[0][..8].copy_from_slice(&self.now.0.to_le_bytes());
        let length = (app.len() + random.usize(..3)).saturating_sub(1).max(1);
        app.resize(length, [random.u8(..); PAGE_BYTES]);
        if random.bool() {
            let pages = vec![[random.u8(..); PAGE_BYTES]; random.usize(1..3)];
            self.databases.insert("other".to_owned(), pages);
        } else {
            self.databases.remove("other");
        }
    }

    /// Each point from `first` on comes back exactly.
    fn check(&self, archive: &Archive, first: Time) {
        for (&time, databases) in self.states.range(first..) {
            for name in ["app", "other"] {
                match (restore(archive, name, time), databases.get(name)) {
                    (Ok(file), Some(pages)) => assert!(file == pages.as_flattened(), "{time}"),
                    (Err(Error::NotCovered(text)), None) if text.contains("no database") => {}
                    (other, _) => panic!("{name} at {time}: {:?}", other.map(|it| it.len())),
                }
            }
        }
    }
}

impl Source for Model {
    fn capture(&mut self, _: Time) -> Result<Capture> {
        let (archiver, left) = self.run.as_mut().unwrap();
        *left = left.saturating_sub(1);
        if *left == 0 {
            archiver.stop();
        }
        (self.before_capture)(*left);
        self.now.0 += 1000;
        if !self.is_idle {
            self.change();
        }
        self.states.insert(self.shown(), self.databases.clone());
        let describe = |(name, pages): (&String, &Vec<[u8; PAGE_BYTES]>)| {
            let hashes = (1..).zip(pages).map(|(at, page)| (at, page_hash(at, page)));
            Change {
                name: name.clone(),
                page_count: pages.len().try_into().unwrap(),
                checksum: hashes.clone().fold(0, |sum, it| it.1.wrapping_add(sum)),
                pages: hashes.collect(),
            }
        };
        Ok(Capture {
            cluster: self.cluster,
            position: self.position,
            time: self.shown(),
            uptime: Some(Uptime {
                boot: self.boot,
                ms: self.now.0,
            }),
            lineage: self.lineage.clone(),
            databases: self.databases.iter().map(describe).collect(),
            is_partial: false,
            revoked: None,
        })
    }

    fn pages(&mut self, database: &str, numbers: &[u32]) -> Result<Vec<u8>> {
        if self.unreadable == Some(database) {
            return Err(Error::Unreadable(format!("{database} is damaged")));
        }
        self.sent_pages += numbers.len();
        let page = |&number: &u32| &self.databases[database][number as usize - 1][..];
        Ok(numbers.iter().map(page).collect::<Vec<_>>().concat())
    }

    fn reset(&mut self) {}
}

fn restore(archive: &Archive, name: &str, time: Time) -> Result<Vec<u8>> {
    restore_to(archive, name, Target::Time(time))
}

fn restore_to(archive: &Archive, name: &str, target: Target) -> Result<Vec<u8>> {
    let (mut file, mut bytes) = (tempfile::tempfile().unwrap(), Vec::new());
    let if_behind = match target {
        Target::Newest => IfBehind::LastState,
        _ => IfBehind::Fail,
    };
    let create = &mut |_| Ok(file.try_clone().unwrap());
    archive.restore(name, target, if_behind, create, &mut |_, _| {})?;
    file.read_to_end(&mut bytes).unwrap();
    Ok(bytes)
}

fn sound(archive: &Archive) -> Inventory {
    let inventory = archive.inventory(Depth::Pages).unwrap();
    assert_eq!(inventory.damage, [""; 0]);
    inventory
}

/// An archive with a snapshot, packs and recent files, and nothing expired.
fn mixed() -> (Model, Arc<Memory>) {
    let (mut model, memory) = (Model::new(), Memory::with(BTreeMap::new()));
    let archive = memory.archive();
    for keep in [FOREVER, Duration::from_secs(5)] {
        model.archive(&archive, 1).unwrap();
        model.archive(&archive, 1).unwrap();
        archive.compact(keep).unwrap();
    }
    model.archive(&archive, 1).unwrap();
    model.archive(&archive, 1).unwrap();
    assert_eq!(archive.listing().unwrap().snapshots.len(), 1);
    (model, memory)
}

#[test]
fn a_new_archiver_continues_with_the_changed_pages() {
    let (mut model, archive) = (Model::new(), Memory::with(BTreeMap::new()).archive());
    model
        .databases
        .insert("app".into(), vec![[2; PAGE_BYTES]; 1100]);
    model.archive(&archive, 1).unwrap();
    model.sent_pages = 0;
    assert_eq!(model.archive(&archive, 1).unwrap(), [""; 0]);
    assert!(model.sent_pages < 10, "{}", model.sent_pages);
    model.check(&archive, model.now);
    assert_eq!(sound(&archive).ranges.len(), 1);
}

#[test]
fn a_snapshot_keeps_databases_whose_pages_alternate_between_files() {
    let (mut model, archive) = (Model::new(), Memory::with(BTreeMap::new()).archive());
    model.is_idle = true;
    for round in 1..=3 {
        for name in ["app", "other"] {
            let pages = model.databases.entry(name.to_owned()).or_default();
            pages.extend(vec![[round; PAGE_BYTES]; 700]);
        }
        model.archive(&archive, 1).unwrap();
    }
    archive.compact(FOREVER).unwrap();
    model.archive(&archive, 1).unwrap();
    archive.compact(Duration::ZERO).unwrap();
    assert!(archive.listing().unwrap().origin().is_some());
    sound(&archive);
    model.check(&archive, model.now);
}

#[test]
fn uploads_whose_replies_are_lost_are_no_conflict() {
    let (mut model, memory) = (Model::new(), Memory::with(BTreeMap::new()));
    memory.lost_replies.store(1, Ordering::SeqCst);
    let waited = Arc::clone(&memory);
    model.before_capture = Box::new(move |left| {
        while left == 2 && waited.lost_replies.load(Ordering::SeqCst) > 0 {
            std::thread::yield_now();
        }
    });
    assert_eq!(model.archive(&memory.archive(), 4).unwrap(), [""; 0]);
    assert_eq!(sound(&memory.archive()).points, 5);
    model.check(&memory.archive(), Time(0));
}

#[test]
fn times_outside_of_the_ranges_are_refused() {
    let (mut model, archive) = (Model::new(), Memory::with(BTreeMap::new()).archive());
    model.archive(&archive, 2).unwrap();
    let from = model.now;
    model.now.0 += 60_000;
    let warnings = model.archive(&archive, 2).unwrap();
    assert!(warnings[0].starts_with("gap"), "{warnings:?}");
    let to = Time(from.0 + 61_000);
    assert_eq!(
        sound(&archive).gaps().collect::<Vec<_>>(),
        [Span { from, to }]
    );
    for (time, expected) in [
        (5, "begins"),
        (from.0 + 1, "gap"),
        (model.now.0 + 1, "ends"),
    ] {
        let error = restore(&archive, "app", Time(time)).unwrap_err();
        assert!(
            matches!(&error, Error::NotCovered(it) if it.contains(expected)),
            "{error}"
        );
    }
    assert!(restore(&archive, "app", Time(to.0 + 999)) == restore(&archive, "app", to));
    model.check(&archive, Time(0));
}

#[test]
fn another_cluster_is_refused() {
    let (mut model, memory) = mixed();
    let before = memory.names();
    model.cluster = 2;
    let error = model.archive(&memory.archive(), 1).unwrap_err();
    assert!(
        matches!(&error, Error::Settings(it) if it.contains("another place")),
        "{error}"
    );
    assert_eq!(memory.names(), before);
}

#[test]
fn an_overtaken_archiver_does_not_fork_the_chain() {
    for compacts in [false, true] {
        let (mut model, memory) = mixed();
        let (archive, mut other) = (memory.archive(), Model::new());
        (other.now, other.position) = (model.now, model.position);
        let mut other = Some(other);
        model.before_capture = Box::new(move |_| {
            if let Some(mut other) = other.take() {
                for _ in 0..3 {
                    other.archive(&archive, 1).unwrap();
                }
                assert!(!compacts || archive.compact(FOREVER).is_ok());
            }
        });
        assert_eq!(model.archive(&memory.archive(), 1), Err(Error::Conflict));
        assert_eq!(sound(&memory.archive()).points, 12 + 6);
    }
}

#[test]
fn compaction_may_be_killed_at_any_step() {
    let (model, original) = mixed();
    let keep = Duration::from_secs(2);
    for budget in 0.. {
        let memory = original.copy();
        let archive = memory.archive();
        memory.budget.store(budget, Ordering::SeqCst);
        let is_done = archive.compact(keep).is_ok();
        memory.budget.store(usize::MAX, Ordering::SeqCst);
        for is_repeated in [false, true] {
            assert!(!is_repeated || archive.compact(keep).is_ok());
            let ranges = sound(&archive).ranges;
            assert!(ranges.len() == 1 && ranges[0].from <= model.now.minus(keep));
            model.check(&archive, ranges[0].from);
        }
        assert!(archive.listing().unwrap().origin().is_some());
        if is_done {
            return assert!(budget > 5);
        }
    }
}

#[test]
fn many_packs_are_merged() {
    let (mut model, memory) = (Model::new(), Memory::with(BTreeMap::new()));
    for _ in 0..32 {
        model.archive(&memory.archive(), 1).unwrap();
        memory.archive().compact(FOREVER).unwrap();
    }
    assert!(memory.archive().listing().unwrap().packs.len() < 30);
    assert_eq!(sound(&memory.archive()).points, 64);
}

#[test]
fn encrypted_files_need_their_key_and_their_name() {
    let keys = |text: &str| {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        Keys::read(file.path()).unwrap()
    };
    let secret = || Secret::generate().unwrap().reveal();
    let (old, new) = (secret(), secret());
    let sealed = keys(&old).seal("a", b"a secret row").unwrap();
    assert!(!sealed.windows(6).any(|bytes| bytes == b"secret"));
    let both = keys(&format!("{new}\n{old}\n"));
    assert_eq!(both.open("a", sealed.clone()).unwrap(), b"a secret row");
    assert!(matches!(
        both.open("b", sealed.clone()),
        Err(Error::Damaged(_))
    ));
    let plain = Keys::default().seal("a", b"row").unwrap();
    for (keys, file) in [
        (keys(&new), &sealed),
        (Keys::default(), &sealed),
        (both, &plain),
    ] {
        assert!(matches!(
            keys.open("a", file.clone()),
            Err(Error::Settings(_))
        ));
    }
}
