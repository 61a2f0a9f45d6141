//! `dqlite recover`: makes a cluster of one node from the directories that are left.

mod report;

use std::path::PathBuf;

use dqlite_node::host::offline_recovery::{self};

use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cli::target::node_address;
use crate::recovery;
use crate::recovery::readdress::NewAddress;

/// Recover from permanent quorum loss.
///
/// Reads the directories, says which one is most advanced and what may be missing, and shows what
/// it would do. With --apply, the node of that directory becomes a single-node cluster, and the
/// nodes of the other directories join it when they start. The former directories are kept.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is an option of the command line"
)]
pub(crate) struct Recover {
    /// The data directories of the surviving nodes, which must be stopped.
    #[arg(required = true, value_name = "DIR")]
    directories: Vec<PathBuf>,
    /// Apply the plan. The default is a dry run.
    #[arg(long)]
    apply: bool,
    /// The address of a node has changed. Can be given several times.
    #[arg(long, value_name = "OLD=NEW")]
    readdress: Vec<NewAddress>,
    /// Make the nodes of these directories join the cluster at this address, with its data.
    #[arg(long, value_name = "HOST:PORT", value_parser = node_address)]
    join: Option<String>,
    /// The address of the node, if its directory has no info.yaml.
    #[arg(long, value_name = "HOST:PORT", value_parser = node_address)]
    node: Option<String>,
    /// Continue with the readable part of a corrupt log.
    #[arg(long)]
    salvage: bool,
    /// Recover although the nodes of these directories are a majority.
    #[arg(long)]
    force: bool,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

const EXAMPLES: &str = "\
Examples:
  dqlite recover data/n3             show the plan for the last directory
  dqlite recover data/n3 --apply     apply it; then start the node as before
  dqlite recover data/n2 --join 10.0.0.3:9001 --apply
                                     on another machine: join the recovered cluster
  dqlite recover data/n1 data/n2 data/n3 --readdress 10.0.0.1:9001=10.1.0.1:9001 ... --apply
                                     the addresses have changed";

/// Runs the command.
pub(crate) fn run(options: &Recover) -> Result<ExitStatus> {
    let (readdress, node) = (&options.readdress, options.node.as_deref());
    let directories = recovery::inspect(&options.directories, node, readdress)?;
    if let Some(address) = &options.join {
        let applied = recovery::join(readdress, &directories, address, options.apply)?;
        let applied = options.apply.then_some(&applied);
        report::join(options.json, &directories, address, applied)?;
        return Ok(ExitStatus::Success);
    }
    let plan = offline_recovery::plan(&directories).map_err(recovery::status)?;
    let best = &directories[plan.chosen];
    let needless = plan.has_majority() && options.readdress.is_empty() && !best.is_damaged();
    let advice = report::Advice {
        plan: &plan,
        directories: &directories,
        readdress,
        needless,
    };
    if !options.apply {
        advice.print(options.json, None)?;
        return Ok(ExitStatus::Success);
    }
    if needless && !options.force {
        let text = format!("{}; --force recovers nevertheless", report::needless(&plan));
        return Err(Failure::unsafe_without_force(text));
    }
    if best.is_damaged() && !options.salvage {
        let text = format!(
            "{} is corrupt, see `dqlite doctor`; --salvage continues with the readable part, up to \
             {}",
            best.path.display(),
            super::doctor::end(best)
        );
        return Err(Failure::damaged(text));
    }
    let applied = recovery::apply(readdress, &directories, &plan)?;
    advice.print(options.json, Some(&applied))?;
    Ok(ExitStatus::Success)
}
