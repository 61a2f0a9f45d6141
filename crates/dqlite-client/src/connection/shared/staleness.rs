//! How old the answer to a read may be.

use std::time::{Duration, Instant};

use dqlite_proto::outcome::{self, Effect, RequestContext};
use dqlite_proto::session::LONGEST_AGE_MS;
use dqlite_proto::{Event, FailureKind, Session, Ticket};

use super::ConnectionCore;
use crate::connection::shared::driver::Driver;
use crate::decider::Call;
use crate::error::{Error, Result};
use crate::transport::exchange::{Exchange, unexpected};

const CALL: RequestContext = RequestContext {
    effect: Effect::Read,
    in_transaction: false,
    one_query: false,
};

impl<D: Driver> ConnectionCore<D> {
    /// Returns how old the next answer may be; `None` if the node does not know it.
    pub(crate) async fn staleness(&mut self) -> Result<Option<Duration>> {
        let deadline = self.deadline();
        let mut attempts = Call::until(Some(deadline));
        loop {
            match self.request_staleness(deadline).await {
                Err(error) => self.recover_request(error, CALL, &mut attempts).await?,
                staleness => return staleness,
            }
        }
    }

    async fn request_staleness(&mut self, deadline: Instant) -> Result<Option<Duration>> {
        self.settle_near(deadline).await?;
        self.go_to_leader(deadline).await?;
        let address = self.driver.address().to_string();
        let session = self.driver.session_mut();
        if !session.capabilities().reads_locally() {
            let text = format!("the server {address} does not tell how old its data is");
            return Err(Error::usage(text));
        }
        let ticket = session.request_position(Some(LONGEST_AGE_MS))?;
        let mut question = PositionRequest { address, ticket };
        self.driver.run(&mut question, deadline).await
    }
}

struct PositionRequest {
    address: String,
    ticket: Ticket,
}

impl Exchange for PositionRequest {
    type Output = Option<Duration>;

    fn event(&mut self, session: &mut Session, event: Event) -> Result<Option<Self::Output>> {
        match event {
            Event::Reply { .. } => Ok(Some(session.last_position().and_then(|last| last.age()))),
            Event::Failed { failure, .. } if failure.kind() == FailureKind::Stale => Ok(Some(None)),
            Event::Failed { failure, .. } => {
                let verdict = outcome::of_failure(&failure, CALL);
                Err(Error::rejected(&self.address, failure, verdict, CALL))
            }
            Event::Rows { .. } => Err(unexpected(&self.address)),
        }
    }

    fn ticket(&self) -> Option<Ticket> {
        Some(self.ticket)
    }

    fn call(&self) -> RequestContext {
        CALL
    }
}
