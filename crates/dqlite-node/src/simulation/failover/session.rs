//! The sessions of a server. Where a real session blocks its thread, these try again later.

use std::collections::VecDeque;
use std::mem;
use std::sync::mpsc;
use std::time::Duration;

use dqlite_proto::encoding::WORD;
use dqlite_proto::fresh::evidence_reply;
use dqlite_proto::session_state::{ABSENT, Counters, Leadership, Question, SessionState, UNKNOWN};
use dqlite_proto::{Code, FRESH_SESSION, Failure, Header, Response, TransactionStatus};
use dqlite_store::rusqlite::{self, ErrorCode};
use dqlite_store::{Access, Connection, Error, PendingCommit, Receipt};

use super::DATABASE;
use super::client::ClientEvent;
use super::handover::Handover;
use super::near::{Reads, evidence};
use super::program::{BEGIN_UPDATE, LAST_ROW, ROLLBACK};
use super::wire::{Input, Leader, Link, Reply};
use crate::replica::gate::state::{Admission, GateState};
use crate::replica::outcomes::Fate;
use crate::simulation::clients::{is_refusal, open};
use crate::simulation::{Event, Step, World};

/// A mishap follows one in 4 commits, and one in 16 requests of any kind.
const COMMIT_ODDS: u8 = 4;
const REQUEST_ODDS: u8 = 16;
/// Mishaps follow queries more often, so that readers meet a former leader.
const QUERY_ODDS: u8 = 2;

/// What one process has for its clients.
#[derive(Default)]
pub(super) struct Host {
    sessions: Vec<Session>,
    pub(super) gate: GateState,
    pub(super) handover: Option<Handover>,
}

struct Session {
    link: Link,
    server: usize,
    leader: Leader,
    /// The first request is the running one.
    requests: VecDeque<Request>,
    stage: Stage,
    /// `None` before OPEN, and after the end of the session.
    connection: Option<Connection>,
    /// `Some` after a RESUME.
    leadership: Option<Leadership>,
    statements: u64,
    pass: Option<u64>,
    /// The last row in the state of the open transaction, once that has read.
    seen_row: Option<i64>,
    /// True if no reply reaches the client any more.
    is_cut_off: bool,
    is_near: bool,
    /// True if a transaction has moved here from another state. Only a ROLLBACK succeeds.
    has_conflict: bool,
}

#[derive(Clone)]
enum Request {
    Open { is_near: bool },
    Resume,
    Evidence,
    Move(Reads),
    Question(Question),
    Statement(String),
    Close,
}

/// How far the running request has come.
enum Stage {
    New,
    /// It waits for the lease. A read must see this row.
    Confirming {
        arrived: Duration,
        least_row: i64,
    },
    /// It waits for raft's word that the near node has this row.
    Asking {
        answer: mpsc::Receiver<bool>,
        least_row: i64,
    },
    /// It waits at the gate, or for the write lock.
    Confirmed {
        least_row: i64,
    },
    /// It waits for raft. The flag is true if it has published a write.
    Ending(PendingCommit, bool),
}

impl Host {
    /// Returns true if a transaction has the write lock, or waits for its commit.
    fn has_writer(&self) -> bool {
        let commits = |it: &Session| matches!(it.stage, Stage::Ending(..));
        self.sessions.iter().any(|it| it.has_lock() || commits(it))
    }
}

impl Session {
    fn connection(&self) -> &Connection {
        self.connection.as_ref().expect("a client opens first")
    }

    fn has_lock(&self) -> bool {
        let holds = |it: &Connection| it.is_writing() && !it.has_lost_leadership();
        self.connection.as_ref().is_some_and(holds)
    }

    fn is_in_transaction(&self) -> bool {
        (self.connection.as_ref()).is_some_and(|it| !it.sqlite().is_autocommit())
    }

    fn last_row(&self) -> rusqlite::Result<i64> {
        let connection = self.connection();
        let query = || (connection.sqlite()).query_row(LAST_ROW, [], |row| row.get(0));
        connection.limit(false, query, |why, _| panic!("{why:?}"))
    }

    fn leave(&mut self, gate: &mut GateState) {
        if let Some(pass) = self.pass.take() {
            gate.leave(pass);
        }
    }
}

impl World {
    pub(in crate::simulation) fn take_input(&mut self, server: usize, input: Input) {
        let leader = Leader {
            cluster: self.failovers.cluster,
            term: self.servers[server].status().term,
            start: self.servers[server].starts,
        };
        let requests = input.bytes.map_or(vec![Request::Close], |it| decode(&it));

        let sessions = &mut self.failovers.hosts[server].sessions;
        if let Request::Open { is_near } = requests[0] {
            sessions.push(Session {
                link: input.link,
                server,
                leader,
                requests: VecDeque::new(),
                stage: Stage::New,
                connection: None,
                leadership: None,
                statements: 0,
                pass: None,
                seen_row: None,
                is_cut_off: false,
                is_near,
                has_conflict: false,
            });
        }
        if let Some(session) = (sessions.iter_mut()).find(|it| it.link.number == input.link.number)
        {
            session.requests.extend(requests);
        }
    }

    /// Lets each session and the handover go on as far as they can.
    pub(in crate::simulation) fn run_sessions(&mut self, server: usize) {
        let host = &self.failovers.hosts[server];
        if host.handover.is_none() && host.sessions.iter().all(|it| it.requests.is_empty()) {
            return;
        }

        let mut host = mem::take(&mut self.failovers.hosts[server]);
        let mut has_changed = false;
        for _ in 0..host.sessions.len() {
            let mut session = host.sessions.remove(0);
            let is_locked = host.sessions.iter().any(Session::has_lock);
            while self.advance(&mut session, &mut host.gate, is_locked) {
                has_changed = true;
            }
            if session.connection.is_some() {
                host.sessions.push(session);
            }
        }

        let has_writer = host.has_writer();
        has_changed |=
            self.continue_handover(server, &mut host.handover, &mut host.gate, has_writer);
        self.failovers.hosts[server] = host;

        // Raft may have work now, and another session may wait for this one.
        if has_changed {
            self.plan_step(Duration::ZERO, server, Step::Sessions);
        }
    }

    pub(in crate::simulation) fn end_sessions(&mut self, server: usize) {
        self.failovers.hosts[server] = Host::default();
    }

    pub(super) fn have_sessions_ended(&self) -> bool {
        self.failovers.hosts.iter().all(|it| it.sessions.is_empty())
    }

    /// Tells the clients of a server that their connections have ended.
    pub(super) fn reset_links(&mut self, server: usize) {
        let sessions = self.failovers.hosts[server].sessions.iter();
        for link in sessions.map(|it| it.link).collect::<Vec<_>>() {
            let loss = ClientEvent::Loss(link.number);
            self.plan(link.delay, Event::Client(link.client, loss));
        }
    }

    /// Takes the running request one stage further. Returns false if it must wait.
    fn advance(&mut self, session: &mut Session, gate: &mut GateState, is_locked: bool) -> bool {
        let Some(request) = session.requests.front().cloned() else {
            return false;
        };

        match (request, &mut session.stage) {
            (Request::Open { .. }, _) => self.open_session(session, gate),
            (Request::Close, _) => {
                session.leave(gate);
                session.requests.clear();
                session.connection = None;
            }
            (Request::Resume, _) => self.resume_session(session, gate),
            (Request::Evidence, _) => {
                let response = evidence_reply(evidence(session.seen_row));
                self.reply(session, gate, None, Some(response));
            }
            (Request::Statement(sql), Stage::New) if session.is_near => {
                self.begin_near(session, gate, &sql);
            }
            (
                _,
                &mut Stage::Asking {
                    ref answer,
                    least_row,
                },
            ) => match answer.try_recv() {
                Ok(true) => session.stage = Stage::Confirmed { least_row },
                Err(mpsc::TryRecvError::Empty) => return false,
                Ok(false) | Err(_) => self.refuse_near(session, gate),
            },
            (request, Stage::New) => {
                session.statements += u64::from(matches!(request, Request::Statement(_)));
                session.stage = Stage::Confirming {
                    arrived: self.servers[session.server].clock(self.now),
                    least_row: self.history.tables[0].acknowledged,
                };
                self.plan_mishap(session.server, REQUEST_ODDS);
            }
            (request, &mut Stage::Confirming { arrived, least_row }) => {
                // No answer may depend on a clock. So in half of the sessions, a question meets a
                // lease that is wrong.
                let trusts = matches!(request, Request::Question(_))
                    && session.link.number.is_multiple_of(2);
                match self.confirm_session(session, arrived, trusts) {
                    Some(true) => session.stage = Stage::Confirmed { least_row },
                    Some(false) => self.fail(session, gate, &Error::NotLeader),
                    None => return false,
                }
            }
            (Request::Question(question), _) => self.answer_question(session, gate, &question),
            (Request::Move(_), Stage::Confirmed { .. }) => {
                return self.run_statement(session, gate, BEGIN_UPDATE, is_locked);
            }
            (Request::Statement(sql), &mut Stage::Confirmed { least_row }) => {
                if session.has_conflict && sql != ROLLBACK {
                    let conflict = failure(Code::BUSY_SNAPSHOT, "database is locked");
                    self.reply(session, gate, None, Some(conflict));
                } else if sql == LAST_ROW {
                    self.select(session, gate, least_row);
                } else {
                    return self.run_statement(session, gate, &sql, is_locked);
                }
            }
            (Request::Statement(_) | Request::Move(_), Stage::Ending(commit, _)) => {
                if !commit.poll() {
                    return false;
                }
                self.end_request(session, gate);
            }
        }
        true
    }

    fn open_session(&mut self, session: &mut Session, gate: &mut GateState) {
        let access = if session.is_near {
            Access::Fresh
        } else {
            Access::ReadWrite
        };
        let store = &self.servers[session.server].running().machine.store;
        session.connection = open(store, (DATABASE, access));
        match session.connection {
            Some(_) => self.reply(session, gate, None, Some(Response::Db { id: 0 })),
            None => self.fail(session, gate, &Error::NotLeader),
        }
    }

    fn resume_session(&mut self, session: &mut Session, gate: &mut GateState) {
        let process = self.servers[session.server].running();
        let own = process.outcomes().leadership(session.leader.cluster);
        session.leadership.get_or_insert(own);
        self.reply(session, gate, Some(0), None);
    }

    /// The rule of `confirm_leader`. Returns `None` while the request waits for the lease.
    fn confirm_session(&mut self, session: &Session, now: Duration, trusts: bool) -> Option<bool> {
        let connection = session.connection();
        if connection.has_read_state() {
            return Some(true);
        }
        if connection.has_lost_leadership() {
            return Some(false);
        }

        let raft = &self.servers[session.server].running().raft;
        (trusts || connection.is_writing() || raft.use_lease(now)).then_some(true)
    }

    fn answer_question(&mut self, session: &mut Session, gate: &mut GateState, asked: &Question) {
        let process = self.servers[session.server].running();
        let (cluster, committed) = (session.leader.cluster, process.raft.status().committed);

        let message = match process.outcomes().answer(asked, cluster, committed) {
            Fate::Committed(reply) => {
                let row = i64::from_le_bytes(reply.try_into().expect("a receipt has its row"));
                return self.reply(session, gate, Some(row), Some(result(row)));
            }
            Fate::Absent => ABSENT,
            Fate::Unknown => UNKNOWN,
        };
        self.reply(session, gate, None, Some(failure(Code::NOTFOUND, message)));
    }

    /// Begins a statement on the near node. Only a query without a state needs a confirmation.
    fn begin_near(&mut self, session: &mut Session, gate: &mut GateState, sql: &str) {
        let least_row = self.history.tables[0].acknowledged;
        let connection = session.connection();

        if sql != LAST_ROW {
            let executed = connection.sqlite().execute(sql, []);
            executed.expect("a reader begins and ends");
            let ended = connection.finish_statement(true);
            ended.expect("a reader commits nothing");
            self.reply(session, gate, None, Some(result(0)));
        } else if connection.has_read_state() {
            session.stage = Stage::Confirmed { least_row };
        } else {
            let arrived = self.servers[session.server].clock(self.now);
            let answer = self.confirm_by_raft(session.server, arrived, None);
            session.stage = Stage::Asking { answer, least_row };
        }
    }

    fn refuse_near(&mut self, session: &mut Session, gate: &mut GateState) {
        let refusal = failure(Code::BUSY_STALE, "ask the leader");
        self.reply(session, gate, None, Some(refusal));
    }

    /// A writer may read an older state on a former leader, because its commit then fails.
    fn select_with_lock(&mut self, session: &mut Session, gate: &mut GateState) {
        match session.last_row() {
            Ok(row) => self.reply(session, gate, None, Some(result(row))),
            Err(error) => {
                assert!(session.connection().has_lost_leadership(), "{error}");
                self.fail(session, gate, &Error::NotLeader);
            }
        }
    }

    /// Reads the number of the last row.
    fn select(&mut self, session: &mut Session, gate: &mut GateState, least_row: i64) {
        let connection = session.connection();
        if connection.is_writing() {
            return self.select_with_lock(session, gate);
        }

        let row = match session.last_row() {
            Err(error) if session.is_near => {
                return match connection.finish_statement(false) {
                    // As in a session, the first read after an installed snapshot is repeated.
                    Err(Error::SchemaForgotten) => {}
                    Err(error) if is_refusal(&error) => self.refuse_near(session, gate),
                    // With wrong clocks, the near node may not even have the table yet.
                    _ if !self.scenario.has_good_clocks() => self.refuse_near(session, gate),
                    _ => panic!("a confirmed query has failed: {error}"),
                };
            }
            row => row.expect("a confirmed query has its result"),
        };

        if let Some(seen_row) = session.seen_row {
            assert_eq!(row, seen_row, "a reader has lost its state");
        } else if self.scenario.has_good_clocks() {
            assert!(row >= least_row, "a reader gets the older row {row}");
        }
        if connection.has_lost_leadership() && !session.is_near {
            assert!(
                session.seen_row.is_some(),
                "a former leader gives a reader a new state"
            );
            self.count("read on a former leader");
        }
        self.plan_mishap(session.server, QUERY_ODDS);

        session.stage = Stage::Ending(connection.end_statement(true), false);
        session.seen_row = Some(row);
    }

    /// Runs a statement that is no query. Returns false if it must wait.
    fn run_statement(
        &mut self,
        session: &mut Session,
        gate: &mut GateState,
        sql: &str,
        is_locked: bool,
    ) -> bool {
        // A reader that becomes a writer would need the rules of conflicts, and more of the gate.
        let sql = if sql == BEGIN_UPDATE {
            "BEGIN IMMEDIATE"
        } else {
            sql
        };
        let needs_lock = sql.starts_with("INSERT") || sql == "BEGIN IMMEDIATE";
        if !session.is_in_transaction() {
            match gate.enter(self.servers[session.server].instant(self.now)) {
                Admission::Pass(pass) => session.pass = Some(pass),
                Admission::Wait | Admission::Refused => return false,
            }
            if session.connection().has_lost_leadership() {
                self.fail(session, gate, &Error::NotLeader);
                return true;
            }
        }

        // A waiter for the lock has done nothing yet, so no drain waits for it.
        if needs_lock && is_locked {
            session.leave(gate);
            return false;
        }
        let connection = session.connection();
        if needs_lock {
            connection.expect_write();
        }
        let run = || connection.sqlite().execute(sql, []);
        let executed = connection.limit(needs_lock, run, |why, _| panic!("{why:?}"));

        // A large commit has the lock until its last entry.
        if let Err(error) = &executed
            && error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
        {
            let _busy = connection.finish_statement(false);
            session.leave(gate);
            return false;
        }

        let commits = !session.is_in_transaction() && connection.has_unpublished_writes();
        if commits {
            let row = connection.sqlite().last_insert_rowid();
            connection.set_receipt(session.leadership.map(|_| Receipt {
                session: session.link.number,
                request: session.statements,
                reply: row.to_le_bytes().into(),
            }));
        }

        assert!(
            executed.is_ok() || connection.has_lost_leadership(),
            "{sql} has failed: {executed:?}"
        );
        session.stage = Stage::Ending(connection.end_statement(executed.is_ok()), commits);

        if commits {
            self.plan_mishap(session.server, COMMIT_ODDS);
            session.is_cut_off |= self.plan_late_mishap(session.server);
        }
        true
    }

    /// Answers a statement for which raft has decided.
    fn end_request(&mut self, session: &mut Session, gate: &mut GateState) {
        let Stage::Ending(commit, has_written) = mem::replace(&mut session.stage, Stage::New)
        else {
            unreachable!("only an ending statement has a commit");
        };
        if let Err(error) = session.connection().wait(commit) {
            return self.fail(session, gate, &error);
        }

        if let Some(&Request::Move(reads)) = session.requests.front() {
            session.has_conflict = !session.last_row().is_ok_and(|row| reads.fit(row));
            return self.reply(session, gate, None, Some(Response::Empty));
        }

        let inserted = session.connection().sqlite().last_insert_rowid();
        let row = session.seen_row.unwrap_or(inserted);
        self.reply(session, gate, has_written.then_some(row), Some(result(row)));
    }

    /// Each failure ends the session. That spares the run the rules of aborted transactions.
    fn fail(&mut self, session: &mut Session, gate: &mut GateState, error: &Error) {
        assert!(
            session.seen_row.is_none(),
            "a reader with a state fails: {error}"
        );
        let response = match error {
            Error::NotLeader => failure(Code::NOT_LEADER, "not leader"),
            Error::LeadershipLost => failure(Code::LEADERSHIP_LOST, "leadership lost"),
            _ if is_refusal(error) => Response::Failure(Failure::ending_session(error)),
            _ => panic!("a statement has failed: {error}"),
        };

        session.connection = None;
        self.reply(session, gate, None, Some(response));
        session.requests.clear();
    }

    /// Ends the running request. With `last_row`, a resumed session reports its state first.
    fn reply(
        &mut self,
        session: &mut Session,
        gate: &mut GateState,
        last_row: Option<i64>,
        response: Option<Response>,
    ) {
        session.requests.pop_front();
        session.stage = Stage::New;
        if !session.is_in_transaction() {
            (session.seen_row, session.has_conflict) = (None, false);
            session.leave(gate);
        } else if let Some(pass) = session.pass {
            gate.set_may_write(pass, session.connection().is_writing());
        }

        let process = self.servers[session.server].running();
        let committed = process.raft.status().committed;
        let mut reply = Reply {
            link: session.link.number,
            bytes: Vec::new(),
            leader: session.leader,
            position: None,
            last_gap: process.receipts().last_gap(),
        };
        self.history.position = self.history.position.max(committed);

        if let (Some(leadership), Some(_)) = (session.leadership, last_row) {
            let state = SessionState {
                leadership,
                session: session.link.number,
                request: session.statements,
                position: committed,
                temporary_objects: 0,
                has_temporary_rows: false,
                counters: Counters {
                    last_insert_id: last_row,
                    ..Counters::NEW
                },
            };
            state.encode(&mut reply.bytes);
            reply.position = Some(committed);
        }
        if let Some(response) = response {
            let start = reply.bytes.len();
            response.encode(&mut reply.bytes);
            if matches!(response, Response::Failure(_)) {
                let status = if session.is_in_transaction() {
                    TransactionStatus::Open
                } else {
                    TransactionStatus::Idle
                };
                status.add_to(&mut reply.bytes[start..]);
            }
        }

        let Link { client, delay, .. } = session.link;
        if !session.is_cut_off {
            self.plan(delay, Event::Client(client, ClientEvent::Reply(reply)));
        }
    }
}

/// The bytes have only whole messages.
fn decode(mut bytes: &[u8]) -> Vec<Request> {
    let handshake = dqlite_proto::framing::HANDSHAKE.to_le_bytes();
    bytes = bytes.strip_prefix(&handshake).unwrap_or(bytes);

    let mut requests = Vec::new();
    while let Some((header, rest)) = bytes.split_first_chunk::<WORD>() {
        let header = Header::decode(*header);
        let (body, rest) = rest.split_at(header.words as usize * WORD);
        bytes = rest;

        let request = dqlite_proto::Request::decode(header, body).expect("a valid request");
        requests.push(match request {
            dqlite_proto::Request::Open { flags, .. } => Request::Open {
                is_near: flags == FRESH_SESSION,
            },
            dqlite_proto::Request::Evidence => Request::Evidence,
            _ if let Some(reads) = Reads::of(&request) => Request::Move(reads),
            dqlite_proto::Request::Resume { .. } => Request::Resume,
            dqlite_proto::Request::ExecSql { sql, .. } => Request::Statement(sql.to_owned()),
            _ => Request::Question(Question::of(&request).expect("no other request is sent")),
        });
    }
    requests
}

const fn result(row: i64) -> Response {
    Response::Result {
        last_insert_id: row,
        rows_affected: 1,
    }
}

fn failure(code: Code, message: &str) -> Response {
    let message = message.to_owned();
    Response::Failure(Failure { code, message })
}
