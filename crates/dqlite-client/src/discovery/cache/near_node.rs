//! What the clones of a configuration know about the node of their machine. No I/O.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::address::Address;
use crate::discovery::silence_monitor::SilenceMonitor;

/// The first and the longest time for which a near node that has failed is not asked. Each attempt
/// can delay a read, so a node that stays frozen is asked rarely.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(crate) struct NearNode {
    state: Mutex<State>,
    /// For the sessions of the level `fresh`, whose silence says nothing about the leader.
    pub(crate) silence_monitor: SilenceMonitor,
}

#[derive(Debug, Default)]
struct State {
    address: Option<Address>,
    /// The end of the last pause, and its length.
    pause: Option<(Instant, Duration)>,
}

impl NearNode {
    /// The node that has last accepted a session.
    pub(crate) fn address(&self) -> Option<Address> {
        self.state().address.clone()
    }

    pub(crate) fn remember(&self, address: &Address) {
        self.state().address = Some(address.clone());
    }

    /// Returns true if the near node is this server.
    pub(crate) fn is(&self, server: &Address) -> bool {
        let state = self.state();
        (state.address.as_ref()).is_some_and(|near| near == server || near.is_named(server))
    }

    pub(crate) fn is_avoided(&self, now: Instant) -> bool {
        self.state().pause.is_some_and(|(end, _)| now < end)
    }

    pub(crate) fn has_failed_lately(&self, now: Instant) -> bool {
        self.state()
            .pause
            .is_some_and(|(end, _)| now < end + MAX_PAUSE)
    }

    /// Begins a pause, which is twice as long as one that has ended just before.
    pub(crate) fn avoid(&self, now: Instant) {
        let mut state = self.state();
        let length = match state.pause {
            // Other connections have met the same failure.
            Some((end, _)) if now < end => return,
            Some((end, length)) if now < end + MAX_PAUSE => (length * 2).min(MAX_PAUSE),
            _ => FIRST_PAUSE,
        };
        state.pause = Some((now + length, length));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_while_the_node_fails_and_begin_short_again() {
        let (node, mut now) = (NearNode::default(), Instant::now());
        assert!(!node.is_avoided(now));

        for length_ms in [100, 200, 400, 800, 1600, 3200, 4000, 4000] {
            node.avoid(now);
            node.avoid(now);
            now += Duration::from_millis(length_ms - 1);
            assert!(node.is_avoided(now));
            now += Duration::from_millis(1);
            assert!(!node.is_avoided(now));
        }

        now += MAX_PAUSE;
        node.avoid(now);
        assert!(!node.is_avoided(now + FIRST_PAUSE));
    }
}
