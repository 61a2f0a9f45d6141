//! Sessions that read the memory of one node.
//!
//! They are found like the leader, but every node will do. So a configuration for local reads has a
//! [`LeaderCache`](crate::discovery::cache::LeaderCache) of its own, which remembers the node that
//! answered last instead of the leader.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_proto::Session;
use dqlite_proto::session::LocalNeeds;
use dqlite_proto::wait::WATCH_MAX_STALENESS;

use crate::address::Address;
use crate::clock;
use crate::config::Config;
use crate::consistency::{Consistency, ReadLevel};
use crate::error::{AttemptKind, Error};

/// How long a node may wait for a write that a read needs. Then another node is asked.
const NODE_TIMEOUT: Duration = Duration::from_secs(1);

/// The read level.
impl Config {
    /// Which node answers reads, and which writes they see.
    pub const fn consistency(&self) -> Consistency {
        self.reads.consistency
    }

    /// Changes which node answers reads, and which writes they see.
    #[must_use]
    pub fn with_consistency(mut self, consistency: Consistency) -> Self {
        let was_local = self.is_local();
        self.reads.consistency = consistency;
        if self.is_local() {
            self.positions.follow(clock::now());
            if !was_local {
                self.reads.leader_cache = Some(std::mem::take(&mut self.leader_cache));
            }
        } else if let Some(leader_cache) = self.reads.leader_cache.take() {
            self.leader_cache = leader_cache;
        }
        self
    }

    /// Limits the age of answers to [local](Consistency::Local) reads. A node that may lack an
    /// older write does not answer.
    #[must_use]
    pub const fn with_max_staleness(mut self, age: Duration) -> Self {
        self.reads.max_staleness = Some(age);
        self
    }

    /// Lets the leader answer [local](Consistency::Local) reads if no node can, because the servers
    /// do not know them. Otherwise they are an error then.
    #[must_use]
    pub const fn with_leader_fallback(mut self, allowed: bool) -> Self {
        self.reads.leader_fallback = allowed;
        self
    }

    /// The configuration of a live query, which must not stay with a node that is cut off.
    #[doc(hidden)]
    #[must_use]
    pub fn for_watch(mut self) -> Self {
        if self.is_local() {
            self.reads.max_staleness.get_or_insert(WATCH_MAX_STALENESS);
        }
        self
    }

    /// A clone for a connection that a framework opens. It knows the leader. Its `local` reads do
    /// not wait for the writes of other clones, because no node could confirm those without a
    /// leader.
    #[doc(hidden)]
    #[must_use]
    pub fn for_another_connection(&self) -> Self {
        let mut other = self.clone();
        other.positions = Arc::default();
        other
    }

    pub(crate) fn is_local(&self) -> bool {
        self.reads.consistency == Consistency::Local
    }

    /// The configuration for a session with the leader that stands in for a local one, if that is
    /// allowed after `error`.
    pub(crate) fn stand_in(&self, error: &Error) -> Option<Self> {
        let unknown = |kind: &AttemptKind| *kind == AttemptKind::NoLocalReads;
        let is_unknown = error.attempts().iter().any(|one| unknown(&one.kind));
        if !self.is_local() || !self.reads.leader_fallback || !is_unknown {
            return None;
        }
        let mut config = self.clone().with_consistency(Consistency::Leader);
        config.reads = ReadLevel {
            is_read_only: true,
            ..config.reads
        };
        Some(config)
    }

    /// The server that a search asks first: the known leader. For local reads it is the node that
    /// answered last, or the one behind a Unix socket.
    pub(crate) fn first_server(&self) -> Option<Address> {
        let known = self.leader_cache.leader();
        if !self.is_local() {
            return known;
        }
        known.or_else(|| self.socket().cloned())
    }

    pub(super) fn socket(&self) -> Option<&Address> {
        self.hosts.iter().find(|host| host.path().is_some())
    }

    /// Remembers the server that a search has found. A node that only replaces the one behind a
    /// Unix socket is not remembered, so that the next search begins with that one again.
    pub(crate) fn remember(&self, server: &Address) {
        if !self.is_local() || server.path().is_some() || self.socket().is_none() {
            self.leader_cache.set_leader(server);
        }
    }

    /// Prepares a session for the read level.
    pub(crate) fn set_level(&self, session: &mut Session) {
        session.share_positions(Arc::clone(&self.positions));
        if self.reads.is_near {
            session.read_near();
        } else if self.is_local() {
            session.read_locally(LocalNeeds {
                max_age_ms: self.reads.max_staleness.map_or(0, milliseconds),
                timeout_ms: milliseconds(NODE_TIMEOUT),
            });
        }
    }

    /// How old the first answer of a local session may be, if earlier writes of this client have
    /// unknown positions: it must include them.
    pub(crate) fn first_max_age_ms(&self, now: Instant) -> Option<u64> {
        if !self.is_local() {
            return None;
        }
        self.positions.follow(now);
        let since = self.positions.unknown_since()?;
        let age = now.saturating_duration_since(since);
        let age = self.reads.max_staleness.map_or(age, |max| max.min(age));
        Some(milliseconds(age))
    }
}

/// At least 1, because 0 means no limit.
fn milliseconds(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1)
}
