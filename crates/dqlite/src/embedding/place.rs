//! Finds this machine among the members of a cluster.

use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::Path;

use dqlite_client::internal::is_own_address;
use dqlite_control::address::{canonical, of_single_node};

use crate::checked_options::stored_field;
use crate::ownership::is_of_another_user;

/// What a program with the settings of a cluster is on this machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// It runs the node with this address.
    Member(String),
    /// It runs no node.
    Client {
        /// The address of this machine's node, if the machine is a member.
        address: Option<String>,
        /// Why it runs none, and what to do if it should.
        reason: String,
    },
}

/// An IP address of a member's name.
#[derive(Clone, Copy, Debug)]
struct Resolved {
    ip: IpAddr,
    is_own: bool,
}

/// Finds the place. `address` is the option of that name. The error says what is unclear.
pub(super) fn find_place(
    members: &[String],
    data_dir: &Path,
    address: Option<&str>,
    is_command: bool,
) -> Result<Place, String> {
    let own = match address {
        Some(address) => Some(address.to_owned()),
        None if members.is_empty() => Some(of_single_node(data_dir)),
        None => {
            let resolved: Vec<_> = members.iter().map(|it| (&**it, resolve(it))).collect();
            own_member(&resolved, stored_address(data_dir).as_deref())?
        }
    };

    let Some(own) = own else {
        let reason = format!(
            "none of {} has an address of this machine. If it is a member, give the node its \
             option `address`",
            members.join(", ")
        );
        return Ok(Place::Client {
            address: None,
            reason,
        });
    };
    if is_of_another_user(data_dir, is_command) {
        let reason = format!(
            "the node in {} belongs to another user. Start the application or this command as that \
             user. If that user runs it no more, take the directory over with `chown -R`",
            data_dir.display()
        );
        return Ok(Place::Client {
            address: Some(own),
            reason,
        });
    }
    Ok(Place::Member(own))
}

/// Returns the address of the node whose data is in this directory.
pub fn stored_address(data_dir: &Path) -> Option<String> {
    stored_field(data_dir, "Address")
}

/// Returns true if no other machine can reach a node at this address.
pub(super) fn is_loopback(member: &str) -> bool {
    let resolved = resolve(member);
    !resolved.is_empty() && resolved.iter().all(|it| it.ip.is_loopback())
}

/// Returns the member that is this machine. `stored` is the address in the data directory. PURE.
fn own_member(
    members: &[(&str, Vec<Resolved>)],
    stored: Option<&str>,
) -> Result<Option<String>, String> {
    let names: Vec<&str> = members.iter().map(|(name, _)| *name).collect();
    let unclear = |found: &str| {
        let all = names.join(", ");
        Err(format!(
            "{all}: {found}. Give the node its option `address`"
        ))
    };

    let own: Vec<_> = members
        .iter()
        .filter(|(_, ips)| ips.iter().any(|it| it.is_own))
        .collect();
    match own[..] {
        // Each machine would take that name for its own, and keep a database of its own.
        [(name, ips)] if is_shared(ips) => Err(format!(
            "{name}: that name also stands for other machines. List each member \
             by a name of its own"
        )),
        [(name, _)] => Ok(Some((*name).to_owned())),
        [_, _, ..] => {
            let several: Vec<&str> = own.iter().map(|(name, _)| *name).collect();
            unclear(&format!(
                "several members ({}) have an address of this machine",
                several.join(", ")
            ))
        }
        [] => {
            // The name or the address of a member may come late after a power cut. As a client,
            // that machine would never vote.
            let is_stored = |name: &&&str| stored.map(canonical) == Some(canonical(name));
            if let Some(name) = names.iter().find(is_stored) {
                return Ok(Some((*name).to_owned()));
            }
            if members.iter().all(|(_, ips)| ips.is_empty()) {
                return unclear("no member has a name that can be resolved");
            }
            Ok(None)
        }
    }
}

/// Returns true if a name has an own and a foreign address of the same family.
fn is_shared(ips: &[Resolved]) -> bool {
    let has_own_like = |other: &Resolved| {
        ips.iter()
            .any(|it| it.is_own && it.ip.is_ipv4() == other.ip.is_ipv4())
    };
    ips.iter().any(|it| !it.is_own && has_own_like(it))
}

/// The name of another member may not exist yet, and then has no address.
fn resolve(member: &str) -> Vec<Resolved> {
    let addresses = member.to_socket_addrs().into_iter().flatten();
    let resolved = addresses.map(|address| Resolved {
        ip: address.ip(),
        is_own: is_own_address(address),
    });
    resolved.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Addresses that end in 1 are those of this machine.
    fn member(name: &'static str, ips: &[&str]) -> (&'static str, Vec<Resolved>) {
        let resolved = |text: &&str| Resolved {
            ip: text.parse().unwrap(),
            is_own: text.ends_with('1'),
        };
        (name, ips.iter().map(resolved).collect())
    }

    #[test]
    fn machine_is_the_one_member_with_its_address() {
        let other = member("b:1", &["10.0.0.2"]);
        let find = |first, stored| own_member(&[first, other.clone(), member("c:1", &[])], stored);
        let first = Ok(Some("a:1".to_owned()));

        assert_eq!(find(member("a:1", &["10.0.0.1", "fd00::2"]), None), first);
        assert_eq!(find(member("a:1", &["10.0.0.3"]), None), Ok(None));
        assert_eq!(find(member("a:1", &[]), Some("A:1")), first);

        let balancer = find(member("a:1", &["10.0.0.1", "10.0.0.3"]), None);
        assert!(
            balancer
                .unwrap_err()
                .contains("also stands for other machines")
        );
    }
}
