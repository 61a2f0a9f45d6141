//! Drives the wait of a transaction for room, while the cluster runs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_raft::DiskRoom;

use crate::replica::disk_space::wait::{Decision, Demand, POLL_INTERVAL, Wait};
use crate::simulation::World;

/// As on a real node. The timeout in a simulated node is zero, because its own loop would block.
const TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Repeats `attempt` until it has a result. Returns `None` if the wait fails, or if the process
    /// ends.
    pub(super) fn wait_for_room<T>(
        &mut self,
        leader: usize,
        mut attempt: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<T> {
        let (start, began) = (self.servers[leader].starts, self.instant());
        let failed_at = self.storage().bulk.wait_failed_at;
        let mut wait = Wait::begin(Demand::Space, failed_at, began, TIMEOUT);

        let host = Arc::clone(&self.servers[leader].running().machine.host);
        let waiter = host.space.add_waiter();
        while self.servers[leader].starts == start {
            host.space.measure();
            if let Some(result) = attempt(self) {
                return Some(result);
            }

            let now = self.instant();
            match wait.step(waiter.observe(now)) {
                Decision::CheckAgain(next) => wait = next,
                Decision::Refuse { failed_at } => {
                    self.trace(format_args!("server {leader} ends the wait for room"));
                    self.storage().bulk.wait_failed_at = Some(failed_at);
                    return None;
                }
            }
            assert!(now < began + TIMEOUT, "a wait outlasts its deadline");
            self.history.counts.pauses_for_room += 1;
            self.run_for(POLL_INTERVAL);
        }
        None
    }

    /// The room on a leader and on the followers that it needs.
    pub(super) fn room_of(&mut self, leader: usize) -> DiskRoom {
        let process = self.servers[leader].running();
        let own = process.machine.host.space.room();
        let followers = process.raft.status().followers_room;
        DiskRoom {
            change_bytes: own.change_bytes.min(followers.change_bytes),
            growth_bytes: own.growth_bytes.min(followers.growth_bytes),
        }
    }

    /// The true time. A refusal is remembered beyond a change of the leader, and so of the clock.
    fn instant(&self) -> Instant {
        self.servers[0].origin() + self.now
    }
}
