//! Requests to one node, whether or not it is the leader.

use std::time::{Duration, Instant};

use dqlite_proto::{Metadata, Request, Response};

use super::Io;
use super::mode::{Link, calls};
use crate::address::Address;
use crate::admin::{NodeView, SingleRequest, databases, reply};
use crate::config::Config;
use crate::error::Result;

calls!(
    /// Asks one node, leader or not, for the leader and the members.
    pub async fn probe(config: &Config, address: &Address, deadline: Instant) -> Result<NodeView> {
        view_of(config, address, deadline).await
    }
);

/// A connection to one node, leader or not, for several requests about it.
#[derive(Debug)]
pub struct NodeConnection(pub(super) Link);

impl NodeConnection {
    calls!(
        /// Connects to the node. If that fails, [`attempts`](crate::Error::attempts) may tell how.
        pub async fn open(config: &Config, address: &Address, deadline: Instant) -> Result<Self> {
            Io::new().connect(config, address, deadline).await.map(Self)
        }

        /// The leader and the members, as the node knows them.
        pub async fn view(&mut self, deadline: Instant) -> Result<NodeView> {
            self.ask_view(&Io::new(), deadline).await
        }

        /// The metadata of the node.
        pub async fn describe(&mut self, deadline: Instant) -> Result<Metadata> {
            let request = Request::describe();
            let response = self.ask(&Io::new(), &request, deadline).await?;
            reply::metadata(&response, self.0.address().as_str())
        }

        /// Like [`Admin::status`](super::Admin::status). Unless `commit_timeout` is zero, a leader
        /// first commits an empty entry, waits at most this long for it, and reports the result
        /// under `commit`.
        pub async fn status(
            &mut self,
            commit_timeout: Duration,
            deadline: Instant,
        ) -> Result<Option<String>> {
            self.ask_status(&Io::new(), commit_timeout, deadline).await
        }

        /// Sends any request that needs no database, and returns its reply. Returns `None` for an
        /// extension that the node does not support. Membership requests are sent without the
        /// checks of [`Admin`](super::Admin).
        pub async fn request(
            &mut self,
            request: &Request<'_>,
            deadline: Instant,
        ) -> Result<Option<Response>> {
            self.ask_if_supported(&Io::new(), request, deadline).await
        }
    );

    pub(super) async fn ask(
        &mut self,
        io: &Io,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<Response> {
        let address = self.0.address().to_string();
        let mut request = SingleRequest::start(self.0.session_mut(), request, &address)?;
        io.run(&mut self.0, &mut request, deadline).await
    }

    /// Sends any request, and fails for an extension that the node does not support.
    pub(super) async fn demand(
        &mut self,
        io: &Io,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<Response> {
        let response = self.ask_if_supported(io, request, deadline).await?;
        response.ok_or_else(|| databases::unsupported(request.kind(), self.0.address().as_str()))
    }

    async fn ask_if_supported(
        &mut self,
        io: &Io,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<Option<Response>> {
        let is_supported = |link: &Link| link.session().capabilities().supports(request.kind());
        if !is_supported(&self.0) {
            // The reply announces the capabilities.
            let id = dqlite_proto::SIZED_TEXT_CLIENT;
            self.ask(io, &Request::Client { id }, deadline).await?;
        }
        if !is_supported(&self.0) {
            return Ok(None);
        }
        self.ask(io, request, deadline).await.map(Some)
    }

    async fn ask_view(&mut self, io: &Io, deadline: Instant) -> Result<NodeView> {
        let leader = self.ask(io, &Request::Leader, deadline).await;
        let leader = reply::known_leader(leader, self.0.address().as_str())?;
        let members = self.ask(io, &Request::cluster(), deadline).await?;
        let members = reply::members(members, self.0.address().as_str())?;
        Ok(NodeView { leader, members })
    }

    pub(super) async fn ask_status(
        &mut self,
        io: &Io,
        commit_timeout: Duration,
        deadline: Instant,
    ) -> Result<Option<String>> {
        let commit_timeout_ms = u64::try_from(commit_timeout.as_millis()).unwrap_or(u64::MAX);
        let request = Request::Status { commit_timeout_ms };
        let response = self.ask_if_supported(io, &request, deadline).await?;
        let status = response.map(|response| reply::status(&response, self.0.address().as_str()));
        status.transpose()
    }
}

pub(super) async fn view_of(
    config: &Config,
    address: &Address,
    deadline: Instant,
) -> Result<NodeView> {
    let io = Io::new();
    let link = io.connect(config, address, deadline).await?;
    NodeConnection(link).ask_view(&io, deadline).await
}
