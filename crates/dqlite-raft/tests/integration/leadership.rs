//! Elections, proposals, barriers, the lease and transfers.

use std::sync::mpsc;

use dqlite_raft::{Change, Error, Host as _, State};

use crate::cluster::{Cluster, ELECTION_TIMEOUT, until};
use crate::machine::KEEP_ALL;
use crate::network::peer;

#[test]
fn all_nodes_apply_the_proposals_in_order() {
    let cluster = Cluster::new(3, KEEP_ALL);
    (0..100).for_each(|number| cluster.node(1).propose(&[number]));
    // Large enough to count as a large message.
    cluster.node(1).propose(&(100..140_000).collect::<Vec<_>>());
    for id in 1..=3 {
        cluster.node(id).await_numbers(0..140_000);
        assert_eq!(cluster.node(id).raft.topology().leader, Some(peer(1)));
    }
}

#[test]
fn a_new_leader_replaces_what_the_old_one_could_not_commit() {
    let cluster = Cluster::new(3, KEEP_ALL);
    let old = cluster.node(1);
    old.write(0..3);
    cluster.network.isolate(1);
    let stored = old.raft.status().stored;
    (90..95).for_each(|number| old.propose(&[number]));
    let barrier = old.barrier();
    until("stored entries", || old.raft.status().stored >= stored + 6);

    let new = cluster.elect(&[2, 3]);
    new.await_numbers(0..3);
    new.write(3..5);
    assert!(barrier.is_open());
    cluster.network.heal();
    assert_eq!(barrier.wait(), Err(Error::LeadershipLost));
    old.await_numbers(0..5);
    assert!(!old.list().leads && !old.raft.status().has_lease(old.boot_time()));
    assert_eq!(old.barrier().wait(), Err(Error::NotLeader));
}

#[test]
fn barriers_share_an_entry_but_not_one_that_began_before_them() {
    let cluster = Cluster::new(3, KEEP_ALL);
    let leader = cluster.node(1);
    leader.write([7]);
    until("idle log", || {
        let status = leader.raft.status();
        status.stored == status.committed && status.applied == status.committed
    });
    let before = leader.raft.status().stored;
    cluster.network.isolate(1);
    let first = leader.barrier();
    until("first barrier", || leader.raft.status().stored > before);
    let others: Vec<_> = (0..20).map(|_| leader.barrier()).collect();
    // Calls are answered in order, so raft has all barriers after this one.
    let no_change = leader.change(Change::Remove(9)).wait();
    assert!(no_change.is_err() && first.is_open());

    cluster.network.heal();
    first.wait().unwrap();
    for other in others {
        other.wait().unwrap();
    }
    until("status", || leader.raft.status().applied >= before + 2);
    assert_eq!(leader.raft.status().log_end(), before + 2);
}

#[test]
fn the_lease_grows_only_while_a_majority_answers() {
    let cluster = Cluster::new(3, KEEP_ALL);
    let leader = cluster.node(1);
    let lease_end = || leader.raft.status().lease_end;
    cluster.network.isolate(3);
    // No request from before a suspend reaches beyond it.
    let suspend = || {
        leader.record.lock().suspended += ELECTION_TIMEOUT;
        leader.boot_time()
    };
    let one_lost = suspend();
    until("lease", || leader.raft.use_lease(one_lost));

    // The leader's messages are still sent and seen, but nobody answers them.
    let (sent, messages) = mpsc::channel();
    cluster.network.filter(move |message| {
        if (message.from, message.to) == (1, 2) {
            // The test may have ended.
            let _ = sent.send(());
        }
        Vec::new()
    });
    let both_lost = suspend();
    for () in messages.iter().take(20) {
        assert!(!leader.raft.use_lease(both_lost));
    }
    until("step down", || {
        leader.skip_timeout();
        leader.raft.status().state != State::Leader
    });
    assert_eq!(lease_end(), None);
}

#[test]
fn a_transfer_makes_another_voter_the_leader() {
    let cluster = Cluster::new(3, KEEP_ALL);
    cluster.node(1).write(0..3);
    cluster.node(1).change(Change::Transfer(3)).wait().unwrap();
    cluster.node(3).await_state(State::Leader);
    cluster.node(3).write(3..6);
    cluster.node(1).await_numbers(0..6);
    let again = cluster.node(1).change(Change::Transfer(2));
    assert_eq!(again.wait(), Err(Error::NotLeader));
}

#[test]
fn entries_and_the_lease_wait_for_the_end_of_a_transfer_that_fails() {
    let mut cluster = Cluster::new(3, KEEP_ALL);
    cluster.stop(3);
    let leader = cluster.node(1);
    leader.write([0]);
    let transfer = leader.change(Change::Transfer(3));
    let second = leader.change(Change::Transfer(2));
    assert_eq!(second.wait(), Err(Error::NotLeader));
    assert_eq!(leader.raft.status().lease_end, None);
    leader.propose(&[1]);
    let barrier = leader.barrier();

    leader.skip_timeout();
    assert_eq!(transfer.wait(), Err(Error::NotTransferred));
    barrier.wait().unwrap();
    cluster.node(2).await_numbers(0..2);
}

#[test]
fn a_stop_ends_all_requests() {
    let mut cluster = Cluster::new(3, KEEP_ALL);
    let leader = cluster.node(1);
    cluster.network.isolate(1);
    leader.propose(&[1]);
    let requests = [
        leader.barrier(),
        leader.change(Change::Add(peer(4))),
        leader.change(Change::Transfer(2)),
        leader.barrier(),
    ];
    cluster.stop(1);
    for request in requests {
        request.wait().unwrap_err();
    }
    assert_eq!(leader.raft.status().state, State::Unavailable);
    assert!(!leader.list().leads);
    assert_eq!(leader.barrier().wait(), Err(Error::NotLeader));
}

#[test]
#[ignore = "needs 3 GB of memory"]
fn very_slow_voter_that_lacks_more_than_one_message_of_a_former_leader_completes_the_majority() {
    const NUMBERS: usize = (52 << 20) / 8;
    let mut cluster = Cluster::new(3, KEEP_ALL);
    cluster.stop(3);
    for number in 1..=10 {
        cluster.node(1).propose(&vec![number; NUMBERS]);
        until("commit", || {
            cluster.node(1).list().numbers.last() == Some(&number)
        });
    }
    cluster.stop(1);
    // After a restart, node 2 has applied nothing, so it has no snapshot to offer.
    cluster.stop(2);
    cluster.start(2);
    let late = cluster.start(3);
    cluster.elect(&[2, 3]).write([11]);
    until("all numbers", || {
        late.list().numbers.len() == 10 * NUMBERS + 1
    });
}
