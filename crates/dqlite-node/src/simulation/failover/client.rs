//! A driver without sockets, and the program that calls it. The rules are those of [`Session`].
//!
//! The outcome of a write may stay unknown only for these reasons:
//!
//! - The call has used up its time.
//! - The lost leader, or the one that is asked, has an older version.
//! - The leader that is asked is not a later one, or belongs to another cluster.
//! - That leader may lack the receipts of an entry after the client's position.

use std::cell::Cell;
use std::mem;
use std::time::{Duration, Instant};

use dqlite_proto::outcome::{self, Effect, RequestContext};
use dqlite_proto::{
    Answer, AnyRequest, Capabilities, Doubt, Limits, Outcome, ParamsRef, Request, Response, Retry,
    Session, Successor, Ticket,
};

use super::wire::{Input, Leader, Link, Reply};
use crate::simulation::scenario::{SERVERS, pick};
use crate::simulation::{Event, Step, World};

const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// A client gives up a connection that is silent for this time.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
const SEARCH_INTERVAL: Duration = Duration::from_millis(150);
/// A pause within a call takes at most one of these times. The longest one outlasts a drain and an
/// election.
const PAUSES_MS: [u64; 8] = [1, 1, 20, 20, 200, 200, 400, 2500];
const MAX_PAUSE_BETWEEN_CALLS: Duration = Duration::from_millis(60);
/// With the longest delay, a question on a new connection overtakes the write.
const DELAYS_US: [u64; 4] = [200, 200, 5000, 80_000];
/// The clock of a client sometimes jumps by this time, as if the connection had been idle.
const IDLE_TIME: Duration = Duration::from_secs(6);
/// The connection breaks at the end of one in 16 calls.
const BREAK_ODDS: u8 = 16;

const LAST_ROW: &str = "SELECT coalesce(max(number), 0) FROM log";

thread_local! {
    /// The time of the client that runs.
    static CLOCK: Cell<Instant> = Cell::new(Instant::now());
}

#[derive(Debug)]
pub(in crate::simulation) enum ClientEvent {
    /// The timer with this number has expired.
    Timer(u64),
    Reply(Reply),
    /// The link with this number has ended.
    Loss(u64),
}

#[derive(Default)]
pub(super) struct Client {
    number: usize,
    calls_left: u32,
    call: Option<Call>,
    connection: Option<Connection>,
    successor: Successor,
    /// Only the last timer counts.
    timer: u64,
    clock_jumps: Duration,
}

struct Connection {
    session: Session,
    link: Link,
    /// The server, and the number of its process.
    process: (usize, u64),
    /// `None` until the database is open.
    leader: Option<Leader>,
    awaited: Option<Ticket>,
    /// The last position that has arrived, and the one that had at the last sending.
    position: u64,
    position_before_request: u64,
}

/// A write, a read, or a transaction of either kind.
struct Call {
    statements: Vec<String>,
    next: usize,
    /// The value that it inserts.
    value: Option<i64>,
    deadline: Duration,
    /// The last write that was lost.
    last_doubt: Option<LostWrite>,
    is_in_doubt: bool,
}

#[derive(Clone, Copy)]
struct LostWrite {
    doubt: Doubt,
    leader: Leader,
    position: u64,
}

impl Client {
    pub(super) const fn is_done(&self) -> bool {
        self.calls_left == 0 && self.call.is_none() && self.connection.is_none()
    }

    fn call(&mut self) -> &mut Call {
        self.call.as_mut().expect("a call runs")
    }

    fn connection(&mut self) -> &mut Connection {
        self.connection.as_mut().expect("it is connected")
    }
}

impl Call {
    /// The context of the next statement.
    fn context(&self) -> RequestContext {
        let sql = &self.statements[self.next];
        let effect = match self.value {
            Some(_) if sql == "COMMIT" => Effect::Commit,
            Some(_) if sql.starts_with("INSERT") => Effect::Write,
            _ => Effect::Read,
        };
        RequestContext {
            effect,
            in_transaction: self.next > 0,
            one_query: false,
        }
    }

    fn lost_write(&self) -> Option<LostWrite> {
        self.last_doubt.filter(|_| self.is_in_doubt)
    }
}

impl World {
    pub(super) fn start_clients(&mut self, clients: usize, calls: u32) {
        for number in 0..clients {
            let mut client = Client {
                number,
                calls_left: calls,
                ..Client::default()
            };
            self.end_call(&mut client);
            self.failovers.clients.push(client);
        }
    }

    pub(in crate::simulation) fn run_client(&mut self, number: usize, event: ClientEvent) {
        let mut client = mem::take(&mut self.failovers.clients[number]);
        CLOCK.set(self.servers[0].origin() + self.now + client.clock_jumps);

        let link = client.connection.as_ref().map(|it| it.link.number);
        let waits = (client.connection.as_ref()).is_some_and(|it| it.awaited.is_some());
        match event {
            ClientEvent::Timer(timer) if timer != client.timer => {}
            ClientEvent::Timer(_) if waits => self.lose_connection(&mut client),
            ClientEvent::Timer(_) => self.go_on(&mut client),
            ClientEvent::Reply(reply) if Some(reply.link) == link => {
                self.take_reply(&mut client, &reply);
            }
            ClientEvent::Loss(lost) if Some(lost) == link => self.lose_connection(&mut client),
            ClientEvent::Reply(_) | ClientEvent::Loss(_) => {}
        }

        self.send_output(&mut client);
        self.failovers.clients[number] = client;
    }

    /// Takes the next step of the call, or begins the next call.
    fn go_on(&mut self, client: &mut Client) {
        if client.call.is_none() {
            if client.calls_left == 0 {
                return self.disconnect(client);
            }
            self.begin_call(client);
        }

        let call = client.call();
        if self.now > call.deadline && call.is_in_doubt {
            return self.end_as_unknown(client, "unknown: timeout");
        }
        if self.now > call.deadline {
            return self.end_as_refused(client);
        }
        if client.connection.is_none() {
            return self.connect_client(client);
        }

        let ticket = if let Some(lost) = client.call().lost_write() {
            let session = &mut client.connection().session;
            let Ok(ticket) = session.queue_question(&lost.doubt) else {
                assert!(!session.has_receipts(), "a question is not sent");
                return self.end_as_unknown(client, "unknown: older leader");
            };
            ticket
        } else {
            self.queue_statement(client)
        };
        client.connection().awaited = Some(ticket);
        self.set_timer(client, SILENCE_TIMEOUT);
    }

    fn begin_call(&mut self, client: &mut Client) {
        let value = self.next_number().cast_signed();
        let insert = format!("INSERT INTO log (value) VALUES ({value})");
        let (statements, value): (&[&str], _) = match self.random.u8(..10) {
            0..6 => (&[&insert], Some(value)),
            6..8 => (&["BEGIN IMMEDIATE", &insert, "COMMIT"], Some(value)),
            8 => (&["BEGIN", LAST_ROW, LAST_ROW, "COMMIT"], None),
            _ => (&[LAST_ROW], None),
        };

        client.calls_left -= 1;
        client.call = Some(Call {
            statements: statements.iter().map(ToString::to_string).collect(),
            next: 0,
            value,
            deadline: self.now + CALL_TIMEOUT,
            last_doubt: None,
            is_in_doubt: false,
        });
    }

    fn queue_statement(&mut self, client: &mut Client) -> Ticket {
        let call = client.call.as_ref().expect("a call runs");
        let connection = client.connection.as_mut().expect("it is connected");

        let is_last = call.next + 1 == call.statements.len();
        if is_last && self.random.u8(..BREAK_ODDS) == 0 {
            let delay = self.draw_time(connection.link.delay * 2 + self.scenario.write_time);
            let loss = ClientEvent::Loss(connection.link.number);
            self.plan(delay, Event::Client(client.number, loss));
        }

        let sql = &call.statements[call.next];
        self.trace(format_args!("client {}: {sql}", client.number));
        let params = ParamsRef::NONE;
        let queued = (connection.session).queue_any(&AnyRequest::ExecSql { sql, params });
        queued.expect("a live session takes a statement")
    }

    /// A client may also find a leader that was replaced and does not know it.
    fn connect_client(&mut self, client: &mut Client) {
        let leads = |server: &usize| self.servers[*server].status().is_elected();
        let leaders: Vec<usize> = (0..SERVERS).filter(leads).collect();
        if leaders.is_empty() || self.failovers.backup.is_some() {
            return self.set_timer(client, SEARCH_INTERVAL);
        }

        let server = pick(&mut self.random, &leaders);
        let mut session = Session::new(Limits::default());
        if !self.servers[server].running().receipts().is_older {
            session.assume_capabilities(Capabilities::NODE);
        }

        let opening = session.queue(&Request::open(super::DATABASE));
        client.connection = Some(Connection {
            session,
            link: Link {
                number: self.next_number(),
                client: client.number,
                delay: Duration::from_micros(pick(&mut self.random, &DELAYS_US)),
            },
            process: (server, self.servers[server].starts),
            leader: None,
            awaited: Some(opening.expect("a new session opens")),
            position: 0,
            position_before_request: 0,
        });
        self.set_timer(client, SILENCE_TIMEOUT);
    }

    fn take_reply(&mut self, client: &mut Client, reply: &Reply) {
        let connection = client.connection();
        connection.position = reply.position.unwrap_or(connection.position);
        connection.session.input().extend_from_slice(&reply.bytes);

        // The reply to a RESUME gives no event.
        let result = match connection.session.event().expect("a valid reply") {
            Some(dqlite_proto::Event::Reply { response, .. }) => Ok(response),
            Some(dqlite_proto::Event::Failed { failure, .. }) => Err(failure),
            Some(dqlite_proto::Event::Rows { .. }) => unreachable!("no reply has rows"),
            None => return,
        };
        let ticket = connection.awaited.take().expect("one request is awaited");
        let is_opening = connection.leader.is_none();

        match (result, client.call().lost_write()) {
            (Ok(Response::Db { .. }), _) => {
                let connection = client.connection.as_mut().expect("it is connected");
                connection.leader = Some(reply.leader);
                (connection.session).follow_leader(&client.successor, || CLOCK.get());
                self.go_on(client);
            }
            (Ok(Response::Result { last_insert_id, .. }), lost) => {
                if lost.is_some() {
                    self.count("answer: committed");
                }
                self.complete_statement(client, last_insert_id);
            }
            (Ok(other), _) => unreachable!("a session has sent {other:?}"),
            (Err(_), _) if is_opening => {
                self.disconnect(client);
                self.set_timer(client, SEARCH_INTERVAL);
            }
            (Err(failure), Some(lost)) => {
                self.take_answer(client, Answer::of(&failure), lost, reply);
            }
            (Err(failure), None) => {
                let verdict = outcome::of_failure(&failure, client.call().context());
                self.fail_statement(client, ticket, (verdict.outcome, verdict.retry));
            }
        }
    }

    fn complete_statement(&mut self, client: &mut Client, row: i64) {
        let call = client.call();
        call.next += 1;
        if call.next < call.statements.len() {
            return self.pause(client);
        }

        if let Some(value) = call.value {
            self.history.tables[0].record_write((row, value));
            self.count("write");
        }
        self.end_call(client);
    }

    /// Follows the failure that has ended a question.
    fn take_answer(&mut self, client: &mut Client, answer: Answer, lost: LostWrite, from: &Reply) {
        match answer {
            Answer::Absent => {
                let call = client.call();
                call.is_in_doubt = false;
                if lost.doubt.after_absence(call.context()).1 == Retry::Elsewhere {
                    self.count("answer: absent, sent again");
                    self.go_on(client);
                } else {
                    self.count("answer: absent, refused");
                    self.end_as_refused(client);
                }
            }
            Answer::AskAgain => {
                self.count("question without an answer");
                self.disconnect(client);
                self.pause(client);
            }
            // The failure of a write says that its row was not inserted.
            Answer::Reply => {
                self.disconnect(client);
                self.end_as_refused(client);
            }
            Answer::Unknown => {
                let reason = reason_for_unknown(lost, from);
                self.end_as_unknown(client, reason.expect("unknown without a reason"));
            }
        }
    }

    fn lose_connection(&mut self, client: &mut Client) {
        let connection = client.connection();
        let outstanding = connection.session.lose().pop();
        let is_open = connection.leader.is_some();

        match (&client.call, outstanding) {
            (Some(call), Some((ticket, progress))) if is_open && !call.is_in_doubt => {
                let verdict = outcome::of_loss(progress, call.context());
                self.fail_statement(client, ticket, verdict);
            }
            (Some(call), None) if call.next > 0 && !call.is_in_doubt => {
                self.disconnect(client);
                self.begin_again(client);
            }
            _ => {
                self.disconnect(client);
                self.pause(client);
            }
        }
    }

    /// Follows a statement that the end of its session has hit.
    fn fail_statement(&mut self, client: &mut Client, ticket: Ticket, verdict: (Outcome, Retry)) {
        let connection = client.connection();
        let has_receipts = connection.session.has_receipts();
        let lost = connection.session.doubt(ticket).map(|doubt| LostWrite {
            doubt,
            leader: connection.leader.expect("the database is open"),
            position: connection.position_before_request,
        });
        self.disconnect(client);

        match (verdict, lost) {
            ((Outcome::Unknown, _), Some(lost)) => {
                let call = client.call();
                if call.last_doubt.is_some() {
                    self.count("second loss");
                }
                call.last_doubt = Some(lost);
                call.is_in_doubt = true;
                self.pause(client);
            }
            ((Outcome::Unknown, _), None) => {
                assert!(!has_receipts, "a lost write has no doubt");
                self.end_as_unknown(client, "unknown: older leader");
            }
            ((_, Retry::Elsewhere), _) => self.pause(client),
            ((_, Retry::Transaction), _) => self.begin_again(client),
            _ => self.end_as_refused(client),
        }
    }

    /// A lost transaction begins again if only its BEGIN has run.
    fn begin_again(&mut self, client: &mut Client) {
        if client.successor.begin().is_none() {
            return self.end_as_refused(client);
        }

        assert_eq!(client.call().next, 1, "a transaction is replayed");
        client.call().next = 0;
        self.count("transaction begins again");
        self.pause(client);
    }

    fn end_as_refused(&mut self, client: &mut Client) {
        let call = client.call();
        if let Some(value) = call.value {
            self.history.tables[0].record_refusal(value);
        }

        // That rolls an open transaction back.
        if call.next > 0 {
            self.disconnect(client);
        }
        self.count("refused");
        self.end_call(client);
    }

    fn end_as_unknown(&mut self, client: &mut Client, reason: &'static str) {
        self.count(reason);
        self.end_call(client);
    }

    fn end_call(&mut self, client: &mut Client) {
        client.call = None;
        if self.random.u8(..3) == 0 {
            client.clock_jumps += IDLE_TIME;
        }

        let time = self.draw_time(MAX_PAUSE_BETWEEN_CALLS);
        self.set_timer(client, time);
    }

    fn disconnect(&mut self, client: &mut Client) {
        let Some(mut connection) = client.connection.take() else {
            return;
        };

        // A session that has never followed the leader has nothing to pass on.
        if connection.leader.is_some() {
            client.successor = connection.session.successor();
        }
        self.send_to_server(&connection, None);
    }

    fn send_output(&mut self, client: &mut Client) {
        let Some(connection) = &mut client.connection else {
            return;
        };
        let bytes = connection.session.output().to_vec();
        if !bytes.is_empty() {
            connection.session.sent(bytes.len());
            connection.position_before_request = connection.position;
            self.send_to_server(connection, Some(bytes));
        }
    }

    fn send_to_server(&mut self, connection: &Connection, bytes: Option<Vec<u8>>) {
        let (link, (server, start)) = (connection.link, connection.process);
        let step = Step::Input(Input { link, bytes });
        self.plan(link.delay, Event::Step(server, start, step));
    }

    fn pause(&mut self, client: &mut Client) {
        let limit = Duration::from_millis(pick(&mut self.random, &PAUSES_MS));
        let time = self.draw_time(limit);
        self.set_timer(client, time);
    }

    fn set_timer(&mut self, client: &mut Client, time: Duration) {
        client.timer += 1;
        let timer = ClientEvent::Timer(client.timer);
        self.plan(time, Event::Client(client.number, timer));
    }
}

/// Returns `None` if the leader of `answer` must know the outcome.
fn reason_for_unknown(lost: LostWrite, answer: &Reply) -> Option<&'static str> {
    let (former, asked) = (lost.leader, answer.leader);
    if asked.cluster != former.cluster {
        Some("unknown: other cluster")
    } else if asked.term < former.term {
        Some("unknown: earlier leader")
    } else if asked.term == former.term && asked.start == former.start {
        Some("unknown: same leader")
    } else if answer.last_gap > lost.position {
        Some("unknown: gap")
    } else {
        None
    }
}
