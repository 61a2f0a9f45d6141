//! Decides whether this node and its peers share one history. PURE.
//!
//! Raft cannot tell. Two clusters never talk to each other, and the old copy of a lone voter elects
//! itself. A peer is
//!
//! - *proof* of an old copy if this node leads, and the peer lists it and has committed entries
//!   that it lacks;
//! - a *rival* if it has another cluster id, or if this node leads and the peer follows a leader
//!   that this node does not list;
//! - an *ally* if it is any other member.
//!
//! The node stands apart unless it and its allies outnumber the rivals. So one stray node cannot
//! stop a cluster. A peer that does not answer counts for nothing.

use std::collections::{BTreeMap, BTreeSet};

use dqlite_proto::{NodeInfo, Role};

use super::affiliation::Standing;
use super::cluster_id::ClusterId;
use super::report::{Log, Report};
use crate::config::address::canonical;

/// This node. To find a peer ahead of it, its log must be read after the peer has answered.
#[derive(Clone, Debug)]
pub(crate) struct Own {
    pub(crate) node: (u64, String),
    /// Its members are those of its log.
    pub(crate) report: Report,
    pub(crate) log: Log,
    /// True if this node leads, and a majority has answered lately.
    pub(crate) has_majority: bool,
    /// The option `cluster`, canonical.
    pub(crate) listed: Vec<String>,
}

/// The result of a comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Comparison {
    pub(crate) standing: Standing,
    /// What is wrong with single peers.
    pub(crate) rivals: Vec<String>,
}

enum Relation {
    Proof(String),
    Rival(String),
    Ally,
    None,
}

/// Compares this node with the reports of its peers, by the addresses at which they have answered.
pub(crate) fn compare(own: &Own, peers: &BTreeMap<String, Report>) -> Comparison {
    let mut counted = BTreeSet::from([canonical(&own.node.1)]);
    let (mut allies, mut rivals) = (1, Vec::new());
    for (dialled, peer) in peers {
        let address = peer.other_address(dialled).unwrap_or(dialled);
        // A name that leads to a stranger is a matter of DNS, and so is a stranger that calls.
        let is_meant = own.listed.contains(&canonical(address))
            || own.report.member_at(address).is_some()
            || peer.member_at(&own.node.1).is_some();
        if !is_meant || !counted.insert(canonical(address)) {
            continue;
        }
        match own.relation(address, peer) {
            Relation::Proof(why) => {
                let standing = Standing::OldCopy(format!(
                    "this node has an old copy of its data, as after a restore of its machine: \
                     {why}; stop it, move its directory aside, and start it again"
                ));
                return Comparison { standing, rivals };
            }
            Relation::Rival(why) => rivals.push(why),
            Relation::Ally => allies += 1,
            Relation::None => {}
        }
    }
    let standing = if rivals.len() < allies {
        Standing::Sound
    } else {
        Standing::Apart(format!(
            "this node is not in the cluster of its peers: {}; its directory may have the only \
             copy of its data; to keep that data, empty theirs or correct the option `cluster`; to \
             join them instead, stop this node, move its directory aside, and start it again",
            rivals.join(", ")
        ))
    };
    Comparison { standing, rivals }
}

/// The leader, if it counts on this node and has committed entries that this node lacks.
pub(crate) fn leader_ahead<'a>(own: &Own, peers: &'a BTreeMap<String, Report>) -> Option<&'a str> {
    let is_ahead = |peer: &&Report| {
        let entry = peer.member_at(&own.node.1);
        peer.leader == peer.node
            && entry.is_some_and(|it| it.id == own.node.0 && it.role != Role::Spare)
            && peer.log.is_some_and(|log| log.committed > own.log.end)
    };
    let (_, address) = peers.values().find(is_ahead)?.node.as_ref()?;
    Some(address)
}

/// The leader, if it is one of `rivals`, lists this node, and most voters follow it.
/// The cluster has then gone on without entries that this node knows as committed.
///
/// The voters are those of this node, because the old copy of a lone voter is its own majority.
pub(crate) fn diverged_leader<'a>(
    own: &Own,
    peers: &'a [Report],
    rivals: &BTreeSet<u64>,
) -> Option<&'a str> {
    let members = own.report.members.iter();
    let voters = members.filter(|member| member.role == Role::Voter);

    for peer in peers {
        let Some(leader) = peer.leader.as_ref().filter(|it| rivals.contains(&it.0)) else {
            continue;
        };
        let is_confirmed = |it: &Report| it.is_at(&leader.1) && it.lists(&own.node);
        let follows = |voter: &&NodeInfo| {
            let mut answers = peers.iter().filter(|it| it.is_at(&voter.address));
            answers.any(|it| it.leader == peer.leader)
        };

        let has_majority = voters.clone().filter(follows).count() > voters.clone().count() / 2;
        if has_majority && peers.iter().any(is_confirmed) {
            return Some(&leader.1);
        }
    }
    None
}

/// The reason why the node that calls itself the leader `id` is not that of this node. Believing it
/// would make this node think that it was removed.
pub(crate) fn false_leader(own: &Own, id: u64, leader: &Report) -> Option<String> {
    if let Some((ours, theirs)) = ClusterId::conflict(own.report.cluster, leader.cluster) {
        return Some(format!("leads the cluster {theirs}, not {ours}"));
    }
    if let Some((_, address)) = leader.node.as_ref().filter(|(its, _)| *its != id) {
        return Some(format!("is answered by the node {address}"));
    }
    if leader.lists(&own.node) {
        return None;
    }
    let (ours, theirs) = (own.log, leader.log?);
    if theirs.end < ours.committed || theirs.term <= ours.term && theirs.end < ours.end {
        let end = theirs.end;
        return Some(format!(
            "leads with an older log, which ends at entry {end}"
        ));
    }
    // The old copy of a member may have gone on alone. The voters that it lacks can do without it.
    let voters = own
        .report
        .members
        .iter()
        .filter(|it| it.role == Role::Voter);
    let unknown = voters
        .clone()
        .filter(|it| leader.member_at(&it.address).is_none());
    (own.report.lists(leader.node.as_ref()?) && unknown.count() > voters.count() / 2).then(|| {
        "leads without most of the voters: it has an old copy, or they were removed".to_owned()
    })
}

/// Returns true if the node `id` needs no other for an election.
pub(crate) fn is_lone_voter(members: &[NodeInfo], id: u64) -> bool {
    let voters = members.iter().filter(|member| member.role == Role::Voter);
    voters.map(|voter| voter.id).eq([id])
}

impl Own {
    fn is_lone_voter(&self) -> bool {
        is_lone_voter(&self.report.members, self.node.0)
    }

    /// A node that lags is no old copy: raft brings it up to date, unless it leads.
    pub(crate) fn leads(&self) -> bool {
        self.has_majority || self.is_lone_voter()
    }

    fn relation(&self, address: &str, peer: &Report) -> Relation {
        if let Some((ours, theirs)) = ClusterId::conflict(self.report.cluster, peer.cluster) {
            return Relation::Rival(format!("{address} is in cluster {theirs}, not {ours}"));
        }
        let is_member = self.report.member_at(address).is_some();
        let log = peer.log.filter(|_| self.leads() && peer.lists(&self.node));
        if let Some(log) = log.filter(|log| self.lacks_entries_of(*log, is_member)) {
            let (theirs, ours) = (log.end, self.log.end);
            return Relation::Proof(format!(
                "its log ends at entry {ours}, that of {address} at {theirs}"
            ));
        }
        // A spare has no log, and so no members.
        let has_same_id = self.report.cluster.is_some() && self.report.cluster == peer.cluster;
        let is_ally = is_member && !peer.members.is_empty() || has_same_id && !self.leads();
        // After a recovery, lost nodes may come back and lead each other. They have nothing newer.
        let matters = peer.lists(&self.node) || peer.log.is_some_and(|it| it.end > self.log.end);
        match &peer.leader {
            Some(leader) if self.leads() && !self.report.lists(leader) && matters => {
                Relation::Rival(format!("{address} is in a cluster that {} leads", leader.1))
            }
            _ if is_ally => Relation::Ally,
            _ => Relation::None,
        }
    }

    /// Returns true if no sound leader can have a peer with this log.
    fn lacks_entries_of(&self, peer: Log, is_member: bool) -> bool {
        let (own, is_alone) = (self.log, self.is_lone_voter());
        // A peer of a later term may have a successor of this leader, unless nobody else votes.
        let has_committed = peer.committed > own.end && (peer.term <= own.term || is_alone);
        // After a restart a peer does not know what is committed. A member of the same term may
        // have entries that were still on their way to this node's disk.
        let is_later = peer.term > own.term || peer.term == own.term && !is_member;
        has_committed || is_alone && is_later && peer.end > own.end
    }
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use super::*;

    fn node(id: u64) -> (u64, String) {
        (id, format!("n{id}:1"))
    }

    /// A node of a cluster with these voters, of which the first leads.
    fn report(id: u64, cluster: u64, voters: &[u64], [term, committed, end]: [u64; 3]) -> Report {
        let voter = |id: &u64| NodeInfo {
            id: *id,
            address: node(*id).1,
            role: Role::Voter,
        };
        Report {
            extensions: Vec::new(),
            node: Some(node(id)),
            cluster: ClusterId::from_number(cluster),
            leader: voters.first().copied().map(node),
            members: voters.iter().map(voter).collect(),
            log: Some(Log {
                term,
                committed,
                end,
            }),
        }
    }

    /// Node 1 of cluster 10 in term 2 at entry 50. Its list has the nodes 1 to 3.
    fn own(voters: &[u64]) -> Own {
        let report = report(1, 10, voters, [2, 50, 50]);
        Own {
            node: node(1),
            log: report.log.unwrap(),
            has_majority: voters[0] == 1,
            listed: (1..=3).map(|id| node(id).1).collect(),
            report,
        }
    }

    fn without_leader(report: Report) -> Report {
        Report {
            leader: None,
            ..report
        }
    }

    fn standing(own: &Own, peers: &[Report]) -> &'static str {
        let at = |peer: &Report| (peer.node.clone().unwrap().1, peer.clone());
        match compare(own, &peers.iter().map(at).collect()).standing {
            Standing::Apart(_) => "apart",
            Standing::OldCopy(_) => "old copy",
            Standing::Sound | Standing::Unchecked => "sound",
        }
    }

    #[test]
    fn smaller_side_of_two_clusters_stands_apart() {
        let foreign = report(2, 20, &[2], [1, 9, 9]);
        let ally = report(3, 10, &[1, 2, 3], [2, 50, 50]);
        let fresh = report(3, 0, &[], [0; 3]);
        assert_eq!(standing(&own(&[1]), &[]), "sound");
        assert_eq!(standing(&own(&[1]), from_ref(&fresh)), "sound");
        assert_eq!(standing(&own(&[1]), from_ref(&foreign)), "apart");
        let three = own(&[1, 2, 3]);
        assert_eq!(standing(&three, &[foreign.clone(), ally]), "sound");
        assert_eq!(standing(&three, &[foreign, fresh]), "apart");
    }

    #[test]
    fn stranger_counts_only_if_it_lists_this_node() {
        let stranger = report(8, 20, &[8, 9], [1, 99, 99]);
        let behind_a_stale_name = BTreeMap::from([(node(2).1, stranger)]);
        let compared = compare(&own(&[1]), &behind_a_stale_name);
        assert_eq!(compared.standing, Standing::Sound);
        let former_cluster = report(8, 20, &[8, 1], [1, 99, 99]);
        assert_eq!(standing(&own(&[1]), &[former_cluster]), "apart");
    }

    #[test]
    fn leader_that_lacks_committed_entries_is_an_old_copy() {
        let all = [1, 2, 3];
        let cases: [(&[u64], [u64; 3], &str); 9] = [
            (&[1], [2, 90, 90], "old copy"),
            (&[1], [5, 90, 90], "old copy"),
            (&[1], [2, 0, 90], "old copy"),
            (&all, [2, 90, 90], "old copy"),
            // A removed node, and a removed leader with entries that were never committed.
            (&[1], [2, 40, 40], "sound"),
            (&[1], [1, 40, 90], "sound"),
            // Entries on their way, a successor, and a follower that lags.
            (&all, [2, 50, 90], "sound"),
            (&all, [3, 90, 90], "sound"),
            (&[3, 1, 2], [2, 90, 90], "sound"),
        ];
        for (voters, log, wanted) in cases {
            let peer = without_leader(report(2, 10, &all, log));
            assert_eq!(
                standing(&own(voters), &[peer]),
                wanted,
                "{voters:?} {log:?}"
            );
        }
    }

    #[test]
    fn old_copy_that_has_gone_on_alone_stands_apart() {
        let peer = report(2, 10, &[3, 1, 2], [2, 30, 30]);
        assert_eq!(standing(&own(&[1]), from_ref(&peer)), "apart");
        let earlier_version = Report {
            cluster: None,
            log: None,
            ..peer
        };
        assert_eq!(standing(&own(&[1]), &[earlier_version]), "apart");
    }

    #[test]
    fn lost_nodes_stop_a_recovered_one_only_with_more_entries() {
        for (end, wanted) in [(40, "sound"), (60, "apart")] {
            let lost = report(2, 10, &[2, 3, 9], [3, end, end]);
            assert_eq!(standing(&own(&[1]), &[lost]), wanted);
        }
    }

    #[test]
    fn member_gives_way_only_to_a_rival_that_most_of_its_voters_follow() {
        let (own, log) = (own(&[2, 1, 3]), [3, 9, 9]);
        let of = |id, voters: &[u64]| report(id, 10, voters, log);
        let followed = [of(2, &[2, 1, 3]), of(3, &[2, 1, 3])];
        let alone = [of(2, &[2, 1]), of(3, &[3, 1, 2])];
        let recovered = [of(2, &[2, 3]), of(3, &[2, 3])];

        let rivals = BTreeSet::from([2]);
        assert_eq!(diverged_leader(&own, &followed, &rivals), Some("n2:1"));
        assert_eq!(diverged_leader(&own, &followed, &BTreeSet::from([3])), None);
        for peers in [&followed[..1], &alone, &recovered] {
            assert_eq!(diverged_leader(&own, peers, &rivals), None, "{peers:?}");
        }
    }

    #[test]
    fn only_the_own_leader_can_tell_of_a_removal() {
        let own = own(&[2, 1, 3]);
        for (leader, is_false) in [
            (report(2, 10, &[2, 3], [2, 51, 51]), false),
            (report(2, 10, &[2, 1, 3], [2, 49, 49]), false),
            (report(2, 20, &[2], [9, 99, 99]), true),
            (report(2, 10, &[2], [3, 9, 9]), true),
            (report(2, 10, &[2], [2, 99, 99]), true),
            (report(3, 10, &[2, 1, 3], [2, 50, 50]), true),
        ] {
            let why = false_leader(&own, 2, &leader);
            assert_eq!(why.is_some(), is_false, "{leader:?}: {why:?}");
        }
    }
}
