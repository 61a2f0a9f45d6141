//! The credentials and certificates that clients have shown to this node since its start.
//!
//! Nobody registers a credential with the cluster. So only this list can tell that one expires
//! soon, or that a name matches none.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use dqlite_control::status::Credential;
use dqlite_tls::internal::{Holder, Revocations as _};
use parking_lot::Mutex;

use crate::revocation_list::RevokedNames;

/// The maximum number of credentials that the status lists. Beyond this number, those without a
/// connection are forgotten.
const MAX_CREDENTIALS: usize = 256;
/// A credential counts as in use for this time after its last connection. So a job that runs for a
/// second raises the alert, and the alert ends after the job has got a new credential.
const IN_USE: Duration = Duration::from_hours(1);
const WARNING_INTERVAL: Duration = Duration::from_hours(24);

/// By subject and expiry, because a renewed certificate keeps its subject.
#[derive(Debug, Default)]
pub(crate) struct Credentials(Mutex<BTreeMap<Key, Seen>>);

/// The subject, the alternative names and the expiry. A CA may give one subject to all its clients.
type Key = (String, Vec<String>, i64);

#[derive(Debug)]
struct Seen {
    holder: Holder,
    used: Instant,
    warned: Option<Instant>,
}

impl Credentials {
    /// Records that a connection has this credential now. Returns true if it was not known.
    pub(crate) fn note(&self, holder: &Holder) -> bool {
        let facts = &holder.facts;
        // All who know the secret have the same name, and their certificates do not expire.
        if facts.is_made_from_secret() {
            return false;
        }

        let key = (facts.subject.clone(), facts.names.clone(), facts.not_after);
        let mut all = self.0.lock();
        if let Some(seen) = all.get_mut(&key) {
            seen.used = Instant::now();
            return false;
        }

        let seen = Seen {
            holder: holder.clone(),
            used: Instant::now(),
            warned: None,
        };
        all.insert(key, seen);
        true
    }

    /// Forgets the credentials that were unused for the longest time, but none that was noted at
    /// `keep_since` or later. A credential with an open connection would come back at the next
    /// check, and its warning with it.
    pub(crate) fn forget_surplus(&self, keep_since: Instant) {
        let mut all = self.0.lock();
        if all.len() <= MAX_CREDENTIALS {
            return;
        }

        let mut uses: Vec<Instant> = all.values().map(|seen| seen.used).collect();
        uses.sort_unstable();
        let oldest_kept = uses[uses.len() - MAX_CREDENTIALS].min(keep_since);
        all.retain(|_, seen| seen.used >= oldest_kept);
    }

    /// Also those that are no longer in use.
    pub(crate) fn all(&self) -> Vec<Holder> {
        self.0.lock().values().map(|it| it.holder.clone()).collect()
    }

    /// The warnings of expiry that were not returned within the last day.
    pub(crate) fn due_warnings(&self, revoked: &RevokedNames) -> Vec<String> {
        let mut warnings = Vec::new();
        for seen in self.0.lock().values_mut() {
            if seen
                .warned
                .is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
                && let Some(warning) = seen.warning(revoked)
            {
                seen.warned = Some(Instant::now());
                warnings.push(warning);
            }
        }
        warnings
    }

    pub(crate) fn describe(&self, revoked: &RevokedNames) -> Vec<Credential> {
        let describe = |seen: &Seen| {
            let facts = &seen.holder.facts;
            Credential {
                name: facts.shown_name().to_owned(),
                subject: facts.subject.clone(),
                names: facts.names.clone(),
                limited: seen.holder.is_credential,
                not_after: facts.not_after,
                in_use: seen.is_in_use(revoked),
                warning: seen.warning(revoked),
            }
        };

        // If there are too many, the alert needs those in use that expire first.
        let all = self.0.lock();
        let mut listed: Vec<&Seen> = all.values().collect();
        listed.sort_by_cached_key(|it| (!it.is_in_use(revoked), it.holder.facts.not_after));
        listed.truncate(MAX_CREDENTIALS);
        listed.into_iter().map(describe).collect()
    }
}

impl Seen {
    fn is_in_use(&self, revoked: &RevokedNames) -> bool {
        self.used.elapsed() < IN_USE && !revoked.contains(&self.holder)
    }

    fn warning(&self, revoked: &RevokedNames) -> Option<String> {
        let warning = self.holder.facts.expiry_warning(SystemTime::now())?;
        self.is_in_use(revoked).then_some(warning)
    }
}
