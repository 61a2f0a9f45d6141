//! Plays the examples of the rules about read permits to one node.

use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::Duration;

use dqlite_log::message::Message;

use super::scripted_node::{A, B, C, FIRST, HEARTBEAT, ScriptedNode, TIMEOUT, VOTERS};
use crate::driver::Call;
use crate::followers::features::{PERMITS, STAMPS};
use crate::interface::Change;
use crate::read_index::{Confirmation, ReadMessage};
use crate::read_permit::GRANT_TIME;
use crate::read_permit::message::PermitMessage;
use crate::stamp::LeaseRequest;
use crate::status::{Role, State};

const TENURE: u32 = 77;
const MOMENT: Duration = Duration::from_millis(1);

fn send(node: &mut ScriptedNode, (sender, term): (u64, u64), message: PermitMessage) {
    node.receive(sender, &Message::AppendResult(message.encode(term)));
}

/// The leader of this term says that it answers questions, and grants permits.
fn announce_leader(follower: &mut ScriptedNode, (leader, term): (u64, u64)) {
    let request = LeaseRequest {
        stamp: 0,
        promise: None,
        answers_questions: true,
        grants_permits: true,
    };
    follower.receive(leader, &Message::AppendResult(request.encode(term)));
}

/// Lets the leader ask for promises, and returns its request to B.
fn request_lease(a: &mut ScriptedNode) -> LeaseRequest {
    a.tick_after(2 * HEARTBEAT);
    let request = a.last_sent(B, |message| match message {
        Message::AppendResult(it) if PermitMessage::decode(&it).is_none() => {
            LeaseRequest::decode(&it)
        }
        _ => None,
    });
    request.unwrap().1
}

/// These followers answer the leader's next request, with their features. They have entry 2.
fn renew_lease(a: &mut ScriptedNode, followers: &[(u64, u64)]) -> LeaseRequest {
    // A leader sends no request to a follower whose last answer had no stamp.
    for (id, features) in followers {
        a.receive_answer(*id, 0, 2, STAMPS | features);
    }

    let request = request_lease(a);
    for (id, features) in followers {
        a.receive_answer(*id, 0, 2, STAMPS | features | request.stamp);
    }
    request
}

/// Returns true if the leader grants a request of this member.
fn grants(a: &mut ScriptedNode, id: u64) -> bool {
    let request = PermitMessage::Request {
        tenure: TENURE,
        number: 0,
        received: 2,
    };
    send(a, (id, 2), request);

    let grant = a.last_sent(id, |message| match message {
        Message::AppendResult(it) => {
            PermitMessage::decode(&it).filter(|(_, it)| matches!(it, PermitMessage::Grant { .. }))
        }
        _ => None,
    });
    grant.is_some()
}

/// A leads in term 2, has committed entry 2, and has just granted C a permit.
fn leader_with_holder() -> ScriptedNode {
    let mut a = ScriptedNode::leader(&VOTERS).with_permits();
    renew_lease(&mut a, &[(B, PERMITS), (C, PERMITS)]);
    assert!(grants(&mut a, C));
    a
}

#[test]
fn commit_waits_for_the_report_of_a_holder_or_for_the_end_of_its_grant() {
    let mut a = leader_with_holder();
    a.propose();
    a.propose();
    a.receive_answer(B, 0, 4, PERMITS);
    assert_eq!(a.status().committed, 2);

    let report = PermitMessage::Report {
        tenure: TENURE,
        received: 3,
    };
    send(&mut a, (C, 1), report);
    assert_eq!(a.status().committed, 2);
    send(&mut a, (C, 2), report);
    assert_eq!(a.status().committed, 3);

    a.tick_after(GRANT_TIME.saturating_sub(MOMENT));
    assert_eq!(a.status().committed, 3);
    a.tick_after(MOMENT);
    assert_eq!(a.status().committed, 4);

    let statistics = a.driver.shared.permit_statistics.lock().clone();
    assert_eq!((statistics.holders, statistics.commit_waits), (vec![], 1));
    assert_eq!(statistics.commit_wait_time, GRANT_TIME);
}

#[test]
fn answer_that_was_held_does_not_count_after_a_rejection() {
    let mut a = leader_with_holder();
    a.propose();
    a.receive_answer(B, 0, 3, PERMITS);
    a.receive_answer(B, 3, 1, PERMITS);

    a.tick_after(GRANT_TIME);
    assert_eq!(a.status().committed, 2);
}

#[test]
fn permit_ends_with_its_term_and_a_late_grant_counts_for_nothing() {
    let mut c = ScriptedNode::start(C, &VOTERS).with_permits();
    let follow = |c: &mut ScriptedNode, (leader, term)| {
        c.driver.shared.wants_permit.store(true, Ordering::Relaxed);
        announce_leader(c, (leader, term));
        c.receive_entries((leader, term), FIRST, 0, 1);

        let request = c.last_sent(leader, |message| match message {
            Message::AppendResult(it) => PermitMessage::decode(&it),
            _ => None,
        });
        let Some((_, PermitMessage::Request { tenure, number, .. })) = request else {
            panic!("no request in term {term}");
        };
        PermitMessage::Grant {
            tenure,
            number,
            log_end: 1,
        }
    };
    let has_permit = |c: &ScriptedNode| c.status().permit_at(c.driver.host.boot_time()).is_some();

    let old_grant = follow(&mut c, (A, 5));
    send(&mut c, (A, 5), old_grant);
    assert!(has_permit(&c));

    let new_grant = follow(&mut c, (B, 6));
    send(&mut c, (A, 5), old_grant);
    send(&mut c, (A, 5), new_grant);
    assert!(!has_permit(&c));

    send(&mut c, (B, 6), new_grant);
    assert!(has_permit(&c));
}

#[test]
fn new_leader_waits_for_each_member_but_its_predecessor() {
    for (predecessor, state) in [(Some(C), State::Leader), (None, State::Elected)] {
        let mut a = ScriptedNode::start(A, &VOTERS).with_permits();
        if let Some(leader) = predecessor {
            a.receive_entries((leader, 1), FIRST, 0, 1);
        }

        a.win_election();
        a.receive_confirmation(B, 2);
        assert_eq!(a.status().state, state);

        a.tick_after(GRANT_TIME);
        assert_eq!(a.status().state, State::Leader);
    }
}

#[test]
fn successor_of_a_leader_without_grants_waits_for_nobody() {
    // With another log end, the predecessor may have led on after a failed transfer.
    for (log_end, state) in [(1, State::Leader), (0, State::Elected)] {
        let mut a = ScriptedNode::start(A, &VOTERS).with_permits();
        a.receive_entries((B, 1), FIRST, 0, 1);
        send(&mut a, (B, 1), PermitMessage::NoGrants { log_end });

        a.win_election();
        a.receive_confirmation(B, 2);
        assert_eq!(a.status().state, state);
    }
}

#[test]
fn reader_of_an_entry_in_doubt_wakes_with_the_answer_or_with_the_entry() {
    for is_answered in [true, false] {
        let mut c = ScriptedNode::start(C, &VOTERS);
        announce_leader(&mut c, (A, 5));
        c.receive_entries((A, 5), FIRST, 1, 1);

        let (sender, woken) = mpsc::channel();
        let done = Box::new(move |confirmation| sender.send(confirmation).unwrap());
        c.driver.shared.post(Call::Read(Some(2), done));
        c.settle();
        assert!(woken.try_recv().is_err());

        let question = c.last_answer(A).and_then(|it| ReadMessage::decode(&it));
        let Some(ReadMessage::Question { number, .. }) = question else {
            panic!("the reader does not ask");
        };
        if is_answered {
            let index = Some(1);
            let answer = ReadMessage::Answer { number, index };
            c.receive(A, &Message::AppendResult(answer.encode()));
        } else {
            c.receive_entries((A, 5), c.log_end(), 0, 2);
        }
        assert_eq!(woken.try_recv(), Ok(Confirmation::Confirmed));
    }
}

#[test]
fn new_leader_asks_a_stand_by_for_its_answer() {
    let mut a = ScriptedNode::start(A, &[Role::Voter, Role::Voter, Role::StandBy]).with_permits();
    a.win_election();
    assert_eq!(a.last_entries(C), Some((2, 0)));

    a.receive_confirmation(B, 2);
    assert_eq!(a.status().state, State::Elected);
    a.receive_answer(C, 2, 1, PERMITS);
    assert_eq!(a.status().state, State::Leader);
}

#[test]
fn change_of_the_members_waits_for_the_end_of_the_grants() {
    let mut a = leader_with_holder();
    a.change(Change::Assign(C, Role::Spare));
    assert!(!grants(&mut a, C));
    assert_eq!(a.log_end().index, 2);

    a.tick_after(GRANT_TIME);
    assert_eq!(a.driver.raft.role_of(C), Some(Role::Spare));
}

#[test]
fn silent_voter_lengthens_the_lease_and_an_earlier_version_ends_the_grants() {
    let mut a = ScriptedNode::leader(&VOTERS).with_permits();
    renew_lease(&mut a, &[(B, PERMITS)]);
    a.wait(HEARTBEAT / 2);
    assert!(!grants(&mut a, B));

    let request = renew_lease(&mut a, &[(B, PERMITS)]);
    assert_eq!(request.promise, Some(TIMEOUT));
    assert!(grants(&mut a, B));

    // C returns as an upstream node, and must not take over while the grant is in force.
    a.receive_answer(C, 0, 2, STAMPS);
    assert!(!grants(&mut a, B));
    a.change(Change::Transfer(C));
    let is_handover =
        |message: Message<'_>| matches!(message, Message::TimeoutNow(..)).then_some(());
    assert_eq!(a.last_sent(C, is_handover), None);
}
