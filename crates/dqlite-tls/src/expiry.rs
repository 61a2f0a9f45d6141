//! Warns before the certificate of a client expires.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use dqlite_proto::internal::name_patterns::without_label;

use crate::certificate::{Facts, Span};

/// How long before its expiry a certificate causes a warning.
const AHEAD: Duration = Duration::from_hours(14 * 24);
const WARNING_INTERVAL: Duration = Duration::from_hours(24);

/// When this process has last warned of each subject. A program may load its credential anew for
/// each connection.
static WARNED: Mutex<BTreeMap<String, Instant>> = Mutex::new(BTreeMap::new());

impl Facts {
    /// A warning if this certificate of a client expires within 14 days, or has expired.
    #[doc(hidden)]
    pub fn expiry_warning(&self, now: SystemTime) -> Option<String> {
        let end = match self.left(now) {
            Some(left) if left >= AHEAD => return None,
            Some(left) => format!("expires in {}", Span(left.as_secs())),
            None => self.dates_text(now)?,
        };

        // The first common name of `CN=Users, CN=jane` does not tell whose certificate it is.
        let name = without_label(self.shown_name());
        Some(format!("the credential {name} {end}; issue a new one"))
    }
}

/// The warning about this process's own certificate, at most once a day.
pub(crate) fn due_warning(own: &Facts) -> Option<String> {
    let warning = own.expiry_warning(SystemTime::now())?;

    // A forked process may have inherited the lock from a thread that it does not have.
    let mut warned = WARNED.try_lock().ok()?;
    warned.retain(|_, at| at.elapsed() < WARNING_INTERVAL);
    if warned.contains_key(own.shown_name()) {
        return None;
    }
    warned.insert(own.shown_name().to_owned(), Instant::now());
    Some(warning)
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn warning_begins_14_days_before_the_expiry() {
        let facts = Facts {
            subject: "CN=shop".to_owned(),
            not_after: 30 * 86_400,
            ..Facts::default()
        };
        let on = |day: u64| facts.expiry_warning(UNIX_EPOCH + Duration::from_hours(day * 24));

        assert_eq!(on(16), None);
        assert!(on(17).unwrap().contains("shop expires in 13 days"));
        assert!(on(31).unwrap().contains("shop expired 1 day ago"));
    }

    #[test]
    fn warning_has_both_common_names() {
        let facts = Facts {
            subject: "CN=Users, CN=jane".to_owned(),
            ..Facts::default()
        };
        let warning = facts.expiry_warning(UNIX_EPOCH).unwrap();
        assert!(warning.contains("CN=Users, CN=jane expires"), "{warning}");
    }
}
