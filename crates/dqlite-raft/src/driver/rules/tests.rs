//! Plays the example of each rule to one node, in the order of the list.

use std::time::Duration;

use dqlite_log::message::{Message, RequestVote, SnapshotHeader};
use dqlite_log::names::RESERVE;
use dqlite_log::snapshot::Description;
use dqlite_log::{CommitFile, Directory as _, Position};

use super::scripted_node::{A, B, C, FIRST, HEARTBEAT, SUBSTITUTE, ScriptedNode, TIMEOUT, VOTERS};
use crate::disk_writes::DiskFitness;
use crate::driver::SendQueue;
use crate::driver::send::MAX_REPEATED_ENTRIES;
use crate::error::Error;
use crate::followers::features;
use crate::interface::{Change, Differences};
use crate::stamp::{self, LeaseRequest};
use crate::status::{Role, State};

#[test]
fn follower_supports_no_candidate_during_its_promise() {
    let mut b = ScriptedNode::start(B, &VOTERS);
    let request = LeaseRequest {
        answers_questions: true,
        grants_permits: false,
        stamp: stamp::of(TIMEOUT),
        promise: Some(TIMEOUT / 2),
    };
    b.receive(A, &Message::AppendResult(request.encode(2)));
    b.receive_entries((A, 2), FIRST, 0, 1);

    b.skip(2 * TIMEOUT);
    b.tick_after(HEARTBEAT);
    assert_eq!(b.status().state, State::Candidate);
    assert_eq!(b.last_vote_request(C), None);
    b.receive_vote(C, 3, true);
    assert_eq!(b.status().term, 2);
    assert!(!b.grants(b.candidate(C, 3)));

    b.wait(TIMEOUT / 2);
    assert!(b.grants(b.candidate(C, 3)));
}

#[test]
fn leader_that_hands_over_gives_its_successor_no_second_vote() {
    let mut a = ScriptedNode::leader(&VOTERS);
    a.change(Change::Transfer(C));

    let [from_b, from_c] = [B, C].map(|candidate| RequestVote {
        disrupts_leader: true,
        ..a.candidate(candidate, 3)
    });
    assert!(a.grants(from_b));
    assert!(!a.grants(from_c));
}

#[test]
fn stand_by_votes_once_its_leader_is_silent() {
    let mut c = ScriptedNode::start(C, &[Role::Voter, Role::Voter, Role::StandBy]);
    c.receive_entries((A, 1), FIRST, 0, 1);
    assert!(!c.grants(c.candidate(B, 2)));

    c.time_out();
    assert!(c.grants(c.candidate(B, 2)));
    assert_eq!(c.driver.raft.role_of(C), Some(Role::StandBy));
}

#[test]
fn refused_pre_vote_tells_the_newer_term() {
    let mut b = ScriptedNode::start(B, &VOTERS);
    b.receive_entries((C, 7), FIRST, 0, 1);
    b.time_out();

    let pre_vote = RequestVote {
        is_pre_vote: true,
        ..b.candidate(A, 6)
    };
    let answer = b.ask(pre_vote).unwrap();
    assert_eq!((answer.is_granted, answer.term), (false, 7));
}

#[test]
fn candidate_asks_for_pre_votes_again_after_a_timeout() {
    let mut c = ScriptedNode::start(C, &VOTERS);
    c.time_out();
    c.receive_vote(A, 2, true);
    assert!(!c.last_vote_request(A).unwrap().is_pre_vote);

    for _ in 0..3 {
        c.time_out();
        assert!(c.last_vote_request(A).unwrap().is_pre_vote);
        assert_eq!(c.status().term, 2);
    }
}

#[test]
fn node_takes_over_only_when_its_own_transfer_has_ended() {
    let mut a = ScriptedNode::leader(&VOTERS);
    let transfer = a.change(Change::Transfer(B));
    let take_over = Message::TimeoutNow(3, a.log_end());
    a.receive_entries((C, 3), a.log_end(), 0, 2);
    a.receive(C, &take_over);
    assert_eq!(a.status().state, State::Follower);

    a.wait(TIMEOUT);
    a.receive_entries((C, 3), a.log_end(), 0, 2);
    a.tick_after(HEARTBEAT);
    assert_eq!(transfer.try_recv(), Ok(Ok(())));
    a.receive(C, &take_over);
    assert_eq!(a.status().state, State::Candidate);
}

#[test]
fn only_voter_begins_a_new_term_if_it_has_another_member() {
    let alone = ScriptedNode::start(A, &[Role::Voter]);
    assert_eq!(
        (alone.status().state, alone.status().term),
        (State::Leader, 1)
    );

    let a = ScriptedNode::start(A, &[Role::Voter, Role::StandBy]);
    assert_eq!((a.status().state, a.log_end().term), (State::Leader, 2));
    assert_eq!((a.driver.disk.term(), a.driver.disk.vote()), (2, A));
}

#[test]
fn node_with_a_bad_disk_stands_late_or_never() {
    // The node is a candidate from the first timeout on, and tries again every two timeouts.
    let cases = [
        (DiskFitness::Sound, [true, true, true, true]),
        (DiskFitness::Doubtful, [false, false, false, true]),
        (DiskFitness::Unwritable, [false, false, false, false]),
    ];
    for (fitness, expected) in cases {
        let mut a = ScriptedNode::start(A, &VOTERS);
        a.set_disk_fitness(fitness);
        let has_asked = expected.map(|_| {
            a.time_out();
            a.last_vote_request(B).is_some()
        });
        assert_eq!(has_asked, expected, "{fitness:?}");
    }

    let mut a = ScriptedNode::start(A, &VOTERS);
    a.set_disk_fitness(DiskFitness::Unwritable);
    a.receive_entries((B, 2), FIRST, 0, 1);
    a.receive(B, &Message::TimeoutNow(2, FIRST));
    assert_eq!(a.status().state, State::Follower);
}

#[test]
fn follower_confirms_and_commits_only_what_a_message_has_matched() {
    let mut a = ScriptedNode::start(A, &VOTERS);
    a.receive_entries((C, 2), FIRST, 2, 1);
    assert_eq!(a.status().stored, 3);

    a.receive_entries((B, 3), FIRST, 0, 3);
    assert_eq!(a.status().committed, 1);
    let answer = a.last_answer(B).unwrap();
    assert_eq!((answer.rejected, answer.last_index), (0, 1));
}

#[test]
fn only_upstream_gets_all_entries_of_former_leaders_in_one_message() {
    for (flags, count) in [(0, 4), (features::MATCHED_INDEX, 1)] {
        // Entries 2 to 4 are of term 2, and the barrier of term 3 follows.
        let mut a = ScriptedNode::start(A, &VOTERS);
        a.receive_entries((B, 2), FIRST, 3, 1);
        a.win_election();

        a.receive_answer(C, 4, 1, flags);
        a.tick_after(HEARTBEAT);
        assert_eq!(a.last_entries(C), Some((1, count)));
    }
}

#[test]
fn copy_of_the_first_message_is_not_appended_to_a_compacted_log() {
    let mut b = ScriptedNode::start(B, &VOTERS);
    b.receive_entries((A, 1), FIRST, 7, 8);
    assert_eq!(b.driver.raft.term_of(1), None);

    // The first copy has nothing new, and the second has one more entry.
    for count in [8, 9] {
        b.receive_entries((A, 1), Position::default(), count, 8);
        assert_eq!(b.log_end().index, count as u64);
    }
}

#[test]
fn entry_is_replaced_only_after_its_write() {
    let mut c = ScriptedNode::start(C, &VOTERS);
    c.holds_writes = true;
    c.receive_entries((A, 2), FIRST, 1, 1);
    c.receive_entries((B, 3), FIRST, 1, 1);
    assert_eq!(c.log_end(), Position { term: 2, index: 2 });

    c.holds_writes = false;
    c.settle();
    c.receive_entries((B, 3), FIRST, 1, 1);
    assert_eq!(c.log_end(), Position { term: 3, index: 2 });
    assert_eq!(c.status().stored, 2);
}

#[test]
fn former_leader_keeps_no_entries_for_a_stalled_stream() {
    let mut a = ScriptedNode::leader(&VOTERS);
    let committed = a.log_end();
    a.stalled_stream = Some(SendQueue::default());
    a.append_barrier();
    let mut queue = a.stalled_stream.take().unwrap();
    assert!(!queue.has_outdated_data(&a.driver));

    a.receive_entries((C, 3), committed, 1, 2);
    assert!(queue.has_outdated_data(&a.driver));
    queue.restart(&a.driver);
    assert!(!queue.has_outdated_data(&a.driver));
    queue.clear(&a.driver);
}

#[test]
fn member_that_has_lost_confirmed_entries_gets_them_again() {
    let mut a = ScriptedNode::leader(&VOTERS);
    a.receive_answer(B, 2, 1, 0);
    a.tick_after(HEARTBEAT);
    assert_eq!(a.last_entries(B), Some((1, 1)));
}

#[test]
fn failed_append_stops_a_leader_only_if_the_entry_is_committed() {
    let cases = [
        (&[][..], State::Follower, 2),
        (&[B, C][..], State::Unavailable, 3),
    ];
    for (confirming, state, last_index) in cases {
        let mut a = ScriptedNode::leader(&VOTERS);
        a.holds_writes = true;
        a.append_barrier();
        for follower in confirming {
            a.receive_confirmation(*follower, 3);
        }

        a.disk.fail_changes(0, 1);
        a.holds_writes = false;
        a.settle();
        assert_eq!((a.status().state, a.log_end().index), (state, last_index));
    }
}

#[test]
fn append_that_followers_have_committed_gets_the_reserve() {
    for (confirming, state) in [(&[][..], State::Follower), (&[B, C][..], State::Leader)] {
        let mut a = ScriptedNode::leader(&VOTERS);
        a.disk.put(RESERVE, &vec![1; 1 << 20]);
        let open_reserve = a.disk.edit(RESERVE).unwrap();
        a.holds_writes = true;
        a.append_barrier();
        for follower in confirming {
            a.receive_confirmation(*follower, 3);
        }

        a.fill_disk();
        a.holds_writes = false;
        a.settle();
        assert_eq!(a.status().state, state);
        assert_eq!(a.disk.files().contains_key(RESERVE), confirming.is_empty());

        // A file that is still open would keep its space.
        assert_eq!(open_reserve.size().unwrap() > 0, confirming.is_empty());
    }
}

#[test]
fn lost_message_does_not_send_the_leader_back_to_its_first_entry() {
    let mut a = ScriptedNode::start(A, &VOTERS);
    a.stalled_stream = Some(SendQueue::default());
    a.win_election();
    a.stalled_stream.take().unwrap().clear(&a.driver);

    a.tick_after(HEARTBEAT);
    assert_eq!(a.last_entries(B), Some((1, 1)));
}

#[test]
fn second_leader_of_a_term_and_an_unasked_vote_are_refused() {
    let mut a = ScriptedNode::leader(&VOTERS);
    a.receive_entries((C, 2), FIRST, 0, 1);
    assert_eq!(a.status().state, State::Leader);

    let mut b = ScriptedNode::start(B, &VOTERS);
    b.time_out();
    b.receive_vote(C, 7, true);
    assert_eq!((b.status().state, b.status().term), (State::Candidate, 1));
}

#[test]
fn snapshot_of_the_leader_waits_for_an_own_one() {
    let mut c = ScriptedNode::start(C, &VOTERS);
    c.holds_snapshots = true;
    c.receive_entries((A, 1), FIRST, 7, 8);
    assert!(c.driver.snapshots.is_writing());

    let snapshot = Description {
        last: Position { term: 1, index: 20 },
        members: c.driver.raft.members(),
        members_index: 1,
    };
    let ticket = [*b"dqticket", 8_u64.to_le_bytes()].concat();
    let header = SnapshotHeader { term: 1, snapshot };
    let offer = Message::InstallSnapshot(header, &ticket);
    assert!(c.driver.shared.due_part.get() < 1.0);
    c.receive(A, &offer);
    assert!(c.driver.shared.due_part.get() >= 1.0, "the own one hurries");
    assert_eq!(c.status().applied, 8);
    assert!(!c.driver.is_receiving_snapshot());

    // The leader repeats its ticket.
    c.holds_snapshots = false;
    c.settle();
    c.receive(A, &offer);
    assert_eq!(c.status().applied, 20);
}

#[test]
fn snapshot_keeps_up_with_the_log_and_hurries_for_a_stop() {
    let mut c = ScriptedNode::start(C, &VOTERS);
    c.holds_snapshots = true;
    c.receive_entries((A, 1), FIRST, 7, 8);
    let at_first = c.driver.shared.due_part.get();

    c.receive_entries((A, 1), c.log_end(), 2, 10);
    let later = c.driver.shared.due_part.get();
    assert!(at_first < later && later < 1.0, "{at_first}, {later}");

    c.driver.close();
    assert!(c.driver.shared.due_part.get() >= 1.0);
}

#[test]
fn snapshot_that_a_crash_has_ended_is_repeated_at_full_speed() {
    let mut c = ScriptedNode::start(C, &VOTERS);
    c.holds_snapshots = true;
    c.receive_entries((A, 1), FIRST, 7, 8);

    let mut c = c.restart(C);
    c.holds_snapshots = true;
    c.receive_entries((A, 1), c.log_end(), 1, 9);
    assert!(c.driver.snapshots.is_writing());
    assert!(c.driver.shared.due_part.get() >= 1.0);

    c.holds_snapshots = false;
    c.settle();
    c.holds_snapshots = true;
    c.receive_entries((A, 1), c.log_end(), 7, 16);
    assert!(c.driver.snapshots.is_writing());
    assert!(c.driver.shared.due_part.get() < 1.0, "the next is spread");
}

#[test]
fn spread_snapshot_that_fails_is_repeated_soon_and_at_full_speed() {
    let mut c = ScriptedNode::start(C, &VOTERS);
    c.holds_snapshots = true;
    c.receive_entries((A, 1), FIRST, 7, 8);
    c.wait(Duration::from_secs(9));

    c.disk.fail_changes(0, 1);
    c.holds_snapshots = false;
    c.settle();
    assert!(c.driver.snapshots.is_writing());
    assert!(c.driver.shared.due_part.get() >= 1.0);

    c.wait(Duration::from_secs(1));
    c.settle();
    assert!(!c.driver.snapshots.is_writing());
}

#[test]
fn elected_node_leads_only_after_it_has_applied_its_log() {
    let mut a = ScriptedNode::start(A, &VOTERS);
    a.receive_entries((C, 2), FIRST, 1, 1);
    a.win_election();
    assert_eq!((a.status().state, a.status().applied), (State::Elected, 1));

    a.receive_confirmation(B, 3);
    assert_eq!((a.status().state, a.status().applied), (State::Leader, 3));
}

/// Lets this many heartbeat intervals pass. B answers in each, and has the log up to entry 2.
fn run_with_answers(leader: &mut ScriptedNode, intervals: u32) {
    for _ in 0..intervals {
        leader.tick_after(HEARTBEAT);
        leader.receive_confirmation(B, 2);
    }
}

#[test]
fn lease_returns_after_a_failed_transfer_only_with_a_commit() {
    let mut a = ScriptedNode::leader(&VOTERS);
    let has_lease = |a: &ScriptedNode| a.status().has_lease(a.driver.host.boot_time());
    run_with_answers(&mut a, 2);
    assert!(has_lease(&a));

    let transfer = a.change(Change::Transfer(C));
    assert!(!has_lease(&a));
    run_with_answers(&mut a, 12);
    assert_eq!(transfer.try_recv(), Ok(Err(Error::NotTransferred)));
    assert!(!has_lease(&a));

    a.receive_confirmation(B, 3);
    assert!(has_lease(&a));
}

#[test]
fn promotion_of_a_silent_member_ends_after_three_election_timeouts() {
    let mut a = ScriptedNode::leader(&[Role::Voter, Role::Voter, Role::Spare]);
    let promotion = a.change(Change::Assign(C, Role::Voter));
    run_with_answers(&mut a, 29);
    assert!(promotion.try_recv().is_err());

    run_with_answers(&mut a, 2);
    assert_eq!(promotion.try_recv(), Ok(Err(Error::NotCaughtUp)));
}

const CURRENT: u64 = features::TICKETS | features::MATCHED_INDEX;
const TOLERATES: u64 = CURRENT | features::TAKES_DIFFERENCES;
const WANTS: u64 = TOLERATES | features::WANTS_DIFFERENCES;

#[test]
fn differences_are_written_only_while_each_member_wants_them() {
    let mut a = ScriptedNode::leader(&[Role::Voter, Role::Voter, Role::StandBy]);
    a.holds_snapshots = true;
    let mut propose_after = |event: &dyn Fn(&mut ScriptedNode)| {
        event(&mut a);
        a.receive_answer(B, 0, a.log_end().index, WANTS);
        a.propose()
    };

    assert_eq!(propose_after(&|_| {}), Differences::Refused);
    for (flags, expected) in [
        (CURRENT, Differences::Refused),
        (TOLERATES, Differences::Tolerated),
        (WANTS, Differences::Wanted),
    ] {
        let answer = |a: &mut ScriptedNode| a.receive_answer(C, 0, 2, flags);
        assert_eq!(propose_after(&answer), expected);
    }

    assert_eq!(propose_after(&|a| a.wait(TIMEOUT)), Differences::Refused);
    let stop = |a: &mut ScriptedNode| {
        a.receive_answer(C, 0, 2, WANTS);
        a.driver.stream_ended(C);
    };
    assert_eq!(propose_after(&stop), Differences::Refused);
}

/// A leader whose entry 3 has differences. Nobody has stored it, and C is an upstream node now.
fn leader_after_a_downgrade() -> ScriptedNode {
    let mut a = ScriptedNode::leader(&VOTERS);
    a.receive_answer(B, 0, 2, WANTS);
    a.receive_answer(C, 0, 2, WANTS);
    assert_eq!(a.propose(), Differences::Wanted);
    assert_eq!(a.last_entries(C), Some((2, 1)));

    // The message is lost, and an upstream node answers the next heartbeat.
    a.driver.stream_ended(C);
    a.receive_answer(C, 3, 2, CURRENT);
    assert_eq!(a.last_data(C), None);
    a
}

#[test]
fn majority_with_an_older_member_commits_an_entry_with_differences() {
    let mut a = leader_after_a_downgrade();
    for _ in 0..5 {
        a.tick_after(HEARTBEAT);
    }
    assert_eq!(a.last_data(C), Some(SUBSTITUTE.to_vec()));

    a.receive_answer(C, 0, 3, CURRENT);
    assert_eq!(a.status().applied, 3);
}

#[test]
fn member_that_refuses_differences_gets_a_snapshot_in_their_place() {
    let mut a = leader_after_a_downgrade();
    a.tick_after(HEARTBEAT);
    assert_eq!(a.last_offer(C), None);

    a.receive_answer(B, 0, 3, WANTS);
    a.tick_after(HEARTBEAT);
    assert_eq!(a.last_offer(C), Some(3));
}

#[test]
fn silent_member_gets_few_entries_and_all_when_it_returns() {
    let mut a = ScriptedNode::leader(&VOTERS);
    a.holds_snapshots = true;
    for _ in 0..=MAX_REPEATED_ENTRIES {
        a.propose();
        a.receive_confirmation(B, a.log_end().index);
    }

    let last = a.log_end().index;
    a.tick_after(HEARTBEAT);
    a.tick_after(HEARTBEAT);
    assert_eq!(a.last_entries(C), Some((last, 0)));

    a.receive_answer(C, last, 1, CURRENT);
    a.tick_after(HEARTBEAT);
    assert_eq!(a.last_entries(C), Some((1, 1)));
}

#[test]
fn late_follower_waits_longer_for_its_leader_until_it_is_calm() {
    let mut b = ScriptedNode::start(B, &VOTERS);
    b.receive_entries((A, 2), FIRST, 0, 1);
    for _ in 0..2 {
        b.driver.note_lateness(TIMEOUT);
    }
    b.tick_after(3 * TIMEOUT);
    b.tick_after(3 * TIMEOUT);
    assert_eq!(b.status().state, State::Follower);
    assert_eq!(b.status().election_timeout, 4 * TIMEOUT);

    while b.status().election_timeout > TIMEOUT {
        b.receive_entries((A, 2), FIRST, 0, 1);
        b.tick_after(TIMEOUT / 2);
    }
    b.time_out();
    assert_eq!(b.status().state, State::Candidate);
}

#[test]
fn term_and_vote_take_one_sync() {
    let syncs = |node: &ScriptedNode| node.driver.shared.disk_writes.lock().syncs;
    let [mut b, mut c] = [B, C].map(|id| ScriptedNode::start(id, &VOTERS));
    b.time_out();
    c.time_out();
    let before = [syncs(&b), syncs(&c)];

    b.receive_vote(C, 2, true);
    assert!(c.grants(b.last_vote_request(C).unwrap()));
    assert_eq!([syncs(&b), syncs(&c)], before.map(|count| count + 1));

    c.disk.lose_power();
    let c = c.restart(C);
    assert_eq!((c.driver.disk.term(), c.driver.disk.vote()), (2, B));
}

#[test]
fn term_without_a_vote_is_stored_before_its_answer() {
    let mut b = ScriptedNode::start(B, &VOTERS);
    b.disk.fail_changes(0, u64::MAX);
    b.receive_entries((A, 2), FIRST, 0, 1);
    assert_eq!(b.last_answer(A), None);
    assert_eq!(b.status().state, State::Unavailable);
}

#[test]
fn slow_leader_stands_at_once_after_it_has_stepped_down() {
    let mut a = ScriptedNode::leader(&VOTERS);
    for _ in 0..2 {
        a.driver.note_lateness(TIMEOUT);
    }
    while a.status().is_elected() {
        a.tick_after(TIMEOUT);
    }

    for _ in 0..2 {
        let request = a.last_vote_request(B).unwrap();
        assert_eq!((request.is_pre_vote, request.term), (true, 3));
        a.tick_after(TIMEOUT);
    }
}

#[test]
fn follower_supports_its_own_leader_for_a_later_term() {
    let mut b = ScriptedNode::start(B, &VOTERS);
    b.receive_entries((A, 2), FIRST, 0, 1);
    b.wait(TIMEOUT);

    assert!(!b.grants(b.candidate(C, 3)));
    assert!(!b.grants(b.candidate(A, 2)));
    assert!(b.grants(b.candidate(A, 3)));
}

#[test]
fn starved_leader_renews_its_lease_with_the_answers_after_a_pause() {
    let mut a = ScriptedNode::leader(&VOTERS);
    let mut stamp = 0;
    for (pause, counts) in [(2 * TIMEOUT, true), (Duration::from_hours(2), false)] {
        a.receive_answer(B, 0, 2, features::STAMPS | stamp);
        a.tick_after(2 * HEARTBEAT);
        let (_, request) = LeaseRequest::decode(&a.last_answer(B).unwrap()).unwrap();
        stamp = request.stamp;

        let before = a.status().lease_end;
        a.wait(pause);
        a.receive_answer(B, 0, 2, features::STAMPS | stamp);
        assert_eq!(a.status().lease_end > before, counts);
    }
}

#[test]
fn of_two_slow_candidates_one_goes_first() {
    let [mut b, mut c] = [B, C].map(|id| ScriptedNode::start(id, &VOTERS));
    for node in [&mut b, &mut c] {
        node.driver.note_lateness(TIMEOUT);
        node.settle();
        node.tick_after(4 * TIMEOUT);
    }

    let (from_b, from_c) = (b.last_vote_request(C), c.last_vote_request(B));
    assert!(b.grants(from_c.unwrap()) && c.grants(from_b.unwrap()));
    b.receive_vote(C, 2, true);
    c.receive_vote(B, 2, true);
    assert_eq!((b.status().term, c.status().term), (2, 1));

    // If B gets no further, C does not wait for it a second time.
    c.tick_after(TIMEOUT);
    assert!(c.grants(from_b.unwrap()));
    c.receive_vote(A, 2, true);
    assert_eq!(c.status().term, 2);
}

/// B has stored the entries 2 to 5 of term 2, and has known those up to 4 as committed.
fn restarted_with_commits() -> ScriptedNode {
    let mut b = ScriptedNode::start(B, &VOTERS);
    b.receive_entries((A, 2), FIRST, 4, 0);
    b.receive_entries((A, 2), b.log_end(), 0, 4);

    let history = b.driver.shared.history.lock().clone();
    assert_eq!(history.last(), Position { term: 2, index: 4 });
    CommitFile::open(&b.disk).unwrap().write(&history).unwrap();
    b.restart(B)
}

#[test]
fn restarted_node_keeps_committed_entries_from_a_leader_that_lacks_them() {
    let at = |term, index| Position { term, index };
    for (previous, count) in [(FIRST, 1), (at(2, 3), 9), (at(3, 4), 0)] {
        let mut b = restarted_with_commits();
        b.receive_entries((C, 3), previous, count, 9);
        assert_eq!(b.log_end(), at(2, 5));
        assert!(b.driver.shared.rivals.lock().contains(&C));

        b.wait(2 * TIMEOUT);
        assert!(!b.grants(b.candidate(C, 4)));
        assert!(b.grants(b.candidate(A, 4)));
    }
}

#[test]
fn restarted_node_lets_a_leader_replace_uncommitted_entries() {
    let mut b = restarted_with_commits();
    // A deposed leader may lack committed entries.
    b.receive_entries((A, 1), FIRST, 1, 1);
    b.receive_entries((C, 3), Position { term: 2, index: 4 }, 2, 4);

    assert_eq!(b.log_end(), Position { term: 3, index: 6 });
    assert!(b.driver.shared.rivals.lock().is_empty());
}
