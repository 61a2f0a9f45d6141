//! What a connection takes from a lost session to the next one.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use std::cell::Cell;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use dqlite_proto::outcome::{CLOSED, Effect, KILL_REASON, RequestContext};
use dqlite_proto::session_state::{ABSENT, Counters, Leadership, SessionState, UNKNOWN};
use dqlite_proto::{
    Answer, Capabilities, Code, Columns, Event, Failure, Header, Limits, Outcome, ParamsRef,
    Progress, Request, RequestKind, Response, Retry, RowsFrame, Session, Successor, Ticket,
    ValueRef, Violation,
};

const INSERT: &str = "INSERT INTO t VALUES (1)";
const WRITE: RequestContext = RequestContext {
    effect: Effect::Write,
    in_transaction: false,
    one_query: false,
};

thread_local! {
    static SECONDS: Cell<u64> = const { Cell::new(0) };
}

fn clock() -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START + Duration::from_secs(SECONDS.get())
}

/// A session that follows the leader, and the state that its node reports.
struct Story {
    session: Session,
    state: SessionState,
}

impl Story {
    fn new() -> Self {
        Self::after(&Successor::default(), Capabilities::NODE)
    }

    fn after(successor: &Successor, capabilities: Capabilities) -> Self {
        let mut story = Self {
            session: Session::new(Limits::default()),
            state: SessionState {
                leadership: Leadership {
                    cluster: 1,
                    term: 2,
                    process: 3,
                },
                session: 4,
                request: 0,
                position: 100,
                temporary_objects: 0,
                has_temporary_rows: false,
                counters: Counters::NEW,
            },
        };
        story.session.assume_capabilities(capabilities);
        story.session.queue(&Request::open("app")).unwrap();
        story.session.sent(story.session.output().len());
        story.reply(&Response::Db { id: 0 });

        story.session.follow_leader(successor, clock);
        story
    }

    fn queue(&mut self, sql: &str) -> Ticket {
        let params = ParamsRef::NONE;
        let request = Request::QuerySql { sql, params };
        let request = if sql.contains("RETURNING") || sql.starts_with("SELECT") {
            request
        } else {
            Request::ExecSql { sql, params }
        };
        self.session.queue(&request).unwrap()
    }

    /// Sends the output. Returns its requests, and the counters of the last RESUME among them.
    fn send(&mut self) -> (Vec<RequestKind>, Option<Counters>) {
        let output = self.session.output().to_vec();
        self.session.sent(output.len());

        let (mut kinds, mut counters, mut rest) = (Vec::new(), None, &output[..]);
        while let Some((header, after)) = rest.split_first_chunk() {
            let header = Header::decode(*header);
            let (body, next) = after.split_at(header.body_bytes().try_into().unwrap());
            if let Ok(Request::Resume {
                present,
                last_insert_id,
                changes,
                total_changes,
            }) = Request::decode(header, body)
            {
                counters = Counters::from_words([present, last_insert_id, changes, total_changes]);
            }
            kinds.push(RequestKind(header.kind));
            rest = next;
        }
        (kinds, counters)
    }

    /// Sends the output, also what waits for a RESUME.
    fn deliver(&mut self) {
        let (kinds, counters) = self.send();
        if kinds.contains(&RequestKind::RESUME) {
            self.state.counters = counters.unwrap_or(self.state.counters);
            self.report();
            self.send();
        }
    }

    fn report(&mut self) {
        let mut message = Vec::new();
        self.state.encode(&mut message);
        self.session.input().extend_from_slice(&message);
        assert_eq!(self.session.event(), Ok(None));
    }

    fn reply(&mut self, response: &Response) -> Event {
        let mut message = Vec::new();
        response.encode(&mut message);
        self.session.input().extend_from_slice(&message);
        self.session.event().unwrap().unwrap()
    }

    /// Runs a statement, after which the node has made this `change` to its state.
    fn run_with(&mut self, sql: &str, change: impl FnOnce(&mut SessionState)) {
        self.queue(sql);
        self.deliver();
        self.state.request += 1;
        change(&mut self.state);
        if self.session.has_receipts() {
            self.report();
        }

        if sql.contains("RETURNING") || sql.starts_with("SELECT") {
            self.reply(&rows(true));
        } else {
            self.reply(&Response::Result {
                last_insert_id: self.state.counters.last_insert_id.unwrap_or(0),
                rows_affected: self.state.counters.changes.unwrap_or(0),
            });
        }
    }

    fn run(&mut self, statements: &[&str]) {
        for sql in statements {
            self.run_with(sql, |_| {});
        }
    }

    /// Sends a statement that gets no reply.
    fn lose(&mut self, sql: &str) -> Ticket {
        let ticket = self.queue(sql);
        self.deliver();
        ticket
    }
}

fn rows(is_last: bool) -> Response {
    let columns = Arc::new(Columns::new(&["id"]));
    Response::Rows(RowsFrame::build(
        columns,
        &[vec![ValueRef::Integer(1)]],
        is_last,
    ))
}

fn failure(code: Code, message: &str) -> Failure {
    let message = message.to_owned();
    Failure { code, message }
}

const fn counters(last_insert_id: i64) -> Counters {
    Counters {
        last_insert_id: Some(last_insert_id),
        changes: Some(1),
        total_changes: 5,
    }
}

#[test]
fn write_waits_for_a_position_unless_it_has_a_recent_one() {
    let mut story = Story::new();
    let first = story.queue(INSERT);
    assert_eq!(story.send().0, [RequestKind::RESUME]);
    assert_eq!(story.session.progress(first), Some(Progress::Unsent));
    assert_eq!(story.session.doubt(first), None);

    story.report();
    assert_eq!(story.send().0, [RequestKind::EXEC_SQL]);
    story.reply(&Response::Failure(failure(Code::ERROR, "no such table")));

    SECONDS.set(5);
    story.queue(INSERT);
    assert_eq!(story.send().0, [RequestKind::EXEC_SQL]);
    story.reply(&Response::Failure(failure(Code::ERROR, "no such table")));

    SECONDS.set(6);
    story.queue("SELECT 1");
    assert_eq!(story.send().0, [RequestKind::QUERY_SQL]);
    story.reply(&rows(true));
    story.queue(INSERT);
    assert_eq!(story.send().0, [RequestKind::RESUME]);
}

#[test]
fn question_has_the_number_of_its_request_and_a_position_from_before_it() {
    let mut story = Story::new();
    story.run(&["SELECT 1"]);
    story.run_with(INSERT, |state| state.position = 110);
    let [first, read, second] = [INSERT, "SELECT 1", INSERT].map(|sql| story.lose(sql));

    // The state of the first write arrives, and its reply does not.
    (story.state.request, story.state.position) = (3, 120);
    story.report();
    story.session.lose();

    let asked = |ticket| {
        let question = story.session.doubt(ticket)?.question();
        Some((question.session, question.request, question.position))
    };
    assert_eq!(asked(first), Some((4, 3, 110)));
    assert_eq!(asked(read), None);
    assert_eq!(asked(second), Some((4, 5, 110)));
}

#[test]
fn state_with_another_number_breaks_the_session() {
    let mut story = Story::new();
    story.lose(INSERT);

    story.state.request = 2;
    let mut message = Vec::new();
    story.state.encode(&mut message);
    story.session.input().extend_from_slice(&message);
    assert!(story.session.event().is_err());
}

#[test]
fn counters_are_unknown_during_a_doubt_and_return_if_the_write_is_absent() {
    let mut old = Story::new();
    old.run_with("INSERT INTO t VALUES (7) RETURNING id", |it| {
        it.counters = counters(7);
    });
    let ticket = old.lose(INSERT);
    old.reply(&Response::Failure(failure(Code::LEADERSHIP_LOST, "lost")));
    let doubt = old.session.doubt(ticket).unwrap();

    let mut new = Story::after(&old.session.successor(), Capabilities::NODE);
    new.session.queue_question(&doubt).unwrap();
    new.deliver();
    assert_eq!(new.state.counters, counters(7).after_unknown_write());

    new.reply(&Response::Failure(failure(Code::NOTFOUND, ABSENT)));
    new.queue(INSERT);
    assert_eq!(new.send().1, Some(counters(7)));
    assert_eq!(
        doubt.after_absence(WRITE),
        (Outcome::Refused, Retry::Elsewhere)
    );
}

#[test]
fn absent_write_is_not_repeated_if_it_was_seen_or_belongs_to_more() {
    let advice = |before: &[&str], sql, has_rows| {
        let mut story = Story::new();
        for sql in before {
            story.run_with(sql, |it| {
                it.temporary_objects += u64::from(sql.contains("TEMP"));
            });
        }
        let ticket = story.lose(sql);
        if has_rows {
            story.reply(&rows(false));
        }
        story.session.doubt(ticket).unwrap().after_absence(WRITE).1
    };

    let returning = "DELETE FROM t RETURNING id";
    assert_eq!(advice(&[], returning, false), Retry::Elsewhere);
    assert_eq!(advice(&[], returning, true), Retry::No);
    assert_eq!(
        advice(&["CREATE TEMP TABLE t (a)"], INSERT, false),
        Retry::No
    );
    assert_eq!(
        advice(&["BEGIN", INSERT], "COMMIT", false),
        Retry::Transaction
    );
}

#[test]
fn absent_write_is_not_repeated_on_the_emptied_tables_of_the_hook() {
    let mut story = Story::new();
    story.state.temporary_objects = 1;
    let ticket = story.lose("DELETE FROM t WHERE a NOT IN (SELECT a FROM temp.kept)");

    let doubt = story.session.doubt(ticket).unwrap();
    assert_eq!(doubt.after_absence(WRITE), (Outcome::Refused, Retry::No));
}

#[test]
fn only_absence_and_a_violation_end_a_doubt() {
    for (code, message, expected) in [
        (Code::NOTFOUND, ABSENT, Answer::Absent),
        (Code::CONSTRAINT_UNIQUE, "UNIQUE", Answer::Reply),
        (Code::NOT_LEADER, "not leader", Answer::AskAgain),
        (Code::NOTFOUND, UNKNOWN, Answer::Unknown),
        (Code::BUSY, ABSENT, Answer::Unknown),
    ] {
        assert_eq!(Answer::of(&failure(code, message)), expected, "{message}");
    }
}

#[test]
fn successor_has_the_last_value_of_each_setting_of_the_session() {
    let mut story = Story::new();
    story.run(&[
        "PRAGMA cache_size = 1",
        "pragma aux.Recursive_Triggers = ON",
        "PRAGMA aux.cache_size = 2",
        "PRAGMA \"temp\".cache_size(3)",
        "PRAGMA user_version = 4",
        "/* again */ PRAGMA CACHE_SIZE = 5",
        "BEGIN",
        "PRAGMA foreign_keys = OFF",
        "COMMIT",
    ]);
    story.lose("PRAGMA query_only = ON");
    story.reply(&Response::Failure(failure(Code::AUTH, "not authorized")));

    // A session that is lost before it has run the settings passes them on.
    let successor = story.session.successor();
    let successor = (Story::after(&successor, Capabilities::NODE).session).successor();
    let expected = [
        "PRAGMA Recursive_Triggers = ON",
        "PRAGMA temp.cache_size(3)",
        "PRAGMA CACHE_SIZE = 5",
    ];
    assert_eq!(successor.settings().collect::<Vec<_>>(), expected);
}

#[test]
fn temporary_objects_are_lost_unless_the_node_has_no_more_than_at_first() {
    let lost = |statements: &[(&str, u64)]| {
        let mut story = Story::new();
        // `on_connect` has made one.
        story.state.temporary_objects = 1;
        for &(sql, count) in statements {
            story.run_with(sql, |state| state.temporary_objects = count);
        }
        story.session.successor().take_temporary_objects()
    };

    let (create, drop) = ("CREATE TABLE [temp].a (b)", "DROP TABLE a");
    assert_eq!(lost(&[(create, 2)]), [create.into()]);
    assert_eq!(lost(&[(create, 2), (drop, 1)]), []);
    assert_eq!(lost(&[(create, 2), ("BEGIN", 2), (drop, 1)]).len(), 1);
    assert_eq!(lost(&[("CREATE TABLE temp (a)", 1)]), []);
}

#[test]
fn transaction_begins_again_only_if_nothing_else_has_run() {
    let after = |statements: &[&str], lost: &[&str]| {
        let mut story = Story::new();
        story.run(statements);
        for sql in lost {
            story.lose(sql);
        }
        let successor = story.session.successor();
        (
            successor.had_transaction(),
            successor.begin().map(str::to_owned),
        )
    };

    let begin = dqlite_proto::sql::BEGIN_CONCURRENT;
    assert_eq!(after(&["BEGIN IMMEDIATE"], &[INSERT]), (true, None));
    assert_eq!(after(&["begin exclusive"], &[]), (true, None));
    assert_eq!(after(&[begin], &[INSERT]), (true, Some(begin.to_owned())));
    assert_eq!(after(&[begin], &[INSERT, "COMMIT"]), (true, None));
    assert_eq!(after(&[begin], &["ROLLBACK"]), (true, None));
    assert_eq!(after(&[begin, "SELECT 1"], &[]), (true, None));
    assert_eq!(after(&[begin, INSERT, "END"], &[INSERT]), (false, None));

    let nested = ["SAVEPOINT a", "SAVEPOINT A", "RELEASE a", "RELEASE 'a'"];
    assert_eq!(after(&nested[..3], &[]), (true, None));
    assert_eq!(after(&nested, &[]), (false, None));
}

#[test]
fn older_server_gets_no_new_request_and_its_counters_are_known_from_results() {
    let mut story = Story::after(&Successor::default(), Capabilities::default());
    story.run_with(INSERT, |state| state.counters = counters(7));
    assert_eq!(story.session.successor().counters().last_insert_id, Some(7));

    let mut story = Story::after(&story.session.successor(), Capabilities::default());
    story.run(&["INSERT INTO t VALUES (8) RETURNING id"]);
    let ticket = story.queue(INSERT);
    assert_eq!(story.send().0, [RequestKind::EXEC_SQL]);
    assert_eq!(story.session.doubt(ticket), None);
    assert_eq!(story.session.successor().counters().last_insert_id, None);
}

#[test]
fn kill_also_answers_a_commit_that_waits_for_its_position() {
    let mut story = Story::new();
    story.run(&["BEGIN", INSERT]);
    SECONDS.set(SECONDS.get() + 60);
    let ticket = story.queue("COMMIT");
    assert_eq!(story.send().0, [RequestKind::RESUME]);

    let closed = failure(Code::NOT_LEADER, &format!("{CLOSED}{KILL_REASON}"));
    let event = story.reply(&Response::Failure(closed));
    let failure = Failure::killed();
    assert_eq!(event, Event::Failed { ticket, failure });
    assert!(story.session.successor().had_killed_transaction());
}

#[test]
fn transaction_that_a_limit_has_ended_does_not_begin_again() {
    for (reason, begins_again) in [("the node was stopped; go", true), ("idle for 1 s", false)] {
        let closed = failure(Code::NOT_LEADER, &format!("closed by the node: {reason}"));
        let [mut idle, mut busy] = [Story::new(), Story::new()];

        idle.run(&["BEGIN"]);
        let mut message = Vec::new();
        Response::Failure(closed.clone()).encode(&mut message);
        idle.session.input().extend_from_slice(&message);

        busy.run(&["BEGIN"]);
        busy.lose(INSERT);
        busy.reply(&Response::Failure(closed));

        for mut story in [idle, busy] {
            let successor = story.session.successor();
            assert_eq!(successor.begin().is_some(), begins_again, "{reason}");
        }
    }
}

#[test]
fn older_server_gets_no_statement_that_would_read_another_rowid() {
    let mut old = Story::new();
    old.run_with(INSERT, |state| state.counters = counters(7));
    let mut new = Story::after(&old.session.successor(), Capabilities::default());
    let read = Request::QuerySql {
        sql: "SELECT LAST_INSERT_ROWID()",
        params: ParamsRef::NONE,
    };

    new.run(&["DELETE FROM t", "SELECT 'last_insert_rowid()'"]);
    assert_eq!(new.session.queue(&read), Err(Violation::LostRowid));
    new.run_with(INSERT, |state| state.counters = counters(8));
    assert!(new.session.queue(&read).is_ok());
}
