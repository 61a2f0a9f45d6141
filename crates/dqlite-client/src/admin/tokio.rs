//! Async cluster administration.

use std::io;
use std::time::{Duration, Instant};

use tokio::io::{AsyncWrite, AsyncWriteExt};

use dqlite_proto::{File, Metadata, NodeInfo, Request, Response, Role};

use super::{
    ChangeOperation, Dump, MembershipChange, NextStep, NodeRef, NodeView, Piece, SingleRequest,
};
use crate::address::Address;
use crate::clock;
use crate::config::Config;
use crate::error::Result;
use crate::leader;
use crate::transport::tokio::TokioLink;

/// The time limit of requests that only read.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Administers the configured cluster. Each call has its own deadline and can be repeated after any
/// error.
#[derive(Debug)]
pub struct Admin {
    config: Config,
    link: Option<TokioLink>,
    force: bool,
}

impl Admin {
    /// Sends nothing before the first call.
    pub fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
            link: None,
            force: false,
        }
    }

    /// Skips the quorum check of the next change.
    pub const fn forced(&mut self) -> &mut Self {
        self.force = true;
        self
    }

    /// The current leader.
    pub async fn leader(&mut self) -> Result<NodeRef> {
        let deadline = clock::after(self.config.connect_timeout);
        loop {
            let (response, from) = self.ask_leader(&Request::Leader, deadline).await?;
            if let Some(leader) = super::leader(response, &from)? {
                return Ok(leader);
            }
            self.link = None;
        }
    }

    /// The members, as the leader knows them.
    pub async fn cluster(&mut self) -> Result<Vec<NodeInfo>> {
        let deadline = clock::after(self.config.connect_timeout);
        let (response, from) = self.ask_leader(&Request::cluster(), deadline).await?;
        super::members(response, &from)
    }

    /// Adds a node with a role. Does nothing if it exists already. A new voter must be reachable;
    /// see [`forced`](Self::forced).
    pub async fn add(&mut self, id: u64, address: &str, role: Role) -> Result<()> {
        self.change(MembershipChange::add(id, address, role)?).await
    }

    /// Changes the role of a member. A new voter must be reachable and may need a minute to catch
    /// up.
    pub async fn assign(&mut self, id: u64, role: Role) -> Result<()> {
        self.change(MembershipChange::Assign { id, role }).await
    }

    /// Removes a member. A leader first transfers its leadership, and a voter is first replaced by
    /// a reachable stand-by or spare. Fails for the last voter, and if no majority of the remaining
    /// voters is reachable; see [`forced`](Self::forced).
    pub async fn remove(&mut self, id: u64) -> Result<()> {
        self.change(MembershipChange::Remove { id }).await
    }

    /// Transfers leadership to a voter, or to one that the leader chooses.
    pub async fn transfer(&mut self, to: Option<u64>) -> Result<()> {
        self.change(MembershipChange::Transfer { to }).await
    }

    /// The metadata of a node.
    pub async fn describe(&self, address: &str) -> Result<Metadata> {
        super::metadata(
            &self.ask_node(address, &Request::describe()).await?,
            address,
        )
    }

    /// The status document of a node as JSON, whether or not it has a cluster; `None` if the node
    /// is unmodified or too old to send one.
    pub async fn status(&self, address: &str) -> Result<Option<String>> {
        let deadline = clock::now() + TIMEOUT;
        let node = Address::parse(address)?;
        let mut link = leader::tokio::connect(&self.config, &node, deadline).await?;
        ask(&mut link, &Request::Client { id: 0 }, deadline).await?;
        let request = SingleRequest::status(link.session_mut(), Duration::ZERO, address)?;
        let Some(mut request) = request else {
            return Ok(None);
        };
        super::status(&link.run(&mut request, deadline).await?, address).map(Some)
    }

    /// Sets the weight of a node until its restart.
    pub async fn weight(&self, address: &str, weight: u64) -> Result<()> {
        super::empty(
            &self.ask_node(address, &Request::Weight { weight }).await?,
            address,
        )
    }

    /// The files of a database, from the leader. The leader serves no other request while it copies
    /// them.
    pub async fn dump(&mut self, database: &str) -> Result<Vec<File>> {
        let deadline = clock::after(self.config.timeout);
        let (response, from) = self
            .ask_leader(&Request::Dump { name: database }, deadline)
            .await?;
        super::files(response, &from)
    }

    /// Writes the files of a database to the writers that `open` creates for each name and size.
    /// Returns the number of bytes. Data is passed on as it arrives and not collected in memory.
    /// The configured `timeout` limits each wait, not the whole transfer.
    pub async fn dump_to<W: AsyncWrite + Unpin>(
        &mut self,
        database: &str,
        mut open: impl FnMut(&str, u64) -> io::Result<W>,
    ) -> Result<u64> {
        let until = clock::after(self.config.timeout.min(self.config.connect_timeout));
        let mut link = leader::tokio::search(&self.config, None, until).await?;
        let address = link.address().to_string();
        let mut dump = Dump::start(link.session_mut(), database, &address)?;
        let (mut writer, mut total) = (None, 0);
        loop {
            let Some(piece) = dump.next(link.session_mut())? else {
                link.more(clock::after(self.config.timeout)).await?;
                continue;
            };
            let written = match piece {
                Piece::File { name, size } => {
                    let finished = finish(&mut writer).await;
                    finished.and_then(|()| open(&name, size).map(|w| writer = Some(w)))
                }
                Piece::Bytes(bytes) => {
                    total += bytes.len() as u64;
                    match &mut writer {
                        Some(writer) => writer.write_all(&bytes).await,
                        None => Ok(()),
                    }
                }
                Piece::End => {
                    finish(&mut writer).await.map_err(super::unwritten)?;
                    return Ok(total);
                }
            };
            written.map_err(super::unwritten)?;
        }
    }

    async fn change(&mut self, change: MembershipChange) -> Result<()> {
        let deadline = clock::after(change.timeout());
        let force = std::mem::take(&mut self.force);
        let mut operation = ChangeOperation::new(change, fastrand::u64(..)).forced(force);
        loop {
            match operation.next(clock::now(), deadline)? {
                NextStep::Done => return Ok(()),
                NextStep::Pause(time) => tokio::time::sleep(time).await,
                NextStep::FindLeader => {
                    let (response, from) = self.ask_leader(&Request::cluster(), deadline).await?;
                    operation.seen(super::members(response, &from)?, &from);
                }
                NextStep::Probe(nodes) => {
                    let mut up = Vec::new();
                    for node in nodes {
                        let until = clock::now() + super::REACH_TIMEOUT;
                        if reaches(&self.config, &node, until).await {
                            up.push(node);
                        }
                    }
                    operation.reached(up);
                }
                NextStep::Send(request) => {
                    let answer = self.ask_leader(&request, deadline).await;
                    let answer = answer.and_then(|(answer, from)| super::empty(&answer, &from));
                    if operation.answered(answer)? {
                        self.link = None;
                    }
                }
            }
        }
    }

    /// Sends a request to the leader. Also returns the address of the leader.
    async fn ask_leader(
        &mut self,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<(Response, String)> {
        let until = deadline.min(clock::after(self.config.connect_timeout));
        let mut link = match self.link.take() {
            Some(mut link) => match link.ready(deadline).await {
                Ok(()) => link,
                Err(_) => leader::tokio::search(&self.config, None, until).await?,
            },
            None => leader::tokio::search(&self.config, None, until).await?,
        };
        let response = ask(&mut link, request, deadline).await?;
        let address = link.address().leads_as().to_owned();
        self.link = Some(link);
        Ok((response, address))
    }

    async fn ask_node(&self, address: &str, request: &Request<'_>) -> Result<Response> {
        let deadline = clock::now() + TIMEOUT;
        let address = Address::parse(address)?;
        let mut link = leader::tokio::connect(&self.config, &address, deadline).await?;
        ask(&mut link, request, deadline).await
    }
}

async fn finish<W: AsyncWrite + Unpin>(writer: &mut Option<W>) -> io::Result<()> {
    match writer.take() {
        Some(mut writer) => writer.flush().await,
        None => Ok(()),
    }
}

async fn reaches(config: &Config, node: &str, deadline: Instant) -> bool {
    match Address::parse(node) {
        Ok(address) => probe(config, &address, deadline).await.is_ok(),
        Err(_) => false,
    }
}

/// Asks one node, leader or not, for the leader and the members.
pub async fn probe(config: &Config, address: &Address, deadline: Instant) -> Result<NodeView> {
    let mut link = leader::tokio::connect(config, address, deadline).await?;
    let leader = ask(&mut link, &Request::Leader, deadline).await;
    let leader = super::known_leader(leader, address.as_str())?;
    let members = ask(&mut link, &Request::cluster(), deadline).await?;
    Ok(NodeView {
        leader,
        members: super::members(members, address.as_str())?,
    })
}

async fn ask(link: &mut TokioLink, request: &Request<'_>, deadline: Instant) -> Result<Response> {
    let address = link.address().to_string();
    let mut ask = SingleRequest::start(link.session_mut(), request, &address)?;
    link.run(&mut ask, deadline).await
}
