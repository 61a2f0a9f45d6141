//! Judges whether one node is live, ready or the leader.

use std::time::Duration;

use dqlite_client::{Address, Config};
use dqlite_control::status::Status;
use dqlite_health::Answer;
use dqlite_proto::{NodeInfo, Role};

use super::survey::{ask, survey};

/// What to check.
#[derive(Clone, Copy, Debug, clap::Args)]
#[group(multiple = false)]
pub(crate) struct Check {
    /// The node responds. A restart does not help one that responds.
    #[arg(long)]
    pub(super) live: bool,
    /// The node is a member with a healthy disk, and there is a leader. This is the default.
    #[arg(long)]
    ready: bool,
    /// The node is the leader.
    #[arg(long)]
    pub(super) leader: bool,
}

/// Returns the reason if the check fails.
pub(crate) fn check(config: &Config, node: &Address, check: Check) -> Result<(), String> {
    let answer = ask(config, node, config.connect_timeout, Duration::ZERO)
        .map_err(|error| error.to_string())?;
    if check.live {
        return Ok(());
    }
    let name = node.leads_as();
    if let Some(why) = answer
        .report
        .as_ref()
        .and_then(|it| it.node.refusal.as_ref())
    {
        return Err(format!("{name}: {why}"));
    }
    if !check.leader
        && let Some(why) = answer.report.as_ref().and_then(bad_disk)
    {
        return Err(format!("{name}: {why}"));
    }
    match (check.leader, &answer.view.leader) {
        (true, _) if answer.leads() => Ok(()),
        (true, Some(leader)) => Err(format!("the leader is {}, not {name}", leader.address)),
        (false, Some(_)) => Ok(()),
        (true, None) => Err(format!("{name} is not the leader")),
        (false, None) => without_leader(config, name, &answer),
    }
}

/// Why its disk keeps a node from being ready, if it does.
fn bad_disk(status: &Status) -> Option<String> {
    let disk = status.disk_health().filter(|disk| !disk.is_ready())?;
    Some(match &disk.detail {
        Some(detail) => format!("disk {}: {detail}", disk.state),
        None => format!("disk {}", disk.state),
    })
}

/// Only voters know the leader, so another node has to say who leads.
fn without_leader(config: &Config, name: &str, answer: &Answer) -> Result<(), String> {
    if answer.view.members.is_empty() {
        return Err(format!("{name} is not a member of a cluster yet"));
    }
    let is_it = |member: &NodeInfo| answer.is_at(&member.address);
    let mut members = answer.view.members.iter();
    if members.any(|member| is_it(member) && member.role == Role::Voter) {
        return Err(format!("{name} knows no leader"));
    }
    let found = survey(config).map_err(|error| format!("ask the other nodes: {error}"))?;
    match found.leaders().first() {
        Some((_, leader)) if leader.view.members.iter().any(is_it) => Ok(()),
        Some((leader, _)) => Err(format!("{name} is not a member of the cluster of {leader}")),
        None => Err("there is no leader".to_owned()),
    }
}
