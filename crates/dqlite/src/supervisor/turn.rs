//! Finds a moment at which the cluster can spare this node for a restart.
//!
//! All machines may get new settings in the same second. So a node first announces its restart,
//! and then asks the others. Of two nodes that do so, at least one sees the other's announcement.
//! The announcement is a weight, because nodes of all versions store and report one, and forget it
//! at their restart.

use std::thread;
use std::time::{Duration, Instant};

use dqlite_client::admin::blocking::NodeConnection;
use dqlite_client::proto::Request;
use dqlite_client::{Address, Config, Role};
use dqlite_control::State;
use dqlite_control::status::{Member, Status};

use crate::checked_options::CheckedOptions;

/// The time for the connection to a node, and for each of its answers.
const NODE_TIMEOUT: Duration = Duration::from_secs(3);
/// The option `weight` is always lower.
const ANNOUNCEMENT: u64 = 1 << 31;
/// With fewer voters, no moment is better than another.
const VOTERS_FOR_FAILOVER: usize = 3;
/// A follower of a busy leader always lacks some entries.
const MAX_LAG_ENTRIES: u64 = 100;

/// The right to restart. It ends with the node's process, or by [`withdraw`](Self::withdraw).
#[derive(Debug)]
pub(crate) struct Turn {
    /// Its first host is this machine's node.
    config: Config,
    id: u64,
    weight: u64,
}

/// What another voter does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Ready,
    Restarting,
    Unavailable,
}

/// Returns the pause before the next attempt. It is random, because two nodes may have seen each
/// other's announcement.
pub(crate) fn retry_pause() -> Duration {
    Duration::from_millis(fastrand::u64(500..1500))
}

impl Turn {
    /// Asks all voters once. The error says what the restart waits for.
    pub(crate) fn take(options: &CheckedOptions) -> Result<Self, String> {
        let config = options.client(&[]).map_err(|error| error.to_string())?;
        let own = NodeConnection::open(&config, &config.hosts[0], deadline());
        let status = ask_status(&mut own.map_err(|error| error.to_string())?)?.unwrap_or_default();
        let turn = Self {
            config,
            id: status.node.id,
            weight: options.node.weight.into(),
        };

        // The cluster does not count on a node that knows no leader, or that has no vote.
        let (this, others): (Vec<_>, Vec<_>) = (status.members.iter())
            .filter(|member| member.is(Role::Voter))
            .partition(|member| member.id == turn.id);
        if !status.node.is(State::Ready) || this.is_empty() {
            return Ok(turn);
        }

        let announced = turn.set_weight(ANNOUNCEMENT);
        let committed = status.raft.map_or(0, |raft| raft.committed);
        let verdict = match announced {
            Ok(()) => can_spare(&ask_all(&turn.config, &others, committed)),
            Err(error) => Err(error.to_string()),
        };
        match verdict {
            Ok(()) => Ok(turn),
            Err(reason) => {
                turn.withdraw();
                Err(reason)
            }
        }
    }

    /// Lets the other nodes restart.
    pub(crate) fn withdraw(self) {
        // A node that does not answer is about to be restarted by its supervisor.
        let _restarted = self.set_weight(self.weight);
    }

    fn set_weight(&self, weight: u64) -> dqlite_client::Result<()> {
        let mut own = NodeConnection::open(&self.config, &self.config.hosts[0], deadline())?;
        own.request(&Request::Weight { weight }, deadline())
            .map(drop)
    }
}

/// Decides by the addresses and conditions of the other voters. PURE.
fn can_spare(others: &[(&str, Condition)]) -> Result<(), String> {
    let with = |wanted| {
        let found = others.iter().filter(|(_, condition)| *condition == wanted);
        found.map(|(address, _)| *address).collect::<Vec<_>>()
    };
    if let Some(address) = with(Condition::Restarting).first() {
        return Err(format!("{address} restarts first"));
    }

    let voters = others.len() + 1;
    if voters >= VOTERS_FOR_FAILOVER && with(Condition::Ready).len() <= voters / 2 {
        let missing = with(Condition::Unavailable).join(", ");
        return Err(format!(
            "the cluster has no quorum without this node and {missing}"
        ));
    }
    Ok(())
}

fn ask_all<'m>(
    config: &Config,
    voters: &[&'m Member],
    committed: u64,
) -> Vec<(&'m str, Condition)> {
    thread::scope(|scope| {
        let mut questions = Vec::new();
        for voter in voters {
            let ask = move || ask_condition(config, voter, committed);
            questions.push((
                &*voter.address,
                thread::Builder::new().spawn_scoped(scope, ask),
            ));
        }

        let mut conditions = Vec::new();
        for (address, question) in questions {
            let answer = question
                .ok()
                .and_then(|thread| thread.join().ok().flatten());
            conditions.push((address, answer.unwrap_or(Condition::Unavailable)));
        }
        conditions
    })
}

fn ask_condition(config: &Config, voter: &Member, committed: u64) -> Option<Condition> {
    let address = Address::advertised(&voter.address).ok()?;
    let mut node = NodeConnection::open(config, &address, deadline()).ok()?;
    if node.describe(deadline()).ok()?.weight == ANNOUNCEMENT {
        return Some(Condition::Restarting);
    }

    let Some(status) = ask_status(&mut node).ok()? else {
        return Some(Condition::Ready);
    };
    let is_current = status.raft?.stored.saturating_add(MAX_LAG_ENTRIES) >= committed;
    if status.node.is(State::Draining) {
        return Some(Condition::Restarting);
    }
    let is_ready = status.node.is(State::Ready) && is_current && status.node.id == voter.id;
    is_ready.then_some(Condition::Ready)
}

/// An upstream node has no status.
fn ask_status(node: &mut NodeConnection) -> Result<Option<Status>, String> {
    let document = node
        .status(Duration::ZERO, deadline())
        .map_err(|error| error.to_string())?;
    let status = document.as_deref().map(Status::from_json).transpose();
    status.map_err(|error| format!("the node's status cannot be read: {error}"))
}

fn deadline() -> Instant {
    Instant::now() + NODE_TIMEOUT
}

#[cfg(test)]
mod tests {
    use super::Condition::{Ready, Restarting, Unavailable};
    use super::*;

    #[test]
    fn node_restarts_only_if_the_others_have_a_quorum_and_stay() {
        for (others, can) in [
            (vec![], true),
            (vec![Unavailable], true),
            (vec![Restarting], false),
            (vec![Ready, Ready], true),
            (vec![Ready, Unavailable], false),
            (vec![Ready, Ready, Ready, Unavailable], true),
            (vec![Ready, Ready, Ready, Restarting], false),
            (vec![Ready, Ready, Unavailable, Unavailable], false),
        ] {
            let named: Vec<_> = others.iter().map(|it| ("h:1", *it)).collect();
            assert_eq!(can_spare(&named).is_ok(), can, "{others:?}");
        }
    }
}
