//! Lost inner nodes and first pages, and checkpoints that fail.

use std::sync::atomic::Ordering;
use std::{io, iter};

use dqlite_log::names::PAGES;
use dqlite_log::snapshot::FullSpeed;
use dqlite_log::{BadBlock, Directory as _, SimulatedDirectory};
use dqlite_store::{
    Access, BlockRequest, Connection, Error, IfExists, PAGE_BYTES, PageFile, Repair, Snapshot,
    Transfer, is_portable,
};

use crate::node::{NAME, Node, TIMEOUT, file_bytes, insert_pages, snapshot_bytes};
use crate::page_file::{SUM, checkpoint, damage, flip_bit, restart, slots, used_slots, with_pages};
use crate::whole_databases::target;

/// This row lies below the second inner node.
const UPDATE: &str = "UPDATE t SET a = printf('%4000d', 0) WHERE rowid = 200";

/// The slots of both copies of the second inner node of a database with 300 pages.
fn second_inner_node(directory: &SimulatedDirectory) -> [usize; 2] {
    let is_link = |link: &[u8]| link[..2] != [0, 0] && link[2..8] == [0; 6];
    let slots = slots(directory);
    let found = (0..slots.len()).filter(|slot| slots[*slot].chunks(32).all(is_link));
    found.collect::<Vec<_>>().try_into().unwrap()
}

fn first_page(directory: &SimulatedDirectory, node: &Node) -> [usize; 2] {
    let page = node.store.state(NAME).unwrap().page(1).unwrap().unwrap();
    let slots = slots(directory);
    let found = (0..slots.len()).filter(|slot| slots[*slot] == **page);
    found.collect::<Vec<_>>().try_into().unwrap()
}

/// Damages both copies of a block. A second call undoes that.
fn flip_both(directory: &SimulatedDirectory, copies: [usize; 2]) {
    for slot in copies {
        flip_bit(directory, slot);
    }
}

fn copy_in_memory(node: &Node) -> Node {
    let (copy, bytes) = (Node::leader(), snapshot_bytes(&node.store.snapshot()));
    copy.store
        .restore(&Snapshot::read(&mut &bytes[..]).unwrap());
    copy
}

/// A node that has lost an inner node, and has since stored a change below it. Also returns a
/// sound copy, and the slots of the inner node.
fn with_change_below_lost_node(directory: &SimulatedDirectory) -> (Node, Node, [usize; 2]) {
    let before = with_pages(directory, 300);
    let peer = copy_in_memory(&before);
    checkpoint(&before, directory, 1).unwrap();
    let copies = second_inner_node(directory);
    flip_both(directory, copies);

    let (node, _) = restart(directory);
    peer.writer().script(UPDATE);
    node.store.apply(&peer.log()[0]).unwrap();
    for index in [2, 3] {
        checkpoint(&node, directory, index).unwrap();
    }
    (node, peer, copies)
}

/// Lets the node, as the leader, rewrite all pages that its repairs ask for.
fn repair_as_leader(node: &Node, peer: Option<&Node>) {
    let mut numbers = Vec::new();
    for damage in node.store.take_damage() {
        match node.store.repair(&damage, |_| iter::empty()) {
            Repair::Lost(_) => numbers.extend(damage.missing_pages()),
            Repair::Move => numbers.push(damage.first_page()),
            _ => {}
        }
    }

    let ask = |request: BlockRequest| {
        let answer = peer.map(|peer| peer.store.snapshot().read_blocks_or_marks(&request));
        answer.map(Result::unwrap).into_iter()
    };
    if let Some(entry) = target(node, NAME).rewrite(&numbers, ask).unwrap() {
        entry.wait().unwrap();
    }
}

fn read_error(node: &Node) -> String {
    let switch = std::sync::Arc::new(crate::node::Switch::default());
    let error = match Connection::open(&node.store, NAME, Access::ReadOnly, TIMEOUT, switch) {
        Ok(_) => node.reader().run(SUM).unwrap_err(),
        Err(error) => error,
    };
    assert!(matches!(error, Error::Damaged(_)), "{error:?}");
    error.to_string()
}

#[test]
fn copies_of_a_small_database_lie_far_apart() {
    let directory = SimulatedDirectory::new(0);
    let node = with_pages(&directory, 0);
    checkpoint(&node, &directory, 1).unwrap();

    let [first, second] = first_page(&directory, &node);
    assert!(second - first >= 64);
    let used_bytes = directory.open(PAGES).unwrap().used_bytes().unwrap();
    assert_eq!(used_bytes, 5 * PAGE_BYTES as u64);
}

#[test]
fn lost_first_page_fails_only_its_database_until_a_peer_supplies_it() {
    let directory = SimulatedDirectory::new(0);
    let before = with_pages(&directory, 3);
    let other = before.open("other", Access::ReadWrite, TIMEOUT);
    other.script("CREATE TABLE u AS SELECT 'intact'");
    let peer = copy_in_memory(&before);
    checkpoint(&before, &directory, 1).unwrap();
    flip_both(&directory, first_page(&directory, &before));

    let (node, _) = restart(&directory);
    repair_as_leader(&node, None);
    assert!(read_error(&node).starts_with("the database \"app\": page 1 is damaged"));
    let other = node.open("other", Access::ReadWrite, TIMEOUT);
    other.script("INSERT INTO u VALUES (2)");
    checkpoint(&node, &directory, 2).unwrap();

    repair_as_leader(&node, Some(&peer));
    checkpoint(&node, &directory, 3).unwrap();
    assert!(restart(&directory).0.file() == peer.file());
}

#[test]
fn first_page_that_was_unreadable_only_at_the_start_needs_no_peer() {
    let directory = SimulatedDirectory::new(0);
    let before = with_pages(&directory, 3);
    checkpoint(&before, &directory, 1).unwrap();
    let copies = first_page(&directory, &before);

    flip_both(&directory, copies);
    let (node, _) = restart(&directory);
    flip_both(&directory, copies);
    repair_as_leader(&node, None);
    assert!(node.file() == before.file());
}

#[test]
fn copy_replaces_a_database_whose_first_page_is_lost_equally_on_all_members() {
    for transfer in [Transfer::Entry, Transfer::Reference] {
        let directory = SimulatedDirectory::new(0);
        let before = with_pages(&directory, 3);
        let source = before.open("source", Access::ReadWrite, TIMEOUT);
        source.script("CREATE TABLE t AS SELECT 'new' AS a");
        before
            .writer()
            .script("CREATE TABLE u (a); CREATE TABLE v (a)");
        let follower = copy_in_memory(&before);
        checkpoint(&before, &directory, 1).unwrap();
        flip_both(&directory, first_page(&directory, &before));

        let (node, _) = restart(&directory);
        let refused = target(&node, NAME).copy("source", IfExists::Fail, transfer);
        assert!(matches!(refused, Err(Error::NotEmpty)));
        let copied = target(&node, NAME).copy("source", IfExists::Replace, transfer);
        copied.unwrap();

        for entry in node.log() {
            follower.store.apply(&entry).unwrap();
        }
        assert_eq!(node.reader().value("SELECT a FROM t"), "new");
        assert!(node.file() == follower.file());
    }
}

#[test]
fn copy_of_a_database_whose_first_page_is_lost_leaves_the_target() {
    for transfer in [Transfer::Entry, Transfer::Reference] {
        let directory = SimulatedDirectory::new(0);
        let before = with_pages(&directory, 3);
        let other = before.open("other", Access::ReadWrite, TIMEOUT);
        other.script("CREATE TABLE t AS SELECT 'kept' AS a");
        checkpoint(&before, &directory, 1).unwrap();
        flip_both(&directory, first_page(&directory, &before));

        let (node, _) = restart(&directory);
        let refused = target(&node, "other").copy(NAME, IfExists::Replace, transfer);
        assert!(matches!(refused, Err(Error::Damaged(_))));

        let other = node.open("other", Access::ReadWrite, TIMEOUT);
        assert_eq!(other.value("SELECT a FROM t"), "kept");
    }
}

/// The log of an earlier version, which does not repeat the first page after a reference.
fn without_first_pages(log: &[Vec<u8>]) -> Vec<&[u8]> {
    let mut entries = vec![&log[0][..]];
    for (former, entry) in log.iter().zip(&log[1..]) {
        if is_portable(former) {
            entries.push(entry);
        }
    }
    entries
}

fn last_reference(node: &Node) -> Vec<u8> {
    let mut log = node.log().into_iter();
    log.rfind(|entry| !is_portable(entry)).unwrap()
}

/// A node that has started while its page file failed, and has then applied 80 references between
/// two databases. Also returns a sound member.
fn with_references_during_read_errors(directory: &SimulatedDirectory) -> (Node, Node) {
    let before = with_pages(directory, 3);
    let other = before.open("other", Access::ReadWrite, TIMEOUT);
    other.script("CREATE TABLE t (a); CREATE TABLE u (a); CREATE TABLE v (a)");
    checkpoint(&before, directory, 1).unwrap();
    let stored_entries = before.log().len();
    for (name, source) in [("other", NAME), (NAME, "other")].repeat(40) {
        let copied = target(&before, name).copy(source, IfExists::Replace, Transfer::Reference);
        copied.unwrap();
    }
    target(&before, "other").drop_database().unwrap();
    let peer = copy_in_memory(&before);

    directory.fail_reads(PAGES, true);
    let (node, _) = restart(directory);
    for entry in without_first_pages(&before.log()[stored_entries..]) {
        node.store.apply(entry).unwrap();
    }
    assert!(read_error(&node).contains("page 1 cannot be read"));
    (node, peer)
}

#[test]
fn references_during_read_errors_need_no_peer_once_the_errors_pass() {
    for repairs_first in [true, false] {
        let directory = SimulatedDirectory::new(0);
        let (node, peer) = with_references_during_read_errors(&directory);
        let refused = checkpoint(&node, &directory, 2).unwrap_err().to_string();
        assert!(refused.starts_with("the database \"app\""), "{refused}");

        directory.fail_reads(PAGES, false);
        node.store.sweep().unwrap();
        if repairs_first {
            repair_as_leader(&node, None);
            assert!(node.file() == peer.file());
        }
        checkpoint(&node, &directory, 2).unwrap();
        repair_as_leader(&node, None);
        assert!(node.file() == peer.file());
        assert!(restart(&directory).0.file() == peer.file());

        checkpoint(&node, &directory, 3).unwrap();
        assert_eq!(node.store.sweep().unwrap(), node.store.bytes());
    }
}

#[test]
fn peer_or_drop_lets_checkpoints_go_on_after_references_during_lasting_errors() {
    for has_peer in [true, false] {
        let directory = SimulatedDirectory::new(0);
        let (node, peer) = with_references_during_read_errors(&directory);
        if has_peer {
            let ask = |it| iter::once(peer.store.snapshot().read_blocks_or_marks(&it).unwrap());
            let entry = target(&node, NAME).rewrite(&[1], ask).unwrap();
            entry.unwrap().wait().unwrap();
        } else {
            target(&node, NAME).drop_database().unwrap();
        }

        node.store
            .checkpoint(&mut node.store.snapshot(), &FullSpeed)
            .unwrap();
        directory.fail_reads(PAGES, false);
        assert!(!has_peer || node.file() == peer.file());
    }
}

#[test]
fn reference_to_a_lost_first_page_stops_no_checkpoint() {
    let directory = SimulatedDirectory::new(0);
    let before = with_pages(&directory, 3);
    checkpoint(&before, &directory, 1).unwrap();
    let copied = target(&before, "copy").copy(NAME, IfExists::Fail, Transfer::Reference);
    copied.unwrap();
    flip_both(&directory, first_page(&directory, &before));

    let (node, _) = restart(&directory);
    node.store.apply(&last_reference(&before)).unwrap();
    checkpoint(&node, &directory, 2).unwrap();
    assert!(node.store.state("copy").unwrap().page(1).is_err());
}

#[test]
fn copy_needs_no_stored_first_page_after_a_start() {
    let directory = SimulatedDirectory::new(0);
    let before = with_pages(&directory, 3);
    checkpoint(&before, &directory, 1).unwrap();
    let stored_entries = before.log().len();
    let copied = target(&before, "copy").copy(NAME, IfExists::Fail, Transfer::Reference);
    copied.unwrap();

    let node = restart_without_first_page(&directory, &before, stored_entries);
    let copy = node.open("copy", Access::ReadOnly, TIMEOUT);
    assert_eq!(copy.value(SUM), before.reader().value(SUM));
}

/// Starts a node whose stored first page is unreadable, applies the log, and writes a checkpoint.
fn restart_without_first_page(
    directory: &SimulatedDirectory,
    before: &Node,
    stored_entries: usize,
) -> Node {
    let page = restart(directory).0.store.state(NAME).unwrap().page(1);
    directory.damage(
        PAGES,
        &page.unwrap().unwrap()[..],
        BadBlock::Unrepairable,
        false,
    );

    let (node, _) = restart(directory);
    for entry in &before.log()[stored_entries..] {
        node.store.apply(entry).unwrap();
    }
    checkpoint(&node, directory, 2).unwrap();
    node
}

#[test]
fn reference_outlasts_a_read_error_of_any_length_in_its_first_page() {
    let directory = SimulatedDirectory::new(0);
    let before = with_pages(&directory, 3);
    checkpoint(&before, &directory, 1).unwrap();
    let copied = target(&before, "copy").copy(NAME, IfExists::Fail, Transfer::Reference);
    copied.unwrap();
    let page = before.store.state(NAME).unwrap().page(1).unwrap().unwrap();
    let copies = first_page(&directory, &before);
    directory.damage(PAGES, &page[..], BadBlock::Unreadable, false);

    let (node, _) = restart(&directory);
    node.store.apply(&last_reference(&before)).unwrap();
    for _ in 0..20 {
        repair_as_leader(&node, None);
        checkpoint(&node, &directory, 2).unwrap_err();
    }

    // The sectors become readable again.
    let file = directory.edit(PAGES).unwrap();
    for slot in copies {
        file.write_at(&page[..], (slot * PAGE_BYTES) as u64)
            .unwrap();
    }
    checkpoint(&node, &directory, 2).unwrap();
    let (node, _) = restart(&directory);
    let copy = node.open("copy", Access::ReadOnly, TIMEOUT);
    assert_eq!(copy.value(SUM), before.reader().value(SUM));
}

#[test]
fn checkpoint_passes_a_lost_inner_node_and_a_peer_supplies_its_pages() {
    let directory = SimulatedDirectory::new(0);
    let (_, peer, _) = with_change_below_lost_node(&directory);

    let (node, _) = restart(&directory);
    assert!(read_error(&node).contains("the table of pages 129 to 256 is damaged"));
    assert_eq!(damage(&node.store.snapshot()).len(), 2);
    repair_as_leader(&node, Some(&peer));
    assert!(node.file() == peer.file());

    for index in [4, 5] {
        checkpoint(&node, &directory, index).unwrap();
    }
    node.store.sweep().unwrap();
    assert_eq!(damage(&node.store.snapshot()), [""; 0]);
}

#[test]
fn pages_below_an_inner_node_return_with_it_after_any_checkpoints_and_sweeps() {
    let directory = SimulatedDirectory::new(0);
    let (node, peer, copies) = with_change_below_lost_node(&directory);
    let other = node.open("other", Access::ReadWrite, TIMEOUT);
    other.script("CREATE TABLE t (a)");
    for index in 4..12 {
        other.script(&format!("DELETE FROM t; {}", insert_pages(200 + index)));
        checkpoint(&node, &directory, index as u64).unwrap();
        node.store.sweep().unwrap_err();
    }

    flip_both(&directory, copies);
    let (node, _) = restart(&directory);
    node.store.sweep().unwrap();
    assert!(node.file() == peer.file());
    assert_eq!(node.store.snapshot().with_indirect_links(), [b"app"]);

    // The hashes are right again once the links are direct, so a member can prove its copy.
    repair_as_leader(&node, None);
    let mut offer = node.store.snapshot();
    node.store.store_pages(&mut offer).unwrap();
    assert!(offer.with_indirect_links().is_empty());
    let (state, sound) = (node.store.state(NAME), peer.store.state(NAME));
    assert_eq!(state.unwrap().pages_not_in(&sound.unwrap()).unwrap(), []);
}

#[test]
fn other_databases_get_their_space_back_beside_a_lost_inner_node() {
    let directory = SimulatedDirectory::new(0);
    let (node, _, _) = with_change_below_lost_node(&directory);
    let other = node.open("other", Access::ReadWrite, TIMEOUT);
    other.script(&format!("CREATE TABLE t (a); {}", insert_pages(5000)));
    checkpoint(&node, &directory, 4).unwrap();
    drop(other);

    let (node, _) = restart(&directory);
    let sweep = || node.store.sweep().unwrap_err().to_string();
    assert!(sweep().contains("table of pages 129 to 256"));
    target(&node, "other").drop_database().unwrap();
    for index in [5, 6] {
        checkpoint(&node, &directory, index).unwrap();
    }
    sweep();
    assert!(used_slots(&directory) < 1600);

    target(&node, NAME).drop_database().unwrap();
    for index in [7, 8] {
        checkpoint(&node, &directory, index).unwrap();
    }
    assert_eq!(node.store.sweep().unwrap(), 0);
}

#[test]
fn member_takes_the_lost_blocks_of_its_leader_as_lost_and_all_else_as_it_is() {
    for has_returned in [false, true] {
        let directory = SimulatedDirectory::new(0);
        let (leader, peer, copies) = with_change_below_lost_node(&directory);
        if has_returned {
            flip_both(&directory, copies);
        }
        let mut offer = leader.store.snapshot();
        let root = leader.store.store_pages(&mut offer).unwrap();

        let member = Node::paged(&SimulatedDirectory::new(0));
        let strict = member
            .store
            .catch_up(&root, &mut |it: &_| offer.read_blocks(it));
        assert_eq!(strict.is_ok(), has_returned);
        let copy = member
            .store
            .catch_up(&root, &mut |it: &_| offer.read_blocks_or_marks(it));
        member.store.restore(&copy.unwrap());

        let state = member.store.state(NAME).unwrap();
        let lost = state.pages().filter(Result::is_err).count();
        assert_eq!(lost, if has_returned { 0 } else { 127 });
        member.store.lead();
        repair_as_leader(&member, Some(&peer));
        assert!(member.file() == peer.file());
    }
}

#[test]
fn member_keeps_its_own_pages_where_the_leader_has_lost_the_same_ones() {
    let own_directory = SimulatedDirectory::new(0);
    let sound = with_pages(&own_directory, 300);
    checkpoint(&sound, &own_directory, 1).unwrap();
    sound.writer().script(UPDATE);

    let directory = SimulatedDirectory::new(0);
    let (leader, peer, _) = with_change_below_lost_node(&directory);
    let mut offer = leader.store.snapshot();
    let root = leader.store.store_pages(&mut offer).unwrap();

    let copy = sound
        .store
        .catch_up(&root, &mut |it: &_| offer.read_blocks_or_marks(it));
    sound.store.restore(&copy.unwrap());
    assert!(sound.file() == peer.file());
}

/// A member without data, whose log has 300 pages and then these statements.
fn member_with_unapplied(statements: &[&str]) -> Node {
    let author = with_pages(&SimulatedDirectory::new(0), 300);
    let mut states = vec![author.store.state(NAME).unwrap()];
    for sql in statements {
        author.writer().script(sql);
        states.push(author.store.state(NAME).unwrap());
    }

    let member = Node::paged(&SimulatedDirectory::new(0));
    *member.raft.unapplied.lock().unwrap() = states;
    member
}

/// Returns the number of pages that the member lacks afterwards.
fn install_from(leader: &Node, member: &Node) -> io::Result<usize> {
    let mut offer = leader.store.snapshot();
    let root = leader.store.store_pages(&mut offer).unwrap();
    let mut source = |request: &_| offer.read_blocks_or_marks(request);
    member
        .store
        .restore(&member.store.catch_up(&root, &mut source)?);

    let state = member.store.state(NAME).unwrap();
    Ok(state.pages().filter(Result::is_err).count())
}

/// A leader with 300 pages that has lost these slots, and the file that it had.
fn leader_without(lost: fn(&SimulatedDirectory, &Node) -> Vec<usize>) -> (Node, Vec<u8>) {
    let directory = SimulatedDirectory::new(0);
    let sound = with_pages(&directory, 300);
    let file = sound.file();
    checkpoint(&sound, &directory, 1).unwrap();

    for slot in lost(&directory, &sound) {
        flip_bit(&directory, slot);
    }
    (restart(&directory).0, file)
}

fn page_of_row_200(directory: &SimulatedDirectory, _: &Node) -> Vec<usize> {
    let row = format!("{:4000}", 200).into_bytes();
    Vec::from_iter(slots(directory).iter().position(|it| it.ends_with(&row)))
}

#[test]
fn member_takes_lost_blocks_from_its_log_although_its_last_entry_was_never_committed() {
    let blocks: [fn(&SimulatedDirectory, &Node) -> Vec<usize>; 3] = [
        page_of_row_200,
        |directory, node| first_page(directory, node).into(),
        |directory, _| second_inner_node(directory).into(),
    ];
    for lost in blocks {
        let (leader, file) = leader_without(lost);
        let member = member_with_unapplied(&["DELETE FROM t WHERE rowid >= 200"]);

        assert_eq!(install_from(&leader, &member).unwrap(), 0);
        assert!(member.file() == file);
        assert!(member.raft.set_aside.lock().unwrap().is_empty());
    }
}

#[test]
fn member_proves_the_pages_behind_indirect_links_by_an_earlier_state_of_its_log() {
    let (leader, peer, _) = with_change_below_lost_node(&SimulatedDirectory::new(0));
    let member = member_with_unapplied(&[UPDATE]);

    assert_eq!(install_from(&leader, &member).unwrap(), 0);
    assert!(member.file() == peer.file());
}

#[test]
fn member_sets_its_pages_aside_unless_a_checksum_refutes_them() {
    let outdated = || {
        let member = member_with_unapplied(&[UPDATE]);
        let _right_state = member.raft.unapplied.lock().unwrap().remove(0);
        member
    };

    let (leader, _) = leader_without(page_of_row_200);
    let member = outdated();
    assert_eq!(install_from(&leader, &member).unwrap(), 1);
    assert!(member.raft.set_aside.lock().unwrap().is_empty());

    // The member has 127 of these pages, and no hash tells which.
    let (leader, _) = leader_without(|directory, _| second_inner_node(directory).into());
    let member = outdated();
    assert_eq!(install_from(&leader, &member).unwrap(), 128);
    let own = file_bytes(&member.raft.unapplied.lock().unwrap()[0]);
    assert!(file_bytes(&member.raft.set_aside.lock().unwrap()[0]) == own);
}

#[test]
fn read_error_of_the_own_log_delays_a_damaged_snapshot_but_not_for_ever() {
    for (failing_replays, lost_pages) in [(3, 0), (u64::MAX, 1)] {
        let (leader, _) = leader_without(page_of_row_200);
        let member = member_with_unapplied(&[]);
        let replays = &member.raft.failing_replays;
        replays.store(failing_replays, Ordering::SeqCst);

        let installed = (0..20).find_map(|_| install_from(&leader, &member).ok());
        assert_eq!(installed, Some(lost_pages));
    }
}

#[test]
fn small_database_without_its_top_keeps_little_space_of_a_large_one() {
    let directory = SimulatedDirectory::new(0);
    let before = with_pages(&directory, 130);
    checkpoint(&before, &directory, 1).unwrap();
    let top = slots(&directory)[1];
    let other = before.open("other", Access::ReadWrite, TIMEOUT);
    other.script(&format!("CREATE TABLE t (a); {}", insert_pages(5000)));
    checkpoint(&before, &directory, 2).unwrap();
    for (slot, _) in slots(&directory)
        .iter()
        .enumerate()
        .filter(|it| *it.1 == top)
    {
        flip_bit(&directory, slot);
    }

    let (node, _) = restart(&directory);
    node.store.sweep().unwrap_err();
    target(&node, "other").drop_database().unwrap();
    for index in [3, 4] {
        checkpoint(&node, &directory, index).unwrap();
    }
    node.store.sweep().unwrap_err();
    assert!(used_slots(&directory) < 1400);
}

#[test]
fn member_that_has_missed_only_a_copy_fetches_only_its_first_page() {
    let leader = with_pages(&SimulatedDirectory::new(0), 300);
    let member = Node::paged(&SimulatedDirectory::new(0));
    for entry in leader.log() {
        member.store.apply(&entry).unwrap();
    }
    let copied = target(&leader, "copy").copy(NAME, IfExists::Fail, Transfer::Reference);
    copied.unwrap();

    let (mut offer, mut pages) = (leader.store.snapshot(), Vec::new());
    let root = leader.store.store_pages(&mut offer).unwrap();
    let copy = member.store.catch_up(&root, &mut |request: &BlockRequest| {
        if request.level == 0 {
            pages.extend(request.indexes.clone());
        }
        offer.read_blocks(request)
    });
    assert!(snapshot_bytes(&copy.unwrap()) == snapshot_bytes(&offer));
    assert_eq!(pages, [0]);
}

#[test]
fn failed_checkpoint_returns_its_space_at_once_and_begins_no_migration() {
    let directory = SimulatedDirectory::new(0);
    let node = with_pages(&directory, 2000);
    directory.fill(1500 * PAGE_BYTES);
    let before = directory.used_bytes();

    node.store
        .checkpoint(&mut node.store.snapshot(), &FullSpeed)
        .unwrap_err();
    assert!(directory.used_bytes() <= before + PAGE_BYTES);
    assert!(!node.store.page_file().is_used());
}

#[test]
fn long_tier_root_that_keeps_a_second_copy_of_the_data_asks_for_a_checkpoint() {
    let directory = SimulatedDirectory::new(0);
    let node = with_pages(&directory, 19_000);
    checkpoint(&node, &directory, 1).unwrap();
    node.writer()
        .script("UPDATE t SET a = printf('%4000d', -rowid)");
    checkpoint(&node, &directory, 2).unwrap();
    node.store.sweep().unwrap();
    assert!(node.store.wants_checkpoint());

    checkpoint(&node, &directory, 3).unwrap();
    assert_eq!(node.store.sweep().unwrap(), node.store.bytes());
    assert!(!node.store.wants_checkpoint());
}

#[test]
fn drop_after_the_newest_root_asks_for_a_checkpoint_after_a_restart() {
    let directory = SimulatedDirectory::new(0);
    let before = with_pages(&directory, 3);
    checkpoint(&before, &directory, 1).unwrap();
    target(&before, NAME).drop_database().unwrap();
    let entry = before.log().pop().unwrap();

    let (node, _) = restart(&directory);
    assert!(!node.store.wants_checkpoint());
    node.store.apply(&entry).unwrap();
    assert!(node.store.wants_checkpoint());
}

#[test]
fn bad_sector_of_a_dropped_database_gets_no_new_page() {
    for restarts in [false, true] {
        let directory = SimulatedDirectory::new(0);
        directory.refuse_holes();
        let mut node = with_pages(&directory, 30);
        let page = node.store.state(NAME).unwrap().page(20).unwrap().unwrap();
        checkpoint(&node, &directory, 1).unwrap();
        let slot = slots(&directory).iter().position(|it| *it == **page);
        directory.damage(PAGES, page.as_slice(), BadBlock::Unrepairable, false);
        assert_eq!(damage(&node.store.snapshot()).len(), 1);

        target(&node, NAME).drop_database().unwrap();
        for index in [2, 3] {
            checkpoint(&node, &directory, index).unwrap();
        }
        node.store.sweep().unwrap();
        if restarts {
            (node, _) = restart(&directory);
            node.store.sweep().unwrap();
        }
        node.writer()
            .script("CREATE TABLE t AS SELECT randomblob(400000)");
        checkpoint(&node, &directory, 4).unwrap();

        assert_eq!(slots(&directory)[slot.unwrap()], **page);
    }
}

#[test]
fn wrong_list_of_failed_slots_keeps_no_space_and_is_removed() {
    let directory = SimulatedDirectory::new(0);
    let before = with_pages(&directory, 30);
    checkpoint(&before, &directory, 1).unwrap();
    target(&before, NAME).drop_database().unwrap();
    for index in [2, 3] {
        checkpoint(&before, &directory, index).unwrap();
    }
    let list = [0, 7, u32::MAX].map(u32::to_le_bytes);
    directory.put(PageFile::FAILED_SLOTS, &list.as_flattened()[..11]);

    let (node, _) = restart(&directory);
    assert_eq!(node.store.sweep().unwrap(), 0);
    assert!(!directory.files().contains_key(PageFile::FAILED_SLOTS));
}

#[test]
fn bad_sectors_do_not_pass_for_an_unreadable_file() {
    for spares_top in [true, false] {
        let directory = SimulatedDirectory::new(0);
        let node = with_pages(&directory, 300);
        checkpoint(&node, &directory, 1).unwrap();

        // With about 370 slots, the samples are 5 slots apart, and the first ones are 1, 6 and 11.
        let slots = slots(&directory);
        let spared = if spares_top { slots[1] } else { slots[99] };
        for bytes in slots.iter().filter(|it| **it != spared) {
            directory.damage(PAGES, bytes, BadBlock::Unreadable, false);
        }
        let passed = (0..10).filter(|_| node.store.page_file().probe().is_ok());
        let passed = passed.count();
        assert!(if spares_top { passed == 10 } else { passed > 0 });

        directory.fail_reads(PAGES, true);
        node.store.page_file().probe().unwrap_err();
    }
}
