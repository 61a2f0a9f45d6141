//! What the members say about revoked and expiring credentials. PURE.

use std::collections::{BTreeMap, BTreeSet};

use super::member::MemberHealth;

/// The advice names no more credentials than these. The status of a node has all.
const MAX_WARNINGS: usize = 5;

/// The digest of a node that refuses no name.
const EMPTY_DIGEST: &str = "00000000";

/// The addresses of the members that answer, by what they tell about revoked names.
#[derive(Default)]
struct Lists<'m> {
    by_digest: BTreeMap<&'m str, Vec<&'m str>>,
    without_list: Vec<&'m str>,
    /// One of the members that tell no list has TLS, so it may refuse names of its own.
    may_hide_names: bool,
    has_replicated: bool,
}

impl<'m> Lists<'m> {
    fn of(members: &'m [MemberHealth<'_>]) -> Self {
        let mut lists = Self::default();
        for member in members {
            if member.answer.is_err() || member.is_stranger() {
                continue;
            }
            let address = member.info.address.as_str();
            if let Some(revoked) = member.report().and_then(|it| it.revoked.as_ref()) {
                lists
                    .by_digest
                    .entry(&revoked.digest)
                    .or_default()
                    .push(address);
                lists.has_replicated |= revoked.replicated > 0;
            } else {
                lists.without_list.push(address);
                lists.may_hide_names |= member.report().is_some_and(|it| it.tls.is_some());
            }
        }
        lists
    }
}

/// Names the members that would accept a credential that others refuse.
pub(super) fn revocation_faults(members: &[MemberHealth<'_>]) -> Vec<String> {
    let Lists {
        by_digest,
        without_list,
        has_replicated,
        ..
    } = Lists::of(members);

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
    if has_replicated && !without_list.is_empty() {
        faults.push(format!(
            "credentials that were revoked for the cluster still work on {} (upstream), \
             unless tls_revoked names them there: upgrade",
            without_list.join(", ")
        ));
    }
    faults
}

/// Names the members whose `tls_revoked` cannot be compared with that of the others.
pub(super) fn unchecked_revocations(members: &[MemberHealth<'_>]) -> Option<String> {
    let lists = Lists::of(members);
    let has_names = lists.by_digest.keys().any(|digest| *digest != EMPTY_DIGEST);
    let may_differ = members.len() > 1 && (has_names || lists.may_hide_names);

    // With replicated names, these members are a fault.
    if !may_differ || lists.has_replicated || lists.without_list.is_empty() {
        return None;
    }
    Some(format!(
        "not checked on {} (upstream): whether tls_revoked has the same names",
        lists.without_list.join(", ")
    ))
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
