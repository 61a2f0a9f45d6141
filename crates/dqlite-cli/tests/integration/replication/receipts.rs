//! What a new leader answers about the requests of a former leader's sessions.

#![expect(
    clippy::unwrap_used,
    reason = "helpers of tests fail by panicking, too"
)]

use dqlite_proto::session_state::{ABSENT, COMMITTED, Counters, Question, SessionState, UNKNOWN};
use dqlite_proto::{Code, Request, ResponseKind, Value};
use dqlite_testkit::cluster::{Cluster, await_that};
use dqlite_testkit::raw_client::{Answer, RawClient, exec, query};

use crate::fixtures::trio::{Program, Trio};

/// A session with receipts, and the last state that its node has reported.
struct Resumed {
    client: RawClient,
    state: SessionState,
}

impl Resumed {
    fn open(address: &str, counters: Option<Counters>) -> Self {
        let [present, last_insert_id, changes, total_changes] =
            counters.map_or_default(Counters::to_words);
        let resume = Request::Resume {
            present,
            last_insert_id,
            changes,
            total_changes,
        };

        await_that("a leader that knows its cluster", || {
            let mut client = RawClient::open(address, "app").map_err(drop)?;
            client.send(&[resume]).unwrap();
            let (header, body) = client.message().unwrap();
            let state = SessionState::decode(header, &body).map_err(drop)?;
            (state.leadership.cluster != 0)
                .then_some(Self { client, state })
                .ok_or(())
        })
        .unwrap()
    }

    /// The question for the next request.
    fn question(&self) -> Question {
        Question {
            leadership: self.state.leadership,
            session: self.state.session,
            request: self.state.request + 1,
            position: self.state.position,
        }
    }

    /// Runs a write. Returns its question, and its reply.
    fn write(&mut self, sql: &str) -> (Question, Answer) {
        let question = self.question();
        let request = if sql.contains("RETURNING") {
            query(sql)
        } else {
            exec(sql)
        };
        self.client.send(&[request]).unwrap();
        (question, self.answer())
    }

    fn ask(&mut self, question: Question) -> Answer {
        self.client.send(&[question.to_request()]).unwrap();
        self.answer()
    }

    fn answer(&mut self) -> Answer {
        let answer = self.client.answer();
        let Answer::Reply(kind @ ResponseKind::SESSION_STATE, body) = &answer else {
            return answer;
        };

        let header = dqlite_proto::Header {
            words: 0,
            kind: kind.0,
            schema: 0,
        };
        self.state = SessionState::decode(header, body).unwrap();
        self.client.answer()
    }
}

fn text(answer: Answer) -> String {
    match answer {
        Answer::Failure(failure) => failure.message,
        other => other.to_string(),
    }
}

fn start(size: usize) -> (Cluster, usize) {
    let executable = env!("CARGO_BIN_EXE_dqlite").as_ref();
    let cluster = Cluster::start(executable, size).unwrap();
    let leader = cluster.wait_for_leader().unwrap();

    let mut client = RawClient::open(&cluster.address(leader), "app").unwrap();
    client.run("CREATE TABLE t (a UNIQUE)").unwrap();
    (cluster, leader)
}

#[test]
fn successor_repeats_each_kind_of_reply_with_its_counters() {
    let (cluster, leader) = start(3);
    let mut written = Vec::new();
    for sql in [
        "INSERT INTO t VALUES (1), (2)",
        "INSERT INTO t VALUES (3) RETURNING a, random()",
        "INSERT OR FAIL INTO t VALUES (4), (1)",
        "BEGIN; INSERT INTO t VALUES (5); COMMIT",
        "BEGIN CONCURRENT; INSERT INTO t VALUES (6); COMMIT",
    ] {
        let mut session = Resumed::open(&cluster.address(leader), None);
        let (question, reply) = session.write(sql);
        assert_eq!(
            text(session.ask(question)),
            UNKNOWN,
            "the same leader answers"
        );
        written.push((sql, question, reply, session.state.counters));
    }
    assert_eq!(written[2].2.code(), Some(Code::CONSTRAINT_UNIQUE.0));

    cluster.kill(leader).unwrap();
    let successor = cluster.wait_for_leader_but(Some(leader)).unwrap();
    let mut session = Resumed::open(&cluster.address(successor), None);
    for (sql, question, reply, counters) in written {
        assert_eq!(session.ask(question), reply, "{sql}");
        assert_eq!(session.state.counters, counters, "{sql}");
    }
}

#[test]
fn request_without_a_commit_is_absent_and_one_without_a_reply_committed() {
    let (cluster, leader) = start(3);
    let mut expected = Vec::new();
    for (sql, answer) in [
        ("BEGIN; INSERT INTO t VALUES (1); ROLLBACK", ABSENT),
        ("INSERT INTO t VALUES (2), (2)", ABSENT),
        (
            "INSERT INTO t VALUES (3) RETURNING zeroblob(1024)",
            COMMITTED,
        ),
        (
            "INSERT INTO t VALUES (4); INSERT INTO t VALUES (4)",
            COMMITTED,
        ),
    ] {
        let mut session = Resumed::open(&cluster.address(leader), None);
        expected.push((sql, session.write(sql).0, answer));
        expected.push(("the next request", session.question(), ABSENT));
    }

    let successor = cluster.flip_leader().unwrap();
    let mut session = Resumed::open(&cluster.address(successor), None);
    for (sql, question, answer) in expected {
        assert_eq!(text(session.ask(question)), answer, "{sql}");
    }
}

#[test]
fn single_node_answers_after_a_crash_and_after_a_stop() {
    let (cluster, only) = start(1);
    let address = cluster.address(only);
    let mut session = Resumed::open(&address, None);
    let (question, reply) = session.write("INSERT INTO t VALUES (1)");
    let next = session.question();

    cluster.kill(only).unwrap();
    for _ in ["crash", "stop"] {
        cluster.start_node(only).unwrap();
        let mut session = Resumed::open(&address, None);
        assert_eq!(session.ask(question), reply);
        assert_eq!(text(session.ask(next)), ABSENT);
        cluster.stop_node(only).unwrap();
    }
}

#[test]
fn leader_that_has_started_from_a_later_snapshot_does_not_know() {
    let mut trio = Trio::new(Program::Ours, 0);
    let [leader, restarted, _] = trio.by_role();
    let mut session = Resumed::open(&trio.addresses[leader], None);
    let (question, _) = session.write("INSERT INTO ballast VALUES (1)");

    let writer = trio.writer();
    trio.await_new_log();
    writer.finish();
    trio.stop(restarted);
    trio.start(restarted, Program::Ours);
    trio.make_leader(restarted);

    let mut session = Resumed::open(&trio.addresses[restarted], None);
    assert_eq!(text(session.ask(question)), UNKNOWN);
}

#[test]
fn unknown_counter_fails_until_a_write_sets_it() {
    let (cluster, only) = start(1);
    let counters = Counters {
        total_changes: 7,
        ..Counters::NEW.after_unknown_write()
    };
    let mut session = Resumed::open(&cluster.address(only), Some(counters));
    let read = |session: &mut Resumed, function| {
        let answer = session.client.query(&format!("SELECT {function}()"));
        answer.cell().cloned().ok_or_else(|| text(answer.clone()))
    };

    for function in ["last_insert_rowid", "changes"] {
        assert!(
            read(&mut session, function)
                .unwrap_err()
                .contains("is not known")
        );
    }
    let (_, refused) = session.write("INSERT INTO t VALUES (last_insert_rowid())");
    assert!(text(refused).contains("is not known"));

    session.write("INSERT INTO t (rowid, a) VALUES (40, 1), (41, 2)");
    for (function, value) in [
        ("last_insert_rowid", 41),
        ("changes", 2),
        ("total_changes", 9),
    ] {
        assert_eq!(read(&mut session, function), Ok(Value::Integer(value)));
    }
}
