//! What a member that catches up fetches and stores, and how many requests it keeps open.

use std::collections::VecDeque;
use std::io;

use dqlite_log::SimulatedDirectory;
use dqlite_store::{BlockRequest, BlockSource, PAGE_BYTES, Snapshot};

use crate::node::{Node, insert_pages, snapshot_bytes};
use crate::page_file::{checkpoint, flip_bit, restart, slots, used_slots};

const PAGES: usize = 600;
const APP: &[u8] = b"app";
const DRAFT: &[u8] = b"\xffdqlite-restore";
/// Changes a page below each inner node, so that no inner node has its former hash.
const SCATTERED: &str = "UPDATE t SET a = printf('%4000d', 0) WHERE rowid % 100 = 0";

/// Answers from a snapshot, and checks the order of the calls.
struct Leader {
    offer: Snapshot,
    open: VecDeque<BlockRequest>,
    most_open: usize,
    sent_pages: usize,
}

impl BlockSource for Leader {
    fn send(&mut self, request: &BlockRequest) -> io::Result<()> {
        self.open.push_back(request.clone());
        self.most_open = self.most_open.max(self.open.len());
        Ok(())
    }

    fn receive(&mut self, request: &BlockRequest) -> io::Result<Vec<u8>> {
        assert_eq!(self.open.pop_front().as_ref(), Some(request));
        if request.level == 0 {
            self.sent_pages += request.indexes.len();
        }
        self.offer.read_blocks_or_marks(request)
    }
}

/// The file of a database with about this many pages, after a script.
fn file(pages: usize, script: &str) -> Vec<u8> {
    let node = Node::with_script(&format!("CREATE TABLE t (a); {}", insert_pages(pages)));
    if !script.is_empty() {
        node.writer().script(script);
    }
    node.file()
}

/// The number of the pages of `new` that `old` lacks.
fn new_pages(old: &[u8], new: &[u8]) -> usize {
    let pairs = old.chunks(PAGE_BYTES).zip(new.chunks(PAGE_BYTES));
    new.len() / PAGE_BYTES - pairs.filter(|(old, new)| old == new).count()
}

/// A node whose databases have these names and files.
fn node_with(directory: &SimulatedDirectory, databases: &[(&[u8], &[u8])]) -> Node {
    let mut bytes = [1, databases.len() as u64].map(u64::to_le_bytes).concat();
    for (name, file) in databases {
        bytes.extend(*name);
        bytes.resize((bytes.len() + 1).next_multiple_of(8), 0);
        bytes.extend([file.len() as u64, 0].map(u64::to_le_bytes).concat());
        bytes.extend(*file);
    }

    let node = Node::paged(directory);
    node.store
        .restore(&Snapshot::read(&mut &bytes[..]).unwrap());
    node
}

fn catch_up_with(member: &Node, leader: &Node) -> (Snapshot, Leader) {
    let mut offer = leader.store.snapshot();
    let root = leader.store.store_pages(&mut offer).unwrap();
    let mut source = Leader {
        offer,
        open: VecDeque::new(),
        most_open: 0,
        sent_pages: 0,
    };

    let copy = member.store.catch_up(&root, &mut source).unwrap();
    assert!(source.open.is_empty());
    (copy, source)
}

/// Lets a member with the databases `own` get those of its leader.
fn catch_up(own: &[(&[u8], &[u8])], theirs: &[(&[u8], &[u8])]) -> (SimulatedDirectory, Leader) {
    let directory = SimulatedDirectory::new(0);
    let member = node_with(&directory, own);
    let leader = node_with(&SimulatedDirectory::new(0), theirs);

    let (copy, source) = catch_up_with(&member, &leader);
    assert!(snapshot_bytes(&copy) == snapshot_bytes(&source.offer));
    (directory, source)
}

#[test]
fn new_member_fetches_and_stores_a_copy_once() {
    let original = file(PAGES, "");
    let copy = file(PAGES, &format!("{SCATTERED}; {}", insert_pages(20)));
    // It has more nearly the size of the copy, and none of its rows.
    let other = file(PAGES + 20, "UPDATE t SET a = printf('%-4000d', rowid)");

    let theirs = [(APP, &original[..]), (b"b", &other), (b"copy", &copy)];
    let (directory, leader) = catch_up(&[], &theirs);

    let distinct = (original.len() + other.len()) / PAGE_BYTES + new_pages(&original, &copy);
    assert!(leader.sent_pages <= distinct, "{}", leader.sent_pages);
    assert!(used_slots(&directory) < distinct + 100);
}

#[test]
fn draft_begins_from_its_database() {
    for pages in [20, PAGES] {
        let database = file(pages, "");
        let draft = file(pages, &format!("{SCATTERED}; {}", insert_pages(30)));
        let aborted = file(pages, "UPDATE t SET a = printf('%-4000d', rowid)");
        let theirs = [(APP, &database[..]), (DRAFT, &draft)];
        let changed = new_pages(&database, &draft);

        let (_, leader) = catch_up(&[], &theirs);
        assert_eq!(leader.sent_pages, database.len() / PAGE_BYTES + changed);
        let (_, leader) = catch_up(&[(APP, &database)], &theirs);
        assert_eq!(leader.sent_pages, changed);
        let (_, leader) = catch_up(&[(APP, &database), (DRAFT, &aborted)], &theirs);
        assert_eq!(leader.sent_pages, changed);
    }
}

#[test]
fn replaced_database_begins_from_its_draft() {
    for pages in [20, PAGES] {
        let database = file(pages, "");
        let rewrite = "UPDATE t SET a = printf('%-4000d', rowid)";
        let draft = file(pages, rewrite);
        let replaced = file(pages, &format!("{rewrite}; {}", insert_pages(30)));
        let own = [(APP, &database[..]), (DRAFT, &draft)];

        let (_, leader) = catch_up(&own, &[(APP, &replaced)]);
        assert_eq!(leader.sent_pages, new_pages(&draft, &replaced));

        // The draft was discarded instead.
        let changed = file(pages, &insert_pages(30));
        let (_, leader) = catch_up(&own, &[(APP, &changed)]);
        assert_eq!(leader.sent_pages, new_pages(&database, &changed));
    }
}

#[test]
fn page_that_the_leader_has_lost_is_kept_although_the_draft_is_closer() {
    let database = file(PAGES, "");
    let draft = file(PAGES, "UPDATE t SET a = printf('%-4000d', rowid)");
    let rewrite = "UPDATE t SET a = printf('%-4000d', rowid) WHERE rowid <> 300";
    let replaced = file(PAGES, rewrite);

    let directory = SimulatedDirectory::new(0);
    checkpoint(&node_with(&directory, &[(APP, &replaced)]), &directory, 1).unwrap();
    let row = format!("{:4000}", 300).into_bytes();
    let slots = slots(&directory);
    let lost = slots.iter().position(|page| page.ends_with(&row));
    flip_bit(&directory, lost.unwrap());
    let (leader, _) = restart(&directory);

    let directory = SimulatedDirectory::new(0);
    let member = node_with(&directory, &[(APP, &database), (DRAFT, &draft)]);
    checkpoint(&member, &directory, 1).unwrap();
    let (copy, _) = catch_up_with(&member, &leader);

    let sound = node_with(&SimulatedDirectory::new(0), &[(APP, &replaced)]);
    assert!(snapshot_bytes(&copy) == snapshot_bytes(&sound.store.snapshot()));
}

#[test]
fn member_keeps_a_limited_number_of_requests_open() {
    let (_, leader) = catch_up(&[], &[(APP, &file(4000, ""))]);
    assert!((8..=9).contains(&leader.most_open), "{}", leader.most_open);
}
