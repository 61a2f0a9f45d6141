//! Checkpoints, sweeps, damage and catching up, on a simulated directory.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use dqlite_log::names::PAGES;
use dqlite_log::snapshot::{self, Description, FullSpeed, Pace};
use dqlite_log::{Directory, File, Member, Metadata, Position, Role, SimulatedDirectory};
use dqlite_store::{
    BlockRequest, CheckPosition, Error, IfExists, PAGE_BYTES, Repair, Snapshot, Transfer,
};
use fastrand::Rng;

use crate::node::{NAME, Node, file_bytes, insert_pages, snapshot_bytes};
use crate::whole_databases::target;

pub(crate) const SUM: &str = "SELECT total(length(a)) FROM t";

/// A leader with a page file, whose table has about this many pages.
pub(crate) fn with_pages(directory: &SimulatedDirectory, pages: usize) -> Node {
    let node = Node::paged(directory);
    node.store.lead();
    node.writer()
        .script(&format!("CREATE TABLE t (a); {}", insert_pages(pages)));
    node
}

/// Does what raft does with a snapshot. Each index must be higher than the last.
pub(crate) fn checkpoint(node: &Node, directory: &dyn Directory, index: u64) -> io::Result<()> {
    write_root(node, directory, index)?;
    snapshot::remove_old_files(directory, index, &FullSpeed)
}

fn write_root(node: &Node, directory: &dyn Directory, index: u64) -> io::Result<()> {
    write_root_at(node, directory, index, &FullSpeed)
}

fn write_root_at(
    node: &Node,
    directory: &dyn Directory,
    index: u64,
    pace: &dyn Pace,
) -> io::Result<()> {
    if index == 1 {
        Metadata::default().store(directory, 1, 0)?;
    }
    let root = node.store.checkpoint(&mut node.store.snapshot(), pace)?;
    let (address, role) = ("h:1".to_owned(), Role::Voter);
    let description = Description {
        last: Position { term: 1, index },
        members: vec![Member {
            id: 1,
            address,
            role,
        }],
        members_index: 1,
    };
    snapshot::write(directory, &description, 0, |name| {
        snapshot::write_data(directory, name, &root, true)
    })
}

/// Starts a new store on the newest root, and returns the index of that root.
pub(crate) fn restart(directory: &SimulatedDirectory) -> (Node, u64) {
    let node = Node::paged(directory);
    let loaded = dqlite_log::load(directory, &|input, _| node.store.load_snapshot(input)).unwrap();
    assert_eq!(
        (&loaded.damage[..], &loaded.harmless_damage[..]),
        (&[][..], &[][..])
    );
    let newest = loaded.snapshot.unwrap();
    node.store.restore(&newest.state);
    node.store.lead();
    (node, newest.name.last.index)
}

pub(crate) fn damage(snapshot: &Snapshot) -> Vec<String> {
    let (found, next) = snapshot.check(&CheckPosition::default(), u32::MAX);
    assert!(next.is_none());
    found.iter().map(ToString::to_string).collect()
}

pub(crate) fn slots(directory: &SimulatedDirectory) -> Vec<[u8; PAGE_BYTES]> {
    directory.files()[PAGES].as_chunks().0.to_vec()
}

pub(crate) fn used_slots(directory: &SimulatedDirectory) -> usize {
    slots(directory)
        .iter()
        .filter(|it| **it != [0; PAGE_BYTES])
        .count()
}

/// Changes a slot in place, also for a store that has the file open.
pub(crate) fn flip_bit(directory: &SimulatedDirectory, slot: usize) {
    let mut block = slots(directory)[slot];
    block[slot % PAGE_BYTES] ^= 1;
    let file = directory.edit(PAGES).unwrap();
    file.write_at(&block, (slot * PAGE_BYTES) as u64).unwrap();
}

fn slot_of(directory: &SimulatedDirectory, node: &Node, page: u32) -> usize {
    let page = node.store.state(NAME).unwrap().page(page).unwrap().unwrap();
    slots(directory)
        .iter()
        .position(|it| *it == **page)
        .unwrap()
}

fn repair(node: &Node, peer: Option<&Node>) -> Vec<bool> {
    let ask = |request: BlockRequest| {
        let answer = peer.map(|peer| peer.store.snapshot().read_blocks(&request).unwrap());
        [vec![7; PAGE_BYTES], Vec::new()].into_iter().chain(answer)
    };
    let all = node.store.take_damage();
    all.iter()
        .map(|it| matches!(node.store.repair(it, ask), Repair::Done))
        .collect()
}

#[test]
fn checkpoint_writes_only_the_changed_page_and_the_inner_nodes_above_it() {
    let directory = SimulatedDirectory::new(0);
    let node = with_pages(&directory, 1000);
    checkpoint(&node, &directory, 1).unwrap();
    let before = used_slots(&directory);
    node.writer()
        .script("UPDATE t SET a = printf('%4000d', 0) WHERE rowid = 500");
    checkpoint(&node, &directory, 2).unwrap();
    assert_eq!(used_slots(&directory) - before, 1 + 2 * 2);
    assert_eq!(node.store.snapshot().unstored_bytes(), 0);
    assert!(restart(&directory).0.file() == node.file());
}

/// Always has time, and records its progress and the size of the page file at each rest.
struct Leisurely<'a> {
    directory: &'a SimulatedDirectory,
    rests: Mutex<Vec<(f64, usize)>>,
}

impl<'a> Leisurely<'a> {
    fn new(directory: &'a SimulatedDirectory) -> Self {
        let rests = Mutex::default();
        Self { directory, rests }
    }
}

impl Pace for Leisurely<'_> {
    fn is_ahead(&self, _: f64) -> bool {
        true
    }

    fn rest(&self, done: f64) {
        let bytes = self.directory.used_bytes();
        self.rests.lock().unwrap().push((done, bytes));
    }
}

#[test]
fn checkpoint_with_time_writes_in_small_steps_and_stores_the_same_tree() {
    let directory = SimulatedDirectory::new(0);
    let node = with_pages(&directory, 1000);
    let pace = Leisurely::new(&directory);
    write_root_at(&node, &directory, 1, &pace).unwrap();

    let rests = pace.rests.into_inner().unwrap();
    assert!(rests.len() > 50, "{rests:?}");
    assert!(rests.is_sorted_by(|one, next| one.0 < next.0 && one.1 <= next.1));
    let (middle_part, middle_bytes) = rests[rests.len() / 2];
    assert!((0.45..0.55).contains(&middle_part));
    assert!((400..600).contains(&(middle_bytes / PAGE_BYTES)));

    directory.lose_power();
    assert!(restart(&directory).0.file() == node.file());
}

#[test]
fn page_file_awaits_a_repair_from_a_failed_read_until_the_page_is_back() {
    let (directory, other) = (SimulatedDirectory::new(0), SimulatedDirectory::new(1));
    let (node, peer) = (with_pages(&directory, 100), with_pages(&other, 0));
    peer.store.restore(&node.store.snapshot());
    checkpoint(&node, &directory, 1).unwrap();
    flip_bit(&directory, slot_of(&directory, &node, 50));

    let node = restart(&directory).0;
    assert!(!node.store.page_file().awaits_repair());
    assert!(node.store.state(NAME).unwrap().page(50).is_err());
    assert!(node.store.page_file().awaits_repair());

    assert_eq!(repair(&node, Some(&peer)), [true]);
    assert!(!node.store.page_file().awaits_repair());
}

#[test]
fn tree_follows_every_change_of_its_height() {
    let directory = SimulatedDirectory::new(0);
    let (mut node, mut index) = (with_pages(&directory, 0), 0);
    for pages in [1, 2, 128, 129, 128, 300, 1, 16_385, 16_384, 127] {
        let mut first = **node.store.state(NAME).unwrap().page(1).unwrap().unwrap();
        let [low, high] = u16::try_from(pages).unwrap().to_le_bytes();
        first[28..32].copy_from_slice(&[0, 0, high, low]);
        let last = [u8::try_from(index).unwrap() + 1; PAGE_BYTES];
        let changes = [(pages, &last), (1, &first)];
        let entry = crate::formats::entry(NAME.as_bytes(), &changes[usize::from(pages == 1)..]);
        node.store.apply(&entry).unwrap();
        let expected = node.file();
        index += 1;
        checkpoint(&node, &directory, index).unwrap();
        node = restart(&directory).0;
        assert_eq!(expected.len() as u64, pages * PAGE_BYTES as u64);
        assert!(node.file() == expected, "{pages} pages");
    }
}

#[test]
fn long_tier_crash_at_any_call_leaves_two_intact_roots() {
    for seed in 0..225 {
        let (directory, mut random) = (SimulatedDirectory::new(seed), Rng::with_seed(seed));
        let mut node = with_pages(&directory, 40);
        checkpoint(&node, &directory, 1).unwrap();
        let mut files = vec![Vec::new(), node.file()];
        for _ in 0..4 {
            directory.fail_changes(random.u64(..80), if random.bool() { 1 } else { u64::MAX });
            for _ in 0..4 {
                let (modulus, value) = (random.u8(1..9), random.u32(..));
                let sql = format!(
                    "UPDATE t SET a = printf('%4000d', {value}) WHERE rowid % {modulus} = 0"
                );
                node.writer().script(&sql);
                files.push(node.file());

                // A node goes on after a failure.
                let (index, spread) = (files.len() as u64 - 1, Leisurely::new(&directory));
                let pace: &dyn Pace = if seed < 150 { &FullSpeed } else { &spread };
                if write_root_at(&node, &directory, index, pace).is_ok() {
                    let _ = snapshot::remove_old_files(&directory, index, pace);
                }
                let _ = node.store.sweep();
                assert!(node.file() == files[files.len() - 1], "seed {seed}");
            }
            directory.heal();
            directory.lose_power();
            for name in dqlite_log::names::snapshots(&directory.list().unwrap())
                .iter()
                .rev()
                .take(2)
            {
                let other = Node::paged(&directory);
                let read =
                    snapshot::read(&directory, *name, &|it, _| other.store.load_snapshot(it));
                let (_, root) = read.unwrap().unwrap();
                let file = file_bytes(root.databases().next().unwrap().1);
                assert!(
                    file == files[usize::try_from(name.last.index).unwrap()],
                    "seed {seed}"
                );
            }
            node = restart(&directory).0;
        }
    }
}

#[test]
fn space_comes_back_when_neither_roots_nor_readers_need_it() {
    let directory = SimulatedDirectory::new(0);
    let node = with_pages(&directory, 6000);
    let wait_for_tip = |index| {
        checkpoint(&node, &directory, index).unwrap();
        node.store.sweep().unwrap();
        used_slots(&directory)
    };
    assert!(wait_for_tip(1) > 6000 && !node.store.wants_checkpoint());
    let reader = node.writer();
    reader.script("BEGIN; SELECT * FROM sqlite_schema");
    node.writer().script("DELETE FROM t; VACUUM");
    for index in [2, 3] {
        assert!(node.store.wants_checkpoint());
        assert!(wait_for_tip(index) > 6000);
    }
    assert!(!node.store.wants_checkpoint());
    assert!(node.store.sweep().unwrap() > 6000 * PAGE_BYTES as u64);
    assert_eq!(reader.value("SELECT count(*) FROM t"), "6000");
    reader.script("COMMIT");
    assert!(node.store.page_file().has_garbage().unwrap());
    assert!(wait_for_tip(4) < 1100);
    assert!(node.store.sweep().unwrap() < 10 * PAGE_BYTES as u64);

    let size = slots(&directory).len();
    node.writer().script(&insert_pages(5000));
    wait_for_tip(5);
    assert_eq!(slots(&directory).len(), size);
    assert_eq!(
        restart(&directory)
            .0
            .reader()
            .value("PRAGMA integrity_check"),
        "ok"
    );
}

#[test]
fn sweep_during_a_checkpoint_sees_that_the_oldest_root_keeps_deleted_data() {
    let directory = SimulatedDirectory::new(0);
    let node = with_pages(&directory, 6000);
    checkpoint(&node, &directory, 1).unwrap();
    node.writer().script("DELETE FROM t; VACUUM");
    checkpoint(&node, &directory, 2).unwrap();
    write_root(&node, &directory, 3).unwrap();
    node.store.sweep().unwrap();
    assert!(used_slots(&directory) > 6000 && node.store.wants_checkpoint());

    snapshot::remove_old_files(&directory, 3, &FullSpeed).unwrap();
    node.store.sweep().unwrap();
    assert!(used_slots(&directory) < 1100 && !node.store.wants_checkpoint());
}

#[test]
fn sweep_reports_deleted_data_also_beside_copies_that_share_their_pages() {
    let directory = SimulatedDirectory::new(0);
    let node = with_pages(&directory, 300);
    checkpoint(&node, &directory, 1).unwrap();
    for name in ["first", "second"] {
        let copied = target(&node, name).copy(NAME, IfExists::Fail, Transfer::Reference);
        copied.unwrap();
    }
    node.writer().script(&insert_pages(200));
    checkpoint(&node, &directory, 2).unwrap();

    node.writer()
        .script("DELETE FROM t WHERE rowid > 100; VACUUM");
    let deleted_bytes = node
        .store
        .sweep()
        .unwrap()
        .saturating_sub(node.store.bytes());
    assert!(deleted_bytes >= 400 * PAGE_BYTES as u64, "{deleted_bytes}");

    checkpoint(&node, &directory, 3).unwrap();
    checkpoint(&node, &directory, 4).unwrap();
    assert_eq!(node.store.sweep().unwrap(), node.store.bytes());
}

/// A directory in which a checkpoint removes the oldest root right after the next listing.
#[derive(Clone, Debug)]
struct Overtaken {
    directory: SimulatedDirectory,
    removes_root: Arc<AtomicBool>,
}

impl Directory for Overtaken {
    fn list(&self) -> io::Result<BTreeSet<String>> {
        let names = self.directory.list()?;
        if self.removes_root.swap(false, Ordering::SeqCst) {
            snapshot::remove_old_files(&self.directory, 1, &FullSpeed)?;
        }
        Ok(names)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.directory.open(name)
    }

    fn open_uncached(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.directory.open_uncached(name)
    }

    fn edit(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.directory.edit(name)
    }

    fn create_unnamed(&self) -> io::Result<Box<dyn File>> {
        self.directory.create_unnamed()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        self.directory.create(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.directory.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.directory.remove(name)
    }

    fn sync(&self) -> io::Result<()> {
        self.directory.sync()
    }

    fn block_bytes(&self) -> usize {
        self.directory.block_bytes()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.directory.free_bytes()
    }
}

#[test]
fn sweep_frees_the_data_of_a_root_that_a_checkpoint_removes_meanwhile() {
    let directory = SimulatedDirectory::new(0);
    let overtaken = Overtaken {
        directory: directory.clone(),
        removes_root: Arc::default(),
    };
    let node = Node::paged(&overtaken);
    node.store.lead();
    node.writer()
        .script(&format!("CREATE TABLE t (a); {}", insert_pages(3000)));
    checkpoint(&node, &directory, 1).unwrap();
    node.writer().script("DELETE FROM t; VACUUM");
    checkpoint(&node, &directory, 2).unwrap();
    write_root(&node, &directory, 3).unwrap();

    overtaken.removes_root.store(true, Ordering::SeqCst);
    node.store.sweep().unwrap();
    assert!(used_slots(&directory) < 1100);

    directory.lose_power();
    assert!(restart(&directory).0.file() == node.file());
}

#[test]
fn damaged_page_is_named_and_only_the_right_content_repairs_it() {
    let directory = SimulatedDirectory::new(0);
    let peer = with_pages(&directory, 300);
    peer.writer()
        .script("CREATE TABLE other AS SELECT 'intact'");
    checkpoint(&peer, &directory, 1).unwrap();
    let (slot, bytes) = (
        slot_of(&directory, &peer, 200),
        snapshot_bytes(&peer.store.snapshot()),
    );
    let peer = Node::follower();
    peer.store
        .restore(&Snapshot::read(&mut &bytes[..]).unwrap());
    flip_bit(&directory, slot);

    let (node, _) = restart(&directory);
    for can_repair in [false, true] {
        let error = node.reader().run(SUM).unwrap_err();
        assert!(matches!(error, Error::Damaged(_)));
        assert!(
            error
                .to_string()
                .starts_with("the database \"app\": page 200 is damaged")
        );
        assert_eq!(node.reader().value("SELECT * FROM other"), "intact");
        assert_eq!(repair(&node, can_repair.then_some(&peer)), [can_repair]);
    }
    assert_eq!(node.reader().value(SUM), peer.reader().value(SUM));
    assert_eq!(damage(&node.store.snapshot()), [""; 0]);
}

#[test]
fn check_finds_each_damaged_block_and_second_copies_need_no_peer() {
    let directory = SimulatedDirectory::new(0);
    let peer = with_pages(&directory, 140);
    let (file, in_memory) = (peer.file(), Node::follower());
    in_memory.store.restore(&peer.store.snapshot());
    checkpoint(&peer, &directory, 1).unwrap();
    let (intact, mut repaired_alone) = (slots(&directory), 0);
    for slot in (1..intact.len()).filter(|slot| intact[*slot] != [0; PAGE_BYTES]) {
        flip_bit(&directory, slot);
        let (node, _) = restart(&directory);
        assert_eq!(damage(&node.store.snapshot()).len(), 1, "slot {slot}");
        match repair(&node, None)[..] {
            [true] => repaired_alone += 1,
            _ => assert_eq!(repair(&node, Some(&in_memory)), [true]),
        }
        assert!(
            slots(&directory) == intact && node.file() == file,
            "slot {slot}"
        );
    }
    // Both copies of three inner nodes and of the first page.
    assert_eq!(repaired_alone, 8);
}

#[test]
fn member_fetches_only_the_pages_that_differ_and_resumes() {
    let [leader, member] = [0, 1].map(SimulatedDirectory::new);
    let (leader, member) = (with_pages(&leader, 1000), Node::paged(&member));
    let catch_up = |max_pages: usize| {
        let (mut offer, mut pages) = (leader.store.snapshot(), 0);
        let root = leader.store.store_pages(&mut offer).unwrap();
        let copied = member.store.catch_up(&root, &mut |request: &BlockRequest| {
            if pages >= max_pages {
                return Err(io::ErrorKind::TimedOut.into());
            }
            pages += if request.level == 0 {
                request.indexes.len()
            } else {
                0
            };
            offer.read_blocks(request)
        });
        if let Ok(copy) = &copied {
            member.store.restore(copy);
            assert!(member.file() == leader.file());
        }
        (copied.is_ok(), pages)
    };
    let all = leader.file().len() / PAGE_BYTES;
    assert_eq!(catch_up(500), (false, 512));
    assert_eq!(catch_up(usize::MAX), (true, all - 512));
    assert_eq!(catch_up(usize::MAX), (true, 0));
    leader
        .writer()
        .script("UPDATE t SET a = printf('%4000d', 0) WHERE rowid % 100 = 0");
    assert_eq!(catch_up(usize::MAX), (true, 10));
    leader
        .writer()
        .script("DELETE FROM t WHERE rowid > 50; VACUUM");
    assert!(catch_up(usize::MAX).1 <= 53);
}

#[test]
fn member_refuses_blocks_with_other_content() {
    let directory = SimulatedDirectory::new(0);
    let leader = with_pages(&directory, 200);
    let mut offer = leader.store.snapshot();
    let mut root = leader.store.store_pages(&mut offer).unwrap();
    for level in 0..3 {
        let member = Node::paged(&SimulatedDirectory::new(0));
        let copied = member.store.catch_up(&root, &mut |request: &BlockRequest| {
            let mut blocks = offer.read_blocks(request)?;
            blocks[100] ^= u8::from(request.level == level);
            Ok(blocks)
        });
        assert!(copied.unwrap_err().to_string().contains("wrong checksum"));
    }
    *root.last_mut().unwrap() ^= 1;
    let member = Node::paged(&SimulatedDirectory::new(0));
    let copied = member
        .store
        .catch_up(&root, &mut |request: &_| offer.read_blocks(request));
    assert!(copied.unwrap_err().to_string().contains("wrong hash"));
}

#[test]
fn format_1_passes_through_the_page_file_unchanged() {
    let source = Node::with_script(&format!("CREATE TABLE t (a); {}", insert_pages(5000)));
    let bytes = snapshot_bytes(&source.store.snapshot());
    let node = Node::paged(&SimulatedDirectory::new(0));
    let migrated = node.store.load_snapshot(&mut &bytes[..]).unwrap();
    assert_eq!(migrated.unstored_bytes(), 0);
    assert!(snapshot_bytes(&migrated) == bytes);
}

#[test]
fn root_of_another_node_is_no_snapshot() {
    let directory = SimulatedDirectory::new(0);
    let node = with_pages(&directory, 1);
    let root = node.store.store_pages(&mut node.store.snapshot()).unwrap();
    let error = node.store.read_snapshot(&mut &root[..]).unwrap_err();
    assert!(error.to_string().contains("its format is 2"), "{error}");
}

#[test]
fn differences_are_exact_across_checkpoints() {
    let directory = SimulatedDirectory::new(0);
    let (node, mut random) = (with_pages(&directory, 200), Rng::with_seed(1));
    let mut states = Vec::new();
    for index in 1..16 {
        node.writer().script(&match random.u8(..4) {
            0 => insert_pages(random.usize(1..100)),
            1 => format!("DELETE FROM t WHERE rowid > {}; VACUUM", random.u8(..)),
            _ => format!("UPDATE t SET a = printf('%4000d', {index}) WHERE rowid % 41 = {index}"),
        });
        if random.bool() {
            checkpoint(&node, &directory, index).unwrap();
            node.store.sweep().unwrap();
        }
        states.push((node.store.state(NAME).unwrap(), node.file()));
    }
    for ((one, file), (other, other_file)) in states
        .iter()
        .flat_map(|one| states.iter().map(move |it| (one, it)))
    {
        let mut others = other_file.chunks(PAGE_BYTES);
        let differing = (1..)
            .zip(file.chunks(PAGE_BYTES))
            .filter(|(_, page)| others.next() != Some(page));
        let found = one.pages_not_in(other).unwrap();
        assert!(found.iter().map(|it| it.0).eq(differing.map(|it| it.0)));
    }
}
