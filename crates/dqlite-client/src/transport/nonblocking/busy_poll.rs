//! Decides when a blocking call polls for its reply before it sleeps. PURE.
//!
//! A node on the same machine answers a point query in about the time that a thread needs to fall
//! asleep and wake up. Polling then saves this time for a little more CPU. It is wasted on writes,
//! long queries and busy nodes, so each failure doubles the number of waits without it.

use std::time::Duration;

/// A call polls for at most this time.
pub(super) const WINDOW: Duration = Duration::from_micros(30);
const MAX_PAUSE_WAITS: u16 = 256;

/// Remembers how polling went on one connection.
#[derive(Debug, Default)]
pub(super) struct BusyPoll {
    /// The length of the last pause, less an eighth for each success since.
    pause: u16,
    /// Waits until the next attempt.
    left: u16,
}

impl BusyPoll {
    /// Calls `poll` unless polling is paused. Both return true if the reply has arrived.
    pub(super) fn attempt(&mut self, poll: impl FnOnce() -> bool) -> bool {
        if self.left > 0 {
            self.left -= 1;
            return false;
        }
        let has_arrived = poll();
        if has_arrived {
            self.pause = self.pause * 7 / 8;
        } else {
            self.pause = (self.pause * 2).clamp(1, MAX_PAUSE_WAITS);
            self.left = self.pause;
        }
        has_arrived
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of 10,000 waits poll.
    fn polls(busy_poll: &mut BusyPoll, is_fast: impl Fn(u32) -> bool) -> u32 {
        let mut polls = 0;
        for wait in 0..10_000 {
            busy_poll.attempt(|| {
                polls += 1;
                is_fast(wait)
            });
        }
        polls
    }

    #[test]
    fn slow_replies_pause_polling_until_they_are_fast_again() {
        let mut busy_poll = BusyPoll::default();
        assert!(polls(&mut busy_poll, |_| false) < 50);
        assert!(polls(&mut busy_poll, |_| true) >= 10_000 - u32::from(MAX_PAUSE_WAITS));
    }

    #[test]
    fn single_slow_reply_pauses_one_wait() {
        assert_eq!(
            polls(&mut BusyPoll::default(), |wait| wait % 100 != 0),
            9900
        );
    }
}
