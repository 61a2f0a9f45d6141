//! Finds out whether a node has every write that the cluster has acknowledged.
//!
//! The leader tells the end of its log, and the node waits until it has applied that much. Nothing
//! is written, so this also works while disks are full or a transaction is open.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_proto::session::LocalNeeds;
use dqlite_proto::{Code, Outcome, ParamsRef, Request, Retry};

use crate::address::Address;
use crate::admin::SingleRequest;
use crate::admin::blocking::Admin;
use crate::config::Config;
use crate::error::{Error, ErrorKind, Result};
use crate::leader;
use crate::transport::nonblocking::{self, Interrupt, Link};

/// How long a node may take to catch up. Then the next one is asked.
const CATCH_UP_TIMEOUT_MS: u64 = 2000;
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// The writes that were acknowledged at one moment.
#[derive(Clone, Debug)]
pub(super) struct Acknowledged {
    leader: Address,
    /// The end of the leader's log; `None` if it is an upstream server, which does not tell.
    log_end: Option<u64>,
}

impl Acknowledged {
    /// Asks the leader.
    pub(super) fn ask(config: &Config, interrupt: Interrupt<'_>) -> Result<Self> {
        let leader = Address::advertised(&Admin::new(config).leader()?.address)?;
        let mut link = greet(config, &leader, &mut *interrupt)?;
        let mut log_end = None;
        if link.session().capabilities().reads_locally() {
            confirm(&mut link, config, &mut *interrupt)?;
            request_position(&mut link, interrupt)?;
            log_end = link.session().last_position().map(|last| last.log_end);
        }
        Ok(Self { leader, log_end })
    }

    pub(super) const fn leader(&self) -> &Address {
        &self.leader
    }

    /// Waits until a node has these writes. The error says why it may lack some.
    pub(super) fn wait_for(
        &self,
        config: &Config,
        node: &Address,
        interrupt: Interrupt<'_>,
    ) -> Result<()> {
        let mut link = greet(config, node, &mut *interrupt)?;
        let has_positions = link.session().capabilities().reads_locally();
        let Some(log_end) = self.log_end.filter(|_| has_positions) else {
            let leads = node.is_named(&self.leader);
            return leads
                .then_some(())
                .ok_or_else(|| lags(node, "upstream servers report no positions"));
        };

        ask(
            &mut link,
            &Request::open_locally(&config.database),
            &mut *interrupt,
        )?;

        let session = link.session_mut();
        session.share_positions(Arc::default());
        session.positions().include_earlier_writes(log_end);
        session.read_locally(LocalNeeds {
            max_age_ms: 0,
            timeout_ms: CATCH_UP_TIMEOUT_MS,
        });
        request_position(&mut link, interrupt).map_err(|error| lags_if_refused(node, error))
    }
}

/// A node that is cut off still calls itself the leader for a while, and another one may have
/// acknowledged writes meanwhile. But it runs no statement without its lease.
fn confirm(link: &mut Link, config: &Config, interrupt: Interrupt<'_>) -> Result<()> {
    let leader = link.address().clone();
    let begin = Request::ExecSql {
        sql: "BEGIN",
        params: ParamsRef::default(),
    };
    let opened = ask(link, &Request::open(&config.database), &mut *interrupt);
    let begun = opened.and_then(|()| ask(link, &begin, interrupt));
    begun.map_err(|error| lags_if_refused(&leader, error))
}

fn lags(node: &Address, why: &str) -> Error {
    let text = format!("{node} may lack acknowledged writes: {why}");
    let error = Error::new(ErrorKind::Connect, text).with_address(node.as_str());
    error.with_outcome(Outcome::Refused, Retry::Elsewhere)
}

fn lags_if_refused(node: &Address, error: Error) -> Error {
    match error.failure() {
        // Every node refuses the same rights, so waiting or another node does not help.
        Some(_) if error.code() == Some(Code::AUTH) => error,
        Some(failure) => lags(node, &failure.message),
        None => error,
    }
}

/// Connects to a node and learns its capabilities.
fn greet(config: &Config, node: &Address, interrupt: Interrupt<'_>) -> Result<Link> {
    let mut link = leader::blocking::connect(config, node, deadline(), &mut *interrupt)?;
    ask(&mut link, &Request::Client { id: 0 }, interrupt)?;
    Ok(link)
}

fn ask(link: &mut Link, request: &Request<'_>, interrupt: Interrupt<'_>) -> Result<()> {
    let address = link.address().to_string();
    let mut request = SingleRequest::start(link.session_mut(), request, &address)?;
    nonblocking::run(link, &mut request, deadline(), interrupt).map(drop)
}

fn request_position(link: &mut Link, interrupt: Interrupt<'_>) -> Result<()> {
    let address = link.address().to_string();
    let mut request = SingleRequest::position(link.session_mut(), &address)?;
    nonblocking::run(link, &mut request, deadline(), interrupt).map(drop)
}

fn deadline() -> Instant {
    Instant::now() + REPLY_TIMEOUT
}
