//! Records a transaction on the near node, so that the leader can repeat it. PURE.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use super::Ticket;
use super::statement_class::Class;
use crate::encoding::WORD;
use crate::error::{Failure, Violation};
use crate::extensions::fresh::{Digest, DigestKey, Refusal, Step};
use crate::extensions::transaction_status::TransactionStatus;
use crate::message::Request;
use crate::outcome::FailureKind;
use crate::params::{Params, ParamsRef};
use crate::sql::{self, StatementKind};
use crate::value::ValueRef;

/// The leader does not repeat a transaction that exceeds one of these limits.
const MAX_STATEMENTS: usize = 1000;
const MAX_STATEMENT_BYTES: usize = 1 << 20;
const MAX_RESULT_BYTES: usize = 16 << 20;

/// What a transaction has done on the near node; see [`fresh`](crate::fresh).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NearTransaction {
    key: DigestKey,
    pub(super) begin: Box<str>,
    /// `None` if the program has seen something that the leader cannot compare. Only the evidence
    /// can then avoid a conflict.
    steps: Option<Params>,
    /// The open savepoints, the outermost first.
    savepoints: Vec<Savepoint>,
    /// Set when the near node answers, which can be after the driver has taken the transaction.
    evidence: OnceLock<Box<[u8]>>,
    /// True once a query was sent.
    has_read: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Savepoint {
    name: Box<[u8]>,
    sql: Box<str>,
}

/// Follows the statements of a near session.
#[derive(Debug)]
pub(super) struct Recorder {
    key: DigestKey,
    open: Option<NearTransaction>,
    /// The outstanding EVIDENCE, and its transaction.
    moving: Option<(Ticket, Arc<NearTransaction>)>,
    statements: usize,
    result_bytes: usize,
    /// The outstanding statements of a transaction, its BEGIN included.
    running: VecDeque<Running>,
    /// The text of each outstanding PREPARE, and of each prepared statement.
    preparing: VecDeque<(Ticket, Box<str>)>,
    prepared: BTreeMap<u32, Box<str>>,
}

#[derive(Debug)]
struct Running {
    ticket: Ticket,
    kind: StatementKind,
    sql: Box<str>,
    params: Option<Params>,
    /// `None` until the first message of a result.
    digest: Option<Digest>,
}

/// How a request has ended.
pub(super) enum Ending<'a> {
    Succeeded,
    Prepared(u32),
    Failed(&'a Failure, Option<TransactionStatus>),
}

impl NearTransaction {
    /// A transaction that has run no statement on any node, not even this BEGIN.
    pub(super) fn of_begin(begin: &str) -> Self {
        let step = Step {
            digest: Digest::NO_ROWS,
            sql: begin,
            params: ParamsRef::NONE,
        };
        let mut steps = Params::new();
        let is_added = step.push_to(&mut steps).is_ok();

        Self {
            key: DigestKey::random(),
            begin: begin.into(),
            steps: is_added.then_some(steps),
            savepoints: Vec::new(),
            evidence: OnceLock::new(),
            has_read: false,
        }
    }

    /// Returns false if the steps are only the BEGIN and savepoints, as before most first writes.
    pub(super) const fn needs_evidence(&self) -> bool {
        self.has_read || self.steps.is_none()
    }

    /// The REPEAT. It has no steps if the transaction cannot be repeated.
    pub(super) fn request(&self) -> Request<'_> {
        let DigestKey([first_key, second_key]) = self.key;
        Request::Repeat {
            first_key,
            second_key,
            steps: self.steps.as_ref().map_or(ParamsRef::NONE, Params::as_ref),
        }
    }

    /// The MOVE, whose values go into the empty `tuple`. `None` without evidence.
    pub(super) fn request_with_evidence<'t>(
        &self,
        tuple: &'t mut Params,
    ) -> Result<Option<Request<'t>>, Violation> {
        let Some(evidence) = self.evidence.get() else {
            return Ok(None);
        };
        tuple.push(ValueRef::Blob(evidence))?;

        if let Some(steps) = &self.steps {
            tuple.extend(steps);
        } else {
            let step = |sql| Step {
                digest: Digest::NO_ROWS,
                sql,
                params: ParamsRef::NONE,
            };
            step(&self.begin).push_to(tuple)?;
            for savepoint in &self.savepoints {
                step(&savepoint.sql).push_to(tuple)?;
            }
        }

        let DigestKey([first_key, second_key]) = self.key;
        Ok(Some(Request::Move {
            first_key,
            second_key,
            has_queries: self.steps.is_some().into(),
            steps: Params::as_ref(tuple),
        }))
    }

    fn follow_savepoints(&mut self, sql: &str) {
        let find = |name: &[u8]| self.savepoints.iter().rposition(|it| *it.name == *name);
        match Class::of(sql) {
            Class::Savepoint(name) => self.savepoints.push(Savepoint {
                name,
                sql: sql.into(),
            }),
            Class::Release(name) if let Some(at) = find(&name) => self.savepoints.truncate(at),
            Class::RollbackTo(name) if let Some(at) = find(&name) => {
                self.savepoints.truncate(at.saturating_add(1));
            }
            _ => {}
        }
    }
}

impl Recorder {
    pub(super) fn new() -> Self {
        Self {
            key: DigestKey::random(),
            open: None,
            moving: None,
            statements: 0,
            result_bytes: 0,
            running: VecDeque::new(),
            preparing: VecDeque::new(),
            prepared: BTreeMap::new(),
        }
    }

    pub(super) fn end_transaction(&mut self) {
        self.open = None;
    }

    /// The open transaction. A result that has begun and not ended cannot be compared.
    pub(super) fn transaction(&self) -> Option<NearTransaction> {
        let mut transaction = self.open.clone()?;
        if self.running.iter().any(|it| it.digest.is_some()) {
            transaction.steps = None;
        }
        Some(transaction)
    }

    pub(super) fn expect_evidence(&mut self, ticket: Ticket, transaction: Arc<NearTransaction>) {
        self.moving = Some((ticket, transaction));
    }

    pub(super) fn receive_evidence(&mut self, ticket: Ticket, evidence: &[u8]) {
        if let Some((_, transaction)) = self.moving.take_if(|it| it.0 == ticket) {
            transaction.evidence.get_or_init(|| evidence.into());
        }
    }

    pub(super) fn queued(&mut self, ticket: Ticket, request: &Request<'_>) {
        let (sql, kind) = match *request {
            Request::Prepare { sql } => return self.preparing.push_back((ticket, sql.into())),
            Request::Finalize { statement } => return drop(self.prepared.remove(&statement)),
            Request::ExecSql { sql, .. } => (sql, kind_of(sql)),
            // Most queries run outside a transaction, and cost nothing here.
            _ if self.open.is_none() && self.running.is_empty() => return,
            Request::QuerySql { sql, .. } => (sql, StatementKind::Select),
            Request::Query { statement, .. } | Request::Exec { statement, .. } => {
                let Some(sql) = self.prepared.get(&statement) else {
                    return self.give_up();
                };
                (&**sql, StatementKind::Select)
            }
            _ => return,
        };

        if let Some(transaction) = &mut self.open {
            transaction.has_read |= !kind.controls_transaction();
        }
        self.running.push_back(Running {
            ticket,
            kind,
            sql: sql.into(),
            params: copy_of(request.params()),
            digest: None,
        });
    }

    /// Takes a message of a result.
    pub(super) fn rows(&mut self, ticket: Ticket, header: [u8; WORD], body: &[u8]) {
        let Some(running) = self.running.iter_mut().find(|it| it.ticket == ticket) else {
            return;
        };

        let digest = running.digest.get_or_insert_with(|| Digest::new(self.key));
        self.result_bytes = self
            .result_bytes
            .saturating_add(WORD)
            .saturating_add(body.len());
        if self.result_bytes <= MAX_RESULT_BYTES {
            digest.add(&header);
            digest.add(body);
        }
    }

    /// Takes the end of a request. `has_called` if it has called a function of the program, which a
    /// second run must not do.
    pub(super) fn ended(&mut self, ticket: Ticket, ending: &Ending<'_>, has_called: bool) {
        // An earlier request that is still listed was taken back before it was sent.
        while let Some((its_ticket, sql)) = self.preparing.pop_front_if(|it| it.0 <= ticket) {
            if let (true, Ending::Prepared(id)) = (its_ticket == ticket, ending) {
                self.prepared.insert(*id, sql);
            }
        }
        while self.running.pop_front_if(|it| it.ticket < ticket).is_some() {}
        let Some(running) = self.running.pop_front_if(|it| it.ticket == ticket) else {
            return;
        };

        match *ending {
            Ending::Failed(failure, status) => self.failed(&running, failure, status),
            _ => self.succeeded(&running),
        }
        if has_called {
            self.give_up();
        }
    }

    fn succeeded(&mut self, running: &Running) {
        match running.kind {
            StatementKind::Begin => {
                (self.statements, self.result_bytes) = (0, 0);
                self.open = Some(NearTransaction {
                    key: self.key,
                    begin: running.sql.clone(),
                    steps: Some(Params::new()),
                    savepoints: Vec::new(),
                    evidence: OnceLock::new(),
                    has_read: !self.running.is_empty(),
                });
            }
            StatementKind::Savepoint | StatementKind::Release | StatementKind::RollbackTo => {
                if let Some(transaction) = &mut self.open {
                    transaction.follow_savepoints(&running.sql);
                }
            }
            _ => {}
        }

        let digest = running.digest.as_ref();
        self.add(running, digest.map_or(Digest::NO_ROWS, Digest::finish));
    }

    fn failed(&mut self, running: &Running, failure: &Failure, status: Option<TransactionStatus>) {
        if running.digest.is_some() {
            self.give_up();
        } else if Refusal::of(failure).is_some() {
            // The program does not see this failure. The leader runs the statement.
        } else if status != Some(TransactionStatus::Open) {
            self.give_up();
        } else if failure.kind() != FailureKind::Interrupted {
            // The program has learnt something. After "no such table", for example, it may go on.
            self.add(running, Digest::of_failure(self.key, failure));
        }
    }

    fn add(&mut self, running: &Running, digest: u64) {
        self.statements = self.statements.saturating_add(1);
        let Some(steps) = self.open.as_mut().and_then(|it| it.steps.as_mut()) else {
            return;
        };

        let step = running.params.as_ref().map(|params| Step {
            digest,
            sql: &running.sql,
            params: params.as_ref(),
        });
        let is_added = step.is_some_and(|step| step.push_to(steps).is_ok());

        let fits = self.statements <= MAX_STATEMENTS
            && steps.values_size() <= MAX_STATEMENT_BYTES
            && self.result_bytes <= MAX_RESULT_BYTES;
        if !(is_added && fits) {
            self.give_up();
        }
    }

    fn give_up(&mut self) {
        if let Some(transaction) = &mut self.open {
            transaction.steps = None;
        }
    }
}

fn kind_of(text: &str) -> StatementKind {
    let first = sql::statements(text).next();
    first.map_or(StatementKind::Other, |it| it.kind)
}

/// `None` for parameters that no transaction keeps.
fn copy_of(params: ParamsRef<'_>) -> Option<Params> {
    if params.size(1) > MAX_STATEMENT_BYTES {
        return None;
    }

    let mut copy = Params::new();
    for value in params.values() {
        copy.push_any(value).ok()?;
    }
    Some(copy)
}
