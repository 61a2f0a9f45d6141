//! Changes of the members.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dqlite_raft::Role::{Spare, StandBy, Voter};
use dqlite_raft::{Change, Error, State};

use crate::cluster::{Cluster, until};
use crate::machine::KEEP_ALL;
use crate::network::{ANSWER, ENTRIES, Message, peer};

#[test]
fn a_member_is_added_promoted_and_removed() {
    let mut cluster = Cluster::new(1, KEEP_ALL);
    let (leader, other) = (cluster.node(1), cluster.start(2));
    leader.change(Change::Add(peer(2))).wait().unwrap();
    assert_eq!(leader.roles(), [(1, Voter), (2, Spare)]);
    leader.write(0..3);
    assert!(other.list().numbers.is_empty());

    for role in [StandBy, Voter] {
        leader.change(Change::Assign(2, role)).wait().unwrap();
        assert_eq!(leader.roles(), [(1, Voter), (2, role)]);
        other.await_numbers(0..3);
    }
    leader.change(Change::Remove(2)).wait().unwrap();
    cluster.stop(2);
    leader.write(3..5);
    assert_eq!(leader.roles(), [(1, Voter)]);
}

#[test]
fn a_leader_that_removes_itself_steps_down() {
    let cluster = Cluster::new(3, KEEP_ALL);
    cluster.node(1).change(Change::Remove(1)).wait().unwrap();
    assert!(!cluster.node(1).list().leads);
    let leader = cluster.elect(&[2, 3]);
    leader.write(0..2);
    assert_eq!(leader.roles(), [(2, Voter), (3, Voter)]);
}

#[test]
fn three_of_four_voters_elect_a_leader_after_an_interrupted_demotion() {
    let mut cluster = Cluster::new(4, KEEP_ALL);
    let leader = cluster.node(1);
    leader.write([0]);
    (2..=4).for_each(|id| cluster.node(id).await_numbers([0]));

    // Only the member that loses its vote can get the change.
    cluster.network.lose(|message| [2, 3].contains(&message.to));
    let _demotion = leader.change(Change::Assign(4, StandBy));
    until("demotion", || leader.roles().contains(&(4, StandBy)));
    lose_for_some_heartbeats(&cluster, |message| [2, 3].contains(&message.to));

    cluster.stop(1);
    cluster.network.heal();
    cluster.elect(&[2, 3, 4]).write([1]);
}

#[test]
fn two_of_three_voters_elect_a_leader_after_an_interrupted_promotion() {
    let mut cluster = Cluster::new(3, KEEP_ALL);
    cluster.start(4);
    cluster.add(4, StandBy);
    let leader = cluster.node(1);
    leader.write([0]);
    (2..=4).for_each(|id| cluster.node(id).await_numbers([0]));

    // Only the first leader has the promotion.
    cluster.network.lose(|message| !message.data.is_empty());
    let _promotion = leader.change(Change::Assign(4, Voter));
    until("promotion", || leader.roles().contains(&(4, Voter)));
    cluster.stop(1);

    // Only the stand-by can get the first entry of the second leader.
    let is_lost = |message: &Message| message.kind == ENTRIES && message.to != 4;
    cluster.network.lose(is_lost);
    let second = cluster.win(&[2, 3]);
    lose_for_some_heartbeats(&cluster, is_lost);

    let other = if second.id == 2 { 3 } else { 2 };
    cluster.stop(second.id);
    cluster.network.heal();
    cluster.start(1);
    cluster.elect(&[1, other, 4]).write([1]);
}

fn lose_for_some_heartbeats(cluster: &Cluster, is_lost: fn(&Message) -> bool) {
    let lost = Arc::new(AtomicU64::new(0));
    let counted = Arc::clone(&lost);
    cluster.network.lose(move |message| {
        counted.fetch_add(is_lost(message).into(), Ordering::Relaxed);
        is_lost(message)
    });
    until("heartbeats", || lost.load(Ordering::Relaxed) > 10);
}

#[test]
fn wrong_changes_fail_and_change_nothing() {
    let cluster = Cluster::new(2, KEEP_ALL);
    let mut with_nul = peer(5);
    with_nul.address.push('\0');
    for change in [
        Change::Add(peer(0)),
        Change::Add(peer(2)),
        Change::Add(with_nul),
        Change::Assign(2, Voter),
        Change::Assign(9, Voter),
        Change::Remove(9),
        Change::Transfer(1),
    ] {
        let result = cluster.node(1).change(change.clone()).wait();
        assert!(matches!(result, Err(Error::Other(_))), "{change:?}");
    }
    let at_follower = cluster.node(2).change(Change::Remove(1));
    assert_eq!(at_follower.wait(), Err(Error::NotLeader));
    assert_eq!(cluster.node(1).roles(), [(1, Voter), (2, Voter)]);
}

#[test]
fn a_silent_member_gets_no_vote() {
    let cluster = Cluster::new(1, KEEP_ALL);
    let leader = cluster.node(1);
    leader.change(Change::Add(peer(2))).wait().unwrap();
    let promotion = leader.change(Change::Assign(2, Voter));
    assert_eq!(leader.change(Change::Remove(2)).wait(), Err(Error::Busy));
    leader.skip_timeout();
    assert_eq!(promotion.wait(), Err(Error::NotCaughtUp));
    assert_eq!(leader.roles(), [(1, Voter), (2, Spare)]);
}

#[test]
fn a_new_leader_commits_an_entry_before_it_changes_the_members() {
    let mut cluster = Cluster::new(3, KEEP_ALL);
    // With this entry the followers learn that the last change is committed.
    cluster.node(1).write([0]);
    (2..=3).for_each(|id| cluster.node(id).await_numbers([0]));
    cluster.stop(1);
    cluster.network.lose(|message| message.kind == ANSWER);
    let elected = cluster.win(&[2, 3]);
    let removal = elected.change(Change::Remove(1));
    // Calls are answered in order, and the topology is published before each result.
    elected.change(Change::Transfer(9)).wait().unwrap_err();
    assert_eq!(elected.raft.status().state, State::Elected);
    assert_eq!(elected.roles().len(), 3);

    cluster.network.heal();
    removal.wait().unwrap();
    until("removal", || cluster.node(2).roles().len() == 2);
}
