//! Reads a configuration from a URL.

use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "tls")]
use dqlite_tls::internal::{Options, SecretOptions};
use percent_encoding::percent_decode_str;

use super::Config;
use crate::address::Address;
use crate::consistency::Consistency;
use crate::discovery::node_store::NodeStore;
#[cfg(feature = "yaml")]
use crate::discovery::node_store::YamlFile;
#[cfg(feature = "tls")]
use crate::environment::variable;
use crate::error::{Error, Result};
use crate::support::duration::{BareNumber, parse_positive};
use crate::support::secrets::redacted;

impl Config {
    /// Parses a URL, a node-store file or a list of hosts; see the [module page](super).
    pub fn parse(target: &str) -> Result<Self> {
        let wrong = |why: String| invalid(target, &why);
        let (scheme, rest) = split_scheme(target);
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (mut save, mut consistency) = (false, Consistency::default());
        #[cfg(feature = "tls")]
        let (mut tls, mut secret) = (Options::default(), SecretOptions::default());

        let mut config = match scheme {
            "dqlite" | "dqlites" => hosts_and_database(rest, target)?,
            "" => {
                refuse_file_name(rest)?;
                hosts_and_database(rest, target)?
            }
            "dqlite+unix" => {
                let path = absolute(rest).map_err(wrong)?;
                Self::new([Address::unix(path, None)])
            }
            "file" => Self::new([]),
            other => return Err(wrong(format!("unknown scheme {other:?}"))),
        };

        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = decode(value).map_err(wrong)?;
            match key {
                "timeout" => {
                    config.timeout = duration(&value).map_err(wrong)?;
                    config.is_timeout_named = true;
                }
                "connect_timeout" => config.connect_timeout = duration(&value).map_err(wrong)?,
                "database" => config = config.with_database(value),
                "application_name" => config.application_name = Some(value),
                "consistency" => consistency = value.parse().map_err(wrong)?,
                "max_staleness" => {
                    config = config.with_max_staleness(duration(&value).map_err(wrong)?);
                }
                "leader_fallback" => config = config.with_leader_fallback(is_true(&value)),
                "address" if scheme == "dqlite+unix" => {
                    let path = absolute(rest).map_err(wrong)?;
                    config.hosts = vec![Address::unix(path, Some(Address::parse(&value)?))];
                }
                "save" if scheme == "file" => save = is_true(&value),
                #[cfg(feature = "tls")]
                _ if secret.take(key, &value) => {}
                #[cfg(feature = "tls")]
                _ if scheme.ends_with('s') && tls.take(key, &value) => {}
                _ => return Err(wrong(format!("unknown option {key:?}"))),
            }
        }

        #[cfg(not(feature = "tls"))]
        if scheme == "dqlites" {
            return Err(wrong("TLS, built without the feature tls,".to_owned()));
        }
        #[cfg(feature = "tls")]
        {
            config = match (tls.is_empty(), secret.is_empty()) {
                (true, _) => config.with_secret(secret.or_environment(variable), &wrong)?,
                (false, true) => config,
                (false, false) => {
                    return Err(wrong("a secret and certificate files".to_owned()));
                }
            };
            if scheme == "dqlites" && !config.is_secure() {
                let loaded = tls.or_environment(variable).load();
                config = config.with_tls(loaded.map_err(|error| wrong(error.to_string()))?);
            }
        }

        if scheme == "file" {
            config.store = file(&absolute(rest).map_err(wrong)?, save)?;
        }
        config.with_consistency(consistency).check()
    }

    /// Takes the secret out of a target for a child process, whose command line other users can
    /// read. With the secret in `DQLITE_SECRET`, the returned target has the same meaning.
    #[doc(hidden)]
    pub fn split_secret(target: &str) -> Result<(String, Option<String>)> {
        let (place, query) = target.split_once('?').unwrap_or((target, ""));
        let secret = query.rsplit('&').find_map(|it| it.strip_prefix("secret="));
        let Some(secret) = secret.filter(|secret| !secret.is_empty()) else {
            return Ok((target.to_owned(), None));
        };
        // The child would not see options that contradict the secret.
        Self::parse(target)?;
        let secret = decode(secret).map_err(|why| invalid(target, &why))?;
        let is_kept = |it: &&str| !matches!(it.split('=').next(), Some("secret" | "secret_file"));
        let options: Vec<_> = query.split('&').filter(is_kept).collect();
        Ok((format!("{place}?{}", options.join("&")), Some(secret)))
    }

    #[cfg(feature = "tls")]
    pub(super) fn with_secret(
        self,
        secret: SecretOptions,
        wrong: &dyn Fn(String) -> Error,
    ) -> Result<Self> {
        let loaded = secret.load().map_err(|error| wrong(error.to_string()))?;
        Ok(match loaded {
            Some(tls) => self.with_tls(tls),
            None => self,
        })
    }
}

fn is_true(value: &str) -> bool {
    value == "1" || value == "true"
}

#[cfg(feature = "yaml")]
#[expect(
    clippy::unnecessary_wraps,
    reason = "the twin without the feature can only fail"
)]
fn file(path: &str, save: bool) -> Result<Arc<dyn NodeStore>> {
    Ok(Arc::new(YamlFile::new(path, save)))
}

#[cfg(not(feature = "yaml"))]
fn file(path: &str, _save: bool) -> Result<Arc<dyn NodeStore>> {
    Err(Error::config(format!(
        "node store {path}: built without the feature yaml"
    )))
}

/// The error for an invalid target, without its secrets.
fn invalid(target: &str, why: &str) -> Error {
    // After a wrong separator, `why` quotes the secret as a part of another value.
    let why = match why.split_once("secret=") {
        Some((before, _)) => &format!("{before}secret=...: options are separated by &"),
        None => why,
    };
    Error::config(format!("{why} in {:?}", redacted(target)))
}

/// Splits the scheme (`dqlite://`, `file:`) from the rest.
fn split_scheme(target: &str) -> (&str, &str) {
    match target.split_once("://") {
        Some((scheme, rest)) => (scheme, rest),
        None => target
            .strip_prefix("file:")
            .map_or(("", target), |rest| ("file", rest)),
    }
}

fn hosts_and_database(text: &str, target: &str) -> Result<Config> {
    let wrong = |why: String| invalid(target, &why);
    let (hosts, database) = text.split_once('/').unwrap_or((text, ""));
    let hosts = hosts.split(',').map(|host| Address::parse(host.trim()));
    let config = match hosts.collect::<Result<Vec<_>>>() {
        // The error of an address could quote a part of a password.
        Err(_) if target.contains('@') => {
            let why = "dqlite has no users and passwords; write HOST:PORT without a part before @";
            return Err(invalid(target, why));
        }
        hosts => Config::new(hosts?),
    };
    if database.is_empty() {
        return Ok(config);
    }
    Ok(config.with_database(decode(database).map_err(wrong)?))
}

/// Rejects text that looks like the path of a local SQLite file.
fn refuse_file_name(text: &str) -> Result<()> {
    let file = [".db", ".sqlite", ".sqlite3"]
        .iter()
        .any(|end| text.ends_with(end));
    if text == ":memory:" || (file && !text.contains(['/', ','])) || text.starts_with(['/', '.']) {
        return Err(Error::config(format!(
            "{:?} looks like a file; dqlite connects to servers: \
             give HOST:PORT, a list of them, or dqlite://HOST:PORT/DATABASE",
            redacted(text)
        )));
    }
    Ok(())
}

fn absolute(path: &str) -> Result<String, String> {
    if path.starts_with('/') {
        return decode(path);
    }
    Err(format!("the path {path:?} is not absolute"))
}

/// Decodes percent-encoding.
fn decode(text: &str) -> Result<String, String> {
    // The library would keep a wrong escape as it is.
    for after in text.split('%').skip(1) {
        match after.as_bytes() {
            [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => {}
            _ => return Err("a wrong % escape".to_owned()),
        }
    }

    match percent_decode_str(text).decode_utf8() {
        Ok(decoded) => Ok(decoded.into_owned()),
        Err(_) => Err("text that is not UTF-8".to_owned()),
    }
}

/// Parses the duration of a URL parameter, or of the variable that gives its default.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    parse_positive(text, BareNumber::Seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(config: &Config) -> Vec<String> {
        config.hosts.iter().map(Address::canonical).collect()
    }

    #[test]
    fn connection_targets_are_parsed() {
        let config = Config::parse("dqlite://h1:1,H2,[fd00::3]:3/app?timeout=5s").unwrap();
        assert_eq!(hosts(&config), ["h1:1", "h2:9001", "[fd00::3]:3"]);
        assert_eq!(
            (config.database.as_str(), config.timeout.as_secs()),
            ("app", 5)
        );
        let config = Config::parse("h1:9001, h2/app").unwrap();
        assert_eq!((hosts(&config).len(), config.database.as_str()), (2, "app"));
        let config = Config::parse("dqlite+unix:///run/a%20b.sock?database=app").unwrap();
        assert_eq!(hosts(&config), ["/run/a b.sock"]);
        let config = Config::parse("dqlite+unix:///run/node.sock?address=h1:1").unwrap();
        assert!(config.hosts[0].is_named(&Address::parse("h1:1").unwrap()));
        let config = Config::parse("h1?connect_timeout=250ms").unwrap();
        assert_eq!(config.connect_timeout, Duration::from_millis(250));
        assert_eq!(config.database, "default");
    }

    #[test]
    fn invalid_targets_report_reason() {
        for (target, why) in [
            ("", "is empty"),
            ("app.db", "looks like a file"),
            (":memory:", "looks like a file"),
            ("./app", "looks like a file"),
            ("dqlite://user:secret@h:1/app", "no users and passwords"),
            ("dqlite://h:0/app", "port 0"),
            ("dqlite://h:70000/app", "above 65535"),
            ("dqlite://h/app?colour=red", "unknown option \"colour\""),
            ("dqlite://h/app?timeout=soon", "not a valid duration"),
            ("dqlite://h/app?timeout=0", "not a valid duration"),
            (
                "h?consistency=strong",
                "must be one of leader, linearizable, local, fresh, got",
            ),
            ("dqlite://h/app?timeout=-1", "not a valid duration"),
            ("dqlite://h/%zz", "% escape"),
            ("dqlite://h/:memory:", "not replicated"),
            ("dqlite://h?database=file:x", "URI"),
            ("dqlites://h/app?ca=/no/such/file", "no such file"),
            ("dqlite://h/app?ca=/no/such/file", "unknown option \"ca\""),
            ("postgres://h/app", "unknown scheme"),
            ("dqlite+unix://node.sock", "not absolute"),
        ] {
            let error = Config::parse(target).unwrap_err();
            assert!(error.to_string().contains(why), "{target}: {error}");
        }
    }

    #[cfg(feature = "tls")]
    #[test]
    fn secret_turns_tls_on_and_stays_out_of_messages() {
        const SECRET: &str = "7f3c1be09a5d4e2288c46f0b1d9e3a57";
        let url = format!("dqlite://h1:9001/app?secret={SECRET}");
        assert!(Config::parse(&url).unwrap().is_secure());
        assert!(!Config::parse("h1:9001?secret=").unwrap().is_secure());
        for wrong in [
            format!("{url}&colour=red"),
            format!("dqlites://h1?ca=a.pem&secret={SECRET}"),
            format!("dqlite://h:0/app?secret={SECRET}"),
        ] {
            let error = Config::parse(&wrong).unwrap_err().to_string();
            assert!(!error.contains(SECRET), "{error}");
        }
        let error = Config::parse("h1:9001?secret=hunter2")
            .unwrap_err()
            .to_string();
        assert!(error.contains("dqlite secret new"), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }

    #[cfg(feature = "yaml")]
    #[test]
    fn node_store_file_is_accepted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().display().to_string();
        assert!(Config::parse(&format!("file://{path}")).is_err());
        let file = directory.path().join("cluster.yaml");
        std::fs::write(file, "- ID: 1\n  Address: h:1\n  Role: 0\n").unwrap();
        let config = Config::parse(&format!("file://{path}?database=app")).unwrap();
        assert_eq!(config.store.get().unwrap().len(), 1);
    }
}
