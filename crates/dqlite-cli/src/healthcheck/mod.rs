//! `dqlite healthcheck`: a silent check of one node, for containers and load balancers.

mod admin_listener;

use std::time::Instant;

use dqlite_client::admin::NodeView;
use dqlite_client::admin::blocking::probe;
use dqlite_client::{Address, Config};
use dqlite_proto::Role;
use serde_json::json;

use crate::cli::exit_status::ExitStatus;
use crate::cli::report::print_json;
use crate::cli::target::{ClusterArgs, Words};
use crate::cluster::survey::{is_same, survey};

/// Check one node. Prints nothing if the check passes, and the reason if not.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Exit status: 0 passed, 1 not, 64 wrong usage.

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
    /// The node answers. A restart does not help one that answers.
    #[arg(long)]
    live: bool,
    /// The node is a member and there is a leader. This is the default.
    #[arg(long)]
    ready: bool,
    /// The node leads.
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
    let deadline = Instant::now() + config.connect_timeout;
    let view = probe(config, node, deadline).map_err(|error| error.to_string())?;
    if check.live {
        return Ok(());
    }
    let name = node.leads_as();
    let leads = view
        .leader
        .as_ref()
        .is_some_and(|leader| is_same(name, &leader.address));
    match (check.leader, &view.leader) {
        (true, _) if leads => Ok(()),
        (true, Some(leader)) => Err(format!("{} leads, not {name}", leader.address)),
        (false, Some(_)) => Ok(()),
        (true, None) => Err(format!("{name} does not lead")),
        (false, None) => without_leader(config, name, &view),
    }
}

/// Only voters know the leader, so another node has to say who leads.
fn without_leader(config: &Config, name: &str, view: &NodeView) -> Result<(), String> {
    if view.members.is_empty() {
        return Err(format!("{name} is not a member of a cluster yet"));
    }
    let mut members = view.members.iter();
    let own = members.find(|member| is_same(name, &member.address));
    if own.is_some_and(|own| own.role == Role::Voter) {
        return Err(format!("{name} knows no leader"));
    }
    let found = survey(config);
    let knows = |member: &dqlite_proto::NodeInfo| is_same(name, &member.address);
    match found.leaders().first() {
        Some((_, leader)) if leader.view.members.iter().any(knows) => Ok(()),
        Some((leader, _)) => Err(format!("{name} is no member of the cluster of {leader}")),
        None => Err("no node leads".to_owned()),
    }
}
