//! Tells a client what has become of a request whose reply was lost with an earlier leader.
//!
//! A session commits only within its own leadership. A node that was established in a later one has
//! applied all that the earlier one will ever commit. So its answer needs no barrier, and the
//! session needs no fence.

use std::hash::{BuildHasher as _, RandomState};

use dqlite_proto::session_state::{Leadership, Question};
use dqlite_store::{Lookup, Receipts, receipts_of};
use parking_lot::Mutex;

#[derive(Debug)]
pub(crate) struct Outcomes {
    process: u64,
    known: Mutex<Known>,
}

#[derive(Debug)]
struct Known {
    /// The last term in which this process was established as the leader, or 0.
    term: u64,
    receipts: Receipts,
}

/// The answer to a question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The request has committed. This is the reply of its receipt, which may be empty.
    Committed(Vec<u8>),
    Absent,
    Unknown,
}

impl Outcomes {
    pub(crate) fn new(receipts: Receipts) -> Self {
        Self {
            process: random_number(),
            known: Mutex::new(Known { term: 0, receipts }),
        }
    }

    /// Call this before the store accepts sessions, so that none reports an earlier term.
    pub(crate) fn lead(&self, term: u64) {
        self.known.lock().term = term;
    }

    pub(crate) fn record_entry(&self, index: u64, entry: &[u8]) {
        let receipts = receipts_of(entry);
        self.known.lock().receipts.record(index, receipts);
    }

    pub(crate) fn record_snapshot(&self, index: u64) {
        self.known.lock().receipts.skip_to(index);
    }

    /// The present or last leadership of this process. `cluster` is 0 if its id is not known.
    pub(crate) fn leadership(&self, cluster: u64) -> Leadership {
        Leadership {
            cluster,
            term: self.known.lock().term,
            process: self.process,
        }
    }

    /// `committed` is the commit index of this node.
    pub(crate) fn answer(&self, question: &Question, cluster: u64, committed: u64) -> Fate {
        // A log without the client's position was recovered by force, and has another history.
        if !succeeds(self.leadership(cluster), question.leadership) || question.position > committed
        {
            return Fate::Unknown;
        }

        let known = self.known.lock();
        match (known.receipts).look_up(question.session, question.request, question.position) {
            Lookup::Committed(reply) => Fate::Committed(reply.to_vec()),
            Lookup::Absent => Fate::Absent,
            Lookup::Unknown => Fate::Unknown,
        }
    }
}

/// A number that no client can guess, and that no other process draws.
pub(crate) fn random_number() -> u64 {
    // The keys come from the operating system, and differ in each call.
    RandomState::new().hash_one(())
}

/// PURE. Returns true if the leadership `earlier` had ended when `own` was established.
///
/// Only one node leads in a term. If it leads in that term with another process, it is the only
/// member, and has restarted.
const fn succeeds(own: Leadership, earlier: Leadership) -> bool {
    let is_same_cluster = own.cluster != 0 && own.cluster == earlier.cluster;
    let has_restarted = own.term == earlier.term && own.process != earlier.process;
    is_same_cluster && (own.term > earlier.term || has_restarted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_leader_of_the_same_cluster_answers() {
        let outcomes = Outcomes::new(Receipts::default());
        outcomes.lead(5);
        let own = outcomes.leadership(7).process;

        for (cluster, term, process, position, expected) in [
            (7, 4, own, 100, Fate::Absent),
            (7, 5, !own, 100, Fate::Absent),
            (7, 5, own, 100, Fate::Unknown),
            (7, 6, !own, 100, Fate::Unknown),
            (8, 4, own, 100, Fate::Unknown),
            (7, 4, own, 101, Fate::Unknown),
        ] {
            let question = Question {
                leadership: Leadership {
                    cluster,
                    term,
                    process,
                },
                session: 1,
                request: 1,
                position,
            };
            assert_eq!(outcomes.answer(&question, 7, 100), expected, "{question:?}");
        }
    }
}
