//! Decides who may read the pages. Everybody may learn the verdict of a probe.
//!
//! | address | connection | needed |
//! |---|---|---|
//! | loopback | HTTP | the token if there is one |
//! | other, node with TLS | HTTPS | the token if there is one, else a certificate of `tls_admin` |
//! | other, node without TLS | HTTP | the token |
//!
//! On loopback, a node without TLS also has a [`Key`]. SQL needs it. So do statements, jobs and
//! leases, unless there is a token.

use std::sync::Arc;

use dqlite_http::is_own_host;
use dqlite_tls::{Peer, Tls};
use hyper::HeaderMap;

use super::activity::Sight;
use super::console::guard::Users;
use super::console::key::Key;
use super::token::Token;
use crate::config::{Complaint, NodeConfig, address};
use crate::error::HostError;
use crate::storage::data_dir::DataDir;
use crate::tls::{Security, is_loopback};

/// The rules for one listener.
#[derive(Debug)]
pub(super) struct Access {
    address: String,
    tls: Option<Tls>,
    security: Security,
    pub(super) token: Option<Token>,
    pub(super) users: Users,
    /// The names under which the node may be asked.
    hosts: Vec<String>,
}

/// The kind of connection on which a request arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Plain,
    Tls,
    /// TLS with the certificate of an administrator.
    MutualTls,
}

/// The reason why a request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The listener has TLS, and the request came without.
    Unencrypted,
    /// The token is missing or wrong.
    Token,
    /// There is no token, and the client has shown no certificate of an administrator.
    Certificate,
    /// The request is meant for another host.
    Host,
}

impl Access {
    /// Reads the options. Returns `None` if there is no admin listener.
    pub(super) fn new(
        config: &NodeConfig,
        security: &Security,
        directory: &DataDir,
    ) -> Result<Option<Self>, HostError> {
        let Some(given) = &config.admin_address else {
            return Ok(None);
        };
        let address = address::to_listen_on(given).unwrap_or_else(|_| given.clone());
        let host = address::host(&address);
        let token = Token::new(config)?;
        let tls = security.tls().filter(|_| !is_loopback(&host)).cloned();
        if !is_loopback(&host) && tls.is_none() && token.is_none() {
            let reason = "other machines can reach it: set admin_token, or secret or tls_cert";
            let complaint = Complaint::new("admin_address", &given.as_str().into(), reason);
            return Err(HostError::Config(vec![complaint]));
        }

        let users = if security.tls().is_some() {
            Users::WithCredential
        } else if is_loopback(&host) {
            Users::WithKey(Arc::new(Key::open(directory)?))
        } else {
            Users::Nobody
        };
        let hosts = vec![host, address::host(&config.address)];
        Ok(Some(Self {
            address,
            tls,
            security: security.clone(),
            token,
            users,
            hosts,
        }))
    }

    /// The address to listen on.
    pub(super) fn address(&self) -> &str {
        &self.address
    }

    /// The URL for the log and the status.
    pub(super) fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.address)
    }

    /// The certificates, if connections use TLS.
    pub(super) fn tls(&self) -> Option<&Tls> {
        self.tls.as_ref()
    }

    /// The pages show what `tls_admin` keeps from other clients: databases, sessions, statements.
    pub(super) fn is_admin(&self, peer: &Peer) -> bool {
        self.security.may_administrate(Some(peer))
    }

    /// Checks the headers `Authorization` and `Host`.
    ///
    /// A page of another site could reach a listener without token or certificate under a name of
    /// its own that resolves to this machine (DNS rebinding). So only known names are accepted.
    pub(super) fn check(
        &self,
        transport: Transport,
        authorization: Option<&str>,
        host: Option<&str>,
    ) -> Result<(), Refusal> {
        let require = |is_met: bool, refusal| is_met.then_some(()).ok_or(refusal);
        match (&self.token, transport) {
            (_, Transport::Plain) if self.tls.is_some() => Err(Refusal::Unencrypted),
            (Some(token), _) => require(token.is_in(authorization), Refusal::Token),
            (None, Transport::MutualTls) => Ok(()),
            (None, Transport::Tls) => Err(Refusal::Certificate),
            (None, Transport::Plain) => require(
                host.is_none_or(|it| is_own_host(it, &self.hosts)),
                Refusal::Host,
            ),
        }
    }

    /// What a request may see that has passed [`check`](Self::check).
    pub(super) fn sight(&self, transport: Transport, headers: &HeaderMap) -> Sight {
        match self.users.key() {
            Some(key) if key.is_in(headers) => Sight::Data,
            Some(_) if self.token.is_none() => Sight::Health,
            // A certificate that this listener accepts also opens all databases.
            None if transport == Transport::MutualTls => Sight::Data,
            Some(_) | None => Sight::Names,
        }
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::prelude::BASE64_STANDARD;
    use serde_json::json;

    use super::*;

    const TOKEN: &str = "correct horse battery";

    fn access(address: &str, token: Option<&str>) -> Result<Access, HostError> {
        let options = json!({
            "address": "db1:9001", "data_dir": "/n", "admin_address": address, "admin_token": token,
        });
        let config = NodeConfig::from_options(options.as_object().unwrap()).unwrap();
        let folder = tempfile::tempdir().unwrap();
        Access::new(
            &config,
            &Security::default(),
            &DataDir::open(folder.path(), &config.address).unwrap(),
        )
        .map(Option::unwrap)
    }

    #[test]
    fn listener_beyond_loopback_needs_protection() {
        for address in ["0.0.0.0:1", "10.0.0.1:1", "db1:1", "[::]:1"] {
            let refused = access(address, None).unwrap_err().to_string();
            assert!(refused.contains("set admin_token"), "{refused}");
            assert!(access(address, Some(TOKEN)).is_ok());
        }
        for address in ["127.0.0.1:1", "localhost:1", "[::1]:1"] {
            assert!(access(address, None).is_ok(), "{address}");
        }
    }

    #[test]
    fn token_is_required() {
        let access = access("127.0.0.1:1", Some(TOKEN)).unwrap();
        let basic = format!("Basic {}", BASE64_STANDARD.encode(format!("me:{TOKEN}")));
        for good in [format!("Bearer {TOKEN}"), format!("bearer  {TOKEN}"), basic] {
            assert_eq!(
                access.check(Transport::Plain, Some(&good), Some("any:1")),
                Ok(())
            );
        }
        for bad in [
            "",
            "Bearer",
            "Bearer x",
            "Bearer correct horse batterx",
            "Basic !",
            TOKEN,
        ] {
            assert_eq!(
                access.check(Transport::Plain, Some(bad), None),
                Err(Refusal::Token),
                "{bad}"
            );
        }
        assert_eq!(
            access.check(Transport::Plain, None, None),
            Err(Refusal::Token)
        );
    }

    #[test]
    fn listener_with_tls_needs_the_token_or_else_a_certificate() {
        use Transport::{MutualTls, Plain, Tls};
        let bearer = format!("Bearer {TOKEN}");
        let (token, header) = (Some(TOKEN), Some(bearer.as_str()));
        for (token, transport, header, verdict) in [
            (token, Tls, header, Ok(())),
            (token, MutualTls, header, Ok(())),
            (token, MutualTls, None, Err(Refusal::Token)),
            (token, Plain, header, Err(Refusal::Unencrypted)),
            (None, MutualTls, None, Ok(())),
            (None, Tls, header, Err(Refusal::Certificate)),
            (None, Plain, None, Err(Refusal::Unencrypted)),
        ] {
            let options = json!({
                "address": "db1:9001", "data_dir": "/n", "admin_address": "0.0.0.0:1",
                "admin_token": token, "secret": "7f3c1be09a5d4e2288c46f0b1d9e3a57",
            });
            let config = NodeConfig::from_options(options.as_object().unwrap()).unwrap();
            let folder = tempfile::tempdir().unwrap();
            let access = Access::new(
                &config,
                &Security::load(&config).unwrap(),
                &DataDir::open(folder.path(), &config.address).unwrap(),
            );
            let checked = access.unwrap().unwrap().check(transport, header, None);
            assert_eq!(checked, verdict, "{token:?} {transport:?} {header:?}");
        }
    }

    #[test]
    fn foreign_host_names_are_refused() {
        let access = access("127.0.0.1:1", None).unwrap();
        for good in [
            "127.0.0.1:1",
            "[::1]:1",
            "localhost",
            "LOCALHOST:8",
            "db1:5",
        ] {
            assert_eq!(
                access.check(Transport::Plain, None, Some(good)),
                Ok(()),
                "{good}"
            );
        }
        for bad in [
            "evil.example",
            "evil.example:1",
            "",
            "localhost.evil.example",
        ] {
            assert_eq!(
                access.check(Transport::Plain, None, Some(bad)),
                Err(Refusal::Host),
                "{bad}"
            );
        }
    }
}
