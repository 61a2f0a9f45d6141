//! Checks and recovers the data directories of stopped nodes.

pub(crate) mod readdress;
pub(crate) mod surroundings;

use std::path::PathBuf;

use dqlite_client::internal::info_yaml::StoredIdentity;
use dqlite_control::address::canonical;
use dqlite_node::HostError;
use dqlite_node::host::offline_recovery::{self, PlanError, RecoveryPlan, SetAside};
use dqlite_node::storage::inspection::Inspection;
use dqlite_proto::{NodeInfo, Role};

use self::readdress::NewAddress;
use crate::cli::failure::{Context as _, Failure, Result};

/// What the command did with the directories.
#[derive(Debug, Default)]
pub(crate) struct Applied {
    pub(crate) member: Option<NodeInfo>,
    pub(crate) kept: Vec<SetAside>,
}

/// Reads the directories. `node` is the address for a directory without `info.yaml`.
pub(crate) fn inspect(
    paths: &[PathBuf],
    node: Option<&str>,
    changes: &[NewAddress],
) -> Result<Vec<Inspection>> {
    let mut directories = paths
        .iter()
        .map(|path| Inspection::read(path).context(format_args!("read {}", path.display())))
        .collect::<Result<Vec<_>>>()?;
    refuse_duplicates(&directories)?;
    for directory in &mut directories {
        identify(directory, node)?;
    }
    readdress::check(changes, &directories)?;
    Ok(directories)
}

/// Makes a cluster of the chosen directory, and prepares the other directories to join it.
pub(crate) fn apply(
    changes: &[NewAddress],
    directories: &[Inspection],
    plan: &RecoveryPlan,
) -> Result<Applied> {
    let best = &directories[plan.chosen];
    let address = new_address(changes, best)?;
    let outcome = offline_recovery::apply(best, &address).map_err(host)?;
    let mut kept = vec![outcome.kept];
    for (at, directory) in directories.iter().enumerate() {
        if at != plan.chosen {
            let address = new_address(changes, directory)?;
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

/// Replaces the directories by ones whose nodes join the cluster at `address`. Without
/// `applies`, the directories are only checked.
pub(crate) fn join(
    changes: &[NewAddress],
    directories: &[Inspection],
    address: &str,
    applies: bool,
) -> Result<Applied> {
    // The id becomes known when the node has joined.
    let member = NodeInfo {
        id: 0,
        address: address.to_owned(),
        role: Role::Voter,
    };
    let mut applied = Applied::default();
    for directory in directories {
        let own = new_address(changes, directory)?;
        if own == address {
            let text = format!("{} belongs to {address} itself", directory.path.display());
            return Err(Failure::usage(text));
        }
        if let Some(by) = directory.used_by.clone() {
            let path = directory.path.clone();
            return Err(status(PlanError::InUse { path, by }));
        }
        if applies {
            let aside = offline_recovery::prepare_to_join(&directory.path, &own, &member);
            applied.kept.push(aside.map_err(host)?);
        }
    }
    Ok(applied)
}

/// Finds the identity of a directory without `info.yaml` among the members in its log.
fn identify(directory: &mut Inspection, named: Option<&str>) -> Result<()> {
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
        return Err(Failure::usage(text));
    };
    directory.contents.info = Some(StoredIdentity {
        id: own.id,
        address: own.address.clone(),
    });
    Ok(())
}

/// The address that the node of a directory has from now on.
fn new_address(changes: &[NewAddress], directory: &Inspection) -> Result<String> {
    readdress::of(changes, directory).ok_or_else(|| {
        let path = directory.path.display();
        Failure::failed(format!("{path} is not the data directory of a node"))
    })
}

fn refuse_duplicates(directories: &[Inspection]) -> Result<()> {
    let real = |directory: &Inspection| directory.path.canonicalize();
    for (at, directory) in directories.iter().enumerate() {
        let path = real(directory)?;
        if directories[..at]
            .iter()
            .any(|other| real(other).is_ok_and(|other| other == path))
        {
            let text = format!("{} is named twice", directory.path.display());
            return Err(Failure::usage(text));
        }
    }
    Ok(())
}

pub(crate) fn status(error: PlanError) -> Failure {
    match error {
        PlanError::NoData(_) => Failure::failed(error),
        PlanError::NothingReadable(_) => Failure::damaged(error),
        _ => Failure::unsafe_without_force(error),
    }
}

fn host(error: HostError) -> Failure {
    match error {
        HostError::Locked { .. } => Failure::unsafe_without_force(error),
        _ => error.into(),
    }
}
