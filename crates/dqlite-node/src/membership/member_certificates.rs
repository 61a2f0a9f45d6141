//! Keeps the revoked names of the cluster from locking out a member.
//!
//! The leader refuses a name of a member's certificate, but it cannot know them all: a member may
//! be down, or get such a certificate later. So each node exempts the members' certificates itself.
//! That needs no leader, so it also works after a restart of all nodes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dqlite_proto::NodeInfo;

use crate::node_context::NodeContext;
use crate::peer::certificates;
use crate::revocation_list::RevocationList;
use crate::time::until_next;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval for asking a member whose certificate has no revoked name, while there is a leader.
const LONG_INTERVAL: Duration = Duration::from_secs(10);

/// Runs for as long as the node. `known` are the members that it has started with.
pub(super) async fn follow(node: &NodeContext, known: &[NodeInfo]) {
    let revocations = &node.state.revocations;
    let (mut asked_all, mut warned) = (Instant::now(), BTreeSet::new());
    loop {
        let members = addresses(node, known);
        revocations.retain_members(&members);

        let list = revocations.list();
        if list.revoked().next().is_some() {
            let asks_all = node.state.leader().is_none() || asked_all.elapsed() >= LONG_INTERVAL;
            if asks_all {
                asked_all = Instant::now();
            }
            // An exemption must end soon after its member has got another certificate.
            let is_due = |member: &&String| {
                asks_all
                    || revocations.certificate_of(member).is_none()
                    || is_exempt(node, &list, member)
            };
            let due = members.iter().filter(is_due).cloned().collect();
            certificates::refresh(&node.security, revocations, due).await;
        }

        let mut exempt = members;
        exempt.retain(|member| is_exempt(node, &list, member));
        for member in exempt.difference(&warned) {
            let text = format!(
                "the certificate of the member {member} has a revoked name, and is accepted \
                 nevertheless; remove that member, or give it a certificate with other names"
            );
            node.state.warn("revoked_member", text);
        }
        warned = exempt;

        tokio::time::sleep(until_next(INTERVAL)).await;
    }
}

/// With a leader, only its list counts: the log of a spare may still name a removed member.
fn addresses(node: &NodeContext, known: &[NodeInfo]) -> BTreeSet<String> {
    let mut members = node.state.members();
    if members.is_empty() {
        members.extend_from_slice(known);
        members.extend(node.replica.members());
    } else if node.state.leader().is_none() {
        members.extend(node.replica.members());
    }
    members.into_iter().map(|it| it.address).collect()
}

fn is_exempt(node: &NodeContext, list: &RevocationList, member: &str) -> bool {
    let certificate = node.state.revocations.certificate_of(member);
    certificate.is_some_and(|it| list.revoked().any(|name| it.is_named(name)))
}
