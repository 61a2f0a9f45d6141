//! The parts of a search that follow from the configuration: addresses, sessions, goals.

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use dqlite_proto::{NodeInfo, Session};

use crate::address::Address;
use crate::clock;
use crate::config::Config;
use crate::discovery::cache::single_flight::{SearchPermit, SharedSearch, lock};
use crate::discovery::search::{Bounds, Search};
use crate::leader::handshake::HandshakeGoal;
use crate::transport::socket::{self, Targets};

impl Config {
    /// Creates a leader search over all known addresses. `leader` is asked first.
    pub(crate) fn search(&self, leader: Option<&Address>, deadline: Instant) -> SharedSearch {
        let members = self.members();
        let leader = leader.filter(|leader| self.permits(leader.as_str()));
        let bounds = Bounds::until(Some(deadline), fastrand::u64(..));
        let mut search = Search::new(leader, &members, &self.hosts, bounds, clock::now());
        search.set_redirect_policy(self.redirect_policy.clone());
        search.set_local(self.is_local());
        Arc::new(Mutex::new(search))
    }

    /// The known members that the redirect policy permits.
    fn members(&self) -> Vec<NodeInfo> {
        let mut members = self.store.get().unwrap_or_else(|error| {
            tracing::warn!(target: "dqlite", %error, "the node store cannot be read");
            Vec::new()
        });
        members.retain(|member| self.permits(&member.address));
        members
    }

    /// The addresses of the known members, or the configured ones if no member is known.
    pub fn servers(&self) -> Vec<Address> {
        let members = self.members();
        let addresses = members
            .iter()
            .map(|member| Address::advertised(&member.address));
        let addresses: Vec<Address> = addresses.filter_map(Result::ok).collect();
        if addresses.is_empty() {
            return self.hosts.clone();
        }
        addresses
    }

    /// Returns the configured Unix socket of this server, or else its address. A single node may
    /// have no port, and another user of the machine could then listen at its address.
    pub(crate) fn way_to<'a>(&'a self, server: &'a Address) -> &'a Address {
        let mut sockets = self.hosts.iter().filter(|host| host.path().is_some());
        sockets.find(|it| it.is_named(server)).unwrap_or(server)
    }

    /// Forgets the known leader if a search ended while it waited for that leader alone, so that
    /// the next search asks all servers at once.
    pub(crate) fn forget_silent_leader(&self, search: &SharedSearch, leader: Option<&Address>) {
        if let Some(leader) = leader.filter(|_| lock(search).has_asked_leader_only()) {
            self.leader_cache.forget(leader);
        }
    }

    /// Returns true if the redirect policy permits connections to this address.
    fn permits(&self, address: &str) -> bool {
        let is_host = |host: &Address| host.as_str() == address;
        let policy = self.redirect_policy.as_ref();
        policy.is_none_or(|policy| self.hosts.iter().any(is_host) || policy.accepts(address))
    }

    /// Returns the permit to ask all servers, after `leader` was asked alone. If another caller is
    /// searching, or has just finished, returns that search: wait for its end, then start again.
    pub(crate) fn start_or_join_search(
        &self,
        search: &SharedSearch,
        leader: Option<&Address>,
    ) -> Result<SearchPermit, SharedSearch> {
        let permit = self.leader_cache.start_or_join_search(search)?;
        match self.leader_cache.leader() {
            Some(known) if leader == Some(&known) => self.leader_cache.forget(&known),
            // Another configuration has found a leader that this one must not connect to.
            Some(known) if !self.permits(known.as_str()) => {}
            Some(_) => return Err(Arc::clone(search)),
            None => {}
        }
        Ok(permit)
    }

    /// The addresses from which connections should start, if this machine has one of them.
    pub(crate) fn sources(&self) -> Vec<IpAddr> {
        if self.is_secure() {
            return Vec::new();
        }
        let known = self.hosts_and_members();
        self.leader_cache.named_hosts.candidates(&known)
    }

    fn hosts_and_members(&self) -> Vec<Address> {
        let mut known = self.servers();
        known.retain(|server| !self.hosts.contains(server));
        [self.hosts.clone(), known].concat()
    }

    /// Resolves the name of a server. Blocks as long as the system's resolver does.
    pub(crate) fn resolve(&self, server: &Address) -> io::Result<Targets> {
        let known = self.hosts_and_members();
        self.leader_cache.named_hosts.resolve_if_wanted(&known);
        socket::resolve(server)
    }

    /// Creates a session with a server. Known abilities of that server are not requested again.
    pub(crate) fn session(&self, server: &Address) -> Session {
        let mut session = Session::new(self.limits.clone());
        if let Some((class, capabilities)) = self.leader_cache.class(server) {
            session.assume(class);
            session.assume_capabilities(capabilities);
        }
        self.set_level(&mut session);
        session
    }

    /// The goal of a handshake with a possible leader.
    pub(crate) fn goal(&self, database: Option<&str>, now: Instant) -> HandshakeGoal {
        HandshakeGoal {
            database: database.map(str::to_owned),
            ask_members: true,
            learn_members: self.leader_cache.are_members_stale(now),
            any: false,
            read_only: self.reads.is_read_only,
            max_age_ms: self.first_max_age_ms(now),
            stays_on_machine: false,
        }
    }

    /// Stores the result of a successful handshake.
    pub(crate) fn connected(
        &self,
        server: &Address,
        session: &Session,
        members: Option<Vec<NodeInfo>>,
    ) {
        if let Some(class) = session.class() {
            self.leader_cache
                .learn_class(server, class, session.capabilities());
        }
        let Some(members) = members else {
            return;
        };
        self.leader_cache.members_were_read(clock::now());
        if let Err(error) = self.store.set(&members) {
            tracing::warn!(target: "dqlite", %error, "the members cannot be saved");
        }
    }
}
