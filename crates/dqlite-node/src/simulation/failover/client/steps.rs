//! Takes the steps of the decider, and checks the reason of each unknown outcome.

use std::time::Duration;

use dqlite_client::internal::decider::{Block, Cause, Request, Setback, Socket, Step, Verdict};
use dqlite_proto::fresh::Refusal;
use dqlite_proto::{Outcome, Retry, Ticket};

use super::{
    Answered, CLOCK, Client, Ending, Purpose, SEARCH_INTERVAL, SILENCE_TIMEOUT, Wait, queue, row_of,
};
use crate::simulation::World;
use crate::simulation::failover::connection::Connection;
use crate::simulation::failover::wire::Leader;
use crate::simulation::scenario::{SERVERS, pick};

/// The decider makes no pause longer than this.
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

impl World {
    pub(super) fn fail_request(
        &mut self,
        client: &mut Client,
        ticket: Option<Ticket>,
        ending: &Ending,
    ) {
        let request = Request {
            kind: Some(client.kind()),
            context: client.context(),
            block: Block::None,
        };
        let mut setback = ending.setback(request.context);
        client.attempts.outcome = setback.outcome;
        client.attempts.excuse = None;

        if let Some(leader) = client.leader.as_ref().filter(|_| !client.is_near) {
            setback.doubt = ticket.and_then(|it| leader.session.doubt(it));
            client.attempts.lost = Some((leader.leader, leader.position_before_request));
            if !leader.session.has_receipts() {
                client.attempts.excuse = Some("unknown: older leader");
            }
        }
        if setback.outcome == Outcome::Unknown && client.attempts.questions > 0 {
            self.count("second loss");
        }

        let socket = match &client.leader {
            _ if client.is_near => Socket::Near,
            Some(leader) if !leader.session.is_lost() => Socket::Live,
            _ => Socket::Lost(client.successor()),
        };
        let call = &mut client.attempts.call;
        let step = (client.decider).request_failed(call, request, setback, socket, CLOCK.get());
        self.follow_step(client, step);
    }

    /// Reports the result of a step, and takes the next one.
    pub(super) fn report(&mut self, client: &mut Client, setback: Option<Setback<'_>>) {
        let call = &mut client.attempts.call;
        let step = match setback {
            None => client.decider.step_succeeded(call),
            Some(setback) => client.decider.step_failed(call, setback, CLOCK.get()),
        };
        self.follow_step(client, step);
    }

    fn follow_step(&mut self, client: &mut Client, step: Step) {
        self.trace(format_args!("client {}: {}", client.number, name_of(&step)));

        match step {
            Step::Send => {
                if client.attempts.answer.take().is_some() {
                    self.count("answer: absent, sent again");
                }
                self.route(client);
            }
            Step::Wait(pause) => self.wait(client, Wait::Repeat, pause),
            Step::LeaveNear(refusal) => {
                assert_eq!(refusal, Refusal::Node);
                self.count("near node refuses");
                self.route(client);
            }

            Step::Open(pause) => {
                if client.attempts.answer.take().is_some() {
                    self.count("question without an answer");
                }
                self.disconnect(&mut client.new);
                client.attempts.sessions += 1;

                let is_first = client.leader.is_none();
                let stall = if is_first { pause } else { self.draw_stall() };
                self.wait(client, Wait::Search, pause.max(stall));
            }
            Step::BeginAgain(sql) => {
                self.count("transaction begins again");
                let ticket = queue(client.new_session(), &sql);
                self.wait(client, Wait::Reply(Purpose::Begin, ticket), SILENCE_TIMEOUT);
            }
            Step::Carry(transaction) => {
                self.count("transaction moves to a new session");
                let carried = client.new_session().carry(transaction);
                self.report(client, carried.err().map(|_| GIVEN_UP));
            }
            Step::Ask(doubt) => {
                client.attempts.questions += 1;
                let Ok(ticket) = client.new_session().queue_question(&doubt) else {
                    assert!(!client.new_session().has_receipts(), "no question is sent");
                    client.attempts.excuse = Some("unknown: older leader");
                    return self.report(client, Some(GIVEN_UP));
                };
                self.wait(
                    client,
                    Wait::Reply(Purpose::Question, ticket),
                    SILENCE_TIMEOUT,
                );
            }
            Step::Adopt => {
                self.disconnect(&mut client.leader);
                client.leader = client.new.take();
                self.report(client, None);
            }

            Step::Return => match client.attempts.answer.expect("a question was asked") {
                Answered::Row(row) => {
                    self.count("answer: committed");
                    self.complete(client, row);
                }
                // The failure of a write says that its row was not inserted.
                Answered::Failure => self.end_with_error(client, Outcome::Refused),
            },
            Step::RolledBack => self.complete(client, 0),
            Step::Fail(verdict) => self.fail_call(client, verdict),
        }
    }

    /// A client may also find a leader that was replaced and does not know it.
    pub(super) fn search_leader(&mut self, client: &mut Client) {
        if client.attempts.is_over_in(Duration::ZERO) {
            return self.report(client, Some(GIVEN_UP));
        }

        let leads = |server: &usize| self.servers[*server].status().is_elected();
        let leaders: Vec<usize> = (0..SERVERS).filter(leads).collect();
        if leaders.is_empty() || self.failovers.backup.is_some() {
            return self.wait(client, Wait::Search, SEARCH_INTERVAL);
        }

        let server = pick(&mut self.random, &leaders);
        let (new, ticket) = self.dial(client.number, server, false);
        client.new = Some(new);
        self.wait(
            client,
            Wait::Reply(Purpose::OpenLeader, ticket),
            SILENCE_TIMEOUT,
        );
    }

    pub(super) fn take_answer(&mut self, client: &mut Client, ending: &Ending) {
        if let Ending::Reply(response) = ending {
            client.attempts.answer = Some(Answered::Row(row_of(response)));
            return self.report(client, None);
        }

        let asked = client.new.as_ref().expect("a session was asked");
        let lost = client.attempts.lost.expect("a write was lost");
        client.attempts.answer = Some(Answered::Failure);
        client.attempts.excuse = match ending {
            Ending::Failure(_) if !asked.session.is_lost() => reason_for_unknown(lost, asked),
            _ => None,
        };
        self.report(client, Some(ending.setback(client.context())));
    }

    fn fail_call(&mut self, client: &mut Client, verdict: Verdict) {
        let attempts = &mut client.attempts;
        let is_spent = attempts.sessions == client.decider.policy.max_sessions;
        if attempts.excuse.is_none() && (is_spent || attempts.is_over_in(LONGEST_PAUSE)) {
            attempts.excuse = Some("unknown: timeout");
        }

        let outcome = match verdict {
            Verdict::Stands(_) | Verdict::NoSession(_) => attempts.outcome,
            Verdict::Absent(_) => {
                self.count("answer: absent, refused");
                Outcome::Refused
            }
            Verdict::Committed => unreachable!("each reply fits into its receipt"),
        };
        self.end_with_error(client, outcome);
    }
}

/// A step that cannot be taken, or has no time left.
const GIVEN_UP: Setback<'static> = Setback {
    cause: Cause::Other,
    outcome: Outcome::NotSent,
    retry: Retry::No,
    doubt: None,
};

/// A transaction has random keys, which a trace must not show.
fn name_of(step: &Step) -> String {
    match step {
        Step::Carry(_) => "Carry".to_owned(),
        step => format!("{step:?}"),
    }
}

/// Returns `None` if the leader that was `asked` must know the outcome.
fn reason_for_unknown(
    (former, position): (Leader, u64),
    asked: &Connection,
) -> Option<&'static str> {
    let leader = asked.leader;
    if leader.cluster != former.cluster {
        Some("unknown: other cluster")
    } else if leader.term < former.term {
        Some("unknown: earlier leader")
    } else if leader.term == former.term && leader.start == former.start {
        Some("unknown: same leader")
    } else if asked.last_gap > position {
        Some("unknown: gap")
    } else {
        None
    }
}
