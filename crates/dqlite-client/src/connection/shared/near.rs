//! The second session of a connection at the level `fresh`. The decider has the rules.
//!
//! The session that has run the last statement is the connection's `driver`, so transactions,
//! streams and errors need not know which one that is. The other session is parked, and idle.

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use dqlite_proto::session::Route;
use dqlite_proto::sql::StatementKind;
use dqlite_proto::{Outcome, ParamsRef, Request, Retry};

use super::driver::Driver;
use super::{ConnectionCore, SessionSetup};
use crate::clock;
use crate::consistency::Consistency;
use crate::decider::Sessions;
use crate::error::{Error, Result};
use crate::statement::execution::Plan;
use crate::statement::prepared_cache::{Cache, MAX_PREPARED};

const ROLLBACK: Request<'_> = Request::ExecSql {
    sql: "ROLLBACK",
    params: ParamsRef::NONE,
};

/// The session that is not the current one.
#[derive(Debug)]
pub(super) struct Parked<D> {
    driver: D,
    cache: Cache,
    opened: Instant,
}

impl<D: Driver> ConnectionCore<D> {
    /// The session with the leader, parked or not.
    pub(crate) fn leader(&self) -> &D {
        match &self.parked {
            Some(parked) if self.is_near() => &parked.driver,
            _ => &self.driver,
        }
    }

    pub(super) fn is_near(&self) -> bool {
        self.driver.session().is_near()
    }

    pub(super) fn leader_mut(&mut self) -> &mut D {
        match &mut self.parked {
            Some(parked) if self.driver.session().is_near() => &mut parked.driver,
            _ => &mut self.driver,
        }
    }

    /// Makes the session for a statement the current one, and ready for a request. Returns false if
    /// the statement has succeeded without any session.
    pub(super) async fn choose_session(
        &mut self,
        plan: &Plan<'_>,
        deadline: Instant,
    ) -> Result<bool> {
        // The function for new sessions must prepare the one with the leader.
        let is_fresh = self.config.consistency() == Consistency::Fresh
            && !matches!(self.setup, SessionSetup::Running);
        if !is_fresh {
            return self.driver.ready(deadline).await.map(|()| true);
        }

        // Boxed: the search for the near node would make the future of each statement large.
        Box::pin(self.route(plan, deadline)).await
    }

    async fn route(&mut self, plan: &Plan<'_>, deadline: Instant) -> Result<bool> {
        // A dropped call may have left a BEGIN or a ROLLBACK, which changes the route.
        self.settle_near(deadline).await?;

        // The leader would continue a transaction that was killed on the near node.
        if self.has_killed_transaction() && plan.kind() != StatementKind::Rollback {
            return Err(Error::killed(self.driver.address().as_str()));
        }
        if plan.has_barrier() {
            self.decider.require_leader();
        }
        let parked = self.parked.as_ref().map(|it| it.driver.session());
        let sessions = Sessions::of(self.driver.session(), parked);

        match self.decider.route(plan.kind(), plan.sql(), sessions) {
            Route::Nowhere => {
                self.close_near();
                return Ok(false);
            }
            Route::Near if self.go_near(deadline).await => {}
            Route::Near | Route::Leader => self.go_to_leader(deadline).await?,
        }
        Ok(true)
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

        let is_ready = match &mut self.parked {
            Some(near) => near.driver.ready(deadline).await.is_ok(),
            None => false,
        };
        if !is_ready {
            self.parked = None;
            let Ok(mut driver) = D::dial(&self.config.for_near_node(), deadline).await else {
                return false;
            };
            driver.use_functions(Arc::clone(&self.functions));
            self.parked = Some(Box::new(Parked {
                driver,
                cache: Cache::new(MAX_PREPARED),
                opened: clock::now(),
            }));

            // Only now is it known which node is the near one.
            if self.config.is_beside_leader() {
                return false;
            }
        }

        self.swap_sessions();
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
        let leader = self.parked.as_mut().expect("the leader is parked");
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
            self.parked = None;
        }
    }

    fn swap_sessions(&mut self) {
        let parked = self.parked.as_mut().expect("there are two sessions");
        mem::swap(&mut self.driver, &mut parked.driver);
        mem::swap(&mut self.cache, &mut parked.cache);
        mem::swap(&mut self.opened, &mut parked.opened);
        self.driver.take_early_deadline(&mut parked.driver);
        self.decider.switch_sessions();
    }
}
