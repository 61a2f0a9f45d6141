//! Finds the member, the id or the role that a user names.

use dqlite_client::{Address, NodeInfo, Role};
use dqlite_control::address::canonical;

use crate::cli::failure::Failure;

/// The member with this address or id.
pub(crate) fn find<'m>(members: &'m [NodeInfo], name: &str) -> Option<&'m NodeInfo> {
    let is_exact = |member: &&NodeInfo| member.address == name || Some(member.id) == id(name);
    let exact = members.iter().find(is_exact);
    exact.or_else(|| member_at(name, members))
}

/// The error for a member that was not found.
pub(crate) fn unknown(problem: &str, members: &[NodeInfo]) -> Failure {
    let known: Vec<_> = members.iter().map(|member| &*member.address).collect();
    Failure::failed(format!("{problem}; there are {}", known.join(", ")))
}

/// The member that is dialled with this address. A node on this machine may be dialled as
/// `localhost`, if no other member has its port.
pub(crate) fn member_at<'m>(dialled: &str, members: &'m [NodeInfo]) -> Option<&'m NodeInfo> {
    let is_exact = |member: &&NodeInfo| canonical(&member.address) == canonical(dialled);
    members.iter().find(is_exact).or_else(|| {
        let dialled = Address::advertised(dialled).ok()?;
        let is_here = matches!(dialled.host(), Some("localhost" | "127.0.0.1" | "::1"));
        let mut fitting = members.iter().filter(|member| {
            Address::advertised(&member.address).is_ok_and(|it| it.port() == dialled.port())
        });
        fitting
            .next()
            .filter(|_| is_here && fitting.next().is_none())
    })
}

/// Parses a decimal id, or a hexadecimal one after `0x`.
pub(crate) fn id(text: &str) -> Option<u64> {
    match text.strip_prefix("0x") {
        Some(digits) => u64::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}

pub(crate) fn role(text: &str) -> Result<Role, String> {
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
