//! Takes a statement through the [gate](crate::replica::gate), if it begins a transaction.

use dqlite_proto::{Failure, TransactionStatus};
use dqlite_store::rusqlite::Statement;

use super::Executor;
use super::step::Call;
use crate::session::failures;
use crate::session::transaction::Transaction;
use crate::session::verbs::begins_transaction;

impl Executor<'_> {
    /// Runs a statement, after the gate if its request has no pass yet.
    ///
    /// A pass lasts at least until the end of its request. The second statement of a text must not
    /// wait, because a refusal would make the client send the first one again.
    pub(super) fn run_past_gate(
        &self,
        transaction: &mut Transaction,
        statement: &mut Statement<'_>,
        call: &mut Call<'_, '_>,
    ) -> Result<(), Failure> {
        // SQLite calls BEGIN and COMMIT read-only.
        let is_query = statement.readonly() && statement.column_count() > 0;
        if is_query || self.is_local() {
            return self.run_in(transaction, statement, call);
        }

        let has_pass = match &mut *self.pass.borrow_mut() {
            Some(pass) => {
                pass.set_may_write(true);
                true
            }
            None => false,
        };
        if has_pass || (statement.readonly() && !begins_transaction(call.sql)) {
            return self.run_in(transaction, statement, call);
        }

        let counts = self.feed.counts();
        loop {
            self.enter_gate()?;
            let run = || self.run_in(transaction, statement, call);
            let (result, has_deferred) = self.connection.defer_to_drain(run);
            if !has_deferred || result.is_ok() {
                return result;
            }

            // The statement has waited for the write lock while the gate has closed.
            self.pass.take();
            let finished = self.connection.finish_statement(false);
            finished.map_err(|error| failures::of_store(error, self.replica))?;

            // The attempt has reset `changes()`, which the statement may read.
            let sqlite = self.connection.sqlite();
            self.connection.change_counts().set(sqlite, counts);
        }
    }

    /// Call this after each request.
    pub(in crate::session) fn update_pass(&self, status: TransactionStatus) {
        let mut pass = self.pass.borrow_mut();
        match &mut *pass {
            // A concurrent transaction writes without the lock, and is waited for all the same.
            Some(pass) if status == TransactionStatus::Open => {
                let has_lock = self.connection.is_writing() || self.holds_rows();
                pass.set_may_write(has_lock || self.has_written());
            }
            _ => *pass = None,
        }
    }

    fn enter_gate(&self) -> Result<(), Failure> {
        // A node keeps only the last receipt of a session. So the reply to an earlier write must
        // leave before the next one commits. A broken connection shows at the next request.
        if self.keeps_receipts() {
            let _ = self.channel.flush();
        }

        let is_cancelled = || self.channel.poll_cancellation().is_some();
        let pass = self.replica.resources.gate.enter(is_cancelled);
        if let Some(why) = self.channel.cancellation() {
            return Err(failures::cancelled(why));
        }

        // A deferred BEGIN would succeed on a former leader, and only the next statement fail.
        if pass.is_none() || self.connection.has_lost_leadership() {
            return Err(failures::not_leader());
        }
        self.pass.replace(pass);
        Ok(())
    }
}
