//! Decides whether a request to the admin listener may run SQL. PURE.
//!
//! The listener's own token or certificate opens no database. In a cluster with TLS, SQL over HTTP
//! then checks the credential that the user has entered.

use dqlite_http::CREDENTIAL_HEADER;
use hyper::HeaderMap;
use hyper::header::{HOST, ORIGIN};

const OF_PROXIES: [&str; 5] = [
    "forwarded",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-real-ip",
];
const OTHER_SITE: &str = "only the console's own page may run SQL here\n";
const NO_CREDENTIALS: &str = "this cluster has no TLS, and so no credentials. The console then \
     runs SQL only if admin_address is on loopback, and not through a proxy\n";

/// Who may run SQL through the listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::admin) enum Users {
    WithCredential,
    /// The cluster has no TLS, so they could connect to the node anyway.
    OfThisMachine,
    /// The cluster has no TLS, and other machines may reach only this listener.
    Nobody,
}

/// The error is the reason for the user.
pub(in crate::admin) fn check(users: Users, headers: &HeaderMap) -> Result<(), &'static str> {
    // Another site can send this header only with the consent of CORS, which the node never gives.
    if !headers.contains_key(CREDENTIAL_HEADER) || !is_same_origin(headers) {
        return Err(OTHER_SITE);
    }

    let is_proxied = OF_PROXIES.iter().any(|name| headers.contains_key(*name));
    match users {
        Users::WithCredential => Ok(()),
        Users::OfThisMachine if !is_proxied => Ok(()),
        Users::OfThisMachine | Users::Nobody => Err(NO_CREDENTIALS),
    }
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
