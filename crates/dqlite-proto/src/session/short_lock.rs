//! Lets a BEGIN or a SAVEPOINT travel with the statement after it. PURE.
//!
//! Each round trip that is saved would have been made under a lock. The statement must not take
//! effect if the one before it fails, so only our nodes allow this.

use std::sync::Arc;

use super::near_transaction::NearTransaction;
use super::statement_class::Class;
use super::{Purpose, Session};
use crate::error::Violation;
use crate::extensions::transaction_status::WriteLock;
use crate::message::{Request, RequestEffect, RequestKind};
use crate::params::ParamsRef;

impl Session {
    /// Returns a transaction that has run only this BEGIN, if the session can [carry](Self::carry)
    /// it. Queue the first statement at once, because the lock is not taken before that.
    ///
    /// If the BEGIN fails, that statement gets the failure, and the transaction is aborted.
    pub fn transaction_to_begin(&self, begin: &str) -> Option<Arc<NearTransaction>> {
        let is_possible = self.can_send_ahead()
            && !self.transaction.is_open()
            && self.capabilities.supports(RequestKind::REPEAT);
        is_possible.then(|| Arc::new(NearTransaction::of_begin(begin)))
    }

    /// Returns true if the node has answered no statement of the open transaction but its BEGIN.
    pub fn has_only_begun(&self) -> bool {
        !self.is_lost() && self.transaction.only_begin().is_some()
    }

    /// Keeps a valid SAVEPOINT until the next statement. Returns false if it must be sent alone.
    ///
    /// A failure of the savepoint ends the session, which rolls back the statement after it.
    pub fn delay_savepoint(&mut self, sql: &str) -> bool {
        let lock = self.transaction.write_lock();
        let is_possible = self.can_send_ahead()
            && self.delayed_savepoint.is_none()
            && matches!(lock, WriteLock::Held | WriteLock::ForEachWrite)
            && !self.transaction.is_doubtful()
            && matches!(Class::of(sql), Class::Savepoint(_));
        if is_possible {
            self.delayed_savepoint = Some(sql.into());
        }
        is_possible
    }

    /// Queues the delayed savepoint, if there is one, before a request of this kind.
    pub(super) fn send_delayed_savepoint(&mut self, next: RequestKind) -> Result<(), Violation> {
        // A failed PREPARE can abort the transaction, and the savepoint would then fail, too.
        let is_due = |_: &mut Box<str>| {
            next == RequestKind::PREPARE || next.effect() == Some(RequestEffect::Statement)
        };
        let Some(sql) = self.delayed_savepoint.take_if(is_due) else {
            return Ok(());
        };

        let class = Class::of(&sql);
        let request = Request::ExecSql {
            sql: &sql,
            params: ParamsRef::NONE,
        };
        if let Err(violation) = self.enqueue(&request, 0, Purpose::Precondition) {
            self.delayed_savepoint = Some(sql);
            return Err(violation);
        }
        self.classify_last(class);
        Ok(())
    }

    fn can_send_ahead(&self) -> bool {
        // The program must see the calls of its authorizer for each statement on its own.
        let is_with_leader = !self.is_near() && !self.is_local();
        is_with_leader
            && self.aborts_transactions
            && self.has_receipts()
            && self.is_idle()
            && !self.is_lost()
            && !self.has_authorizer()
    }
}
