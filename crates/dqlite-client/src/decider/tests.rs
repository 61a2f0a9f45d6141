//! The limits of a call. The simulation of failovers and the scenarios have the other cases.

use std::time::Instant;

use dqlite_proto::outcome::{Effect, RequestContext};
use dqlite_proto::session::Route;
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Code, Failure, Outcome, Retry};

use super::*;

const MINUTE: Duration = Duration::from_mins(1);

const READ: Request = Request {
    kind: Some(StatementKind::Select),
    context: RequestContext {
        effect: Effect::Read,
        in_transaction: false,
        one_query: false,
    },
    block: Block::None,
};

const CRASH: Setback<'_> = Setback {
    outcome: Outcome::Refused,
    ..Setback::CLOSED
};

fn lose(decider: &mut Decider, call: &mut Call, setback: Setback<'_>, now: Instant) -> Step {
    let socket = Socket::Lost(Successor::default());
    decider.request_failed(call, READ, setback, socket, now)
}

#[test]
fn request_that_ends_two_sessions_is_not_sent_again() {
    let (mut decider, mut call) = (
        Decider::new(Policy::of_python(MINUTE), 1),
        Call::until(None),
    );
    let now = Instant::now();

    let first = lose(&mut decider, &mut call, CRASH, now);
    assert_eq!(first, Step::Open(Duration::ZERO));
    assert_eq!(decider.step_succeeded(&mut call), Step::Adopt);
    assert_eq!(decider.step_succeeded(&mut call), Step::Send);

    let second = lose(&mut decider, &mut call, CRASH, now);
    assert_eq!(second, Step::Fail(Verdict::Stands(Retry::Elsewhere)));
}

#[test]
fn search_ends_after_its_sessions_or_its_time() {
    let sessions_of = |policy: Policy| {
        let (mut decider, mut call) = (Decider::new(policy, 1), Call::until(None));
        let (mut now, mut sessions) = (Instant::now(), 0);
        let end = now + MINUTE;

        let mut step = lose(&mut decider, &mut call, Setback::CLOSED, now);
        while let Step::Open(pause) = step {
            (now, sessions) = (now + pause, sessions + 1);
            assert!(now < end);
            step = decider.step_failed(&mut call, Setback::CLOSED, now);
        }
        assert_eq!(step, Step::Fail(Verdict::Stands(Retry::Elsewhere)));
        sessions
    };

    assert_eq!(sessions_of(Policy::of_rust(MINUTE)), 8);
    assert!(sessions_of(Policy::of_python(MINUTE)) > 120);
}

#[test]
fn write_without_a_question_is_not_sent_again() {
    let (mut decider, mut call) = (Decider::new(Policy::of_rust(MINUTE), 1), Call::until(None));
    let unknown = Setback {
        outcome: Outcome::Unknown,
        retry: Retry::No,
        ..Setback::CLOSED
    };

    let step = lose(&mut decider, &mut call, unknown, Instant::now());
    assert_eq!(step, Step::Fail(Verdict::Stands(Retry::No)));
}

#[test]
fn locked_database_is_tried_again_until_the_busy_timeout() {
    let mut decider = Decider::new(Policy::of_python(MINUTE), 1);
    let failure = Failure {
        code: Code::BUSY,
        message: "database is locked".to_owned(),
    };
    let busy = Setback {
        cause: Cause::Failure(&failure),
        retry: Retry::Here,
        ..CRASH
    };

    let mut now = Instant::now();
    let end = now + Duration::from_secs(1);
    let mut call = Call::until(None).waiting_for_lock(end);
    while let Step::Wait(pause) = decider.request_failed(&mut call, READ, busy, Socket::Live, now) {
        now += pause;
    }
    assert_eq!(now, end);
}

#[test]
fn only_the_statement_that_the_near_node_has_lost_goes_to_the_leader() {
    let (mut decider, mut call) = (Decider::new(Policy::of_rust(MINUTE), 1), Call::until(None));
    let step = decider.request_failed(&mut call, READ, CRASH, Socket::Near, Instant::now());
    assert!(matches!(step, Step::LeaveNear(_)));

    let mut route = || decider.route(StatementKind::Select, "SELECT 1", Sessions::Outside(None));
    assert_eq!([route(), route()], [Route::Leader, Route::Near]);
}
