//! The requests that a node without TLS takes from a machine that it does not trust. PURE.
//!
//! - A member that was just removed may ask for the leader and the members. That is how it learns
//!   of its removal.
//! - A node without a log and a leader answers those questions for everybody, and takes raft's
//!   stream. It cannot know the leader that adds it.
//! - A node with a log but no leader answers probes, and takes raft's stream from whoever knows its
//!   id and that of its cluster. A is away, and D is added. When A returns, the members that it
//!   knows are down, so nobody can tell it of D. But D needs A's vote, or wants to send it the log.
//!
//! None of these requests returns data. Each stream must also pass
//! [`authorization`](crate::peer::authorization).

use dqlite_proto::RequestKind;

use super::hosts::Relation;
use crate::server::permission::is_public;

/// What a node knows of its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Situation {
    /// It has no log and no leader.
    WaitsForLog,
    /// It has a log, so its list of members may be out of date.
    SeeksLeader,
    KnowsLeader,
}

/// `knows_ids` is true if the request has the id of this node and that of its cluster.
pub(super) fn is_exception(
    relation: Relation,
    situation: Situation,
    kind: RequestKind,
    knows_ids: bool,
) -> bool {
    if relation == Relation::Removed && is_public(kind) {
        return true;
    }

    let opens_stream = kind == RequestKind::CONNECT;
    match situation {
        Situation::WaitsForLog => is_public(kind) || opens_stream,
        Situation::SeeksLeader => kind == RequestKind::DESCRIBE || (opens_stream && knows_ids),
        Situation::KnowsLeader => false,
    }
}

#[cfg(test)]
mod tests {
    use RequestKind as Kind;

    use super::*;

    fn exceptions(relation: Relation, situation: Situation, knows_ids: bool) -> Vec<Kind> {
        let kinds = (0..=u8::MAX).map(Kind);
        kinds
            .filter(|kind| is_exception(relation, situation, *kind, knows_ids))
            .collect()
    }

    #[test]
    fn node_with_a_leader_answers_no_stranger() {
        assert_eq!(
            exceptions(Relation::Stranger, Situation::KnowsLeader, true),
            []
        );
    }

    #[test]
    fn node_without_a_leader_takes_only_streams_of_its_cluster() {
        let of = |knows_ids| exceptions(Relation::Stranger, Situation::SeeksLeader, knows_ids);
        assert_eq!(of(false), [Kind::DESCRIBE]);
        assert_eq!(of(true), [Kind::CONNECT, Kind::DESCRIBE]);
    }

    #[test]
    fn no_exception_reads_or_changes_data() {
        for situation in [
            Situation::WaitsForLog,
            Situation::SeeksLeader,
            Situation::KnowsLeader,
        ] {
            for kind in exceptions(Relation::Removed, situation, true) {
                assert!(is_public(kind) || kind == Kind::CONNECT, "{kind:?}");
            }
        }
    }
}
