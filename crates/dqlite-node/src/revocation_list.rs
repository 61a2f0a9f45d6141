//! The names that `dqlite secret revoke` has revoked for the whole cluster. PURE.
//!
//! The log is the source of the list, but not every node follows the log: a spare gets no entries,
//! and a member that was down lacks some. So a node also takes the list from its peers and from its
//! own file. These copies may be of any age, and arrive in any order.
//!
//! Therefore each name has the number of its changes. It is odd while the name is revoked, and the
//! higher number wins. An old copy can neither undo a revocation nor bring an undone one back.

use std::collections::BTreeMap;

use dqlite_tls::Facts;
use dqlite_tls::internal::{Holder, Revocations};
use serde::{Deserialize, Serialize};

/// The number of changes of each name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct RevocationList(BTreeMap<String, u32>);

/// What a node refuses.
#[derive(Debug, Default)]
pub(crate) struct RevokedNames {
    pub(crate) of_option: Vec<String>,
    pub(crate) of_list: Vec<String>,
    /// The list does not apply to these, because members that refuse each other could not commit
    /// the undoing. The option does apply: its operator can change it without a quorum.
    pub(crate) member_certificates: Vec<Facts>,
}

impl RevocationList {
    pub(crate) fn revoked(&self) -> impl Iterator<Item = &str> {
        let revoked = self.entries().filter(|&(_, changes)| is_revoked(changes));
        revoked.map(|(name, _)| name)
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = (&str, u32)> {
        self.0.iter().map(|(name, &changes)| (&**name, changes))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The entry that gives a name this state. It is the present one if the name has that state.
    pub(crate) fn change(&self, name: &str, revokes: bool) -> Self {
        let mut changes = self.changes_of(name);
        if is_revoked(changes) != revokes {
            changes = changes.saturating_add(1);
        }
        Self::from_iter([(name.to_owned(), changes)])
    }

    /// The entries that `other` lacks.
    pub(crate) fn newer_than(&self, other: &Self) -> Self {
        let mut newer = self.clone();
        newer.0.retain(|name, it| *it > other.changes_of(name));
        newer
    }

    pub(crate) fn merge(&mut self, other: &Self) {
        self.0.extend(other.newer_than(self).0);
    }

    fn changes_of(&self, name: &str) -> u32 {
        self.0.get(name).copied().unwrap_or(0)
    }
}

impl FromIterator<(String, u32)> for RevocationList {
    fn from_iter<T: IntoIterator<Item = (String, u32)>>(entries: T) -> Self {
        Self(entries.into_iter().collect())
    }
}

impl Revocations for RevokedNames {
    fn contains(&self, holder: &Holder) -> bool {
        let certificate = &holder.facts;
        // The nodes have this certificate, too. Only a rotation revokes a secret.
        if certificate.is_made_from_secret() {
            return false;
        }

        let is_in = |names: &[String]| names.iter().any(|it| holder.is_named(it));
        is_in(&self.of_option)
            || is_in(&self.of_list) && !self.member_certificates.contains(certificate)
    }
}

const fn is_revoked(changes: u32) -> bool {
    changes % 2 == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_copy_changes_nothing_in_either_order() {
        let mut list = RevocationList::default();
        let mut copies = vec![list.clone()];
        for (name, revokes, revoked) in [
            ("a", true, "a"),
            ("a", true, "a"),
            ("b", true, "a b"),
            ("a", false, "b"),
            ("c", false, "b"),
            ("a", true, "a b"),
        ] {
            list.merge(&list.change(name, revokes));
            assert_eq!(list.revoked().collect::<Vec<_>>().join(" "), revoked);

            for older in &copies {
                for (mut one, other) in [(list.clone(), older), (older.clone(), &list)] {
                    one.merge(other);
                    assert_eq!(one, list);
                }
            }
            copies.push(list.clone());
        }
    }
}
