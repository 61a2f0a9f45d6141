//! Reads a configuration from environment variables.

#[cfg(feature = "tls")]
use dqlite_tls::internal::{Options, SecretOptions};

use super::Config;
use super::url::duration;
use crate::environment::variable;
use crate::error::{Error, Result};
#[cfg(feature = "tls")]
use crate::transport::security::Security;

impl Config {
    /// Reads the environment: `DQLITE_URL`, else `DQLITE_HOSTS`, else `localhost:9001`.
    /// `DQLITE_DATABASE`, `DQLITE_TIMEOUT`, `DQLITE_CONNECT_TIMEOUT` and `DQLITE_CONSISTENCY` apply
    /// if the URL does not set them. `DQLITE_TLS_CA`, with `_CERT`, `_KEY` and `_NAME`, turns TLS
    /// on for every kind of URL.
    pub fn from_env() -> Result<Self> {
        Self::from_variables(variable)
    }

    fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Result<Self> {
        let url = variable("DQLITE_URL");
        let target = url.clone().or_else(|| variable("DQLITE_HOSTS"));
        let mut config = Self::parse(target.as_deref().unwrap_or("localhost:9001"))?;

        let options = url.iter().flat_map(|url| url.split(['?', '&']).skip(1));
        let named = |option: &str| options.clone().any(|pair| pair.starts_with(option));
        if let Some(database) = variable("DQLITE_DATABASE") {
            config = config.or_database(database);
        }

        let time = |name: &str, option: &str| match variable(name) {
            Some(text) if !named(option) => duration(&text)
                .map(Some)
                .map_err(|why| Error::config(format!("{why} in {name}"))),
            _ => Ok(None),
        };
        if let Some(timeout) = time("DQLITE_TIMEOUT", "timeout=")? {
            config.timeout = timeout;
            config.is_timeout_named = true;
        }
        if let Some(timeout) = time("DQLITE_CONNECT_TIMEOUT", "connect_timeout=")? {
            config.connect_timeout = timeout;
        }

        if let Some(text) = variable("DQLITE_CONSISTENCY")
            && !named("consistency=")
        {
            let level = text.parse();
            let level = level.map_err(|why| Error::config(format!("{why} in DQLITE_CONSISTENCY")));
            config = config.with_consistency(level?);
        }

        #[cfg(feature = "tls")]
        if matches!(config.security, Security::Plain) && variable("DQLITE_TLS_CA").is_some() {
            let loaded = Options::default().or_environment(variable).load();
            config.security = Security::Tls(loaded.map_err(|error| {
                Error::config(format!("{error} in DQLITE_TLS_CA, _CERT, _KEY and _NAME"))
            })?);
        }

        config.check()
    }

    /// Uses TLS with `DQLITE_SECRET` or `DQLITE_SECRET_FILE` if one of them is set, as
    /// [`parse`](Self::parse) does.
    #[cfg(feature = "tls")]
    pub fn with_environment_secret(self) -> Result<Self> {
        let secret = SecretOptions::default().or_environment(variable);
        self.with_secret(secret, &|why| {
            Error::config(format!("{why} in DQLITE_SECRET"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Address;
    use crate::consistency::Consistency;

    fn hosts(config: &Config) -> Vec<String> {
        config.hosts.iter().map(Address::canonical).collect()
    }

    #[test]
    fn url_overrides_environment() {
        let from = |variables: &'static [(&str, &str)]| {
            Config::from_variables(|name| {
                let found = variables.iter().find(|(key, _)| *key == name);
                found.map(|(_, value)| (*value).to_owned())
            })
        };
        assert_eq!(hosts(&from(&[]).unwrap()), ["localhost:9001"]);
        let config = from(&[("DQLITE_HOSTS", "a,b"), ("DQLITE_DATABASE", "app")]).unwrap();
        assert_eq!((hosts(&config).len(), config.database.as_str()), (2, "app"));
        let named = from(&[
            ("DQLITE_URL", "dqlite://a/default"),
            ("DQLITE_DATABASE", "app"),
        ]);
        assert_eq!(named.unwrap().database, "default");
        let both = from(&[
            ("DQLITE_URL", "dqlite://u:1?database=x&timeout=3"),
            ("DQLITE_HOSTS", "a"),
            ("DQLITE_TIMEOUT", "9"),
            ("DQLITE_CONNECT_TIMEOUT", "2s"),
            ("DQLITE_CONSISTENCY", "linearizable"),
        ])
        .unwrap();
        assert_eq!(both.consistency(), Consistency::Linearizable);
        assert_eq!(hosts(&both), ["u:1"]);
        assert_eq!(
            (both.timeout.as_secs(), both.connect_timeout.as_secs()),
            (3, 2)
        );
        let error = from(&[("DQLITE_TIMEOUT", "x")]).unwrap_err().to_string();
        assert!(error.contains("in DQLITE_TIMEOUT"), "{error}");
    }
}
