//! The lease that a leader has from one follower: its length, its end and its renewal. PURE.
//!
//! A failover waits for the followers' [promises](crate::promise), so they are as short as the
//! network allows. All times are those of [`boot_time`](crate::boot_time).

use std::time::Duration;

use crate::stamp::{self, LeaseRequest};

/// A lease is shorter than its promise by this part, for clocks of different speed.
const MARGIN_PARTS: u32 = 10;
/// The least number of round trips that a promise lasts, so that a renewal arrives before the lease
/// ends.
const ROUND_TRIPS: u32 = 4;
/// The number of heartbeat intervals between two requests of a leader without reads.
const IDLE_INTERVALS: u32 = 2;

#[derive(Debug, Default)]
pub(crate) struct FollowerLease {
    /// Until then the follower supports no candidate, by the leader's clock.
    end: Option<Duration>,
    last_request: Option<SentRequest>,
    /// The latest end that any request has asked for.
    requested_end: Duration,
    /// The request whose round trip is being measured.
    measured: Option<SentRequest>,
    /// The last two round trips. The shorter one counts, so that a single delay has no effect.
    round_trips: [Duration; 2],
    /// When the last request was sent whose round trip is known.
    answered_request: Option<Duration>,
    /// When the first message since the follower's last answer was sent.
    unanswered_since: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
struct SentRequest {
    at: Duration,
    promise: Duration,
}

impl SentRequest {
    /// In whole milliseconds, like a stamp.
    fn lease_end(self) -> Duration {
        whole_milliseconds(self.at + self.promise / MARGIN_PARTS * (MARGIN_PARTS - 1))
    }
}

impl FollowerLease {
    pub(crate) const fn end(&self) -> Option<Duration> {
        self.end
    }

    /// `None` before the first answer with a stamp.
    pub(crate) fn round_trip(&self) -> Option<Duration> {
        let [older, newer] = self.round_trips;
        let shorter = if older.is_zero() {
            newer
        } else {
            older.min(newer)
        };
        self.answered_request.map(|_| shorter)
    }

    /// The follower has answered after this time.
    pub(crate) fn answered_request(&self) -> Duration {
        self.answered_request.unwrap_or_default()
    }

    /// From this time on, a read asks for a renewal. The last request covers all earlier reads.
    pub(crate) fn renewal_time(&self) -> Duration {
        match self.last_request {
            Some(last) => last.at + last.promise / 2,
            None => Duration::ZERO,
        }
    }

    /// Records a message of raft. Returns true if a request should go in front of the message.
    pub(crate) fn note_message(&mut self, now: Duration, heartbeat: Duration) -> bool {
        self.unanswered_since.get_or_insert(now);

        match (self.last_request, self.end) {
            (Some(last), Some(_)) => now >= last.at + heartbeat * IDLE_INTERVALS,
            // The first request may have been lost, so each message repeats it.
            _ => true,
        }
    }

    /// Returns the next request, and counts it as sent. No promise exceeds the election timeout,
    /// because a restarted follower assumes that length.
    pub(crate) fn request(
        &mut self,
        now: Duration,
        shortest_promise: Duration,
        election_timeout: Duration,
    ) -> LeaseRequest {
        let round_trip = self.round_trips[0].min(self.round_trips[1]);
        let wanted = shortest_promise.max(round_trip * ROUND_TRIPS);
        let promise = whole_milliseconds(wanted.min(election_timeout));

        let sent = SentRequest { at: now, promise };
        assert!(
            sent.lease_end() <= now + promise,
            "a lease outlasts its promise"
        );
        self.last_request = Some(sent);
        self.measured.get_or_insert(sent);
        self.requested_end = self.requested_end.max(sent.lease_end());

        LeaseRequest {
            stamp: stamp::of(sent.lease_end()),
            promise: Some(promise),
            answers_questions: true,
            grants_permits: false,
        }
    }

    /// The follower has returned the stamp in these features.
    ///
    /// Only the stamp says what the follower has promised. Say the leader asks at 1 s and again at
    /// 9 s, and the first answer arrives at 9.001 s. That promise has ended long ago.
    pub(crate) fn confirm(&mut self, features: u64, now: Duration) {
        let Some(end) = stamp::time(features, self.requested_end) else {
            return;
        };
        assert!(
            end <= self.requested_end,
            "no request has asked for {end:?}"
        );
        self.unanswered_since = None;
        self.end = self.end.max(Some(end));

        // The stamp of a later request also ends the measurement, whose own request may be lost.
        if let Some(sent) = self.measured
            && sent.lease_end() <= end
        {
            self.measured = None;
            self.answered_request = Some(sent.at);
            self.round_trips = [self.round_trips[1], now.saturating_sub(sent.at)];
        }
    }

    /// An upstream node returns no stamps, and always waits for its election timeout. Its answer
    /// counts for the first message since its last answer.
    pub(crate) fn confirm_without_stamp(&mut self, election_timeout: Duration) {
        let Some(at) = self.unanswered_since.take() else {
            return;
        };
        let sent = SentRequest {
            at,
            promise: election_timeout,
        };
        self.end = self.end.max(Some(sent.lease_end()));
    }
}

const fn whole_milliseconds(time: Duration) -> Duration {
    Duration::new(time.as_secs(), time.subsec_millis() * 1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARTBEAT: Duration = ms(30);
    const SHORTEST: Duration = ms(45);
    const TIMEOUT: Duration = ms(300);

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    #[test]
    fn a_late_answer_confirms_only_its_own_request() {
        let mut lease = FollowerLease::default();
        let first = lease.request(ms(1000), SHORTEST, TIMEOUT);
        lease.request(ms(9000), SHORTEST, TIMEOUT);
        lease.confirm(first.stamp, ms(9001));
        assert_eq!(lease.end(), Some(ms(1040)));
    }

    #[test]
    fn a_late_answer_without_a_stamp_confirms_only_the_first_message() {
        let mut lease = FollowerLease::default();
        lease.note_message(ms(1000), HEARTBEAT);
        lease.note_message(ms(9000), HEARTBEAT);
        lease.confirm_without_stamp(TIMEOUT);
        lease.confirm_without_stamp(TIMEOUT);
        assert_eq!(lease.end(), Some(ms(1270)));
    }

    #[test]
    fn promises_grow_with_lasting_delays_up_to_the_election_timeout() {
        let (mut lease, mut now) = (FollowerLease::default(), ms(0));
        let promises = [1, 200, 1, 50, 50, 200, 200, 1, 1].map(|round_trip| {
            now += ms(1000);
            let request = lease.request(now, SHORTEST, TIMEOUT);
            lease.confirm(request.stamp, now + ms(round_trip));
            request.promise.unwrap()
        });
        assert_eq!(promises, [45, 45, 45, 45, 45, 200, 200, 300, 45].map(ms));
    }

    #[test]
    fn an_idle_leader_sends_a_request_with_every_second_heartbeat() {
        let mut lease = FollowerLease::default();
        let request = lease.request(ms(0), SHORTEST, TIMEOUT);
        lease.confirm(request.stamp, ms(1));
        assert!(!lease.note_message(HEARTBEAT, HEARTBEAT));
        assert!(lease.note_message(HEARTBEAT * 2, HEARTBEAT));
    }
}
