//! A follower's promise to support no candidate while its leader may have a lease. PURE.
//!
//! All times are those of [`boot_time`](crate::boot_time). The failure detector cannot shorten a
//! promise, because a firewall can make a running leader look dead. `driver/lease.rs` explains why
//! the promises protect the lease.

use std::time::Duration;

use crate::stamp::LeaseRequest;

#[derive(Debug, Default)]
pub(crate) struct Promise {
    /// The term of the leader that has the promise.
    term: u64,
    /// The end of all promises whose length is known.
    end: Duration,
    /// While the leader has told no length, each of its messages counts for an election timeout.
    assumed_end: Option<Duration>,
    /// A request with its term. The request takes effect with the leader's next message.
    received: Option<(u64, LeaseRequest)>,
    /// The last request that has taken effect. Answers return its stamp.
    granted: Option<LeaseRequest>,
}

impl Promise {
    /// The promise of a node that starts with this stored term. Promises are not stored, so the
    /// node assumes the longest one. A node without a term has never followed a leader.
    pub(crate) fn after_start(term: u64, now: Duration, election_timeout: Duration) -> Self {
        let end = if term > 0 {
            now + election_timeout
        } else {
            now
        };
        Self {
            term,
            end,
            ..Self::default()
        }
    }

    /// Keeps a request. It binds nobody yet, because raft may not accept its sender as the leader.
    pub(crate) const fn receive(&mut self, term: u64, request: LeaseRequest) {
        if term >= self.term {
            self.received = Some((term, request));
        }
    }

    /// Raft accepts a message of the leader of this term.
    pub(crate) fn follow(&mut self, term: u64, now: Duration, election_timeout: Duration) {
        if term > self.term {
            // The leases of earlier terms have ended before this leader was elected.
            self.term = term;
            self.end = now;
            self.granted = None;
        }

        // A shorter promise does not replace a longer one: the leader still counts on that one.
        if let Some((asked_in, request)) = self.received
            && asked_in == term
        {
            self.received = None;
            self.end = self.end.max(now + request.promise.unwrap_or_default());
            self.granted = Some(request);
        }

        // An upstream leader tells no length, and ours tells none before its first request.
        let knows_length = self.granted.is_some_and(|it| it.promise.is_some());
        self.assumed_end = if knows_length {
            None
        } else {
            Some(now + election_timeout)
        };
    }

    /// Lets the promise last at least until this time.
    pub(crate) fn extend(&mut self, end: Duration) {
        self.end = self.end.max(end);
    }

    /// The stamp for an answer in this term, or 0. A stamp means nothing to another leader.
    pub(crate) const fn stamp(&self, term: u64) -> u64 {
        match self.granted {
            Some(request) if term == self.term => request.stamp,
            _ => 0,
        }
    }

    pub(crate) fn holds(&self, now: Duration) -> bool {
        now < self.end || self.assumed_end.is_some_and(|end| now < end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = ms(300);

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn grant(promise: &mut Promise, term: u64, now: u64, length: Option<u64>) {
        let request = LeaseRequest {
            answers_questions: true,
            grants_permits: false,
            stamp: now,
            promise: length.map(ms),
        };
        promise.receive(term, request);
        assert_ne!(promise.stamp(term), now);
        promise.follow(term, ms(now), TIMEOUT);
        assert_eq!((promise.stamp(term), promise.stamp(term + 1)), (now, 0));
    }

    fn end(promise: &Promise) -> Option<u64> {
        (0..1000).find(|now| !promise.holds(ms(*now)))
    }

    #[test]
    fn a_promise_lasts_as_long_as_the_leader_has_asked() {
        let mut promise = Promise::after_start(0, ms(0), TIMEOUT);
        assert_eq!(end(&promise), Some(0));
        promise.follow(2, ms(5), TIMEOUT);
        grant(&mut promise, 2, 10, Some(100));
        grant(&mut promise, 2, 20, Some(45));
        promise.follow(2, ms(90), TIMEOUT);
        assert_eq!(end(&promise), Some(110));
    }

    #[test]
    fn a_leader_that_tells_no_length_gets_an_election_timeout() {
        let mut promise = Promise::default();
        grant(&mut promise, 2, 10, Some(45));
        promise.follow(3, ms(20), TIMEOUT);
        assert_eq!(end(&promise), Some(320));
        grant(&mut promise, 3, 30, None);
        assert_eq!(end(&promise), Some(330));
    }

    #[test]
    fn a_restarted_node_assumes_the_longest_promise_until_a_new_leader_is_elected() {
        let mut promise = Promise::after_start(2, ms(5), TIMEOUT);
        grant(&mut promise, 2, 10, Some(45));
        assert_eq!(end(&promise), Some(305));
        grant(&mut promise, 3, 20, Some(45));
        assert_eq!(end(&promise), Some(65));
    }
}
