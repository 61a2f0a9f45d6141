//! Reloads changed certificates and warns before certificates expire.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dqlite_tls::{Facts, Tls};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::Security;
use crate::status::node_state::NodeState;

/// The time between two checks for changed files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long before its expiry a certificate causes a warning.
const AHEAD: Duration = Duration::from_hours(14 * 24);
/// Time between two warnings.
const WARN_EVERY: Duration = Duration::from_hours(24);
const DAY_SECONDS: u64 = 86_400;

/// Checks the files regularly until it is dropped.
#[derive(Debug)]
pub(crate) struct CertificateReloader(Option<JoinHandle<()>>);

impl CertificateReloader {
    /// Starts the checks if the node uses TLS.
    pub(crate) fn begin(security: &Security, state: &Arc<NodeState>) -> Self {
        let (security, state) = (security.clone(), Arc::clone(state));
        let task = security.tls().is_some();
        Self(task.then(|| tokio::spawn(watch(security, state))))
    }
}

impl Drop for CertificateReloader {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// Reads the files again on request. Returns the current certificate, or the check that failed.
pub(crate) fn reload(
    security: &Security,
    state: &NodeState,
) -> Result<Value, (&'static str, String)> {
    if security.tls().is_none() {
        return Err(("no_tls", "this node speaks no TLS".to_owned()));
    }
    renew(security, true, state).map_err(|reason| ("tls_reload_failed", reason))?;
    Ok(json!(security.described()))
}

async fn watch(security: Security, state: Arc<NodeState>) {
    let mut ticks = tokio::time::interval(CHECK_INTERVAL);
    let mut warned: Option<tokio::time::Instant> = None;
    loop {
        ticks.tick().await;
        // A failure was already logged. The previous certificates stay active.
        if matches!(renew(&security, false, &state), Ok(true)) {
            warned = None;
        }
        if warned.is_none_or(|at| at.elapsed() >= WARN_EVERY)
            && let Some(tls) = security.tls()
            && let Some(text) = ending(tls, SystemTime::now())
        {
            state.warn("tls_expiring", text);
            warned = Some(tokio::time::Instant::now());
        }
    }
}

fn renew(security: &Security, forced: bool, state: &NodeState) -> Result<bool, String> {
    match security.renew(forced) {
        Ok(changed) => {
            if changed {
                tracing::info!("TLS files are read again: {}", json!(security.described()));
            }
            Ok(changed)
        }
        Err(reason) => {
            let text = format!("the changed TLS files are not used: {reason}");
            state.warn("tls_reload_failed", text.clone());
            Err(text)
        }
    }
}

/// A warning about the first certificate that expires soon.
fn ending(tls: &Tls, now: SystemTime) -> Option<String> {
    let identity = tls.identity();
    let own = identity.own().map(|own| ("the node's certificate", own));
    let signers = identity.signers().iter().map(|signer| ("a signer", signer));
    own.into_iter()
        .chain(signers)
        .find_map(|(what, facts)| soon(what, facts, now))
}

fn soon(what: &str, facts: &Facts, now: SystemTime) -> Option<String> {
    let subject = facts.shown_name();
    match facts.left(now) {
        None => Some(format!("{what}, \"{subject}\", has expired")),
        Some(left) if left < AHEAD => {
            let days = left.as_secs() / DAY_SECONDS;
            Some(format!("{what}, \"{subject}\", expires in {days} days"))
        }
        Some(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    #[test]
    fn expiring_certificate_causes_warning() {
        let facts = Facts {
            subject: "CN=db1".to_owned(),
            not_after: 30 * 86_400,
            ..Facts::default()
        };
        let on = |day: u64| soon("it", &facts, UNIX_EPOCH + Duration::from_secs(day * 86_400));
        assert_eq!(on(16), None);
        assert_eq!(on(17).unwrap(), "it, \"CN=db1\", expires in 13 days");
        assert_eq!(on(31).unwrap(), "it, \"CN=db1\", has expired");
    }
}
