//! The commands that change a cluster. Each reads the members before and after the change.

use dqlite_client::admin::blocking::Admin;
use dqlite_proto::{NodeInfo, Role};

use super::Target;
use crate::cli::confirmation::is_confirmed_by_typing;
use crate::cli::exit_status::ExitStatus;
use crate::cli::failure::{Failure, Result};
use crate::cluster::members::{find, role, unknown};
use crate::cluster::survey::survey;

/// Options of `dqlite cluster add`.
#[derive(Debug, clap::Args)]
pub(crate) struct Add {
    /// The id of the node: a number that no other member has.
    id: u64,
    /// Its address.
    address: String,
    /// Its role.
    #[arg(long, value_parser = role, default_value = "spare")]
    role: Role,
    /// Add it even if it is unreachable.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: Target,
}

/// Options of `dqlite cluster remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct Remove {
    /// The address or id.
    member: String,
    /// Remove a voter without confirmation.
    #[arg(long)]
    yes: bool,
    /// Remove it even if a majority of the remaining voters is unreachable.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: Target,
}

/// Options of `dqlite cluster assign`.
#[derive(Debug, clap::Args)]
pub(crate) struct Assign {
    /// The address or id.
    member: String,
    /// voter, stand-by or spare.
    #[arg(value_parser = role)]
    role: Role,
    /// Assign the role even if the member is unreachable.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    target: Target,
}

/// Options of `dqlite cluster transfer`.
#[derive(Debug, clap::Args)]
pub(crate) struct Transfer {
    /// The address or id of the new leader, or `any`.
    member: String,
    #[command(flatten)]
    target: Target,
}

/// Options of `dqlite cluster weight`.
#[derive(Debug, clap::Args)]
pub(crate) struct Weight {
    /// The address or id.
    member: String,
    /// The weight.
    #[arg(value_name = "WEIGHT")]
    number: u64,
    #[command(flatten)]
    target: Target,
}

impl Add {
    pub(super) fn run(&self) -> Result<ExitStatus> {
        change(&self.target, |admin| {
            if self.force {
                admin.forced();
            }
            Ok(admin.add(self.id, &self.address, self.role)?)
        })
    }
}

impl Remove {
    pub(super) fn run(&self) -> Result<ExitStatus> {
        change(&self.target, |admin| {
            let members = admin.cluster()?;
            // Without such a member there is nothing to do, as after a repetition.
            if let Some(member) = find(&members, &self.member) {
                if member.role == Role::Voter && !self.yes {
                    confirm(member, &members)?;
                }
                if self.force {
                    admin.forced();
                }
                admin.remove(member.id)?;
            } else {
                eprintln!("dqlite: {} is not a member", self.member);
            }
            Ok(())
        })
    }
}

impl Assign {
    pub(super) fn run(&self) -> Result<ExitStatus> {
        change(&self.target, |admin| {
            let member = member(admin, &self.member)?;
            if self.force {
                admin.forced();
            }
            Ok(admin.assign(member.id, self.role)?)
        })
    }
}

impl Transfer {
    pub(super) fn run(&self) -> Result<ExitStatus> {
        change(&self.target, |admin| {
            let to = match self.member.as_str() {
                "any" => None,
                name => Some(member(admin, name)?.id),
            };
            admin.transfer(to)?;
            Ok(())
        })
    }
}

impl Weight {
    pub(super) fn run(&self) -> Result<ExitStatus> {
        change(&self.target, |admin| {
            let member = member(admin, &self.member)?;
            admin.weight(&member.address, self.number)?;
            let weight = admin.describe(&member.address)?.weight;
            if weight != self.number {
                return Err(Failure::failed(format!(
                    "{} has the weight {weight} now",
                    member.address
                )));
            }
            Ok(())
        })
    }
}

/// A cluster with fewer voters survives fewer failures.
fn confirm(member: &NodeInfo, members: &[NodeInfo]) -> Result<()> {
    let voters = members.iter().filter(|one| one.role == Role::Voter).count();
    let what = format!("{} is one of {voters} voters", member.address);
    let question =
        format!("{what}. Its data will not be used again. Type its address to remove it");
    match is_confirmed_by_typing(&question, &member.address)? {
        Some(true) => Ok(()),
        Some(false) => Err(Failure::unsafe_without_force("not removed")),
        None => Err(Failure::unsafe_without_force(format!(
            "{what}: --yes removes it"
        ))),
    }
}

/// Makes a change, and prints the members.
fn change(target: &Target, make: impl FnOnce(&mut Admin) -> Result<()>) -> Result<ExitStatus> {
    let config = target.config()?;
    make(&mut Admin::new(&config))?;
    // The leader confirms that the change is committed.
    Admin::new(&config).cluster()?;
    super::status::print(&survey(&config)?, None, target.json)?;
    Ok(ExitStatus::Success)
}

fn member(admin: &mut Admin, name: &str) -> Result<NodeInfo> {
    let members = admin.cluster()?;
    let found = find(&members, name).cloned();
    found.ok_or_else(|| unknown(&format!("no member is called {name}"), &members))
}
