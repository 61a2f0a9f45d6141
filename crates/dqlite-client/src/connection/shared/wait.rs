//! Waits for a commit or for a position; see [`dqlite_proto::wait`].

use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::outcome::{self, Effect, RequestContext};
use dqlite_proto::session::Successor;
use dqlite_proto::wait::{IN_TRANSACTION, NO_POSITIONS, Position, Wait, Waited};
use dqlite_proto::{Event, Outcome, RequestKind, Retry, Session, Ticket};

use super::{ConnectionCore, SessionSetup};
use crate::clock;
use crate::config::Config;
use crate::connection::shared::driver::Driver;
use crate::decider::Call;
use crate::error::{Error, ErrorKind, Result};
use crate::statement::transaction_state::TransactionState;
use crate::transport::exchange::{Exchange, unexpected};

const CALL: RequestContext = RequestContext {
    effect: Effect::Read,
    in_transaction: false,
    one_query: false,
};

impl<D: Driver> ConnectionCore<D> {
    /// Opens another connection with the same hook and functions.
    pub(crate) async fn open_another(&mut self, config: &Config) -> Result<Self> {
        let hook = match &self.setup {
            SessionSetup::Hook(hook) => Some(Arc::clone(hook)),
            SessionSetup::None | SessionSetup::Running => None,
        };
        let deadline = clock::after(config.connect_timeout);
        let functions = Arc::clone(&self.functions);
        Self::open_with(config, hook, functions, &Successor::default(), deadline).await
    }

    /// Waits for a commit that may change the result of the last statement. Returns false if there
    /// was none; that can be before the timeout. Returns true if the session is lost meanwhile.
    pub(crate) async fn wait_for_commit(&mut self, timeout: Duration) -> Result<bool> {
        let wait = Wait::for_commit(timeout);
        match self.wait(wait).await {
            Ok(Some(waited)) => Ok(waited.has_happened),
            Ok(None) => {
                D::sleep(wait.poll_interval()).await;
                Ok(true)
            }
            Err(error) if self.driver.session().is_lost() || error.kind() == ErrorKind::Timeout => {
                drop(self.driver.session_mut().lose());
                self.config.forget(self.driver.address());
                Ok(true)
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn position(&mut self) -> Result<Position> {
        let waited = self.wait_on_leader(Wait::NONE).await?;
        Ok(waited.ok_or_else(|| Error::usage(NO_POSITIONS))?.position)
    }

    pub(crate) async fn wait_for_position(&mut self, position: Position) -> Result<()> {
        let timeout = self.deadline().saturating_duration_since(clock::now());
        let wait = Wait::for_position(position, timeout);
        let waited = self.wait_on_leader(wait).await?;
        if waited
            .ok_or_else(|| Error::usage(NO_POSITIONS))?
            .has_happened
        {
            return Ok(());
        }
        let address = self.driver.address().as_str();
        let error = Error::new(ErrorKind::Timeout, wait.not_reached(address));
        Err((error.with_address(address)).with_outcome(Outcome::Refused, Retry::No))
    }

    /// Like [`wait`](Self::wait), on a new session if this one ends.
    async fn wait_on_leader(&mut self, wait: Wait) -> Result<Option<Waited>> {
        let deadline = clock::after(self.config.timeout);
        self.settle_near(deadline).await?;
        if !self.driver.session().has_near_transaction() {
            self.park_near();
        }

        let mut attempts = Call::until(Some(deadline));
        loop {
            match self.wait(wait).await {
                Err(error) => self.recover_request(error, CALL, &mut attempts).await?,
                waited => return waited,
            }
        }
    }

    /// Returns `None` if the server does not know WAIT.
    async fn wait(&mut self, wait: Wait) -> Result<Option<Waited>> {
        let deadline = clock::after(wait.reply_timeout());
        self.roll_back_dropped(deadline).await?;
        if self.transaction.state != TransactionState::None {
            return Err(Error::usage(IN_TRANSACTION));
        }
        self.driver.ready(deadline).await?;
        let address = self.driver.address().to_string();
        let session = self.driver.session_mut();
        if !session.capabilities().supports(RequestKind::WAIT) {
            return Ok(None);
        }
        let ticket = session.queue(&wait.request())?;
        let mut request = WaitRequest { address, ticket };
        self.driver.run(&mut request, deadline).await.map(Some)
    }
}

struct WaitRequest {
    address: String,
    ticket: Ticket,
}

impl Exchange for WaitRequest {
    type Output = Waited;

    fn event(&mut self, _: &mut Session, event: Event) -> Result<Option<Waited>> {
        match event {
            Event::Reply { response, .. } if let Some(waited) = Waited::of(&response) => {
                Ok(Some(waited))
            }
            Event::Failed { failure, .. } => {
                let verdict = outcome::of_failure(&failure, CALL);
                Err(Error::rejected(&self.address, failure, verdict, CALL))
            }
            _ => Err(unexpected(&self.address)),
        }
    }

    fn ticket(&self) -> Option<Ticket> {
        Some(self.ticket)
    }

    fn call(&self) -> RequestContext {
        CALL
    }
}
