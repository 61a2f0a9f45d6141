//! Blocking cluster administration.

use std::fmt;
use std::io::{self, Write};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use dqlite_proto::{File, Metadata, NodeInfo, Request, Response, Role};

use super::{
    ChangeOperation, Dump, MembershipChange, NextStep, NodeRef, NodeView, Piece, SingleRequest,
};
use crate::address::Address;
use crate::clock;
use crate::config::Config;
use crate::error::Result;
use crate::leader;
use crate::transport::nonblocking::{self, Interrupt, Link, never};

/// The time limit of requests that only read.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns true to end a call.
type InterruptHook = Box<dyn FnMut() -> bool + Send>;

/// Administers the configured cluster. Each call has its own deadline and can be repeated after any
/// error.
pub struct Admin {
    config: Config,
    link: Option<Link>,
    force: bool,
    /// Called at least every 100 ms; true ends the call.
    interrupt: Mutex<InterruptHook>,
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin")
            .field("config", &self.config)
            .finish_non_exhaustive()
    }
}

impl Admin {
    /// Sends nothing before the first call.
    pub fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
            link: None,
            force: false,
            interrupt: Mutex::new(Box::new(never)),
        }
    }

    /// Calls `interrupt` during each wait, at least every 100 ms. If it returns true, the call ends
    /// with an error of kind Usage.
    #[must_use]
    pub fn with_interrupt(mut self, interrupt: Box<dyn FnMut() -> bool + Send>) -> Self {
        self.interrupt = Mutex::new(interrupt);
        self
    }

    /// Skips the quorum check of the next change.
    pub const fn forced(&mut self) -> &mut Self {
        self.force = true;
        self
    }

    /// The current leader.
    pub fn leader(&mut self) -> Result<NodeRef> {
        let deadline = clock::later(Instant::now(), self.config.connect_timeout);
        loop {
            let (response, from) = self.ask_leader(&Request::Leader, deadline)?;
            if let Some(leader) = super::leader(response, &from)? {
                return Ok(leader);
            }
            self.link = None;
        }
    }

    /// The members, as the leader knows them.
    pub fn cluster(&mut self) -> Result<Vec<NodeInfo>> {
        let deadline = clock::later(Instant::now(), self.config.connect_timeout);
        let (response, from) = self.ask_leader(&Request::cluster(), deadline)?;
        super::members(response, &from)
    }

    /// Adds a node with a role. Does nothing if it exists already. A new voter must be reachable;
    /// see [`forced`](Self::forced).
    pub fn add(&mut self, id: u64, address: &str, role: Role) -> Result<()> {
        self.change(MembershipChange::add(id, address, role)?)
    }

    /// Changes the role of a member. A new voter must be reachable and may need a minute to catch
    /// up.
    pub fn assign(&mut self, id: u64, role: Role) -> Result<()> {
        self.change(MembershipChange::Assign { id, role })
    }

    /// Removes a member. A leader first transfers its leadership, and a voter is first replaced by
    /// a reachable stand-by or spare. Fails for the last voter, and if no majority of the remaining
    /// voters is reachable; see [`forced`](Self::forced).
    pub fn remove(&mut self, id: u64) -> Result<()> {
        self.change(MembershipChange::Remove { id })
    }

    /// Transfers leadership to a voter, or to one that the leader chooses.
    pub fn transfer(&mut self, to: Option<u64>) -> Result<()> {
        self.change(MembershipChange::Transfer { to })
    }

    /// The metadata of a node.
    pub fn describe(&self, address: &str) -> Result<Metadata> {
        super::metadata(&self.ask_node(address, &Request::describe())?, address)
    }

    /// The status document of a node as JSON, whether or not it has a cluster; `None` if the node
    /// is unmodified or too old to send one.
    pub fn status(&self, address: &str) -> Result<Option<String>> {
        let deadline = Instant::now() + TIMEOUT;
        let interrupt = &mut || is_interrupted(&self.interrupt);
        let node = Address::parse(address)?;
        let mut link = leader::blocking::connect(&self.config, &node, deadline, interrupt)?;
        status(&mut link, Duration::ZERO, deadline, interrupt)
    }

    /// Sets the weight of a node until its restart.
    pub fn weight(&self, address: &str, weight: u64) -> Result<()> {
        super::empty(
            &self.ask_node(address, &Request::Weight { weight })?,
            address,
        )
    }

    /// The files of a database, from the leader. The leader serves no other request while it copies
    /// them.
    pub fn dump(&mut self, database: &str) -> Result<Vec<File>> {
        let deadline = clock::later(Instant::now(), self.config.timeout);
        let (response, from) = self.ask_leader(&Request::Dump { name: database }, deadline)?;
        super::files(response, &from)
    }

    /// The files of a database, from the node at `address`, which may lag behind the leader.
    pub fn dump_from(&self, address: &str, database: &str) -> Result<Vec<File>> {
        let response = self.ask_node(address, &Request::Dump { name: database })?;
        super::files(response, address)
    }

    /// Writes the files of a database to the writers that `open` creates for each name and size.
    /// Returns the number of bytes. Data is passed on as it arrives and not collected in memory.
    /// The configured `timeout` limits each wait, not the whole transfer.
    pub fn dump_to<W: Write>(
        &mut self,
        database: &str,
        mut open: impl FnMut(&str, u64) -> io::Result<W>,
    ) -> Result<u64> {
        let deadline = clock::later(Instant::now(), self.config.timeout);
        let until = deadline.min(clock::later(Instant::now(), self.config.connect_timeout));
        let mut link = leader::blocking::search(&self.config, None, until, &mut || {
            is_interrupted(&self.interrupt)
        })?;
        let address = link.address().to_string();
        let mut dump = Dump::start(link.session_mut(), database, &address)?;
        let (mut writer, mut total) = (None, 0);
        loop {
            let Some(piece) = dump.next(link.session_mut())? else {
                nonblocking::more(
                    &mut link,
                    clock::later(Instant::now(), self.config.timeout),
                    &mut || is_interrupted(&self.interrupt),
                )?;
                continue;
            };
            let written = match piece {
                Piece::File { name, size } => {
                    finish(&mut writer).and_then(|()| open(&name, size).map(|w| writer = Some(w)))
                }
                Piece::Bytes(bytes) => {
                    total += bytes.len() as u64;
                    writer.iter_mut().try_for_each(|w| w.write_all(&bytes))
                }
                Piece::End => {
                    finish(&mut writer).map_err(super::unwritten)?;
                    return Ok(total);
                }
            };
            written.map_err(super::unwritten)?;
        }
    }

    fn change(&mut self, change: MembershipChange) -> Result<()> {
        let deadline = clock::later(Instant::now(), change.timeout());
        let force = std::mem::take(&mut self.force);
        let mut operation = ChangeOperation::new(change, fastrand::u64(..)).forced(force);
        loop {
            match operation.next(Instant::now(), deadline)? {
                NextStep::Done => return Ok(()),
                NextStep::Pause(time) => std::thread::sleep(time),
                NextStep::FindLeader => {
                    let (response, from) = self.ask_leader(&Request::cluster(), deadline)?;
                    operation.seen(super::members(response, &from)?, &from);
                }
                NextStep::Probe(nodes) => {
                    let mut up = Vec::new();
                    for node in nodes {
                        let until = Instant::now() + super::REACH_TIMEOUT;
                        if reaches(&self.config, &node, until) {
                            up.push(node);
                        }
                    }
                    operation.reached(up);
                }
                NextStep::Send(request) => {
                    let answer = self.ask_leader(&request, deadline);
                    let answer = answer.and_then(|(answer, from)| super::empty(&answer, &from));
                    if operation.answered(answer)? {
                        self.link = None;
                    }
                }
            }
        }
    }

    /// Sends a request to the leader. Also returns the address of the leader.
    fn ask_leader(
        &mut self,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<(Response, String)> {
        let until = deadline.min(clock::later(Instant::now(), self.config.connect_timeout));
        let usable = |link: &mut Link| {
            nonblocking::ready(link, deadline, &mut || is_interrupted(&self.interrupt)).is_ok()
        };
        let mut link = match self.link.take_if(usable) {
            Some(link) => link,
            None => leader::blocking::search(&self.config, None, until, &mut || {
                is_interrupted(&self.interrupt)
            })?,
        };
        let response = ask(&mut link, request, deadline, &mut || {
            is_interrupted(&self.interrupt)
        })?;
        let address = link.address().leads_as().to_owned();
        self.link = Some(link);
        Ok((response, address))
    }

    fn ask_node(&self, address: &str, request: &Request<'_>) -> Result<Response> {
        let deadline = Instant::now() + TIMEOUT;
        let address = Address::parse(address)?;
        let mut link = leader::blocking::connect(&self.config, &address, deadline, &mut || {
            is_interrupted(&self.interrupt)
        })?;
        ask(&mut link, request, deadline, &mut || {
            is_interrupted(&self.interrupt)
        })
    }
}

fn is_interrupted(interrupt: &Mutex<InterruptHook>) -> bool {
    let mut interrupt = interrupt.lock().unwrap_or_else(PoisonError::into_inner);
    interrupt()
}

fn finish<W: Write>(writer: &mut Option<W>) -> io::Result<()> {
    writer.take().map_or(Ok(()), |mut writer| writer.flush())
}

fn reaches(config: &Config, node: &str, deadline: Instant) -> bool {
    match Address::parse(node) {
        Ok(address) => probe(config, &address, deadline).is_ok(),
        Err(_) => false,
    }
}

/// Asks one node, leader or not, for the leader and the members.
pub fn probe(config: &Config, address: &Address, deadline: Instant) -> Result<NodeView> {
    NodeConnection::open(config, address, deadline)?.view(deadline)
}

/// A connection to one node, leader or not, for several questions about it.
#[derive(Debug)]
pub struct NodeConnection(Link);

impl NodeConnection {
    /// Connects to the node. If that fails, [`attempts`](crate::Error::attempts) may tell how.
    pub fn open(config: &Config, address: &Address, deadline: Instant) -> Result<Self> {
        leader::blocking::connect(config, address, deadline, &mut never).map(Self)
    }

    /// The leader and the members, as the node knows them.
    pub fn view(&mut self, deadline: Instant) -> Result<NodeView> {
        let leader = ask(&mut self.0, &Request::Leader, deadline, &mut never);
        let leader = super::known_leader(leader, self.0.address().as_str())?;
        let members = ask(&mut self.0, &Request::cluster(), deadline, &mut never)?;
        let address = self.0.address().as_str();
        Ok(NodeView {
            leader,
            members: super::members(members, address)?,
        })
    }

    /// The metadata of the node.
    pub fn describe(&mut self, deadline: Instant) -> Result<Metadata> {
        let response = ask(&mut self.0, &Request::describe(), deadline, &mut never)?;
        super::metadata(&response, self.0.address().as_str())
    }

    /// Like [`Admin::status`]. Unless `commit_timeout` is zero, a leader first commits an empty
    /// entry, waits at most so long for it, and reports the result under `commit`.
    pub fn status(
        &mut self,
        commit_timeout: Duration,
        deadline: Instant,
    ) -> Result<Option<String>> {
        status(&mut self.0, commit_timeout, deadline, &mut never)
    }
}

fn status(
    link: &mut Link,
    commit_timeout: Duration,
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<Option<String>> {
    let address = link.address().to_string();
    ask(link, &Request::Client { id: 0 }, deadline, &mut *interrupt)?;
    let request = SingleRequest::status(link.session_mut(), commit_timeout, &address)?;
    let Some(mut request) = request else {
        return Ok(None);
    };
    let response = nonblocking::run(link, &mut request, deadline, interrupt)?;
    super::status(&response, &address).map(Some)
}

fn ask(
    link: &mut Link,
    request: &Request<'_>,
    deadline: Instant,
    interrupt: Interrupt<'_>,
) -> Result<Response> {
    let address = link.address().to_string();
    let mut ask = SingleRequest::start(link.session_mut(), request, &address)?;
    nonblocking::run(link, &mut ask, deadline, interrupt)
}
