//! `dqlite healthcheck`: a silent check of one node, for containers and load balancers.

mod admin_listener;

use std::time::Duration;

use dqlite_client::{Address, Config};
use dqlite_health::{Answer, Report};
use dqlite_proto::{NodeInfo, Role};
use serde_json::json;

use crate::cli::exit_status::ExitStatus;
use crate::cli::report::print_json;
use crate::cli::target::{ClusterArgs, Words};
use crate::commands::cluster::survey::{ask, survey};

/// Check one node. Prints nothing if the check passes, and the reason if not.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Exit status: 0 passed, 1 not, 64 usage error.

Example, in a Dockerfile:
  HEALTHCHECK CMD dqlite healthcheck /var/lib/app/dqlite --live")]
pub(crate) struct Healthcheck {
    /// The node: HOST:PORT, a URL, or its data directory.
    target: Option<String>,
    /// Ask the node's `admin_address`, such as `http://127.0.0.1:9100`. The token is
    /// `DQLITE_ADMIN_TOKEN`, or in the file `DQLITE_ADMIN_TOKEN_FILE`.
    #[arg(long, value_name = "URL", conflicts_with = "target")]
    admin: Option<String>,
    #[command(flatten)]
    check: Check,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// What to check.
#[derive(Clone, Copy, Debug, clap::Args)]
#[group(multiple = false)]
struct Check {
    /// The node responds. A restart does not help one that responds.
    #[arg(long)]
    live: bool,
    /// The node is a member with a healthy disk, and there is a leader. This is the default.
    #[arg(long)]
    ready: bool,
    /// The node is the leader.
    #[arg(long)]
    leader: bool,
}

/// Runs the command.
pub(crate) fn run(options: &Healthcheck) -> anyhow::Result<ExitStatus> {
    let result = match &options.admin {
        Some(url) => admin_listener::check(url, &options.cluster, options.check)?,
        None => check_node(options)?,
    };
    if options.json {
        print_json(&json!({
            "passed": result.is_ok(),
            "reason": result.as_ref().err(),
        }))?;
    }
    match result {
        Ok(()) => Ok(ExitStatus::Success),
        Err(_) if options.json => Ok(ExitStatus::Failed),
        Err(reason) => Err(ExitStatus::Failed.error(reason)),
    }
}

/// Checks the node over its own protocol.
fn check_node(options: &Healthcheck) -> anyhow::Result<Result<(), String>> {
    let config = options.cluster.config(Words {
        target: options.target.as_deref(),
        database: None,
    })?;
    let [node] = config.hosts.as_slice() else {
        return Err(ExitStatus::Usage.error("name one node: its address or its data directory"));
    };
    Ok(check(&config, node, options.check))
}

fn check(config: &Config, node: &Address, check: Check) -> Result<(), String> {
    let timeouts = (config.connect_timeout, Duration::ZERO);
    let answer = ask(config, node, timeouts).map_err(|error| error.to_string())?;
    if check.live {
        return Ok(());
    }
    let name = node.leads_as();
    if let Some(why) = answer.report.as_ref().and_then(Report::refusal) {
        return Err(format!("{name}: {why}"));
    }
    if !check.leader
        && let Some(why) = answer.report.as_ref().and_then(Report::bad_disk)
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
        Some((leader, _)) => Err(format!("{name} is no member of the cluster of {leader}")),
        None => Err("there is no leader".to_owned()),
    }
}
