//! Making a copy: the choice of the node, and the dialogue with it.

mod pages;

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use dqlite_proto::{Code, NodeInfo, Outcome, Request, Retry, Role};

use super::acknowledged::Acknowledged;
use super::{Lag, LocalCopy, Stamp, TemporaryFile};
use crate::address::Address;
use crate::admin::blocking::Admin;
use crate::admin::existence::{self, DumpStart};
use crate::admin::{self, DatabaseInfo, Dump, NodeView, Piece, SingleRequest};
use crate::clock;
use crate::config::Config;
use crate::connection::blocking::Connection;
use crate::consistency::Consistency;
use crate::error::{Error, ErrorKind, Result, reason};
use crate::leader;
use crate::local_copy::database_file::DatabaseFileWriter;
use crate::transport::nonblocking::{self, Interrupt, Link};

/// The timeout for reaching a node and reading its state. Then the next one is asked.
const GREETING_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest pause between parts of a copy. Then another node is asked.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);

/// A request for copies of a database.
#[derive(Clone, Debug)]
pub(super) struct CopyRequest {
    pub(super) config: Config,
    pub(super) directory: Arc<Path>,
    /// The only permitted source.
    pub(super) node: Option<Address>,
    /// True if the source must have every write that was acknowledged before.
    pub(super) is_current: bool,
    /// The source of the last copy. It is tried first.
    last_node: Arc<Mutex<Option<Address>>>,
    pub(super) progress: Option<Progress>,
}

/// A function that is called with the bytes that have arrived and their total.
#[derive(Clone)]
pub(super) struct Progress(pub(super) Arc<dyn Fn(u64, u64) + Send + Sync>);

impl fmt::Debug for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Progress")
    }
}

impl CopyRequest {
    pub(super) fn new(config: &Config, directory: &Path) -> Self {
        Self {
            config: config.clone(),
            directory: directory.into(),
            node: None,
            is_current: false,
            last_node: Arc::default(),
            progress: None,
        }
    }

    fn last_node(&self) -> MutexGuard<'_, Option<Address>> {
        self.last_node
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Copies the database from the first node that has it. Followers are asked first.
    pub(super) fn fetch(&self, interrupt: Interrupt<'_>) -> Result<LocalCopy> {
        #[cfg(feature = "tokio")]
        if self.config.dialer.is_some() {
            let text = "local copies cannot be made through a dialer";
            return Err(Error::config(text));
        }

        let ask = || Acknowledged::ask(&self.config, &mut *interrupt);
        let needed = self.is_current.then(ask).transpose()?;
        let mut deadline = clock::later(Instant::now(), self.config.connect_timeout);
        let mut order = Order::new(self, needed.as_ref().map(Acknowledged::leader))?;
        let mut misses = Vec::new();

        while let Some(address) = order.next() {
            let until = deadline.min(Instant::now() + GREETING_TIMEOUT);
            let copied = match self.greet(&address, until, &mut *interrupt) {
                Ok((_, view)) if order.puts_off(&address, &view) => continue,
                Ok((link, view)) => {
                    let begun = Instant::now();
                    let copied = self.copy(link, &view, needed.as_ref(), &mut *interrupt);
                    if copied.as_ref().is_err_and(pages::is_needed) {
                        return self.copy_large(&address, &view, interrupt);
                    }
                    // A copy that fails late must leave the other nodes their time.
                    deadline = clock::later(deadline, begun.elapsed());
                    copied
                }
                Err(error) => Err(error),
            };

            match copied {
                // An error of the caller. Another node would not help.
                Err(error) if error.kind() == ErrorKind::Usage => return Err(error),
                Err(error) => misses.push(error),
                Ok(copy) => {
                    *self.last_node() = Some(address);
                    return Ok(copy);
                }
            }
        }
        Err(self.missed(misses))
    }

    fn greet(
        &self,
        address: &Address,
        until: Instant,
        interrupt: Interrupt<'_>,
    ) -> Result<(Link, NodeView)> {
        let mut link = leader::blocking::connect(&self.config, address, until, &mut *interrupt)?;
        let text = link.address().to_string();
        let mut ask = |request: &Request<'_>| {
            let mut ask = SingleRequest::start(link.session_mut(), request, &text)?;
            nonblocking::run(&mut link, &mut ask, until, &mut *interrupt)
        };
        let view = NodeView {
            leader: admin::reply::leader(ask(&Request::Leader)?, &text)?,
            members: admin::reply::members(ask(&Request::cluster())?, &text)?,
        };
        Ok((link, view))
    }

    fn copy(
        &self,
        mut link: Link,
        view: &NodeView,
        needed: Option<&Acknowledged>,
        interrupt: Interrupt<'_>,
    ) -> Result<LocalCopy> {
        let address = link.address().clone();
        let role = role(&address, &view.members);
        if role == Some(Role::Spare) {
            let text = format!("{address} is a spare, which holds no data");
            let error = Error::new(ErrorKind::Connect, text).with_address(address.as_str());
            return Err(error.with_outcome(Outcome::Refused, Retry::Elsewhere));
        }
        if let Some(needed) = needed {
            needed.wait_for(&self.config, &address, &mut *interrupt)?;
        }

        let lag = lag(&address, view);
        let may_lag = needed.is_none() && lag != Lag::Led;
        let copied = self.stamped(address.to_string(), role, lag, || {
            self.receive(&mut link, interrupt)
        });
        match copied {
            Err(error) if may_lag && existence::is_missing(&error) => {
                Err(error.with_suffix(", which may lag behind the leader"))
            }
            copied => copied,
        }
    }

    /// Copies a database that `node` has refused to dump because of its size. The leader is
    /// preferred, because a follower ends a query after ten minutes.
    fn copy_large(
        &self,
        node: &Address,
        view: &NodeView,
        interrupt: Interrupt<'_>,
    ) -> Result<LocalCopy> {
        let lag = lag(node, view);
        if self.node.is_none() || lag == Lag::Led {
            let config = self.config.clone().with_consistency(Consistency::Leader);
            let mut leader = Connection::open(&config)?;
            let address = leader.address().to_owned();
            let is_same = is_itself(node, &address);
            if self.node.is_none() || is_same {
                let copied = self.stamped(address, Some(Role::Voter), Lag::Led, || {
                    pages::receive(self, &mut leader, &mut *interrupt)
                });
                match copied {
                    Err(error) if error.code() == Some(Code::CORRUPT) && !is_same => {}
                    copied => return copied,
                }
            }
        }

        let lag = if lag == Lag::Led { Lag::Unknown } else { lag };
        let mut local = pages::connect_locally(&self.config, node)?;
        self.stamped(node.to_string(), role(node, &view.members), lag, || {
            pages::receive(self, &mut local, interrupt)
        })
    }

    /// Adds the source and the time to the file that `receive` writes.
    fn stamped(
        &self,
        address: String,
        role: Option<Role>,
        lag: Lag,
        receive: impl FnOnce() -> Result<(TemporaryFile, u64)>,
    ) -> Result<LocalCopy> {
        let (taken, asked) = (SystemTime::now(), clock::now());
        let (file, bytes) = receive()?;
        let stamp = Stamp {
            database: self.config.database.clone(),
            address,
            taken,
            role,
            lag,
            bytes,
        };
        Ok(LocalCopy {
            file: Arc::new(file),
            stamp: Arc::new(stamp),
            asked,
        })
    }

    /// Calls the function of the caller with the bytes that have arrived and their total.
    pub(super) fn report(&self, arrived: u64, total: u64) {
        if let Some(progress) = &self.progress {
            (progress.0)(arrived, total);
        }
    }

    fn receive(&self, link: &mut Link, interrupt: Interrupt<'_>) -> Result<(TemporaryFile, u64)> {
        let address = link.address().to_string();
        let database = &self.config.database;
        let mut writer =
            DatabaseFileWriter::begin(&self.directory).map_err(|error| self.unwritten(error))?;
        let mut dump = Dump::start(link.session_mut(), database, &address)?;
        let (mut arrived, mut total, mut start) = (0, 0, DumpStart::default());

        loop {
            let piece = match dump.next(link.session_mut()) {
                Err(error) if existence::is_missing(&error) => {
                    return Err(existence::explain(error, database, self.list(&address)));
                }
                piece => piece?,
            };
            let Some(piece) = piece else {
                // The node reads the whole database before it sends the first part.
                let limit = match arrived {
                    0 => self.config.timeout,
                    _ => self.config.timeout.min(SILENCE_TIMEOUT),
                };
                let until = clock::later(Instant::now(), limit);
                nonblocking::more(link, until, &mut *interrupt)?;
                continue;
            };

            match &piece {
                Piece::File { size, .. } => total += size,
                Piece::Bytes(bytes) => {
                    arrived += bytes.len() as u64;
                    start.take(bytes);
                }
                Piece::End => break,
            }
            self.report(arrived, total);
            writer.take(piece).map_err(|error| self.unwritten(error))?;
        }

        if start.is_blank() {
            existence::require_listed(database, self.list(&address), &address)?;
        }
        let landed = writer.finish().map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => Error::connect(&address, error),
            _ => self.unwritten(error),
        })?;
        landed.ok_or_else(|| Error::connect(&address, "the dump is empty"))
    }

    fn list(&self, address: &str) -> Result<Vec<DatabaseInfo>> {
        Admin::new(&self.config).databases_from(address)
    }

    /// The file cannot be written.
    pub(super) fn unwritten(&self, error: io::Error) -> Error {
        let directory = self.directory.display();
        let text = format!(
            "cannot keep a local copy in {directory}: {}",
            reason(&error)
        );
        Error::usage(text).with_source(error)
    }

    /// The error if no node returned a copy: a rejection by a server, else the failure of each
    /// node.
    fn missed(&self, mut misses: Vec<Error>) -> Error {
        // A follower that lacks the database may only lag. So any other rejection says more, and
        // so does the leader, which is asked last.
        let is_refusal = |miss: &Error| miss.failure().is_some() && !existence::is_missing(miss);
        let refusal = misses.iter().position(is_refusal);
        if let Some(at) = refusal.or_else(|| misses.iter().rposition(existence::is_missing)) {
            return misses.swap_remove(at);
        }
        if misses.len() == 1 {
            return misses.swap_remove(0);
        }
        let mut text = format!("no node returned a copy of {}", self.config.database);
        for miss in &misses {
            text.push_str("\n  ");
            text.push_str(&miss.to_string());
        }
        Error::new(ErrorKind::Connect, text).with_outcome(Outcome::NotSent, Retry::Elsewhere)
    }
}

/// The order in which nodes are asked.
struct Order {
    next: VecDeque<Address>,
    /// All addresses that were or will be asked.
    known: Vec<Address>,
    /// True if the leader can still be moved to the end.
    may_put_off: bool,
}

impl Order {
    /// The source of the last copy, then members that hold data and are not known to lead, then the
    /// configured addresses, then the leader.
    fn new(request: &CopyRequest, leader: Option<&Address>) -> Result<Self> {
        let mut order = Self {
            next: VecDeque::new(),
            known: Vec::new(),
            may_put_off: request.node.is_none(),
        };
        if let Some(node) = &request.node {
            order.add(node.clone());
            return Ok(order);
        }

        let leader = leader.cloned().or_else(|| request.config.leader());
        let is_leader = |address: &Address| leader.as_ref() == Some(address);
        let members = request.config.store.get()?;
        let last_node = request.last_node().clone();
        let given = request.config.hosts.iter().cloned();
        for address in last_node.into_iter().chain(holders(&members)).chain(given) {
            if !is_leader(&address) {
                order.add(address);
            }
        }
        if let Some(leader) = leader {
            order.add(leader);
        }
        Ok(order)
    }

    fn add(&mut self, address: Address) {
        if !self.known.contains(&address) {
            self.known.push(address.clone());
            self.next.push_back(address);
        }
    }

    fn next(&mut self) -> Option<Address> {
        self.next.pop_front()
    }

    /// Moves a node to the end if it turns out to be the leader, to reduce its load.
    fn puts_off(&mut self, address: &Address, view: &NodeView) -> bool {
        let leads = |leader: &admin::NodeRef| is_itself(address, &leader.address);
        let is_leader = view.leader.as_ref().is_some_and(leads);
        if !is_leader || !self.may_put_off {
            return false;
        }
        for other in holders(&view.members) {
            if !is_itself(address, other.as_str()) {
                self.add(other);
            }
        }
        if self.next.is_empty() {
            return false;
        }
        self.may_put_off = false;
        self.next.push_back(address.clone());
        true
    }
}

/// The addresses of members that hold data. Stand-bys come first, because voters have more load.
fn holders(members: &[NodeInfo]) -> impl Iterator<Item = Address> {
    let with = |role| members.iter().filter(move |member| member.role == role);
    let ordered = with(Role::StandBy).chain(with(Role::Voter));
    ordered.filter_map(|member| Address::advertised(&member.address).ok())
}

fn is_itself(address: &Address, named: &str) -> bool {
    Address::advertised(named).is_ok_and(|named| address.is_named(&named))
}

fn lag(address: &Address, view: &NodeView) -> Lag {
    match &view.leader {
        Some(leader) if is_itself(address, &leader.address) => Lag::Led,
        Some(leader) => Lag::Followed(leader.address.clone()),
        None => Lag::Unknown,
    }
}

fn role(address: &Address, members: &[NodeInfo]) -> Option<Role> {
    let itself = |member: &&NodeInfo| is_itself(address, &member.address);
    members.iter().find(itself).map(|member| member.role)
}
