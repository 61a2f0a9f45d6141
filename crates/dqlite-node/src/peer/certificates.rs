//! Finds out which certificates the members have.
//!
//! Names do not tell: with `tls_server_name`, a removed node has a certificate that suits every
//! address. So a member's certificate is the one that it shows when this node dials its address.

use std::time::Duration;

use dqlite_tls::Facts;
use tokio::task::JoinSet;

use super::client::certificate_at;
use crate::status::revocations::Revocations;
use crate::tls::Security;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Records the certificates of these members. A member that does not answer keeps its last one.
pub(crate) async fn refresh(security: &Security, revocations: &Revocations, members: Vec<String>) {
    let Some(tls) = security.tls() else {
        return;
    };
    // No name revokes a certificate that is made from the secret.
    let identity = tls.identity();
    if identity.own().is_some_and(Facts::is_made_from_secret) {
        return;
    }

    let mut questions = JoinSet::new();
    for address in members {
        let tls = tls.clone();
        questions.spawn(async move {
            let certificate = certificate_at(&tls, &address, ANSWER_TIMEOUT).await;
            (address, certificate)
        });
    }

    while let Some(answer) = questions.join_next().await {
        if let Ok((address, Some(certificate))) = answer {
            revocations.set_certificate(&address, certificate);
        }
    }
}
