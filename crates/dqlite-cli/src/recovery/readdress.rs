//! Changed addresses.

use std::str::FromStr;

use dqlite_control::address::canonical;
use dqlite_node::storage::inspection::Inspection;

use crate::cli::failure::{Failure, Result};
use crate::cli::target::node_address;

/// `OLD=NEW`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NewAddress {
    old: String,
    new: String,
}

impl FromStr for NewAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (old, new) = text
            .split_once('=')
            .ok_or("write OLD=NEW, each as HOST:PORT")?;
        let (old, new) = (node_address(old)?, node_address(new)?);
        Ok(Self { old, new })
    }
}

/// The address of a directory's node from now on, if it is known.
pub(crate) fn of(changes: &[NewAddress], directory: &Inspection) -> Option<String> {
    let address = &directory.contents.info.as_ref()?.address;
    let own = canonical(address);
    let changed = changes.iter().find(|change| change.old == own);
    Some(changed.map_or_else(|| address.clone(), |change| change.new.clone()))
}

/// Refuses changes of unknown addresses, and one address for two nodes.
pub(crate) fn check(changes: &[NewAddress], directories: &[Inspection]) -> Result<()> {
    let infos = directories
        .iter()
        .filter_map(|directory| directory.contents.info.as_ref());
    let members = directories
        .iter()
        .flat_map(|directory| &directory.log.configuration.members);
    let known: Vec<String> = infos
        .map(|info| &info.address)
        .chain(members.map(|member| &member.address))
        .map(|address| canonical(address))
        .collect();
    for change in changes {
        if !known.contains(&change.old) {
            let mut known = known.clone();
            known.sort();
            known.dedup();
            let text = format!(
                "--readdress: no node has the address {}, only {}",
                change.old,
                known.join(", ")
            );
            return Err(Failure::usage(text));
        }
    }
    let mut new: Vec<String> = Vec::new();
    for directory in directories {
        let Some(address) = of(changes, directory).map(|address| canonical(&address)) else {
            continue;
        };
        if new.contains(&address) {
            let text = format!("two of the directories would belong to {address}");
            return Err(Failure::usage(text));
        }
        new.push(address);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_parsed() {
        let change: NewAddress = "H1:9001=[::1]:9002".parse().unwrap();
        assert_eq!(
            (change.old.as_str(), change.new.as_str()),
            ("h1:9001", "[::1]:9002")
        );
        for wrong in ["", "h1:9001", "h1:9001=", "h1=h2:x", "h1:0=h2:1"] {
            assert!(wrong.parse::<NewAddress>().is_err(), "{wrong}");
        }
    }
}
