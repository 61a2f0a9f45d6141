//! `dqlite recover`: makes a cluster of one node from the directories that are left.

mod readdress;
mod report;

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use dqlite_client::info_yaml::StoredIdentity;
use dqlite_control::address::canonical;
use dqlite_node::HostError;
use dqlite_node::host::offline_recovery::{self, PlanError, RecoveryPlan, SetAside};
use dqlite_node::storage::inspection::Inspection;
use dqlite_proto::{NodeInfo, Role};

use self::readdress::NewAddress;
use crate::cli::exit_status::ExitStatus;
use crate::cli::target::node_address;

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
    #[command(flatten)]
    obsolete: crate::compat::ObsoleteFlags,
}

const EXAMPLES: &str = "\
Examples:
  dqlite recover data/n3             show the plan for the last directory
  dqlite recover data/n3 --apply     apply it; then start the node as before
  dqlite recover data/n2 --join 10.0.0.3:9001 --apply
                                     on another machine: join the recovered cluster
  dqlite recover data/n1 data/n2 data/n3 --readdress 10.0.0.1:9001=10.1.0.1:9001 ... --apply
                                     the addresses have changed";

/// What the command did with the directories.
#[derive(Debug, Default)]
struct Applied {
    member: Option<NodeInfo>,
    kept: Vec<SetAside>,
}

/// Runs the command.
pub(crate) fn run(options: &Recover) -> anyhow::Result<ExitStatus> {
    let mut directories = options
        .directories
        .iter()
        .map(|path| Inspection::read(path).with_context(|| format!("read {}", path.display())))
        .collect::<anyhow::Result<Vec<_>>>()?;
    refuse_duplicates(&directories)?;
    for directory in &mut directories {
        identify(directory, options.node.as_deref())?;
    }
    readdress::check(&options.readdress, &directories)?;
    if let Some(address) = &options.join {
        return join(options, &directories, address);
    }
    let plan = offline_recovery::plan(&directories).map_err(status)?;
    let best = &directories[plan.chosen];
    let needless = plan.has_majority() && options.readdress.is_empty() && !best.is_damaged();
    let advice = report::Advice {
        plan: &plan,
        directories: &directories,
        readdress: &options.readdress,
        needless,
    };
    if !options.apply {
        advice.print(options.json, None)?;
        return Ok(ExitStatus::Success);
    }
    if needless && !options.force {
        let text = format!("{}; --force recovers nevertheless", report::needless(&plan));
        return Err(ExitStatus::Unsafe.error(text));
    }
    if best.is_damaged() && !options.salvage {
        let text = format!(
            "{} is corrupt, see `dqlite doctor`; --salvage continues with the readable part, up to \
             {}",
            best.path.display(),
            crate::commands::node::doctor::end(best)
        );
        return Err(ExitStatus::Damaged.error(text));
    }
    let applied = apply(options, (&directories, &plan))?;
    advice.print(options.json, Some(&applied))?;
    Ok(ExitStatus::Success)
}

fn apply(
    options: &Recover,
    (directories, plan): (&[Inspection], &RecoveryPlan),
) -> anyhow::Result<Applied> {
    let best = &directories[plan.chosen];
    let address = new_address(options, best)?;
    let outcome = offline_recovery::apply(best, &address).map_err(host)?;
    let mut kept = vec![outcome.kept];
    for (at, directory) in directories.iter().enumerate() {
        if at != plan.chosen {
            let address = new_address(options, directory)?;
            let aside =
                offline_recovery::prepare_to_join(&directory.path, &address, &outcome.member);
            kept.push(aside.map_err(host)?);
        }
    }
    Ok(Applied {
        member: Some(outcome.member),
        kept,
    })
}

/// Replaces the directories by ones whose nodes join the cluster at `address`.
fn join(
    options: &Recover,
    directories: &[Inspection],
    address: &str,
) -> anyhow::Result<ExitStatus> {
    // The id becomes known when the node has joined.
    let member = NodeInfo {
        id: 0,
        address: address.to_owned(),
        role: Role::Voter,
    };
    let mut applied = Applied::default();
    for directory in directories {
        let own = new_address(options, directory)?;
        if own == address {
            let text = format!("{} belongs to {address} itself", directory.path.display());
            return Err(ExitStatus::Usage.error(text));
        }
        if let Some(by) = directory.used_by.clone() {
            let path = directory.path.clone();
            return Err(status(PlanError::InUse { path, by }));
        }
        if options.apply {
            let aside = offline_recovery::prepare_to_join(&directory.path, &own, &member);
            applied.kept.push(aside.map_err(host)?);
        }
    }
    report::join(
        options.json,
        directories,
        address,
        options.apply.then_some(&applied),
    )?;
    Ok(ExitStatus::Success)
}

/// Finds the identity of a directory without `info.yaml` among the members in its log.
fn identify(directory: &mut Inspection, named: Option<&str>) -> anyhow::Result<()> {
    let members = &directory.log.configuration.members;
    if directory.contents.info.is_some() || members.is_empty() {
        return Ok(());
    }
    let own = match (named, members.as_slice()) {
        (None, [only]) => Some(only),
        (None, _) => None,
        (Some(named), _) => members
            .iter()
            .find(|member| canonical(&member.address) == named),
    };
    let Some(own) = own else {
        let known: Vec<_> = members.iter().map(|member| &*member.address).collect();
        let text = format!(
            "{} has no info.yaml: name its node with --node, one of {}",
            directory.path.display(),
            known.join(", ")
        );
        return Err(ExitStatus::Usage.error(text));
    };
    directory.contents.info = Some(StoredIdentity {
        id: own.id,
        address: own.address.clone(),
    });
    Ok(())
}

/// The address that the node of a directory has from now on.
fn new_address(options: &Recover, directory: &Inspection) -> anyhow::Result<String> {
    readdress::of(&options.readdress, directory).ok_or_else(|| {
        let path = directory.path.display();
        ExitStatus::Failed.error(format!("{path} is not the data directory of a node"))
    })
}

fn refuse_duplicates(directories: &[Inspection]) -> anyhow::Result<()> {
    let real = |directory: &Inspection| directory.path.canonicalize();
    for (at, directory) in directories.iter().enumerate() {
        let path = real(directory)?;
        if directories[..at]
            .iter()
            .any(|other| real(other).is_ok_and(|other| other == path))
        {
            let text = format!("{} is named twice", directory.path.display());
            return Err(ExitStatus::Usage.error(text));
        }
    }
    Ok(())
}

fn status(error: PlanError) -> anyhow::Error {
    match error {
        PlanError::NoData(_) => ExitStatus::Failed.error(error),
        _ => ExitStatus::Unsafe.error(error),
    }
}

fn host(error: HostError) -> anyhow::Error {
    match error {
        HostError::Locked { .. } => ExitStatus::Unsafe.error(error),
        _ => error.into(),
    }
}

/// The name of a path for a command line.
fn shown(path: &Path) -> String {
    path.display().to_string()
}
