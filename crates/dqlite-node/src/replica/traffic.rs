//! Records when the other nodes last sent raft messages, and which of them get a large one.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::Mutex;

use crate::time::process_time;

/// The end of a large message may still be in the buffers of both systems for this long.
const IN_TRANSIT: Duration = Duration::from_secs(1);

/// All times count from the start of the process.
#[derive(Debug, Default)]
pub(crate) struct RaftTraffic(Mutex<HashMap<u64, PeerTraffic>>);

#[derive(Clone, Copy, Debug, Default)]
struct PeerTraffic {
    last_message: Option<Duration>,
    /// A large message to it is on its way until then.
    large_until: Duration,
}

impl RaftTraffic {
    pub(super) fn record_message(&self, id: u64) {
        self.0.lock().entry(id).or_default().last_message = Some(process_time());
    }

    pub(super) fn record_large_message(&self, id: u64, is_sending: bool) {
        let until = if is_sending {
            Duration::MAX
        } else {
            process_time() + IN_TRANSIT
        };
        self.0.lock().entry(id).or_default().large_until = until;
    }

    /// Forgets a former member, whose id a new node takes.
    pub(crate) fn forget(&self, id: u64) {
        self.0.lock().remove(&id);
    }

    pub(crate) fn last_message(&self, id: u64) -> Option<Duration> {
        self.0.lock().get(&id)?.last_message
    }

    pub(super) fn is_sending_large_message(&self, id: u64) -> bool {
        self.0
            .lock()
            .get(&id)
            .is_some_and(|peer| process_time() < peer.large_until)
    }

    /// Returns true while heartbeats to some node wait behind a large message.
    pub(crate) fn is_sending_any_large_message(&self) -> bool {
        let now = process_time();
        self.0.lock().values().any(|peer| now < peer.large_until)
    }
}
