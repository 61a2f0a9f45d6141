//! A driver of the real [`Decider`], without sockets. Half of the clients have the level `fresh`.
//!
//! The outcome of a write may stay unknown only for these reasons:
//!
//! - The call has used up its time, or its sessions.
//! - The lost leader, or the one that is asked, is an upstream node.
//! - The leader that is asked is not a later one, or belongs to another cluster.
//! - That leader may lack the receipts of an entry after the client's position.

mod steps;

use std::cell::Cell;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_client::internal::decider::{
    Call, Cause, Decider, LostTransaction, Policy, Sessions, Setback,
};
use dqlite_proto::outcome::{self, RequestContext};
use dqlite_proto::session::{NearTransaction, Route};
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{
    Failure, Outcome, ParamsRef, Progress, Request, Response, Session, Successor, Ticket,
};

use super::connection::Connection;
use super::program::{ROLLBACK, Task};
use super::wire::{Leader, Reply};
use crate::simulation::scenario::pick;
use crate::simulation::{Event, World};

const CALL_TIMEOUT: Duration = Duration::from_secs(8);
/// A client gives up a connection that is silent for this time.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
const SEARCH_INTERVAL: Duration = Duration::from_millis(150);
/// A process stalls for at most one of these times, between statements and before a new session.
/// The longest one outlasts a drain and an election.
const STALLS_MS: [u64; 8] = [1, 1, 20, 20, 200, 200, 400, 2500];
const MAX_PAUSE_BETWEEN_TASKS: Duration = Duration::from_millis(60);
/// The clock of a client sometimes jumps by this time, as if the connection had been idle.
const IDLE_TIME: Duration = Duration::from_secs(6);
/// The connection breaks during one in 16 statements that end a task or read in a transaction.
const BREAK_ODDS: u8 = 16;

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

pub(super) struct Client {
    number: usize,
    decider: Decider,
    /// The server on its machine, at the level `fresh`.
    near_server: Option<usize>,
    /// It stays after its loss, until another one is adopted.
    leader: Option<Connection>,
    near: Option<Connection>,
    /// True if `near` has run the last statement.
    is_near: bool,
    /// The connection of [`Step::Open`].
    new: Option<Connection>,
    tasks_left: u32,
    task: Option<Task>,
    attempts: Attempts,
    waits: Wait,
    /// Only the last timer counts.
    timer: u64,
    clock_jumps: Duration,
}

/// What a client knows of its running statement.
struct Attempts {
    call: Call,
    sessions: u32,
    /// The outcome of its last error.
    outcome: Outcome,
    /// The leadership that has lost it, and the position before it was sent.
    lost: Option<(Leader, u64)>,
    questions: u32,
    /// Why its outcome would stay unknown, if the call ended now.
    excuse: Option<&'static str>,
    /// How the last question has ended.
    answer: Option<Answered>,
}

#[derive(Clone, Copy)]
enum Answered {
    Row(i64),
    Failure,
}

/// What a client waits for.
enum Wait {
    /// The timer, to begin the next statement.
    Statement,
    /// The timer, to route the running statement again.
    Repeat,
    /// The timer, to look for the leader.
    Search,
    /// The evidence of a transaction that moves to the leader.
    Evidence(Arc<NearTransaction>),
    /// The reply to this request.
    Reply(Purpose, Ticket),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Statement,
    OpenNear,
    OpenLeader,
    Begin,
    Question,
}

/// How a request has ended.
enum Ending {
    Reply(Response),
    Failure(Failure),
    Loss(Progress),
}

impl Client {
    pub(super) const fn is_done(&self) -> bool {
        self.tasks_left == 0 && self.task.is_none() && self.leader.is_none()
    }

    const fn task(&self) -> &Task {
        self.task.as_ref().expect("a task runs")
    }

    fn kind(&self) -> StatementKind {
        let first = dqlite_proto::sql::statements(self.task().sql()).next();
        first.expect("a statement").kind
    }

    fn context(&self) -> RequestContext {
        RequestContext {
            effect: self.task().effect(),
            in_transaction: self.task().in_transaction,
            one_query: false,
        }
    }

    /// The connection of the request that the client waits for, or of its last statement.
    const fn current(&mut self) -> Option<&mut Connection> {
        match self.waits {
            Wait::Reply(Purpose::OpenLeader | Purpose::Begin | Purpose::Question, _) => {
                self.new.as_mut()
            }
            Wait::Reply(Purpose::OpenNear, _) => self.near.as_mut(),
            _ if self.is_near => self.near.as_mut(),
            _ => self.leader.as_mut(),
        }
    }

    fn connections(&mut self) -> impl Iterator<Item = &mut Connection> {
        [&mut self.near, &mut self.leader, &mut self.new]
            .into_iter()
            .flatten()
    }

    const fn new_session(&mut self) -> &mut Session {
        &mut self.new.as_mut().expect("a session was opened").session
    }

    fn successor(&mut self) -> Successor {
        (self.leader.as_mut()).map_or_else(Successor::default, |it| it.session.successor())
    }

    const fn switch(&mut self, is_near: bool) {
        if self.is_near != is_near {
            self.is_near = is_near;
            self.decider.switch_sessions();
        }
    }

    fn has_transaction(&mut self) -> bool {
        let is_ended = self.decider.lost_transaction() == LostTransaction::Ended;
        !is_ended && (self.current()).is_some_and(|it| it.session.transaction().is_open())
    }
}

impl Attempts {
    const fn until(deadline: Instant) -> Self {
        Self {
            call: Call::until(Some(deadline)),
            sessions: 0,
            outcome: Outcome::NotSent,
            lost: None,
            questions: 0,
            excuse: None,
            answer: None,
        }
    }

    fn is_over_in(&self, time: Duration) -> bool {
        (self.call.deadline()).is_some_and(|it| CLOCK.get() + time >= it)
    }
}

impl Ending {
    fn setback(&self, context: RequestContext) -> Setback<'_> {
        let (cause, (outcome, retry)) = match self {
            Self::Reply(_) => unreachable!("a reply is no error"),
            Self::Failure(failure) => {
                let verdict = outcome::of_failure(failure, context);
                (Cause::Failure(failure), (verdict.outcome, verdict.retry))
            }
            Self::Loss(progress) => (Cause::Loss, outcome::of_loss(*progress, context)),
        };
        Setback {
            cause,
            outcome,
            retry,
            doubt: None,
        }
    }
}

// Events.
impl World {
    pub(super) fn start_clients(&mut self, clients: usize, tasks: u32) {
        for number in 0..clients {
            let policies = [Policy::of_rust, Policy::of_python];
            let policy = pick(&mut self.random, &policies)(CALL_TIMEOUT);
            let mut client = Client {
                number,
                decider: Decider::new(policy, self.random.u64(..)),
                near_server: self.random.bool().then_some(number % self.scenario.members),
                leader: None,
                near: None,
                is_near: false,
                new: None,
                tasks_left: tasks,
                task: None,
                attempts: Attempts::until(self.servers[0].origin()),
                waits: Wait::Statement,
                timer: 0,
                clock_jumps: Duration::ZERO,
            };
            self.end_task(&mut client);
            self.failovers.clients.push(Some(client));
        }
    }

    pub(in crate::simulation) fn run_client(&mut self, number: usize, event: ClientEvent) {
        let mut client = (self.failovers.clients[number].take()).expect("one client runs");
        CLOCK.set(self.servers[0].origin() + self.now + client.clock_jumps);

        match event {
            ClientEvent::Timer(timer) if timer != client.timer => {}
            ClientEvent::Timer(_) => match client.waits {
                Wait::Statement => self.begin_statement(&mut client),
                Wait::Repeat => self.route(&mut client),
                Wait::Search => self.search_leader(&mut client),
                Wait::Evidence(_) | Wait::Reply(..) => {
                    let silent = client.current().expect("it waits").link.number;
                    self.take_event(&mut client, silent, None);
                }
            },
            ClientEvent::Reply(reply) => self.take_event(&mut client, reply.link, Some(&reply)),
            ClientEvent::Loss(link) => self.take_event(&mut client, link, None),
        }

        client.connections().for_each(|it| self.flush(it));
        self.failovers.clients[number] = Some(client);
    }

    /// Follows a reply on a link, or else its end.
    fn take_event(&mut self, client: &mut Client, link: u64, reply: Option<&Reply>) {
        let is_current = client.current().is_some_and(|it| it.link.number == link);
        let is_live = |it: &&mut Connection| it.link.number == link && !it.session.is_lost();
        let Some(connection) = client.connections().find(is_live) else {
            return;
        };

        let ending = match reply.and_then(|it| connection.receive(it)) {
            Some(Ok(response)) => Some(Ending::Reply(response)),
            Some(Err(failure)) => Some(Ending::Failure(failure)),
            None if reply.is_none() || connection.session.is_lost() => {
                let last = connection.session.lose().pop();
                Some(Ending::Loss(last.map_or(Progress::Unsent, |it| it.1)))
            }
            None => None,
        };
        let is_settled = connection.session.is_lost() || connection.session.is_idle();

        match (&client.waits, ending) {
            _ if !is_current => {}
            (&Wait::Reply(purpose, ticket), Some(ending)) => {
                self.follow_ending(client, purpose, ticket, &ending);
            }
            (Wait::Evidence(_), _) if is_settled => self.carry(client),
            _ => {}
        }
    }

    fn follow_ending(
        &mut self,
        client: &mut Client,
        purpose: Purpose,
        ticket: Ticket,
        ending: &Ending,
    ) {
        match (purpose, ending) {
            (Purpose::Statement, Ending::Reply(response)) => {
                self.complete(client, row_of(response));
            }
            (Purpose::Statement, _) => self.fail_request(client, Some(ticket), ending),

            (Purpose::OpenNear, Ending::Reply(_)) => self.send_near(client),
            (Purpose::OpenNear, _) => {
                self.disconnect(&mut client.near);
                self.send_to_leader(client);
            }

            (Purpose::OpenLeader, Ending::Reply(_)) => {
                let successor = client.successor();
                (client.new_session()).follow_leader(&successor, || CLOCK.get());
                self.report(client, None);
            }
            (Purpose::OpenLeader, _) => {
                self.disconnect(&mut client.new);
                self.wait(client, Wait::Search, SEARCH_INTERVAL);
            }

            (Purpose::Begin, Ending::Reply(_)) => self.report(client, None),
            (Purpose::Begin, _) => {
                let context = RequestContext {
                    effect: outcome::Effect::Read,
                    in_transaction: false,
                    one_query: false,
                };
                self.report(client, Some(ending.setback(context)));
            }

            (Purpose::Question, _) => self.take_answer(client, ending),
        }
    }

    fn wait(&mut self, client: &mut Client, waits: Wait, time: Duration) {
        client.waits = waits;
        client.timer += 1;
        let timer = ClientEvent::Timer(client.timer);
        self.plan(time, Event::Client(client.number, timer));
    }

    fn draw_stall(&mut self) -> Duration {
        let limit = Duration::from_millis(pick(&mut self.random, &STALLS_MS));
        self.draw_time(limit)
    }
}

// Statements.
impl World {
    fn begin_statement(&mut self, client: &mut Client) {
        if client.task.is_none() && client.tasks_left == 0 {
            self.disconnect(&mut client.near);
            return self.disconnect(&mut client.leader);
        }
        if client.task.is_none() {
            let value = self.next_number().cast_signed();
            client.tasks_left -= 1;
            client.task = Some(Task::draw(&mut self.random, value));
        }

        client.attempts = Attempts::until(CLOCK.get() + CALL_TIMEOUT);
        self.route(client);
    }

    fn route(&mut self, client: &mut Client) {
        let kind = client.kind();
        let (Some(_), Some(leader)) = (client.near_server, &client.leader) else {
            return self.send_to_leader(client);
        };
        let sessions = match &client.near {
            Some(near) if client.is_near => Sessions::of(&near.session, Some(&leader.session)),
            _ => Sessions::of(&leader.session, None),
        };

        let sql = client.task.as_ref().expect("a task runs").sql();
        match client.decider.route(kind, sql, sessions) {
            Route::Near => self.send_near(client),
            Route::Leader => self.send_to_leader(client),
            Route::Nowhere => {
                self.count("reader ends without its near session");
                self.disconnect(&mut client.near);
                client.switch(false);
                self.complete(client, 0);
            }
        }
    }

    fn send_near(&mut self, client: &mut Client) {
        let is_usable = |it: &Connection| it.session.is_idle() && !it.session.is_lost();
        if client.near.as_ref().is_some_and(is_usable) {
            client.switch(true);
            self.count("statement on the near node");
            return self.send_statement(client);
        }

        self.disconnect(&mut client.near);
        client.switch(false);
        let server = client.near_server.expect("the level is fresh");
        let process = self.servers[server].process.as_ref();
        if process.is_none_or(|it| it.receipts().is_older) || self.failovers.backup.is_some() {
            return self.send_to_leader(client);
        }

        let (near, ticket) = self.dial(client.number, server, true);
        client.near = Some(near);
        self.wait(
            client,
            Wait::Reply(Purpose::OpenNear, ticket),
            SILENCE_TIMEOUT,
        );
    }

    /// Moves a transaction of the near node first.
    fn send_to_leader(&mut self, client: &mut Client) {
        let near = client.near.as_mut().filter(|_| client.is_near);
        let Some((transaction, near)) = near.and_then(|it| Some((it.session.begin_move()?, it)))
        else {
            client.switch(false);
            return self.send_statement(client);
        };

        let is_settled = near.session.is_lost() || near.session.is_idle();
        self.wait(client, Wait::Evidence(transaction), SILENCE_TIMEOUT);
        if is_settled {
            self.carry(client);
        }
    }

    fn carry(&mut self, client: &mut Client) {
        let Wait::Evidence(transaction) = mem::replace(&mut client.waits, Wait::Repeat) else {
            unreachable!("a transaction moves");
        };
        let leader = client.leader.as_mut().expect("the leader is parked");
        if leader.session.carry(transaction).is_err() {
            self.count("older leader takes no transaction");
            return self.end_with_error(client, Outcome::NotSent);
        }

        self.count("transaction moves");
        self.disconnect(&mut client.near);
        client.switch(false);
        self.send_statement(client);
    }

    fn send_statement(&mut self, client: &mut Client) {
        let sql = client.task().sql().to_owned();
        let may_break = client.task().is_last() || client.task().seen_row.is_some();
        self.trace(format_args!("client {}: {sql}", client.number));

        client.waits = Wait::Repeat;
        let Some(connection) = client.current().filter(|it| !it.session.is_lost()) else {
            return self.fail_request(client, None, &Ending::Loss(Progress::Unsent));
        };
        let (ticket, link) = (queue(&mut connection.session, &sql), connection.link);

        if may_break && self.random.u8(..BREAK_ODDS) == 0 {
            let delay = self.draw_time(link.delay * 2 + self.scenario.write_time);
            let loss = ClientEvent::Loss(link.number);
            self.plan(delay, Event::Client(client.number, loss));
        }
        self.wait(
            client,
            Wait::Reply(Purpose::Statement, ticket),
            SILENCE_TIMEOUT,
        );
    }

    fn complete(&mut self, client: &mut Client, row: i64) {
        let task = client.task.as_mut().expect("a task runs");
        task.succeed(row);

        if let Some(value) = task.value.filter(|_| task.is_done() && !task.has_failed) {
            self.history.tables[0].record_write((row, value));
            self.count("write");
        }
        self.go_on(client);
    }

    fn end_with_error(&mut self, client: &mut Client, outcome: Outcome) {
        self.disconnect(&mut client.new);
        client.waits = Wait::Repeat;
        let is_open = client.has_transaction();
        let is_lost = client.current().is_none_or(|it| it.session.is_lost());
        let task = client.task.as_mut().expect("a task runs");

        // A later error says nothing about the write.
        if !task.has_failed && outcome == Outcome::Unknown {
            let excuse = client.attempts.excuse;
            self.count(excuse.expect("unknown without a reason"));
        } else if !task.has_failed {
            if let Some(value) = task.value {
                self.history.tables[0].record_refusal(value);
            }
            self.count("refused");
        }

        assert!(task.sql() != ROLLBACK || !is_open, "a ROLLBACK has failed");
        let ignores = is_lost && !client.is_near && self.random.bool();
        task.fail(is_open, ignores);
        self.go_on(client);
    }

    fn go_on(&mut self, client: &mut Client) {
        if client.task().is_done() {
            return self.end_task(client);
        }
        let stall = self.draw_stall();
        self.wait(client, Wait::Statement, stall);
    }

    fn end_task(&mut self, client: &mut Client) {
        client.task = None;
        if self.random.u8(..3) == 0 {
            client.clock_jumps += IDLE_TIME;
        }

        let time = self.draw_time(MAX_PAUSE_BETWEEN_TASKS);
        self.wait(client, Wait::Statement, time);
    }
}

fn queue(session: &mut Session, sql: &str) -> Ticket {
    let params = ParamsRef::NONE;
    let queued = session.queue(&Request::ExecSql { sql, params });
    queued.expect("a live session takes a statement")
}

/// The row that a statement has inserted, or the result of a query.
fn row_of(response: &Response) -> i64 {
    match response {
        Response::Result { last_insert_id, .. } => *last_insert_id,
        other => unreachable!("a session has sent {other:?}"),
    }
}
