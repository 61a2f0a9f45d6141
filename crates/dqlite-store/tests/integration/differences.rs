//! Entries with differences: their size, cold and damaged old pages, and malformed entries.

use std::iter;
use std::sync::atomic::Ordering;

use dqlite_log::names::PAGES;
use dqlite_log::{BadBlock, SimulatedDirectory};
use dqlite_store::{
    Access, BlockRequest, Expansion, PAGE_BYTES, Repair, check_entry, expanded_bytes,
    summarize_entry,
};

use crate::formats::entry;
use crate::node::{NAME, Node, TIMEOUT, entry_bytes, insert_pages, snapshot_bytes};
use crate::page_file::{SUM, checkpoint, restart};
use crate::whole_databases::target;

/// The page of the row that [`update`] changes.
const PAGE: u32 = 7;

fn update(value: u32) -> String {
    format!("UPDATE t SET a = printf('%4000d', {value}) WHERE rowid = 5")
}

/// A leader that writes differences, and whose table has ten pages. Its log is empty.
fn leader() -> Node {
    let node = Node::with_script(&format!("CREATE TABLE t (a); {}", insert_pages(10)));
    let other = node.open("other", Access::ReadWrite, TIMEOUT);
    other.script("CREATE TABLE u AS SELECT 'intact'");

    node.raft.writes_differences.store(true, Ordering::SeqCst);
    node.raft.log.lock().unwrap().clear();
    node
}

fn copy_to(follower: &Node, leader: &Node) {
    let bytes = snapshot_bytes(&leader.store.snapshot());
    let snapshot = follower.store.read_snapshot(&mut &bytes[..]).unwrap();
    follower.store.restore(&snapshot);
}

/// A follower that has the pages of the leader only on its disk.
fn cold_follower(leader: &Node, directory: &SimulatedDirectory) -> Node {
    let follower = Node::paged(directory);
    copy_to(&follower, leader);
    checkpoint(&follower, directory, 1).unwrap();
    follower.store.page_file().clear_cache();
    follower
}

/// A cold follower whose only copy of [`PAGE`] has a wrong checksum.
fn damaged_follower(leader: &Node, directory: &SimulatedDirectory) -> Node {
    let follower = cold_follower(leader, directory);
    let old = page(leader, PAGE).unwrap();
    directory.damage(PAGES, &old, BadBlock::WrongBytes, false);
    follower
}

/// Applies the new entries of the leader, and returns the last one.
fn replicate(leader: &Node, follower: &Node) -> Vec<u8> {
    let mut entries = std::mem::take(&mut *leader.raft.log.lock().unwrap());
    for entry in &entries {
        check_entry(entry).unwrap();
        follower.store.apply(entry).unwrap();
    }
    entries.pop().unwrap()
}

fn page(node: &Node, number: u32) -> std::io::Result<Vec<u8>> {
    let page = node.store.state(NAME).unwrap().page(number)?;
    Ok(page.unwrap().to_vec())
}

/// Makes one round of repairs without a peer. Returns the pages that the leader must rewrite.
fn missing_pages(node: &Node) -> Vec<u32> {
    let mut numbers = Vec::new();
    for damage in node.store.take_damage() {
        let repair = node.store.repair(&damage, |_| iter::empty());
        if matches!(repair, Repair::Lost(_) | Repair::Unreadable(_)) {
            numbers.extend(damage.missing_pages());
        }
    }
    numbers
}

fn repair_as_leader(leader: &Node, follower: &Node) {
    assert_eq!(missing_pages(follower), [PAGE]);
    let rewrite = target(leader, NAME).rewrite(&[PAGE], |_| iter::empty());
    rewrite.unwrap().unwrap().wait().unwrap();

    replicate(leader, follower);
    assert!(follower.file() == leader.file());
    assert_eq!(missing_pages(follower), [0_u32; 0]);
}

#[test]
fn update_of_one_number_takes_a_few_words() {
    let (leader, follower) = (leader(), Node::follower());
    copy_to(&follower, &leader);

    leader.writer().script(&update(0));
    let entry = replicate(&leader, &follower);
    assert_eq!(expanded_bytes(&entry), Some(PAGE_BYTES as u64));
    assert_eq!(entry.len(), 48 + 8, "the difference, and an empty trailer");
    assert!(follower.file() == leader.file());
}

#[test]
fn page_that_a_group_changes_twice_has_its_difference_to_the_committed_state() {
    let (leader, follower) = (leader(), Node::follower());
    copy_to(&follower, &leader);

    leader.pause();
    let far_away = "UPDATE t SET a = printf('%-4000d', 1) WHERE rowid = 5";
    let writers = [far_away, "UPDATE t SET a = substr(a, 1, 3999) || 'x'"];
    let writers = writers.map(|sql| leader.start(sql));
    leader.await_writers();
    leader.resume();
    for writer in writers {
        writer.join().unwrap().unwrap();
    }

    assert_eq!(leader.log().len(), 1);
    replicate(&leader, &follower);
    assert!(follower.file() == leader.file());
}

#[test]
fn hot_page_counts_once_for_each_checkpoint() {
    let (leader, follower) = (leader(), Node::follower());
    copy_to(&follower, &leader);
    let new_pages = |value| {
        leader.writer().script(&update(value));
        let entry = leader.log().pop().unwrap();
        let Expansion { pages, bytes } = follower.store.apply(&entry).unwrap();
        assert_eq!(pages, 1);
        bytes / PAGE_BYTES as u64
    };

    assert_eq!([1, 2, 3].map(new_pages), [1, 0, 0]);
    follower.store.begin_checkpoint();
    assert_eq!([4, 6].map(new_pages), [1, 0]);
}

#[test]
fn differences_wait_for_a_cold_page_through_checkpoints_and_sweeps() {
    let (leader, directory) = (leader(), SimulatedDirectory::new(0));
    let follower = cold_follower(&leader, &directory);

    let mut earlier = Vec::new();
    for index in 2..6 {
        leader.writer().script(&update(10 * index));
        replicate(&leader, &follower);
        earlier.push((follower.store.state(NAME).unwrap(), page(&leader, PAGE)));

        // The next difference arrives while the checkpoint has not read the old page yet.
        let mut snapshot = follower.store.begin_checkpoint();
        leader.writer().script(&update(10 * index + 1));
        replicate(&leader, &follower);
        follower.store.store_pages(&mut snapshot).unwrap();
        follower.store.sweep().unwrap();
    }

    assert!(follower.file() == leader.file());
    for (state, expected) in earlier {
        assert!(state.page(PAGE).unwrap().unwrap().to_vec() == expected.unwrap());
    }
}

#[test]
fn long_chain_is_resolved_and_dropped_without_recursion() {
    let (leader, directory) = (leader(), SimulatedDirectory::new(0));
    let follower = cold_follower(&leader, &directory);
    leader
        .writer()
        .script(&format!("{}; {}", update(6), update(5)));

    let there_and_back = leader.log();
    for entry in there_and_back.iter().cycle().take(100_000) {
        follower.store.apply(entry).unwrap();
    }
    assert!(follower.file() == leader.file());
}

#[test]
fn page_that_differs_from_the_leaders_is_never_served_and_is_repaired() {
    for is_paged in [false, true] {
        let (leader, directory) = (leader(), SimulatedDirectory::new(0));
        let follower = if is_paged {
            Node::paged(&directory)
        } else {
            Node::follower()
        };
        copy_to(&follower, &leader);

        let mut odd: [u8; PAGE_BYTES] = page(&leader, PAGE).unwrap().try_into().unwrap();
        odd[2000] ^= 1;
        let odd = entry(NAME.as_bytes(), &[(PAGE.into(), &odd)]);
        follower.store.apply(&odd).unwrap();
        if is_paged {
            checkpoint(&follower, &directory, 1).unwrap();
        }

        leader
            .writer()
            .script(&format!("{}; {}", update(1), update(2)));
        replicate(&leader, &follower);
        let error = follower.reader().run(SUM).unwrap_err().to_string();
        assert!(error.contains("page 7 is damaged: it differs"), "{error}");
        repair_as_leader(&leader, &follower);
    }
}

#[test]
fn damaged_old_page_stops_no_checkpoint_and_is_repaired_while_it_is_hot() {
    let (leader, directory) = (leader(), SimulatedDirectory::new(0));
    let follower = damaged_follower(&leader, &directory);

    leader.writer().script(&update(1));
    replicate(&leader, &follower);
    checkpoint(&follower, &directory, 2).unwrap();

    leader.writer().script(&update(2));
    replicate(&leader, &follower);
    repair_as_leader(&leader, &follower);
}

#[test]
fn peer_repairs_a_chain_with_the_result_of_any_difference() {
    let (leader, directory) = (leader(), SimulatedDirectory::new(0));
    let follower = damaged_follower(&leader, &directory);
    let old = page(&leader, PAGE).unwrap();

    leader.writer().script(&update(1));
    let page_of_peer = page(&leader, PAGE).unwrap();
    leader.writer().script(&update(2));
    replicate(&leader, &follower);
    page(&follower, PAGE).unwrap_err();

    let answers = [vec![7; old.len()], page_of_peer];
    let damage = follower.store.take_damage().pop().unwrap();
    let repair = follower.store.repair(&damage, |_| answers.into_iter());
    assert!(matches!(repair, Repair::Done), "{repair:?}");
    assert!(follower.file() == leader.file());
}

#[test]
fn member_that_catches_up_keeps_a_page_that_a_checkpoint_has_given_up() {
    let (leader, directory) = (leader(), SimulatedDirectory::new(0));
    let damaged = damaged_follower(&leader, &directory);

    leader.writer().script(&update(1));
    replicate(&leader, &damaged);
    let mut offer = damaged.store.snapshot();
    let root = damaged.store.store_pages(&mut offer).unwrap();

    let member = cold_follower(&leader, &SimulatedDirectory::new(1));
    let mut fetch = |request: &BlockRequest| offer.read_blocks_or_marks(request);
    let copy = member.store.catch_up(&root, &mut fetch).unwrap();
    member.store.restore(&copy);
    assert!(member.file() == leader.file());
}

#[test]
fn offer_takes_the_old_page_of_a_member() {
    let (leader, directory) = (leader(), SimulatedDirectory::new(0));
    let damaged = damaged_follower(&leader, &directory);
    let old = page(&leader, PAGE).unwrap();
    leader.writer().script(&update(1));
    replicate(&leader, &damaged);

    let mut offer = damaged.store.snapshot();
    offer.repair_differences(|_| vec![old.clone()]);
    damaged.store.store_pages(&mut offer).unwrap();
    assert!(damaged.file() == leader.file());
}

#[test]
fn page_that_a_checkpoint_has_given_up_is_served_from_a_peer_without_a_commit() {
    let (leader, directory) = (leader(), SimulatedDirectory::new(0));
    let damaged = damaged_follower(&leader, &directory);
    let member = cold_follower(&leader, &SimulatedDirectory::new(1));
    let old = page(&leader, PAGE).unwrap();
    leader.writer().script(&update(1));
    replicate(&leader, &damaged);
    let mut offer = damaged.store.snapshot();
    let root = damaged.store.store_pages(&mut offer).unwrap();

    let answers = [old, page(&leader, PAGE).unwrap()];
    let damage = damaged.store.take_damage().pop().unwrap();
    let repair = damaged.store.repair(&damage, |_| answers.into_iter());
    assert!(matches!(repair, Repair::Lost(_)), "{repair:?}");

    let mut fetch = |request: &BlockRequest| offer.read_blocks(request);
    let copy = member.store.catch_up(&root, &mut fetch).unwrap();
    member.store.restore(&copy);
    assert!(member.file() == leader.file());
}

#[test]
fn read_error_of_an_old_page_loses_no_difference_unless_it_lasts() {
    for lasts in [false, true] {
        let (leader, directory) = (leader(), SimulatedDirectory::new(0));
        let follower = cold_follower(&leader, &directory);
        let old = page(&leader, PAGE).unwrap();
        if lasts {
            directory.damage(PAGES, &old, BadBlock::Unrepairable, false);
        } else {
            directory.fail_reads(PAGES, true);
        }

        leader.writer().script(&update(1));
        replicate(&leader, &follower);
        let refused = checkpoint(&follower, &directory, 2).unwrap_err();
        assert!(refused.to_string().starts_with("the database \"app\""));
        for _ in 0..20 {
            missing_pages(&follower);
        }

        directory.fail_reads(PAGES, false);
        checkpoint(&follower, &directory, 2).unwrap();
        if lasts {
            repair_as_leader(&leader, &follower);
        } else {
            assert!(restart(&directory).0.file() == leader.file());
        }
    }
}

#[test]
fn first_page_needs_no_old_one() {
    let (leader, directory) = (leader(), SimulatedDirectory::new(0));
    cold_follower(&leader, &directory);
    directory.fail_reads(PAGES, true);
    let (follower, _) = restart(&directory);
    page(&follower, 1).unwrap_err();

    leader.writer().script(&insert_pages(1));
    assert!(expanded_bytes(&replicate(&leader, &follower)).is_some());
    assert!(page(&follower, 1).unwrap() == page(&leader, 1).unwrap());
}

#[test]
fn entry_with_whole_pages_is_the_same_entry() {
    let (leader, follower, older) = (leader(), Node::follower(), Node::follower());
    copy_to(&follower, &leader);
    copy_to(&older, &leader);

    leader.writer().script(&insert_pages(3));
    let entry = replicate(&leader, &follower);
    let whole = entry_bytes(&follower.store.with_whole_pages(&entry).unwrap().unwrap());
    assert_eq!(expanded_bytes(&whole), None);
    assert_eq!(summarize_entry(&whole), summarize_entry(&entry));

    older.store.apply(&whole).unwrap();
    assert!(older.file() == leader.file());
}

#[test]
fn bulk_insert_keeps_the_form_of_upstream() {
    let leader = leader();
    leader.writer().script(&insert_pages(100));
    assert_eq!(expanded_bytes(&leader.log()[0]), None);
}

#[test]
fn malformed_entry_is_refused_and_changes_nothing() {
    let (leader, follower) = (leader(), Node::follower());
    copy_to(&follower, &leader);
    let before = follower.file();
    leader.writer().script(&insert_pages(1));
    let good = leader.log().pop().unwrap();

    // The first page begins at byte 16: number, encoding, length, checksum.
    for (offset, byte, problem) in [
        (3, 0xff, "it ends too early"),
        (4, 0, "it has 0 pages"),
        (6, 1, "it has 65539 pages"),
        (16, 0, "it has a page with the number 0"),
        (16, 9, "it has a page with the number 2"),
        (20, 0x01, "its difference for page 1 is malformed"),
        (20, 0x83, "its difference for page 1 is malformed"),
        (22, 0xff, "it ends too early"),
        (23, !good[23], "its difference for page 1 is malformed"),
    ] {
        let mut bad = good.clone();
        bad[offset] = byte;

        let error = check_entry(&bad).unwrap_err().to_string();
        assert!(error.ends_with(problem), "{offset}: {error}");
        assert_eq!(follower.store.apply(&bad).unwrap_err().to_string(), error);
        assert!(follower.file() == before);
    }
}
