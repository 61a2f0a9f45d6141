//! What the members say about revoked and expiring credentials. PURE.

use std::collections::{BTreeMap, BTreeSet};

use super::member::MemberHealth;

/// The advice names no more credentials than these. The status of a node has all.
const MAX_WARNINGS: usize = 5;

/// Names the members that would accept a credential that others refuse.
pub(super) fn revocation_faults(members: &[MemberHealth<'_>]) -> Vec<String> {
    let mut by_digest = BTreeMap::<&str, Vec<&str>>::new();
    let (mut too_old, mut has_revocations) = (Vec::new(), false);
    for member in members {
        if member.answer.is_err() || member.is_stranger() {
            continue;
        }
        let address = member.info.address.as_str();
        match member.report().and_then(|it| it.revoked.as_ref()) {
            Some(revoked) => {
                by_digest.entry(&revoked.digest).or_default().push(address);
                has_revocations |= revoked.replicated > 0;
            }
            None => too_old.push(address),
        }
    }

    let mut faults = Vec::new();
    if by_digest.len() > 1 {
        let mut groups: Vec<String> = by_digest.values().map(|it| it.join(", ")).collect();
        groups.sort();
        faults.push(format!(
            "the revoked names differ between {}: give all nodes the same tls_revoked, or use \
             `dqlite secret revoke`",
            groups.join(" and ")
        ));
    }
    if has_revocations && !too_old.is_empty() {
        faults.push(format!(
            "credentials that were revoked for the cluster still work on {} (older or upstream), \
             unless tls_revoked names them there: upgrade",
            too_old.join(", ")
        ));
    }
    faults
}

/// The credentials that are in use and expire soon. They do not make a cluster degraded.
pub(super) fn expiry_warnings(members: &[MemberHealth<'_>]) -> Vec<String> {
    let reports = members.iter().filter_map(MemberHealth::report);
    let credentials = reports.flat_map(|report| &report.credentials);
    let warnings: BTreeSet<_> = credentials.filter_map(|it| it.warning.clone()).collect();

    let more = warnings.len().saturating_sub(MAX_WARNINGS);
    let mut shown: Vec<String> = warnings.into_iter().take(MAX_WARNINGS).collect();
    if more > 0 {
        shown.push(format!("further credentials expire soon: {more}"));
    }
    shown
}
