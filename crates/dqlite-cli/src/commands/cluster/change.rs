//! The commands that change a cluster. Each reads the members before and after the change.

use dqlite_client::Config;
use dqlite_client::admin::blocking::Admin;
use dqlite_proto::{NodeInfo, Role};

use super::Target;
use super::survey::{member_at, survey};
use crate::cli::confirmation::is_confirmed_by_typing;
use crate::cli::exit_status::ExitStatus;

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
    pub(super) fn run(&self) -> anyhow::Result<ExitStatus> {
        let config = self.target.config()?;
        let mut admin = Admin::new(&config);
        if self.force {
            admin.forced();
        }
        admin.add(self.id, &self.address, self.role)?;
        report(&self.target, &config)
    }
}

impl Remove {
    pub(super) fn run(&self) -> anyhow::Result<ExitStatus> {
        let config = self.target.config()?;
        let mut admin = Admin::new(&config);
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
            eprintln!("dqlite: {} is no member", self.member);
        }
        report(&self.target, &config)
    }
}

impl Assign {
    pub(super) fn run(&self) -> anyhow::Result<ExitStatus> {
        let config = self.target.config()?;
        let mut admin = Admin::new(&config);
        let member = member(&mut admin, &self.member)?;
        if self.force {
            admin.forced();
        }
        admin.assign(member.id, self.role)?;
        report(&self.target, &config)
    }
}

impl Transfer {
    pub(super) fn run(&self) -> anyhow::Result<ExitStatus> {
        let config = self.target.config()?;
        let mut admin = Admin::new(&config);
        let to = match self.member.as_str() {
            "any" => None,
            name => Some(member(&mut admin, name)?.id),
        };
        admin.transfer(to)?;
        report(&self.target, &config)
    }
}

impl Weight {
    pub(super) fn run(&self) -> anyhow::Result<ExitStatus> {
        let config = self.target.config()?;
        let mut admin = Admin::new(&config);
        let member = member(&mut admin, &self.member)?;
        admin.weight(&member.address, self.number)?;
        let weight = admin.describe(&member.address)?.weight;
        if weight != self.number {
            anyhow::bail!("{} has the weight {weight} now", member.address);
        }
        report(&self.target, &config)
    }
}

/// A cluster with fewer voters survives fewer failures.
fn confirm(member: &NodeInfo, members: &[NodeInfo]) -> anyhow::Result<()> {
    let voters = members.iter().filter(|one| one.role == Role::Voter).count();
    let what = format!("{} is one of {voters} voters", member.address);
    let question =
        format!("{what}. Its data will not be used again. Type its address to remove it");
    match is_confirmed_by_typing(&question, &member.address)? {
        Some(true) => Ok(()),
        Some(false) => Err(ExitStatus::Unsafe.error("not removed")),
        None => Err(ExitStatus::Unsafe.error(format!("{what}: --yes removes it"))),
    }
}

/// Prints the members after a change.
fn report(target: &Target, config: &Config) -> anyhow::Result<ExitStatus> {
    // The leader confirms that the change is committed.
    Admin::new(config).cluster()?;
    super::status::print(&survey(config)?, None, target.json)?;
    Ok(ExitStatus::Success)
}

fn member(admin: &mut Admin, name: &str) -> anyhow::Result<NodeInfo> {
    let members = admin.cluster()?;
    let known: Vec<_> = members
        .iter()
        .map(|member| member.address.as_str())
        .collect();
    find(&members, name).cloned().ok_or_else(|| {
        let text = format!("no member is called {name}; there are {}", known.join(", "));
        ExitStatus::Failed.error(text)
    })
}

/// The member with this address or id.
fn find<'m>(members: &'m [NodeInfo], name: &str) -> Option<&'m NodeInfo> {
    let id = name.strip_prefix("0x").map_or_else(
        || name.parse().ok(),
        |hex| u64::from_str_radix(hex, 16).ok(),
    );
    let exact = members
        .iter()
        .find(|member| member.address == name || Some(member.id) == id);
    exact.or_else(|| member_at(name, members))
}

fn role(text: &str) -> Result<Role, String> {
    let roles = [Role::Voter, Role::StandBy, Role::Spare];
    let named = roles
        .into_iter()
        .find(|role| role.name().replace('-', "") == text.to_lowercase().replace('-', ""));
    named.ok_or_else(|| "use voter, stand-by or spare".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_found_by_address_and_id() {
        let member = |id, address: &str| NodeInfo {
            id,
            address: address.to_owned(),
            role: Role::Voter,
        };
        let members = [
            member(16, "h1:9001"),
            member(2, "H2:9002"),
            member(4, "h4:9001"),
        ];
        for (name, id) in [
            ("h1:9001", Some(16)),
            ("16", Some(16)),
            ("0x10", Some(16)),
            ("h2:9002", Some(2)),
            ("localhost:9002", Some(2)),
            ("localhost:9001", None),
            ("h3:9001", None),
            ("3", None),
        ] {
            assert_eq!(find(&members, name).map(|member| member.id), id, "{name}");
        }
        assert_eq!(role("standby"), Ok(Role::StandBy));
        assert_eq!(role("Stand-By"), Ok(Role::StandBy));
        assert!(role("leader").is_err());
    }
}
