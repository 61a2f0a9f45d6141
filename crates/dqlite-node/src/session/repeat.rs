//! Moves a transaction: the near node answers EVIDENCE, and the leader MOVE or REPEAT.
//!
//! The client has sent its first write together with the move. So a failure leaves the
//! transaction aborted, and that write gets the failure. Without an aborted transaction, the write
//! would commit on its own.

use dqlite_proto::fresh::{Digest, DigestKey, Moved, Step, evidence_reply};
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Code, Failure, Request, RequestKind, Response, TransactionStatus};
use dqlite_store::Inputs;

use super::Session;
use super::evidence::{Evidence, ReadPages};
use super::execute::Output;
use super::failures::{self, failure, refused};
use super::verbs::kind;
use crate::channel;

// The near node.
impl Session<'_> {
    pub(super) fn dispatch_keeping_inputs(
        &mut self,
        request: &channel::Request,
    ) -> Result<(), Failure> {
        if !self.executor.has_near_transaction() {
            self.near_inputs = Inputs::default();
            return self.dispatch(request);
        }

        // Missing values only give the leader other results, and it then compares the pages.
        let (result, inputs) = Inputs::record(|| self.dispatch(request));
        self.near_inputs.append(inputs.unwrap_or_default());
        result
    }

    pub(super) fn give_evidence(&self) -> Result<(), Failure> {
        let evidence = Evidence {
            inputs: self.near_inputs.clone(),
            pages: self.executor.read_pages(),
        };
        self.reply(&evidence_reply(evidence.encode()))
    }
}

// The leader.
impl Session<'_> {
    pub(super) fn repeat(&mut self, request: &channel::Request) -> Result<(), Failure> {
        self.refuse_if_local()?;

        match self.run_steps(request) {
            Ok(()) => {}
            Err(failure) if failures::ends_leadership(&failure) => return Err(failure),
            Err(failure) => self.executor.abort_transaction(failure),
        }
        self.reply(&Response::Empty)
    }

    fn run_steps(&mut self, request: &channel::Request) -> Result<(), Failure> {
        let malformed = || refused("the request is malformed");
        let decoded = Request::decode(request.header(), &request.body);
        let moved = decoded
            .ok()
            .and_then(|it| Moved::of(&it))
            .ok_or_else(malformed)?;
        let Evidence { inputs, pages } = match moved.evidence {
            Some(bytes) => Evidence::decode(bytes).ok_or_else(malformed)?,
            None => Evidence::default(),
        };

        // Only the transaction may make digests with the client's key, and no step may commit.
        let Some((begin, others)) = moved.steps.split_first() else {
            return Err(self.executor.count_conflict(None, cannot_repeat()));
        };
        if self.executor.transaction_status() != TransactionStatus::Idle
            || kind(begin.sql) != StatementKind::Begin
            || !others.iter().all(|step| may_repeat(kind(step.sql)))
        {
            return Err(malformed());
        }

        self.log.begin(RequestKind::REPEAT, begin.sql);
        self.confirm()?;
        self.executor.set_digest_key(moved.key);
        self.run_step(begin)?;

        let changed = inputs.supply(|| self.first_changed_query(moved.key, others))?;
        if moved.has_queries && changed.is_none() {
            return Ok(());
        }

        // A result can differ on the same data, too: two sessions may choose different plans.
        self.confirm()?;
        if self.executor.has_only_read() && self.executor.adopt_reads(&pages)? {
            return Ok(());
        }

        let conflict = match (changed, pages) {
            (Some(sql), _) => failures::other_result_on_leader(sql),
            (None, ReadPages::Known(_)) => changed_pages(),
            (None, ReadPages::Unknown | ReadPages::None) => cannot_repeat(),
        };
        Err(self.executor.count_conflict(changed, conflict))
    }

    /// Runs the queries until one has another result, and all statements about savepoints.
    fn first_changed_query<'s>(
        &mut self,
        key: DigestKey,
        steps: &[Step<'s>],
    ) -> Result<Option<&'s str>, Failure> {
        let mut changed = None;
        for step in steps {
            if changed.is_some() && !kind(step.sql).controls_transaction() {
                continue;
            }

            let digest = match self.run_step(step) {
                Ok(digest) => digest,
                Err(failure) if self.is_reply(&failure) => Digest::of_failure(key, &failure),
                Err(failure) => return Err(failure),
            };
            if digest != step.digest {
                changed.get_or_insert(step.sql);
            }
        }
        Ok(changed)
    }

    /// Returns the digest of the statement's reply.
    fn run_step(&mut self, step: &Step<'_>) -> Result<u64, Failure> {
        // A transaction without a state yet takes one with its next query, so it needs the lease.
        self.confirm()?;

        let executor = &self.executor;
        let mut digest = Digest::NO_ROWS;
        let mut run = || {
            self.statements
                .with_first(executor, step.sql, |prepared, _| {
                    if prepared.statement.column_count() == 0 {
                        return executor.run(prepared, step.params, Output::None);
                    }
                    executor.run(prepared, step.params, Output::Digest)?;
                    digest = executor.last_digest();
                    Ok(())
                })
        };

        // With other data, a query can reach a function that its first run has not called.
        executor.functions.without_calls(&mut run)?;
        Ok(digest)
    }

    /// Returns true for a failure that the program may have got on the other node, too.
    fn is_reply(&self, failure: &Failure) -> bool {
        let codes = [Code::ERROR, Code::MISMATCH, Code::TOOBIG];
        codes.contains(&failure.code.primary())
            && !failure.has_ended_session()
            && self.executor.in_transaction()
    }
}

/// A transaction on the near node has no other statements. Its nested BEGIN has failed.
const fn may_repeat(kind: StatementKind) -> bool {
    use StatementKind::{Begin, Release, RollbackTo, Savepoint, Select, Values};
    matches!(
        kind,
        Select | Values | Savepoint | Release | RollbackTo | Begin
    )
}

fn changed_pages() -> Failure {
    let message = "database is locked: this transaction has begun on another node, and another \
                   transaction has since changed a page that it has read; the transaction was \
                   rolled back, so run it again";
    failure(Code::BUSY_SNAPSHOT, message)
}

fn cannot_repeat() -> Failure {
    let message = "database is locked: this transaction has begun on another node, and the leader \
                   cannot repeat its queries, because they are too many or too large, have called \
                   a function of the program, or have an unfinished result; the transaction was \
                   rolled back, so run it again";
    failure(Code::BUSY_SNAPSHOT, message)
}
