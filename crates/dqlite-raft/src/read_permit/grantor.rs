//! The leader's side of read permits: who gets one, and which entries may commit. PURE.
//!
//! All times are those of [`boot_time`](crate::boot_time).

use std::collections::BTreeMap;
use std::time::Duration;

use super::conduct::Conduct;
use super::message::PermitMessage;
use super::{GRANT_TIME, PERMIT_TIME};
use crate::status::Peer;

/// Each holder adds two messages to each commit, and can pause the writes.
const MAX_HOLDERS: usize = 4;
/// How long the leader asks for long promises after a request has needed them.
const LONG_LEASE_TIME: Duration = Duration::from_secs(1);

/// The grants of one leader in one term, and those that it has inherited.
#[derive(Debug, Default)]
pub(crate) struct Grantor {
    inheritance: Option<Inheritance>,
    /// The grants in force. A member that has restarted can have two.
    grants: Vec<Grant>,
    /// The members that have asked in this term, by id.
    applicants: BTreeMap<u64, Applicant>,
    needs_long_lease_until: Duration,
}

/// The permits of earlier terms that may still be in use.
#[derive(Debug)]
struct Inheritance {
    /// The members that have not answered in this term.
    silent: Vec<u64>,
    end: Duration,
    /// The last entry of an earlier term. Raft commits no such entry by counting answers.
    log_end: u64,
}

#[derive(Debug)]
struct Grant {
    holder: Peer,
    tenure: u32,
    end: Duration,
    /// The holder reads under this grant only after it has received this entry.
    received: u64,
    /// The last commit that the holder was told of.
    noticed: u64,
}

#[derive(Debug)]
struct Applicant {
    peer: Peer,
    tenure: u32,
    /// When its last request has arrived.
    asked: Duration,
    /// The number of that request, while it waits for the leader's lease.
    waiting: Option<u32>,
    conduct: Conduct,
}

/// What the leader knows when it decides about requests.
#[derive(Debug)]
pub(crate) struct Leading {
    /// No other leader is elected before this time.
    pub(crate) lease_end: Duration,
    /// Each leader that is elected before this time inherits the grants.
    pub(crate) inherited_until: Duration,
    pub(crate) log_end: u64,
    /// The other members that get the log. Those that come first are preferred.
    pub(crate) members: Vec<Candidate>,
}

/// A member that could hold a permit.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) id: u64,
    /// The time by which its round trip exceeds that of a majority.
    pub(crate) distance: Duration,
}

impl Grantor {
    /// The grantor of a node that has just been elected. `members` may have permits.
    pub(crate) fn inheriting(members: Vec<u64>, log_end: u64, now: Duration) -> Self {
        // Each earlier grant has begun under a lease, and so before this election.
        let inheritance = Inheritance {
            silent: members,
            end: now + GRANT_TIME,
            log_end,
        };
        Self {
            inheritance: Some(inheritance).filter(|it| !it.silent.is_empty()),
            ..Self::default()
        }
    }

    /// Returns true if permits need no work at all.
    pub(crate) fn is_idle(&self, now: Duration) -> bool {
        let is_asking = |applicant: &Applicant| applicant.is_asking(now);
        self.commit_limit().is_none() && !self.applicants.values().any(is_asking)
    }

    /// Returns true if [`Self::grant`] has a request to look at.
    pub(crate) fn has_requests(&self, now: Duration) -> bool {
        let mut applicants = self.applicants.values();
        applicants.any(|it| it.waiting.is_some() && it.is_asking(now))
    }

    /// No later entry may commit now. `None` if no permit can be in use.
    pub(crate) fn commit_limit(&self) -> Option<u64> {
        match &self.inheritance {
            Some(inheritance) => Some(inheritance.log_end),
            None => self.grants.iter().map(|grant| grant.received).min(),
        }
    }

    /// When the limit can rise without a message.
    pub(crate) fn next_expiry(&self) -> Option<Duration> {
        match &self.inheritance {
            Some(inheritance) => Some(inheritance.end),
            None => self.grants.iter().map(|grant| grant.end).min(),
        }
    }

    /// The ids of the holders, in ascending order.
    pub(crate) fn holders(&self) -> Vec<u64> {
        let mut ids: Vec<u64> = self.grants.iter().map(|grant| grant.holder.id).collect();
        ids.sort_unstable();
        ids.dedup();
        ids
    }

    /// Returns true while a grant needs a lease that outlasts it.
    pub(crate) fn needs_long_lease(&self, now: Duration) -> bool {
        now < self.needs_long_lease_until
    }

    /// This member has answered in the present term, so it has dropped any earlier permit.
    pub(crate) fn note_answer(&mut self, id: u64) {
        if let Some(inheritance) = &mut self.inheritance {
            inheritance.silent.retain(|it| *it != id);
        }
        self.inheritance.take_if(|it| it.silent.is_empty());
    }

    /// Takes a message of the present term.
    pub(crate) fn receive(&mut self, sender: &Peer, message: PermitMessage, now: Duration) {
        match message {
            PermitMessage::Request {
                tenure,
                number,
                received,
            } => {
                self.take_request(sender, (tenure, number), received, now);
                self.take_report(sender.id, tenure, received, now);
            }
            PermitMessage::Report { tenure, received } => {
                self.take_report(sender.id, tenure, received, now);
            }
            PermitMessage::Return { tenure } => self.take_return(sender.id, tenure),
            PermitMessage::Grant { .. }
            | PermitMessage::Commit { .. }
            | PermitMessage::NoGrants { .. } => {}
        }
    }

    /// Ends what has expired. A majority has stored the log up to `stored`.
    pub(crate) fn advance(&mut self, stored: u64, now: Duration) {
        self.inheritance.take_if(|it| now >= it.end);

        for applicant in self.applicants.values_mut() {
            applicant.conduct.note_majority(stored, now);
        }

        for grant in self.grants.extract_if(.., |grant| now >= grant.end) {
            if grant.received < stored
                && let Some(applicant) = self.applicants.get_mut(&grant.holder.id)
            {
                applicant.conduct.note_expiry(now);
            }
        }
    }

    /// Decides about the waiting requests, and returns the grants. A refusal needs no message.
    pub(crate) fn grant(&mut self, leading: &Leading, now: Duration) -> Vec<(Peer, PermitMessage)> {
        assert!(self.inheritance.is_none(), "a leader with a lease commits");

        let mut messages = Vec::new();
        for id in self.choose_holders(leading, now) {
            let has_room = self.holders().iter().filter(|it| **it != id).count() < MAX_HOLDERS;
            let applicant = self.applicants.get_mut(&id).expect("it has asked");
            let Some(number) = applicant.waiting.filter(|_| has_room) else {
                continue;
            };

            // The request goes on waiting, because the next renewal of the lease may cover it.
            let (arrived, end) = (applicant.asked, applicant.asked + GRANT_TIME);
            if end > leading.inherited_until {
                self.needs_long_lease_until = now + LONG_LEASE_TIME;
            }
            if arrived >= leading.lease_end || end > leading.lease_end.max(leading.inherited_until)
            {
                continue;
            }

            applicant.waiting = None;
            let (holder, tenure, log_end) =
                (applicant.peer.clone(), applicant.tenure, leading.log_end);
            self.extend_grant(&holder, tenure, end, log_end);

            let message = PermitMessage::Grant {
                tenure,
                number,
                log_end,
            };
            messages.push((holder, message));
        }
        messages
    }

    /// Returns the holders that must be told of this commit, and records that they are.
    pub(crate) fn take_uninformed(&mut self, committed: u64) -> Vec<Peer> {
        let mut holders = Vec::new();
        for grant in self.grants.iter_mut().filter(|it| it.noticed < committed) {
            grant.noticed = committed;
            holders.push(grant.holder.clone());
        }
        holders
    }

    /// The members that may have a permit now.
    fn choose_holders(&self, leading: &Leading, now: Duration) -> Vec<u64> {
        let mut chosen = Vec::new();
        for Candidate { id, distance } in &leading.members {
            if let Some(applicant) = self.applicants.get(id)
                && applicant.is_asking(now)
                && applicant.conduct.is_quick(*distance, now)
            {
                chosen.push(*id);
            }
        }
        chosen.truncate(MAX_HOLDERS);
        chosen
    }

    fn extend_grant(&mut self, holder: &Peer, tenure: u32, end: Duration, log_end: u64) {
        // A renewal must not raise `received`: the holder still reads under its earlier permit.
        match self.grant_of(holder.id, tenure) {
            Some(grant) => grant.end = grant.end.max(end),
            None => self.grants.push(Grant {
                holder: holder.clone(),
                tenure,
                end,
                received: log_end,
                noticed: 0,
            }),
        }
    }

    fn take_request(
        &mut self,
        sender: &Peer,
        (tenure, number): (u32, u32),
        received: u64,
        now: Duration,
    ) {
        let known = self.applicants.remove(&sender.id);
        let is_new_tenure = known.as_ref().is_none_or(|it| it.tenure != tenure);

        // The conduct outlasts a tenure. Otherwise a member could restart to end its refusal.
        let mut conduct = known.map_or_default(|it| it.conduct);
        if is_new_tenure {
            conduct.begin(received);
        }

        let applicant = Applicant {
            peer: sender.clone(),
            tenure,
            asked: now,
            waiting: Some(number),
            conduct,
        };
        self.applicants.insert(sender.id, applicant);
    }

    fn take_report(&mut self, id: u64, tenure: u32, received: u64, now: Duration) {
        if let Some(grant) = self.grant_of(id, tenure) {
            grant.received = grant.received.max(received);
        }
        if let Some(applicant) = self.applicant_of(id, tenure) {
            applicant.conduct.note_report(received, now);
        }
    }

    fn take_return(&mut self, id: u64, tenure: u32) {
        self.grants
            .retain(|grant| (grant.holder.id, grant.tenure) != (id, tenure));

        if let Some(applicant) = self.applicant_of(id, tenure) {
            applicant.waiting = None;
            applicant.conduct.end();
        }
    }

    fn grant_of(&mut self, id: u64, tenure: u32) -> Option<&mut Grant> {
        let mut grants = self.grants.iter_mut();
        grants.find(|grant| grant.holder.id == id && grant.tenure == tenure)
    }

    fn applicant_of(&mut self, id: u64, tenure: u32) -> Option<&mut Applicant> {
        let applicant = self.applicants.get_mut(&id);
        applicant.filter(|it| it.tenure == tenure)
    }
}

impl Applicant {
    /// After this time, a grant of its last request would give the member nothing.
    fn is_asking(&self, now: Duration) -> bool {
        now < self.asked + PERMIT_TIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENURE: u32 = 77;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn peer(id: u64) -> Peer {
        let address = id.to_string();
        Peer { id, address }
    }

    /// A leader of the members 1 to 6, whose lease lasts until 1,040 ms.
    fn leading(log_end: u64) -> Leading {
        let distance = Duration::ZERO;
        Leading {
            lease_end: ms(1040),
            inherited_until: Duration::MAX,
            log_end,
            members: (1..=6).map(|id| Candidate { id, distance }).collect(),
        }
    }

    fn ask(grantor: &mut Grantor, id: u64, tenure: u32, at: u64) {
        let request = PermitMessage::Request {
            tenure,
            number: 0,
            received: 7,
        };
        grantor.receive(&peer(id), request, ms(at));
    }

    /// Member 1 has got a grant at 1,000 ms, when the log had 7 entries.
    fn with_one_holder() -> Grantor {
        let mut grantor = Grantor::default();
        ask(&mut grantor, 1, TENURE, 1000);
        assert_eq!(grantor.grant(&leading(7), ms(1000)).len(), 1);
        grantor
    }

    #[test]
    fn commit_waits_for_the_report_of_the_same_tenure_or_for_the_end_of_the_grant() {
        let mut grantor = with_one_holder();
        for (tenure, limit) in [(TENURE + 1, 7), (TENURE, 8)] {
            let report = PermitMessage::Report {
                tenure,
                received: 8,
            };
            grantor.receive(&peer(1), report, ms(1001));
            assert_eq!(grantor.commit_limit(), Some(limit));
        }

        grantor.advance(9, ms(1111));
        assert_eq!(grantor.commit_limit(), Some(8));
        grantor.advance(9, ms(1112));
        assert_eq!(grantor.commit_limit(), None);
    }

    #[test]
    fn renewal_does_not_raise_the_limit() {
        let mut grantor = with_one_holder();
        ask(&mut grantor, 1, TENURE, 1030);
        assert_eq!(grantor.grant(&leading(9), ms(1030)).len(), 1);
        assert_eq!(grantor.commit_limit(), Some(7));
        assert_eq!(grantor.next_expiry(), Some(ms(1142)));
    }

    #[test]
    fn only_the_return_of_the_same_tenure_ends_a_grant() {
        let mut grantor = with_one_holder();
        for (tenure, holders) in [(TENURE + 1, vec![1]), (TENURE, vec![])] {
            grantor.receive(&peer(1), PermitMessage::Return { tenure }, ms(1001));
            assert_eq!(grantor.holders(), holders);
        }
    }

    #[test]
    fn request_waits_for_a_lease_that_covers_its_arrival() {
        let mut grantor = Grantor::default();
        ask(&mut grantor, 1, TENURE, 1040);
        assert_eq!(grantor.grant(&leading(7), ms(1040)), []);

        let renewed = Leading {
            lease_end: ms(1080),
            ..leading(7)
        };
        assert_eq!(grantor.grant(&renewed, ms(1041)).len(), 1);
    }

    #[test]
    fn lease_outlasts_a_grant_that_a_successor_may_not_inherit() {
        let mut grantor = Grantor::default();
        ask(&mut grantor, 1, TENURE, 1000);

        for (lease_end, grants) in [(1111, 0), (1112, 1)] {
            let with_silent_voter = Leading {
                lease_end: ms(lease_end),
                inherited_until: Duration::ZERO,
                ..leading(7)
            };
            assert_eq!(grantor.grant(&with_silent_voter, ms(1000)).len(), grants);
            assert!(grantor.needs_long_lease(ms(1000)));
        }
    }

    #[test]
    fn preferred_member_takes_the_place_of_the_last_of_four_holders() {
        let mut grantor = Grantor::default();
        let mut round = |ids: &[u64], at: u64| {
            let covering = Leading {
                lease_end: ms(at + 40),
                ..leading(7)
            };
            for id in ids {
                ask(&mut grantor, *id, TENURE, at);
            }
            grantor.advance(7, ms(at));
            grantor.grant(&covering, ms(at));
            grantor.holders()
        };

        assert_eq!(round(&[2, 3, 4, 5, 6], 1000), [2, 3, 4, 5]);
        assert_eq!(round(&[1, 2, 3, 4, 5, 6], 1060), [2, 3, 4, 5]);
        assert_eq!(round(&[1, 2, 3, 4, 5, 6], 1120), [1, 2, 3, 4]);
    }

    #[test]
    fn inheritance_ends_with_the_last_answer_or_after_the_time_of_a_grant() {
        let mut answered = Grantor::inheriting(vec![1, 2], 7, ms(1000));
        for (id, limit) in [(1, Some(7)), (2, None)] {
            answered.note_answer(id);
            assert_eq!(answered.commit_limit(), limit);
        }

        let mut silent = Grantor::inheriting(vec![1], 7, ms(1000));
        for (at, limit) in [(1111, Some(7)), (1112, None)] {
            silent.advance(8, ms(at));
            assert_eq!(silent.commit_limit(), limit);
        }
    }
}
