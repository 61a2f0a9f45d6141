//! Facts that take a request or a lock, refreshed every few seconds.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_control::State;
use dqlite_proto::NodeInfo;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::node_context::NodeContext;
use crate::peer::client::PeerClient;
use crate::replica::Replica;
use crate::status;

const INTERVAL: Duration = Duration::from_secs(5);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The last observations.
#[derive(Debug, Default)]
pub(super) struct Observations(Mutex<Facts>);

#[derive(Debug, Default)]
struct Facts {
    replica: Option<Arc<Replica>>,
    /// Parts of the status document.
    parts: Map<String, Value>,
    members: HashMap<u64, Contact>,
}

#[derive(Clone, Copy, Debug)]
struct Contact {
    /// The duration of the last request; `None` if there was no answer.
    latency: Option<Duration>,
    /// When the member last answered, or was first asked.
    answered: Instant,
}

impl Observations {
    pub(super) fn replica(&self) -> Option<Arc<Replica>> {
        self.0.lock().replica.clone()
    }

    pub(super) fn set_traffic(&self, mut counters: Map<String, Value>) {
        let mut facts = self.0.lock();
        facts.parts.append(&mut counters);
    }

    /// Adds everything to the status document.
    pub(super) fn complete(&self, document: &mut Map<String, Value>) {
        let facts = self.0.lock();
        document.extend(facts.parts.clone());
        let members = document.get_mut("members").and_then(Value::as_array_mut);
        for member in members.into_iter().flatten() {
            let id = member["id"].as_str().and_then(|id| id.parse().ok());
            let Some(contact) = id.and_then(|id: u64| facts.members.get(&id)) else {
                continue;
            };
            let latency = contact.latency.map(|took| took.as_secs_f64() * 1000.0);
            member["latency_ms"] = latency.into();
            // The leader decides with its own observations.
            if member["online"].is_null() {
                member["online"] = latency.is_some().into();
            }
            let silent = contact.answered.elapsed().as_secs_f64();
            let known = member["last_contact_s"].as_f64();
            member["last_contact_s"] = known.map_or(silent, |known| known.min(silent)).into();
        }
    }

    fn set_members(&self, answers: Vec<(u64, Option<Duration>)>) {
        let mut facts = self.0.lock();
        let known = std::mem::take(&mut facts.members);
        let now = Instant::now();
        let contact = |(id, latency): (u64, Option<Duration>)| {
            let before = known.get(&id).map_or(now, |contact| contact.answered);
            let answered = if latency.is_some() { now } else { before };
            (id, Contact { latency, answered })
        };
        facts.members = answers.into_iter().map(contact).collect();
    }
}

/// Refreshes the observations until the node stops, or takes another id.
pub(super) async fn run(node: Arc<NodeContext>, observations: Arc<Observations>) {
    observations.0.lock().replica = Some(Arc::clone(&node.replica));
    let mut interval = tokio::time::interval(INTERVAL);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while node.state.current() != State::Draining && node.state.id() == node.id {
        interval.tick().await;
        observations.set_members(ask_members(&node).await);
        let mut facts = observations.0.lock();
        facts
            .parts
            .insert("databases".to_owned(), status::databases(&node.replica));
    }
}

/// Measures how long each member takes to answer.
async fn ask_members(node: &NodeContext) -> Vec<(u64, Option<Duration>)> {
    let mut asked = JoinSet::new();
    for NodeInfo { id, address, .. } in node.state.members() {
        let own = (id == node.id).then(|| node.local.clone());
        let security = node.security.clone();
        asked.spawn(async move {
            let peer = match own {
                Some(local) => local.connect(ANSWER_TIMEOUT).map_err(Into::into),
                None => PeerClient::connect(&security, &address, ANSWER_TIMEOUT).await,
            };
            let Ok(mut peer) = peer else {
                return (id, None);
            };
            let begun = Instant::now();
            let answer = peer.describe().await;
            (id, answer.ok().map(|_| begun.elapsed()))
        });
    }
    asked.join_all().await
}
