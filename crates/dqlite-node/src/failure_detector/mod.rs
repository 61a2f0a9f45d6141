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
//! unmodified node.
//!
//! When a process ends, the kernel closes its connections and its port at once. The followers then
//! do not wait for the timeout. They do the same for a leader that was silent for the mean
//! timeout, because raft's random timeouts sometimes need several elections; see [`election`].
//!
//! An unmodified node has no such link, so nothing explains its silence.

mod election;
pub(crate) mod evidence;
mod followed_leader;
mod link;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dqlite_proto::{NodeInfo, Role};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

use self::election::Elections;
use self::evidence::{Observation, VoterEvidence, assess};
use self::followed_leader::FollowedLeader;
use self::link::Link;
use crate::node_context::NodeContext;
use crate::peer::ClusterView;
use crate::replica::Signals;
use crate::time::process_time;

/// Runs until the view ends.
pub(crate) async fn run(node: Arc<NodeContext>, mut views: watch::Receiver<ClusterView>) {
    let times = node.replica.times;
    let elections = Arc::new(Elections::new(Arc::clone(&node)));
    let mut followed = FollowedLeader::default();
    let mut links: HashMap<u64, Link> = HashMap::new();
    let mut ticks = interval(times.heartbeat.max(Duration::from_millis(10)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let view = views.borrow_and_update().clone();
        let others = other_voters(&view.members, node.id);
        links.retain(|id, link| others.iter().any(|other| link.leads_to(*id, other)));
        for other in others {
            let link = || Link::open(&node, &elections, other.clone(), views.clone());
            links.entry(other.id).or_insert_with(link);
        }
        let leader = view.leader.as_ref().map(|(id, _)| *id);
        followed.set(leader, node.id);
        loop {
            tokio::select! {
                changed = views.changed() => match changed {
                    Ok(()) => break,
                    Err(_) => return,
                },
                _ = ticks.tick(), if !links.is_empty() => {}
            }
            let voters = watch_silence(&node, leader, &links);
            let now = process_time();
            if let Some(lost) = followed.take_lost(now, times.election, &voters) {
                let (elections, members) = (Arc::clone(&elections), view.members.clone());
                let election = async move { elections.replace(lost, &members, "is silent").await };
                tokio::spawn(election);
            }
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

/// Asks the silent voters whether they are alive, and slows the clock for the time that their
/// answers explain. Returns the last signs of all voters.
fn watch_silence(
    node: &NodeContext,
    leader: Option<u64>,
    links: &HashMap<u64, Link>,
) -> Vec<VoterEvidence> {
    let (Signals { clock, traffic, .. }, times) = (&*node.replica.signals, node.replica.times);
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
    let assessed = assess(&Observation {
        now: process_time(),
        heartbeat: times.heartbeat,
        own: node.id,
        leader,
        busy_since,
        voters: &voters,
    });
    let Some(silence) = assessed else {
        return voters;
    };
    if silence.explained_until > silence.since {
        clock.excuse(silence.since, silence.explained_until);
    }
    for id in silence.ask {
        if let Some(link) = links.get(&id) {
            link.ask(busy_since.is_some());
        }
    }
    voters
}
