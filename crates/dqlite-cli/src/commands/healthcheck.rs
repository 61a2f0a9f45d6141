//! `dqlite healthcheck`: a silent check of one node, for containers and load balancers.

use serde_json::json;

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::report::print_json;
use crate::cli::target::ClusterArgs;
use crate::cluster::admin_listener;
use crate::cluster::health::{self, Check};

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

/// Runs the command.
pub(crate) fn run(options: &Healthcheck) -> Result<ExitStatus> {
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
        Err(reason) => Err(Failure::failed(reason)),
    }
}

/// Checks the node over its own protocol.
fn check_node(options: &Healthcheck) -> Result<Result<(), String>> {
    let config = match options.cluster.config_of(options.target.as_deref()) {
        Err(stopped) if stopped.status == ExitStatus::Unreachable => {
            return Ok(Err(stopped.to_string()));
        }
        other => other?,
    };
    let [node] = config.hosts.as_slice() else {
        return Err(Failure::usage(
            "name one node: its address or its data directory",
        ));
    };
    Ok(health::check(&config, node, options.check))
}
