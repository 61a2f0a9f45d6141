//! The second session of a connection at the level `fresh`. [`Route`] has the rules.
//!
//! The session that has run the last statement is the connection's `driver`, so transactions,
//! streams and errors need not know which one that is. The other session is parked, and idle.

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use dqlite_proto::fresh::Refusal;
use dqlite_proto::session::{Place, Route};
use dqlite_proto::{Outcome, ParamsRef, Request, Retry};

use super::driver::Driver;
use super::{ConnectionCore, SessionSetup};
use crate::clock;
use crate::consistency::Consistency;
use crate::error::{Error, ErrorKind, Result};
use crate::statement::execution::Plan;
use crate::statement::prepared_cache::{Cache, MAX_PREPARED};
use crate::statement::transaction_state::TransactionState;

const ROLLBACK: Request<'_> = Request::ExecSql {
    sql: "ROLLBACK",
    params: ParamsRef::NONE,
};

/// What a connection keeps for the level `fresh`. It outlives the session with the leader.
#[derive(Debug)]
pub(super) struct NearReads<D> {
    parked: Option<Box<Parked<D>>>,
    /// The number of open scopes.
    scopes: u32,
    /// True if the next read on the near node must be confirmed again.
    has_new_scope: bool,
    /// True if the leader must run the next statement.
    needs_leader: bool,
}

#[derive(Debug)]
struct Parked<D> {
    driver: D,
    cache: Cache,
    opened: Instant,
}

impl<D> Default for NearReads<D> {
    fn default() -> Self {
        Self {
            parked: None,
            scopes: 0,
            has_new_scope: false,
            needs_leader: false,
        }
    }
}

/// Scopes.
impl<D> ConnectionCore<D> {
    pub(crate) const fn begin_scope(&mut self) {
        self.set_scopes(self.near.scopes.saturating_add(1));
    }

    pub(crate) const fn end_scope(&mut self) {
        self.set_scopes(self.near.scopes.saturating_sub(1));
    }

    const fn set_scopes(&mut self, scopes: u32) {
        (self.near.scopes, self.near.has_new_scope) = (scopes, true);
    }
}

impl<D: Driver> ConnectionCore<D> {
    /// The session with the leader, parked or not.
    pub(crate) fn leader(&self) -> &D {
        match &self.near.parked {
            Some(parked) if self.is_near() => &parked.driver,
            _ => &self.driver,
        }
    }

    pub(super) fn is_near(&self) -> bool {
        self.driver.session().is_near()
    }

    /// Sends the next statement to the leader, whatever it is.
    pub(super) const fn require_leader(&mut self) {
        self.near.needs_leader = true;
    }

    /// Makes the session for a statement the current one, and ready for a request. Returns false if
    /// the statement has succeeded without any session.
    pub(super) async fn choose_session(
        &mut self,
        plan: &Plan<'_>,
        deadline: Instant,
    ) -> Result<bool> {
        let needs_leader = mem::take(&mut self.near.needs_leader) || plan.has_barrier();
        // The function for new sessions must prepare the one with the leader.
        let is_fresh = self.config.consistency() == Consistency::Fresh
            && !matches!(self.setup, SessionSetup::Running);
        if !is_fresh {
            return self.driver.ready(deadline).await.map(|()| true);
        }

        // Boxed: the search for the near node would make the future of each statement large.
        Box::pin(self.route(plan, needs_leader, deadline)).await
    }

    async fn route(
        &mut self,
        plan: &Plan<'_>,
        needs_leader: bool,
        deadline: Instant,
    ) -> Result<bool> {
        // A dropped call may have left a BEGIN or a ROLLBACK, which changes the place.
        self.settle_near(deadline).await?;

        match Route::of(plan.kind(), plan.sql(), self.place()) {
            Route::Nowhere => {
                self.close_near();
                return Ok(false);
            }
            Route::Near
                if !needs_leader && !self.moves_before(plan) && self.go_near(deadline).await =>
            {
                if mem::take(&mut self.near.has_new_scope) {
                    self.driver.session_mut().set_scope(self.near.scopes > 0);
                }
            }
            Route::Near | Route::Leader => self.go_to_leader(deadline).await?,
        }
        Ok(true)
    }

    fn moves_before(&mut self, plan: &Plan<'_>) -> bool {
        let leader = self.near.parked.as_ref().map(|it| it.driver.session());
        self.driver
            .session_mut()
            .moves_before(plan.kind(), plan.sql(), leader)
    }

    fn place(&self) -> Place<'_> {
        let session = self.driver.session();
        match (session.has_near_transaction(), session.is_lost()) {
            (true, false) => Place::NearTransaction,
            (true, true) => Place::LostTransaction,
            (false, _) => Place::Outside(Some(self.leader().session())),
        }
    }

    /// Reads the rest of abandoned replies of the near node. The loss of that session is no error.
    pub(super) async fn settle_near(&mut self, deadline: Instant) -> Result<()> {
        if !self.is_near() {
            return Ok(());
        }

        match self.driver.ready(deadline).await {
            Err(_) if self.driver.session().is_lost() => {
                if !self.driver.session().has_near_transaction() {
                    self.close_near();
                }
                Ok(())
            }
            ready => ready,
        }
    }

    /// Returns false if the near node is not available.
    async fn go_near(&mut self, deadline: Instant) -> bool {
        if self.driver.session().has_near_transaction() {
            return true;
        }
        if !self.config.wants_near_node() {
            return false;
        }
        if self.is_near() {
            return true;
        }

        let is_ready = match &mut self.near.parked {
            Some(near) => near.driver.ready(deadline).await.is_ok(),
            None => false,
        };
        if !is_ready {
            self.near.parked = None;
            let Ok(mut driver) = D::dial(&self.config.for_near_node(), deadline).await else {
                return false;
            };
            driver.use_functions(Arc::clone(&self.functions));
            self.near.parked = Some(Box::new(Parked {
                driver,
                cache: Cache::new(MAX_PREPARED),
                opened: clock::now(),
            }));

            // Only now is it known which node is the near one.
            if self.config.is_beside_leader() {
                return false;
            }
        }

        // The leader may have shown a later state than the scope has confirmed.
        self.swap_sessions();
        self.near.has_new_scope = true;
        true
    }

    /// Makes the session with the leader the current one, and ready. It continues a transaction of
    /// the near node. The near session must be [settled](Self::settle_near).
    pub(super) async fn go_to_leader(&mut self, deadline: Instant) -> Result<()> {
        let Some(transaction) = self.driver.session_mut().begin_move() else {
            self.park_near();
            return self.driver.ready(deadline).await;
        };

        // The transaction stays where it is if the call is dropped here, or fails.
        self.settle_near(deadline).await?;
        let leader = self.near.parked.as_mut().expect("the leader is parked");
        let ready = leader.driver.ready(deadline).await;
        if !leader.driver.session().is_lost() {
            ready?;
            leader
                .driver
                .session_mut()
                .carry(transaction)
                .map_err(|violation| {
                    Error::from(violation).with_outcome(Outcome::NotSent, Retry::Transaction)
                })?;
            self.end_near_transaction();
            return Ok(());
        }

        // The next session with the leader gets the transaction.
        leader.driver.session_mut().carry(transaction)?;
        self.end_near_transaction();
        ready
    }

    /// Rolls back without waiting for the reply, and parks the near session.
    fn end_near_transaction(&mut self) {
        let queued = self.driver.session_mut().queue(&ROLLBACK);
        self.driver.flush();

        let session = self.driver.session_mut();
        match queued {
            Ok(ticket) if session.output().is_empty() => {
                session.abandon(ticket);
                self.swap_sessions();
            }
            _ => self.close_near(),
        }
    }

    /// Returns true if the leader must run a statement that has failed. The transaction is in the
    /// state `before` again then.
    pub(super) fn falls_back(&mut self, error: &Error, before: TransactionState) -> bool {
        let refusal = match (error.failure(), error.kind()) {
            _ if !self.is_near() => None,
            (Some(failure), _) => Refusal::of(failure),
            (None, ErrorKind::Lost | ErrorKind::CommitUnknown) => Some(Refusal::Node),
            (None, _) => None,
        };
        match refusal {
            None => return false,
            Some(Refusal::Node) => self.config.avoid_near_node(),
            Some(Refusal::Statement) => {}
        }

        // The caller never gets this error.
        (self.state, self.last_error, self.first_error) = (before, None, None);
        self.require_leader();
        true
    }

    /// Parks the current session if it is the near one. It must have no transaction.
    pub(super) fn park_near(&mut self) {
        if self.is_near() {
            self.swap_sessions();
        }
    }

    /// Closes the current session if it is the near one. Its transaction ends.
    pub(super) fn close_near(&mut self) {
        if self.is_near() {
            self.swap_sessions();
            self.near.parked = None;
        }
    }

    fn swap_sessions(&mut self) {
        let parked = self.near.parked.as_mut().expect("there are two sessions");
        mem::swap(&mut self.driver, &mut parked.driver);
        mem::swap(&mut self.cache, &mut parked.cache);
        mem::swap(&mut self.opened, &mut parked.opened);
        self.driver.take_early_deadline(&mut parked.driver);
    }
}
