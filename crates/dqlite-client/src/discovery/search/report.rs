//! The error report of a failed search.

use std::fmt::Write as _;
use std::time::Instant;

use dqlite_proto::{Outcome, Retry, Role};

use super::{Candidate, ProbeState, Search};
use crate::address::Address;
use crate::error::{Attempt, AttemptKind, Error, ErrorKind};

impl Search {
    /// The last result of each address.
    pub fn attempts(&self, now: Instant) -> Vec<Attempt> {
        let attempt = |candidate: &Candidate| {
            let (kind, text, elapsed) = match (&candidate.last, candidate.state) {
                (Some(last), _) => last.clone(),
                (None, ProbeState::Running(since)) => {
                    let elapsed = now.saturating_duration_since(since);
                    (
                        AttemptKind::Timeout,
                        "no answer in time".to_owned(),
                        elapsed,
                    )
                }
                (None, _) => return None,
            };

            let text = match &kind {
                AttemptKind::Redirected { to } => self.follow_up(to, text),
                _ => text,
            };
            let address = candidate.address.to_string();
            Some(Attempt {
                address,
                kind,
                text,
                elapsed,
            })
        };
        self.candidates.iter().filter_map(attempt).collect()
    }

    /// The error of this search.
    pub fn error(&self, now: Instant) -> Error {
        self.error_since(self.started, now)
    }

    /// The same for a caller that has waited for this search since `started`.
    pub(crate) fn error_since(&self, started: Instant, now: Instant) -> Error {
        let attempts = self.attempts(now);
        let seconds = now.saturating_duration_since(started).as_secs_f64();
        let plural = if self.rounds == 1 { "" } else { "s" };
        let wanted = if self.is_local {
            "node for local reads"
        } else {
            "leader"
        };
        let mut text = format!(
            "no {wanted} found within {seconds:.1} s ({} round{plural})",
            self.rounds
        );

        let is_full = |attempt: &&Attempt| attempt.kind == AttemptKind::TooManyConnections;
        let full = attempts.iter().find(is_full);
        if let Some(Attempt {
            address, text: why, ..
        }) = full
        {
            text = format!(
                "{address} had no place for this client within {seconds:.1} s: {why}; close \
                 connections, use smaller pools, or raise the limit"
            );
        }

        for attempt in &attempts {
            // Writing to a string cannot fail.
            let _ = write!(text, "\n  {}  {}", attempt.address, attempt.text);
        }
        if attempts.is_empty() {
            text.push_str("\n  no address is known");
        }
        if !self.is_local
            && full.is_none()
            && let Some(quorum) = self.quorum()
        {
            text.push_str(&quorum);
        }

        Error::new(ErrorKind::NoLeader, text)
            .with_attempts(attempts)
            .with_outcome(Outcome::NotSent, Retry::Elsewhere)
    }
}

impl Search {
    fn follow_up(&self, to: &str, text: String) -> String {
        let leader = Address::advertised(to).ok();
        let named = self
            .candidates
            .iter()
            .find(|c| Some(&c.address) == leader.as_ref());
        match named.and_then(|candidate| candidate.last.as_ref()) {
            Some((_, reason, _)) => format!("{text}: {reason}"),
            None => text,
        }
    }

    /// Silent voters may serve others. So recovery is only mentioned if a voter confirms that it
    /// has no leader, and those that may be running unseen are no majority.
    fn quorum(&self) -> Option<String> {
        use AttemptKind::{NoLeader, Redirected, Refused, Rejected, Tls};
        let count = |is: fn(Option<&AttemptKind>) -> bool| {
            let voters = self
                .candidates
                .iter()
                .filter(|c| c.role == Some(Role::Voter));
            voters
                .filter(|c| is(c.last.as_ref().map(|(kind, ..)| kind)))
                .count()
        };

        let all = count(|_| true);
        let running = count(|it| matches!(it, Some(NoLeader | Redirected { .. } | Rejected | Tls)));
        let leaderless = count(|it| it == Some(&NoLeader));
        let unseen = all - leaderless - count(|it| it == Some(&Refused));
        let silent = all - running;
        if all == 0 || silent * 2 < all {
            return None;
        }

        let advice = if leaderless > 0 && unseen * 2 <= all {
            ": no quorum. Start them again; only if they are permanently lost, run `dqlite recover`"
        } else {
            " from here. Check that they run, and the network"
        };
        Some(format!("\n  {silent} of {all} voters unreachable{advice}"))
    }
}
