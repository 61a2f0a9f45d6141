//! Tells dead nodes from busy ones, and sets the speed of raft's clock accordingly.
//!
//! ```text
//!  raft messages of each voter ───────────┐
//!  link to each voter: is it alive, busy? ┼─► evidence ─► clock: normal or slow
//!  own event loop: busy? ─────────────────┘
//!  link to the leader ends, and its port is closed ─┐
//!  leader gives no sign for too long ───────────────┴─► clock: skip an election timeout
//! ```
//!
//! A large transaction keeps raft's thread busy for longer than an election timeout, but
//! the node still answers on its other threads. While the other node is alive, and
//! either side is busy, the time without raft messages hardly counts. If nothing proves that, it
//! counts in full: a frozen leader is replaced, and a leader that is cut off steps down, as with an
//! upstream node.
//!
//! When a process ends, the kernel closes its connections and its port at once. The followers then
//! do not wait for the timeout. They do the same for a leader that was silent for the mean
//! timeout, because raft's random timeouts sometimes need several elections; see [`election`].
//!
//! A closed port is no proof: a firewall also refuses connections to a running leader. So the
//! voters elect nobody before the leader's lease has ended, whatever this clock shows.
//!
//! An upstream node has no such link, so nothing explains its silence.

pub(crate) mod detector;
mod election;
pub(crate) mod evidence;
mod followed_leader;
mod link;

use std::collections::HashMap;
use std::sync::Arc;

use dqlite_proto::{NodeInfo, Role};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use self::detector::{Decision, Detector};
use self::evidence::{Observation, VoterEvidence};
use self::link::Link;
use crate::node_context::NodeContext;
use crate::peer::ClusterTopology;
use crate::replica::Signals;
use crate::time::process_time;

/// Runs until the topology ends.
pub(crate) async fn run(node: Arc<NodeContext>, mut topologies: watch::Receiver<ClusterTopology>) {
    let mut detector = Detector::default();
    let mut links: HashMap<u64, Link> = HashMap::new();
    let (report_end, mut ends) = mpsc::channel(1);
    let mut ended = None;
    loop {
        let members = topologies.borrow_and_update().members.clone();
        let others = other_voters(&members, node.id);
        links.retain(|id, link| others.iter().any(|other| link.leads_to(*id, other)));
        for other in others {
            let link = || Link::open(&node, report_end.clone(), other.clone(), topologies.clone());
            links.entry(other.id).or_insert_with(link);
        }
        let decision = look(&node, &mut detector, &links, ended.take());
        tokio::select! {
            changed = topologies.changed() => if changed.is_err() {
                return;
            },
            id = ends.recv() => ended = id,
            () = sleep(decision.next.saturating_sub(process_time())), if !links.is_empty() => {}
        }
    }
}

/// The voters except this node; none unless it votes itself.
fn other_voters(members: &[NodeInfo], own: u64) -> Vec<&NodeInfo> {
    let is_voter = |member: &&NodeInfo| member.role == Role::Voter;
    let voters: Vec<&NodeInfo> = members.iter().filter(is_voter).collect();
    if voters.iter().all(|member| member.id != own) {
        return Vec::new();
    }
    voters
        .into_iter()
        .filter(|member| member.id != own)
        .collect()
}

/// Sets raft's clock, and asks the silent voters whether they are alive. `ended` is a leader whose
/// process has just ended.
fn look(
    node: &NodeContext,
    detector: &mut Detector,
    links: &HashMap<u64, Link>,
    ended: Option<u64>,
) -> Decision {
    let (replica, status) = (&node.replica, node.replica.raft.status());
    let times = replica.times.under_pressure(&status);
    let Signals { clock, traffic, .. } = &*replica.signals;
    let sending = traffic.is_sending_any_large_message().then(process_time);
    let busy_since = clock.busy_since(times.heartbeat).or(sending);
    let voters: Vec<VoterEvidence> = links
        .iter()
        .map(|(id, link)| VoterEvidence {
            id: *id,
            message: traffic.last_message(*id),
            excused: link.excused_until(),
        })
        .collect();
    let observed = Observation {
        now: process_time(),
        times,
        own: node.id,
        term: status.term,
        leader: replica.raft.topology().leader.map(|leader| leader.id),
        busy_since,
        voters: &voters,
    };
    if let Some(id) = ended {
        detector.leader_ended(id, &observed);
    }
    let decision = detector.look(&observed);
    clock.adjust(|clock| decision.apply(clock));
    for link in decision.ask.iter().filter_map(|id| links.get(id)) {
        link.ask(busy_since.is_some());
    }
    decision
}
