//! State that all clones of a configuration share: the leader, server abilities, the circuit
//! breaker.
//!
//! The epoch is a counter. It increases when another node becomes the leader, and when the leader
//! may have stopped leading. A connection of an earlier epoch is closed if another node leads, else
//! checked before its next use. So the idle connections of a pool are replaced together.

mod near_node;
pub(crate) mod single_flight;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use dqlite_proto::{Capabilities, ServerClass};

use crate::address::Address;
use crate::discovery::silence_monitor::SilenceMonitor;
use crate::support::circuit_breaker::{Breaker, Fingerprint};
use crate::transport::source::NamedHosts;
use near_node::NearNode;
use single_flight::SearchSlot;

/// The leader is asked for the members again after this time.
const MEMBERS_MAX_AGE: Duration = Duration::from_secs(30);
/// The time for a search after a call has waited for a server that cannot be reached.
const LAST_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_CLASSES: usize = 1024;

/// Tells whether an idle connection can still be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConnectionValidity {
    /// The server is still the leader, as far as is known.
    Valid,
    /// The server may have stopped leading. Check it first.
    MustCheck,
    /// Another node leads.
    Invalid,
}

/// The known leader, the abilities of servers, and the time of the last member list.
#[derive(Debug, Default)]
pub(crate) struct LeaderCache {
    state: Mutex<LeaderState>,
    pub(crate) search_slot: SearchSlot,
    pub(crate) silence_monitor: SilenceMonitor,
    pub(crate) near: NearNode,
    pub(crate) named_hosts: NamedHosts,
    breaker: Mutex<Breaker>,
    /// True if the circuit breaker has recorded a crash. Avoids taking its lock for each statement.
    has_suspects: AtomicBool,
}

#[derive(Debug, Default)]
struct LeaderState {
    leader: Option<Address>,
    /// The leader before it was forgotten.
    previous_leader: Option<Address>,
    epoch: u64,
    classes: HashMap<String, (ServerClass, Capabilities)>,
    members_read: Option<Instant>,
    /// When a connection was last ended because its server could not be reached.
    cut_off: Option<Instant>,
}

impl LeaderCache {
    fn state(&self) -> MutexGuard<'_, LeaderState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn breaker(&self) -> MutexGuard<'_, Breaker> {
        self.breaker.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns true if servers crashed under this statement, so that it must not be sent now.
    pub(crate) fn is_refused(&self, statement: Fingerprint, now: Instant) -> bool {
        self.has_suspects.load(Ordering::Acquire) && self.breaker().refuses(statement, now)
    }

    /// Records that a session, opened at `opened`, ended while this statement ran.
    pub(crate) fn record_crash(&self, statement: Fingerprint, opened: Instant, now: Instant) {
        let mut breaker = self.breaker();
        breaker.died(statement, opened, now);
        self.has_suspects.store(true, Ordering::Release);
    }

    /// Records that a statement got its reply.
    pub(crate) fn record_success(&self, statement: Fingerprint) {
        if self.has_suspects.load(Ordering::Acquire) {
            let mut breaker = self.breaker();
            breaker.lived(statement);
            self.has_suspects
                .store(!breaker.is_empty(), Ordering::Release);
        }
    }

    /// The last known leader.
    pub(crate) fn leader(&self) -> Option<Address> {
        self.state().leader.clone()
    }

    /// Stores the leader.
    pub(crate) fn set_leader(&self, leader: &Address) {
        let mut state = self.state();
        let before = state.leader.as_ref().or(state.previous_leader.as_ref());
        if before.is_some_and(|before| before != leader) {
            state.epoch += 1;
        }
        state.previous_leader = None;
        state.leader = Some(leader.clone());
    }

    /// Records that `leader` has replaced `former`, unless a later leader is known already.
    pub(crate) fn replaced(&self, former: &Address, leader: &Address) {
        if self.leader().is_none_or(|known| known == *former) {
            self.found(leader);
        }
    }

    /// A call has waited for most of `connect_timeout`, and no other leader was found meanwhile.
    pub(crate) fn note_cut_off(&self, now: Instant) {
        self.state().cut_off = Some(now);
    }

    /// The deadline of a search that begins now. That call must not wait a second time.
    pub(crate) fn search_deadline(&self, wanted: Instant, now: Instant) -> Instant {
        match self.state().cut_off {
            Some(at) if now < at + LAST_SEARCH_TIMEOUT => wanted.min(now + LAST_SEARCH_TIMEOUT),
            _ => wanted,
        }
    }

    /// Increases when existing connections must be checked.
    pub(crate) fn epoch(&self) -> u64 {
        self.state().epoch
    }

    /// The current epoch if `server` is the known leader.
    pub(crate) fn epoch_of(&self, server: &Address) -> Option<u64> {
        let state = self.state();
        (state.leader.as_ref() == Some(server)).then_some(state.epoch)
    }

    /// The validity of a connection to `server` that was made in `epoch`.
    pub(crate) fn validity(&self, server: &Address, epoch: Option<u64>) -> ConnectionValidity {
        let state = self.state();
        match &state.leader {
            Some(leader) if leader != server => ConnectionValidity::Invalid,
            Some(_) if epoch == Some(state.epoch) => ConnectionValidity::Valid,
            _ => ConnectionValidity::MustCheck,
        }
    }

    /// The known class and abilities of a server.
    pub(crate) fn class(&self, server: &Address) -> Option<(ServerClass, Capabilities)> {
        self.state().classes.get(&server.canonical()).copied()
    }

    /// Stores the class and abilities of a server.
    pub(crate) fn learn_class(
        &self,
        server: &Address,
        class: ServerClass,
        capabilities: Capabilities,
    ) {
        let mut state = self.state();
        if state.classes.len() >= MAX_CLASSES {
            state.classes.clear();
        }
        state
            .classes
            .insert(server.canonical(), (class, capabilities));
    }

    /// Records a lost connection. The server may return with another version, and may no longer be
    /// the leader.
    pub(crate) fn forget(&self, server: &Address) {
        let mut state = self.state();
        state.classes.remove(&server.canonical());
        if let Some(previous_leader) = state.leader.take_if(|leader| leader == server) {
            state.previous_leader = Some(previous_leader);
            state.epoch += 1;
        }
    }

    /// Returns true if the members should be requested again.
    pub(crate) fn are_members_stale(&self, now: Instant) -> bool {
        let members_read = self.state().members_read;
        members_read.is_none_or(|at| now.saturating_duration_since(at) > MEMBERS_MAX_AGE)
    }

    /// Records the time of a member list.
    pub(crate) fn members_were_read(&self, now: Instant) {
        self.state().members_read = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_server_is_forgotten() {
        let leader_cache = LeaderCache::default();
        let server = Address::parse("h:1").unwrap();
        leader_cache.set_leader(&server);
        let state = (ServerClass::D, Capabilities::NODE);
        leader_cache.learn_class(&server, state.0, state.1);
        assert_eq!(leader_cache.class(&server), Some(state));
        leader_cache.forget(&Address::parse("other:1").unwrap());
        assert_eq!(leader_cache.leader().as_ref(), Some(&server));
        leader_cache.forget(&server);
        assert_eq!(
            (leader_cache.leader(), leader_cache.class(&server)),
            (None, None)
        );
    }

    #[test]
    fn leader_change_invalidates_connections() {
        let leader_cache = LeaderCache::default();
        let [a, b] = ["a:1", "b:1"].map(|text| Address::parse(text).unwrap());
        leader_cache.set_leader(&a);
        let epoch = leader_cache.epoch_of(&a);
        assert_eq!(leader_cache.validity(&a, epoch), ConnectionValidity::Valid);
        leader_cache.set_leader(&a);
        assert_eq!(leader_cache.validity(&a, epoch), ConnectionValidity::Valid);
        leader_cache.forget(&b);
        assert_eq!(leader_cache.validity(&a, epoch), ConnectionValidity::Valid);
        leader_cache.forget(&a);
        assert_eq!(
            leader_cache.validity(&a, epoch),
            ConnectionValidity::MustCheck
        );
        assert_eq!(leader_cache.epoch_of(&a), None);
        leader_cache.set_leader(&a);
        assert_eq!(
            leader_cache.validity(&a, epoch),
            ConnectionValidity::MustCheck,
            "it led again"
        );
        let again = leader_cache.epoch_of(&a);
        assert_eq!(leader_cache.validity(&a, again), ConnectionValidity::Valid);
        leader_cache.set_leader(&b);
        assert_eq!(
            leader_cache.validity(&a, again),
            ConnectionValidity::Invalid
        );
        leader_cache.set_leader(&a);
        assert_eq!(
            leader_cache.validity(&a, again),
            ConnectionValidity::MustCheck
        );
    }

    #[test]
    fn member_list_expires() {
        let leader_cache = LeaderCache::default();
        let now = Instant::now();
        assert!(leader_cache.are_members_stale(now));
        leader_cache.members_were_read(now);
        assert!(!leader_cache.are_members_stale(now + MEMBERS_MAX_AGE));
        assert!(leader_cache.are_members_stale(now + MEMBERS_MAX_AGE + Duration::from_millis(1)));
    }
}
