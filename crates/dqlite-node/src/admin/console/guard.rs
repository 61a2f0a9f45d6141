//! Decides whether a request to the admin listener may run SQL. PURE.
//!
//! The listener's own token or certificate opens no database. In a cluster with TLS, SQL over HTTP
//! then checks the credential that the user has entered. Without TLS, the user enters the key.

use std::sync::Arc;

use dqlite_http::CREDENTIAL_HEADER;
use hyper::HeaderMap;
use hyper::header::{HOST, ORIGIN};

use super::key::Key;

const OTHER_SITE: &str = "only the console's own page may run SQL here\n";
const NO_CREDENTIALS: &str = "this cluster has no TLS, and so no credentials. The console then \
     runs SQL only if admin_address is on loopback\n";

/// Who may run SQL through the listener.
#[derive(Clone, Debug)]
pub(in crate::admin) enum Users {
    WithCredential,
    /// The cluster has no TLS, and the listener is on loopback.
    WithKey(Arc<Key>),
    /// The cluster has no TLS, so a key would cross the network in clear text.
    Nobody,
}

impl Users {
    pub(in crate::admin) fn key(&self) -> Option<&Key> {
        match self {
            Self::WithKey(key) => Some(key),
            Self::WithCredential | Self::Nobody => None,
        }
    }
}

/// The error is the reason for the user.
pub(in crate::admin) fn check(users: &Users, headers: &HeaderMap) -> Result<(), String> {
    match users {
        Users::WithKey(key) if !key.is_in(headers) => return Err(key.refusal()),
        Users::WithKey(_) | Users::WithCredential => {}
        Users::Nobody => return Err(NO_CREDENTIALS.to_owned()),
    }

    // Another site can send this header only with the consent of CORS, which the node never gives.
    if !headers.contains_key(CREDENTIAL_HEADER) || !is_same_origin(headers) {
        return Err(OTHER_SITE.to_owned());
    }
    Ok(())
}

/// A proxy may have changed `Host`, so the browser's own verdict comes first.
fn is_same_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site == "same-origin";
    }
    let Some(origin) = headers.get(ORIGIN) else {
        return true;
    };

    let named = origin.to_str().ok().and_then(|it| it.split_once("://"));
    named.is_some_and(|(_, name)| headers.get(HOST).is_some_and(|host| host == name))
}
