//! The follower's side of a read permit: when it asks, reports and returns. PURE.
//!
//! All times are those of [`boot_time`](crate::boot_time).

use std::collections::VecDeque;
use std::time::Duration;

use super::PERMIT_TIME;
use super::message::{MAX_NUMBER, PermitMessage};
use crate::status::{Peer, ReadPermit};

/// The time between two requests. A permit outlasts two lost ones.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(30);
/// A follower keeps its permit for this time after its last read.
pub(crate) const LINGER: Duration = Duration::from_secs(1);

/// The requests of a follower to one leader in one term, and the permit that they have got.
#[derive(Debug)]
pub(crate) struct Tenure {
    id: u32,
    pub(crate) leader: Peer,
    pub(crate) term: u64,
    next_number: u32,
    next_request: Duration,
    /// The requests that can still give a permit, the oldest first.
    requests: VecDeque<Request>,
    /// The end of the permit. It is 0 before the first grant.
    end: Duration,
    /// The last entry that the leader was told of.
    reported: u64,
    /// The last entry that the leader has called committed.
    pub(crate) committed: u64,
}

#[derive(Debug)]
struct Request {
    number: u32,
    sent: Duration,
    /// The end of the leader's log, once the leader has granted the request.
    log_end: Option<u64>,
}

impl Tenure {
    pub(crate) const fn new(id: u32, leader: Peer, term: u64) -> Self {
        Self {
            id,
            leader,
            term,
            next_number: 0,
            next_request: Duration::ZERO,
            requests: VecDeque::new(),
            end: Duration::ZERO,
            reported: 0,
            committed: 0,
        }
    }

    /// The permit, which may have ended.
    pub(crate) const fn permit(&self) -> ReadPermit {
        ReadPermit {
            end: self.end,
            received: self.reported,
        }
    }

    /// When [`Self::advance`] has a message even without an event.
    pub(crate) const fn wake_time(&self) -> Duration {
        self.next_request
    }

    /// Takes a grant of this tenure's term. It has its effect in [`Self::advance`].
    pub(crate) fn take_grant(&mut self, tenure: u32, number: u32, log_end: u64) {
        let request = self.requests.iter_mut().find(|it| it.number == number);
        if let Some(request) = request
            && tenure == self.id
        {
            request.log_end = Some(log_end);
        }
    }

    /// The follower has received the leader's log up to this index. Returns the next message. The
    /// readers must see the new [`Self::permit`] before that message leaves.
    pub(crate) fn advance(&mut self, received: u64, now: Duration) -> Option<PermitMessage> {
        // A failed write shortens the log, but the leader may commit what it was told of.
        let has_news = received > self.reported;
        self.reported = self.reported.max(received);

        // Say the leader has committed entry 8 without this node, and then grants. The permit must
        // not begin while this node has only entry 7.
        for request in &self.requests {
            if request.log_end.is_some_and(|end| end <= self.reported) {
                self.end = self.end.max(request.sent + PERMIT_TIME);
            }
        }
        let useless_until = self.end.max(now);
        self.requests
            .retain(|request| request.sent + PERMIT_TIME > useless_until);

        if now >= self.next_request {
            return Some(self.request(now));
        }
        has_news.then_some(PermitMessage::Report {
            tenure: self.id,
            received: self.reported,
        })
    }

    /// Ends the tenure. The readers must see that before the message leaves.
    pub(crate) fn finish(self) -> (Peer, PermitMessage) {
        (self.leader, PermitMessage::Return { tenure: self.id })
    }

    fn request(&mut self, now: Duration) -> PermitMessage {
        let number = self.next_number;
        self.next_number = (number + 1) & MAX_NUMBER;
        self.next_request = now + RENEWAL_INTERVAL;
        self.requests.push_back(Request {
            number,
            sent: now,
            log_end: None,
        });

        PermitMessage::Request {
            tenure: self.id,
            number,
            received: self.reported,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: u32 = 77;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    /// The tenure has sent request 0 at 1,000 ms, with 7 entries.
    fn asking() -> Tenure {
        let leader = Peer {
            id: 1,
            address: "a".to_owned(),
        };
        let mut tenure = Tenure::new(ID, leader, 5);
        let request = PermitMessage::Request {
            tenure: ID,
            number: 0,
            received: 7,
        };
        assert_eq!(tenure.advance(7, ms(1000)), Some(request));
        tenure
    }

    #[test]
    fn permit_counts_from_its_own_request() {
        let mut tenure = asking();
        tenure.advance(7, ms(1030));

        tenure.take_grant(ID + 1, 1, 7);
        tenure.take_grant(ID, 0, 7);
        tenure.advance(7, ms(1050));
        assert_eq!(tenure.permit().end, ms(1100));
    }

    #[test]
    fn grant_counts_once_its_log_end_is_received() {
        let mut tenure = asking();
        tenure.take_grant(ID, 0, 8);
        assert_eq!(tenure.advance(7, ms(1001)), None);
        assert_eq!(tenure.permit().end, ms(0));

        let report = PermitMessage::Report {
            tenure: ID,
            received: 8,
        };
        assert_eq!(tenure.advance(8, ms(1002)), Some(report));
        assert_eq!(tenure.permit().end, ms(1100));
    }

    #[test]
    fn reported_entries_stay_in_doubt_after_a_failed_write() {
        let mut tenure = asking();
        assert_eq!(tenure.advance(6, ms(1001)), None);
        assert_eq!(tenure.permit().received, 7);
    }
}
