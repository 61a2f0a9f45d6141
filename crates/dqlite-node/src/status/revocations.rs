//! The names that this node refuses: those of the cluster's list, and of the option `tls_revoked`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dqlite_client::internal::name_patterns::canonical_name;
use dqlite_control::status::Revoked;
use dqlite_tls::Facts;
use parking_lot::{Condvar, Mutex};
use tokio::sync::Notify;

use crate::revocation_list::{RevocationList, RevokedNames};

/// The first question to the peers has a shorter timeout, so this one rarely ends a wait.
const INFORMED_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Revocations {
    known: Mutex<Known>,
    informed: Condvar,
    /// Wakes the loop that stores the list.
    pub(crate) changed: Notify,
}

#[derive(Debug, Default)]
struct Known {
    list: RevocationList,
    option: Vec<String>,
    /// The certificate that each member has last shown at its address.
    members: BTreeMap<String, Facts>,
    /// Made of the fields above, for handshakes.
    refused: Arc<RevokedNames>,
    /// True once the node has asked its peers what was revoked while it was down.
    is_informed: bool,
}

impl Revocations {
    pub(crate) fn refused(&self) -> Arc<RevokedNames> {
        Arc::clone(&self.known.lock().refused)
    }

    pub(crate) fn list(&self) -> RevocationList {
        self.known.lock().list.clone()
    }

    /// Adds what is newer in a copy of the cluster's list.
    pub(crate) fn learn(&self, copy: &RevocationList) {
        let mut known = self.known.lock();
        if copy.newer_than(&known.list).is_empty() {
            return;
        }

        known.list.merge(copy);
        known.collect_names();
        self.changed.notify_one();
    }

    pub(crate) fn set_option(&self, names: Vec<String>) {
        let mut known = self.known.lock();
        known.option = names;
        known.collect_names();
    }

    pub(crate) fn certificate_of(&self, member: &str) -> Option<Facts> {
        self.known.lock().members.get(member).cloned()
    }

    pub(crate) fn set_certificate(&self, member: &str, certificate: Facts) {
        let mut known = self.known.lock();
        known.members.insert(member.to_owned(), certificate);
        known.collect_names();
    }

    /// Forgets the certificates of former members, so that the list applies to them.
    pub(crate) fn retain_members(&self, members: &BTreeSet<String>) {
        let mut known = self.known.lock();
        known.members.retain(|address, _| members.contains(address));
        known.collect_names();
    }

    pub(crate) fn set_informed(&self) {
        self.known.lock().is_informed = true;
        self.informed.notify_all();
    }

    pub(crate) fn is_informed(&self) -> bool {
        self.known.lock().is_informed
    }

    /// Blocks during the first moments of the node.
    pub(crate) fn wait_until_informed(&self) {
        let is_waiting = |known: &mut Known| !known.is_informed;
        self.informed
            .wait_while_for(&mut self.known.lock(), is_waiting, INFORMED_TIMEOUT);
    }

    /// For the status document.
    pub(crate) fn describe(&self) -> Revoked {
        let known = self.known.lock();
        let refused = &known.refused;
        let names: BTreeSet<_> = refused.of_option.iter().chain(&refused.of_list).collect();
        let names: Vec<String> = names.into_iter().cloned().collect();
        let owned = |(name, changes): (&str, u32)| (name.to_owned(), changes);

        Revoked {
            digest: format!("{:08x}", crc32fast::hash(names.join("\n").as_bytes())),
            names,
            replicated: known.list.revoked().count(),
            changes: known.list.entries().map(owned).collect(),
        }
    }
}

impl Known {
    fn collect_names(&mut self) {
        let canonical = |name: &str| canonical_name(name).unwrap_or_else(|_| name.to_owned());
        self.refused = Arc::new(RevokedNames {
            of_option: self.option.iter().map(|name| canonical(name)).collect(),
            of_list: self.list.revoked().map(canonical).collect(),
            member_certificates: self.members.values().cloned().collect(),
        });
    }
}
