//! `dqlite cluster`: members, roles and leadership of a running cluster.

mod change;
mod status;
mod watch;

use std::io::{self, Write as _};

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::Result;
use crate::cli::target::ClusterArgs;

const ALERT_RULES: &str = include_str!("alert_rules.yml");

/// Commands for a running cluster. A MEMBER is an address or an id.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Cluster {
    /// Show the leader, the members and what is wrong.
    ///
    /// Works without a leader, too. Exit status: 0 healthy, 1 not, 3 no node responds.
    Status(status::Status),
    /// Print a line for each change of the leader, the members and their roles.
    Watch(watch::Watch),
    /// Print alert rules for Prometheus.
    AlertRules,
    /// Add a node that was started without a list of members.
    Add(change::Add),
    /// Remove a member.
    Remove(change::Remove),
    /// Change the role of a member.
    Assign(change::Assign),
    /// Transfer leadership to another voter.
    Transfer(change::Transfer),
    /// Set the weight of a member until its restart. Members with a lower weight become voters
    /// first.
    Weight(change::Weight),
}

/// Runs the command.
pub(crate) fn run(command: &Cluster) -> Result<ExitStatus> {
    match command {
        Cluster::Status(options) => status::run(options),
        Cluster::Watch(options) => watch::run(options),
        Cluster::AlertRules => {
            io::stdout().write_all(ALERT_RULES.as_bytes())?;
            Ok(ExitStatus::Success)
        }
        Cluster::Add(options) => options.run(),
        Cluster::Remove(options) => options.run(),
        Cluster::Assign(options) => options.run(),
        Cluster::Transfer(options) => options.run(),
        Cluster::Weight(options) => options.run(),
    }
}

/// The cluster that a command is about, and the form of its output.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Target {
    /// Any node of the cluster: HOST:PORT, a URL, or the data directory of a node.
    #[arg(value_name = "TARGET")]
    node: Option<String>,
    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl Target {
    pub(crate) fn config(&self) -> Result<dqlite_client::Config> {
        self.cluster.config_of(self.node.as_deref())
    }
}
