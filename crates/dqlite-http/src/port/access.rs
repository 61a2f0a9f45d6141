//! Who may use the port, apart from tokens. PURE.

use std::net::IpAddr;

use dqlite_tls::Tls;
use hyper::Version;
use hyper::header::{HOST, ORIGIN};
use hyper::http::request::Parts;

use crate::error::Refusal;

/// The options of a listener.
#[derive(Debug)]
pub struct Access {
    /// The certificate for HTTPS.
    pub certificate: Option<Tls>,
    /// False if only `/readyz` is answered without TLS.
    pub allows_plain: bool,
    /// The names under which a node without tokens may be asked.
    pub hosts: Vec<String>,
    /// The database of a URL that names none.
    pub database: Option<String>,
}

impl Access {
    /// Keeps web pages out of a cluster that has no tokens.
    ///
    /// A browser sends `Origin` with each POST. A page may also give its own name the address of
    /// this node (DNS rebinding), which shows in `Host`. Some clients send no `Content-Type`, so
    /// that header cannot tell them from a form.
    pub(crate) fn refuse_web_pages(&self, head: &Parts) -> Result<(), Refusal> {
        if head.headers.contains_key(ORIGIN) {
            return Err(Refusal::forbidden(
                "requests with the header Origin are refused, because this cluster has no TLS",
            ));
        }

        // A target with a name, as in `POST http://db/v3/pipeline`, replaces the header.
        let named = head.uri.authority().map(|it| Ok(it.as_str()));
        let host = named.or_else(|| head.headers.get(HOST).map(|it| it.to_str()));
        match host {
            None => Ok(()),
            Some(Ok(host)) if is_own_host(host, &self.hosts) => Ok(()),
            Some(_) => Err(Refusal::forbidden(
                "this node does not have the name in the header Host; add it to http_hosts",
            )),
        }
    }
}

/// A proxy and this node could disagree about the name in any other request.
pub(crate) fn check_host_count(head: &Parts) -> Result<(), Refusal> {
    match head.headers.get_all(HOST).iter().count() {
        1 => Ok(()),
        0 if head.version == Version::HTTP_10 => Ok(()),
        _ => Err(Refusal::malformed("it needs exactly one header Host")),
    }
}

/// Returns true if the header `Host` has an IP address, `localhost` or one of the names. The name
/// `*.DOMAIN` stands for all names directly below that domain.
pub fn is_own_host(host: &str, names: &[String]) -> bool {
    let name = match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    };
    let name = name.trim_matches(['[', ']']);

    let is_named = |own: &String| match (own.strip_prefix("*."), name.split_once('.')) {
        (Some(domain), Some((_, parent))) => domain.eq_ignore_ascii_case(parent),
        _ => own.eq_ignore_ascii_case(name),
    };
    name.parse::<IpAddr>().is_ok()
        || name.eq_ignore_ascii_case("localhost")
        || names.iter().any(is_named)
}
