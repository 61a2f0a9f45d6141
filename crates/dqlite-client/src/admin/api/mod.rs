//! Cluster administration, in both [modes](crate::mode).

mod node_connection;
mod sessions;

use std::collections::VecDeque;
use std::fmt;
use std::io::Read;
use std::time::{Duration, Instant};

use dqlite_proto::{Code, File, Metadata, NodeInfo, Request, Response, Role};

use super::Io;
use super::mode::{self, Link, calls};
use crate::address::Address;
use crate::admin::existence::{self, DumpStart};
use crate::admin::membership_change::{ChangeOperation, MembershipChange, NextStep};
use crate::admin::{DatabaseInfo, Dump, IfExists, NodeRef, Piece, databases, reply};
use crate::clock;
use crate::config::Config;
use crate::connection::shared::driver::Driver as _;
use crate::error::Result;

pub use node_connection::{NodeConnection, probe};

/// The timeout of a request to one node.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// A node that does not respond within this time counts as unreachable.
const REACH_TIMEOUT: Duration = Duration::from_secs(2);

/// The pause before the next search for a leader.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Administers the configured cluster. Each call has its own deadline. All but those that change
/// whole databases can be repeated after any error.
pub struct Admin {
    config: Config,
    link: Option<NodeConnection>,
    force: bool,
    pub(super) io: Io,
}

/// A dump on its connection.
pub(super) struct RunningDump {
    link: Link,
    dump: Dump,
    read_ahead: VecDeque<Piece>,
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
            io: Io::new(),
        }
    }

    /// Skips the quorum check of the next change.
    pub const fn forced(&mut self) -> &mut Self {
        self.force = true;
        self
    }

    calls!(
        /// The current leader.
        pub async fn leader(&mut self) -> Result<NodeRef> {
            let deadline = clock::after(self.config.connect_timeout);
            loop {
                let (response, from) = self.ask_leader(&Request::Leader, deadline).await?;
                if let Some(leader) = reply::leader(response, &from)? {
                    return Ok(leader);
                }
                self.link = None;
            }
        }

        /// The members, as the leader knows them.
        pub async fn cluster(&mut self) -> Result<Vec<NodeInfo>> {
            let deadline = clock::after(self.config.connect_timeout);
            let (response, from) = self.ask_leader(&Request::cluster(), deadline).await?;
            reply::members(response, &from)
        }

        /// Adds a node with a role. Does nothing if it exists already. A new voter must be
        /// reachable; see [`forced`](Self::forced).
        pub async fn add(&mut self, id: u64, address: &str, role: Role) -> Result<()> {
            self.change(MembershipChange::add(id, address, role)?).await
        }

        /// Changes the role of a member. A new voter must be reachable and may need a minute to
        /// catch up.
        pub async fn assign(&mut self, id: u64, role: Role) -> Result<()> {
            self.change(MembershipChange::Assign { id, role }).await
        }

        /// Removes a member. A leader first transfers its leadership, and a voter is first replaced
        /// by a reachable stand-by or spare. Fails for the last voter, and if no majority of the
        /// remaining voters is reachable; see [`forced`](Self::forced).
        pub async fn remove(&mut self, id: u64) -> Result<()> {
            self.change(MembershipChange::Remove { id }).await
        }

        /// Transfers leadership to a voter, or to one that the leader chooses.
        pub async fn transfer(&mut self, to: Option<u64>) -> Result<()> {
            self.change(MembershipChange::Transfer { to }).await
        }

        /// The metadata of a node.
        pub async fn describe(&self, address: &str) -> Result<Metadata> {
            let response = self.ask_node(address, &Request::describe()).await?;
            reply::metadata(&response, address)
        }

        /// The status document of a node as JSON, whether or not it has a cluster; `None` if it is
        /// an upstream node.
        pub async fn status(&self, address: &str) -> Result<Option<String>> {
            let (mut node, deadline) = self.connect(address).await?;
            node.ask_status(&self.io, Duration::ZERO, deadline).await
        }

        /// Sets the weight of a node until its restart.
        pub async fn weight(&self, address: &str, weight: u64) -> Result<()> {
            let response = self.ask_node(address, &Request::Weight { weight }).await?;
            reply::empty(&response, address)
        }

        /// The files of a database, from the leader. The leader serves no other request while it
        /// copies them. Fails with [`Code::DQLITE_NOTFOUND`] if the database was never written to.
        pub async fn dump(&mut self, database: &str) -> Result<Vec<File>> {
            let deadline = clock::after(self.config.timeout);
            let request = Request::Dump { name: database };
            let (response, from) = match self.ask_leader(&request, deadline).await {
                Err(error) if existence::is_missing(&error) => {
                    return Err(existence::explain(error, database, self.list().await));
                }
                answer => answer?,
            };

            let files = reply::files(response, &from)?;
            if existence::are_blank(&files) {
                existence::require_listed(database, self.list().await, &from)?;
            }
            Ok(files)
        }

        /// The files of a database, from the node at `address`, which may lag behind the leader.
        pub async fn dump_from(&self, address: &str, database: &str) -> Result<Vec<File>> {
            let request = Request::Dump { name: database };
            let response = match self.ask_node(address, &request).await {
                Err(error) if existence::is_missing(&error) => {
                    let listed = self.list_from(address).await;
                    return Err(existence::explain(error, database, listed));
                }
                answer => answer?,
            };

            let files = reply::files(response, address)?;
            if existence::are_blank(&files) {
                existence::require_listed(database, self.list_from(address).await, address)?;
            }
            Ok(files)
        }

        /// Fails if the configured database does not exist. For commands that read it with SQL:
        /// they pass what `PRAGMA schema_version` has returned.
        #[doc(hidden)]
        pub async fn require_database(&mut self, schema_version: i64) -> Result<()> {
            if schema_version != 0 {
                return Ok(());
            }

            let deadline = clock::after(self.config.connect_timeout);
            let (_, leader) = self.ask_leader(&Request::Leader, deadline).await?;
            let listed = self.list().await;
            existence::require_listed(&self.config.database, listed, &leader)
        }

        /// The databases that have been written to, in the order of their names, from the leader.
        pub async fn databases(&mut self) -> Result<Vec<DatabaseInfo>> {
            self.list().await
        }

        /// Lists the databases of the node at `address`, which may lag behind the leader.
        pub async fn databases_from(&self, address: &str) -> Result<Vec<DatabaseInfo>> {
            self.list_from(address).await
        }

        /// Deletes a database on all nodes. Returns false if it did not exist. The next statement
        /// of each of its clients fails with [`Code::CANTOPEN`].
        pub async fn drop_database(&mut self, name: &str) -> Result<bool> {
            match self
                .change_through_leader(&Request::DropDatabase { name })
                .await
            {
                Ok(()) => Ok(true),
                Err(error) if error.code() == Some(Code::CANTOPEN) => Ok(false),
                Err(error) => Err(error),
            }
        }

        /// Makes the database `name` a copy of `source`, atomically. Clients of both stay
        /// connected. Fails with [`Code::CANTOPEN`] if `source` does not exist.
        pub async fn copy_database(
            &mut self,
            source: &str,
            name: &str,
            existing: IfExists,
        ) -> Result<()> {
            let request = Request::CopyDatabase {
                source,
                name,
                replace: existing.to_wire(),
            };
            match self.change_through_leader(&request).await {
                Err(error) if error.code() == Some(Code::CANTOPEN) => {
                    Err(existence::explain(error, source, self.list().await))
                }
                copied => copied,
            }
        }

        /// Revokes a name for the whole cluster, or undoes that.
        #[doc(hidden)]
        pub async fn revoke(&mut self, name: &str, revokes: bool) -> Result<()> {
            let undo = (!revokes).into();
            self.change_through_leader(&Request::Revoke { name, undo })
                .await
        }

        /// For `dqlite archive forget`.
        #[doc(hidden)]
        pub async fn forget_archive(&mut self) -> Result<()> {
            self.change_through_leader(&Request::ForgetArchive).await
        }

        /// For `dqlite archive claim`.
        #[doc(hidden)]
        pub async fn claim_archive(&mut self) -> Result<()> {
            self.change_through_leader(&Request::ClaimArchive).await
        }

        /// Makes a SQLite file of `bytes` the content of a database, atomically. The file needs
        /// pages of 4096 bytes and UTF-8. The node checks its header and that it arrives unchanged,
        /// but not its integrity. The configured `timeout` limits each wait.
        ///
        /// `file` is read on the calling thread, at most 4 MiB at a time. [`Code::NOTFOUND`] means
        /// that the leader or another member is an upstream node.
        pub async fn restore_database(
            &mut self,
            name: &str,
            file: &mut (dyn Read + Send),
            bytes: u64,
            existing: IfExists,
        ) -> Result<()> {
            self.upload(databases::Upload::new(name, file, bytes, existing))
                .await
        }

        /// For `dqlite restore --force`. Before it replaces the database, the leader holds the
        /// write lock until `is_saved` returns true; `None` gives up. A leader of version 0.4.0
        /// acts as with [`IfExists::Fail`].
        #[doc(hidden)]
        pub async fn restore_after_saving(
            &mut self,
            name: &str,
            file: &mut (dyn Read + Send),
            bytes: u64,
            is_saved: &mut (dyn FnMut() -> Option<bool> + Send),
        ) -> Result<()> {
            let upload = databases::Upload::new(name, file, bytes, IfExists::Replace);
            self.upload(upload.after_saving(is_saved)).await
        }
    );

    async fn list(&mut self) -> Result<Vec<DatabaseInfo>> {
        let deadline = clock::after(self.config.connect_timeout);
        let (response, from) = self.ask_leader(&Request::Databases, deadline).await?;
        databases::list(response, &from)
    }

    async fn list_from(&self, address: &str) -> Result<Vec<DatabaseInfo>> {
        let (mut node, deadline) = self.connect(address).await?;
        let request = Request::Databases;
        databases::list(node.demand(&self.io, &request, deadline).await?, address)
    }

    async fn change(&mut self, change: MembershipChange) -> Result<()> {
        let deadline = clock::after(change.timeout());
        let force = std::mem::take(&mut self.force);
        let mut operation = ChangeOperation::new(change, fastrand::u64(..)).forced(force);

        loop {
            match operation.next(clock::now(), deadline)? {
                NextStep::Done => return Ok(()),
                NextStep::Pause(time) => Link::sleep(time).await,
                NextStep::FindLeader => {
                    let (response, from) = self.ask_leader(&Request::cluster(), deadline).await?;
                    operation.seen(reply::members(response, &from)?, &from);
                }
                NextStep::Probe(nodes) => {
                    let mut up = Vec::new();
                    for node in nodes {
                        let until = clock::now() + REACH_TIMEOUT;
                        if reaches(&self.config, &node, until).await {
                            up.push(node);
                        }
                    }
                    operation.reached(up);
                }
                NextStep::Send(request) => {
                    let answer = self.ask_leader(&request, deadline).await;
                    let answer = answer.and_then(|(answer, from)| reply::empty(&answer, &from));
                    if operation.answered(answer)? {
                        self.link = None;
                    }
                }
            }
        }
    }

    /// Repeats the request while nodes refuse it because they do not lead.
    async fn change_through_leader(&mut self, request: &Request<'_>) -> Result<()> {
        let deadline = clock::after(self.config.timeout);
        loop {
            match self.ask_leader(request, deadline).await {
                Ok((response, from)) => return reply::empty(&response, &from),
                Err(error)
                    if error.code() == Some(Code::NOT_LEADER)
                        && clock::now() + RETRY_DELAY < deadline =>
                {
                    Link::sleep(RETRY_DELAY).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Sends a request to the leader. Also returns the address of the leader.
    async fn ask_leader(
        &mut self,
        request: &Request<'_>,
        deadline: Instant,
    ) -> Result<(Response, String)> {
        let mut known = self.link.take();
        if let Some(leader) = &mut known
            && self.io.ready(&mut leader.0, deadline).await.is_err()
        {
            known = None;
        }
        let mut leader = match known {
            Some(leader) => leader,
            None => NodeConnection(self.find_leader(deadline).await?),
        };
        let response = leader.demand(&self.io, request, deadline).await?;
        let address = leader.0.address().leads_as().to_owned();
        self.link = Some(leader);
        Ok((response, address))
    }

    async fn find_leader(&self, deadline: Instant) -> Result<Link> {
        let deadline = deadline.min(clock::after(self.config.connect_timeout));
        self.io.search(&self.config, deadline).await
    }

    async fn ask_node(&self, address: &str, request: &Request<'_>) -> Result<Response> {
        let (mut node, deadline) = self.connect(address).await?;
        node.ask(&self.io, request, deadline).await
    }

    /// Connects to one node. Also returns the deadline of a request to it.
    async fn connect(&self, address: &str) -> Result<(NodeConnection, Instant)> {
        let (address, deadline) = (Address::parse(address)?, clock::after(NODE_TIMEOUT));
        let link = self.io.connect(&self.config, &address, deadline).await?;
        Ok((NodeConnection(link), deadline))
    }

    /// Requests a dump from the leader, on a connection of its own. Reads ahead until the database
    /// is known to exist, so that the caller creates no file for one that does not.
    pub(super) async fn start_dump(&mut self, database: &str) -> Result<RunningDump> {
        let mut link = self.find_leader(clock::after(self.config.timeout)).await?;
        let address = link.address().to_string();
        let mut dump = Dump::start(link.session_mut(), database, &address)?;

        let (mut read_ahead, mut start) = (VecDeque::new(), DumpStart::default());
        while start.is_blank() && read_ahead.back() != Some(&Piece::End) {
            let piece = match self.receive_piece(&mut link, &mut dump).await {
                Err(error) if existence::is_missing(&error) => {
                    return Err(existence::explain(error, database, self.list().await));
                }
                piece => piece?,
            };
            if let Piece::Bytes(bytes) = &piece {
                start.take(bytes);
            }
            read_ahead.push_back(piece);
        }
        if start.is_blank() {
            existence::require_listed(database, self.list().await, &address)?;
        }

        Ok(RunningDump {
            link,
            dump,
            read_ahead,
        })
    }

    /// Sends the requests of a restore to the leader, on a connection of its own.
    async fn upload(&self, mut upload: databases::Upload<'_>) -> Result<()> {
        let link = self.find_leader(clock::after(self.config.timeout)).await?;
        let (address, mut leader) = (link.address().to_string(), NodeConnection(link));
        loop {
            let (request, deadline) = (upload.request(), clock::after(self.config.timeout));
            let reply = leader.demand(&self.io, &request, deadline).await;
            if !upload.advance(&reply.map_err(|error| upload.judge(error))?, &address)? {
                return Ok(());
            }
        }
    }

    /// Waits for the next piece of a dump.
    pub(super) async fn next_piece(&self, running: &mut RunningDump) -> Result<Piece> {
        if let Some(piece) = running.read_ahead.pop_front() {
            return Ok(piece);
        }
        self.receive_piece(&mut running.link, &mut running.dump)
            .await
    }

    async fn receive_piece(&self, link: &mut Link, dump: &mut Dump) -> Result<Piece> {
        loop {
            if let Some(piece) = dump.next(link.session_mut())? {
                return Ok(piece);
            }
            let deadline = clock::after(self.config.timeout);
            self.io.more(link, deadline).await?;
        }
    }
}

async fn reaches(config: &Config, node: &str, deadline: Instant) -> bool {
    let Ok(address) = Address::parse(node) else {
        return false;
    };
    let view = node_connection::view_of(config, &address, deadline);
    view.await.is_ok()
}
