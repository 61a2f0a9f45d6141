//! TLS options in URLs and environment variables.

use crate::{Files, Secret, SecretSource, Source, Tls, TlsError};

/// The TLS options of a URL.
#[derive(Debug, Default)]
pub struct Options {
    ca: Option<String>,
    cert: Option<String>,
    key: Option<String>,
    name: Option<String>,
}

/// The options of a URL for a cluster that uses a secret.
#[derive(Debug, Default)]
pub struct SecretOptions {
    text: Option<String>,
    file: Option<String>,
}

impl SecretOptions {
    /// Returns true if the URL has none of these options.
    pub fn is_empty(&self) -> bool {
        self.text.is_none() && self.file.is_none()
    }

    /// Stores a URL option. Returns false if it is not about a secret.
    pub fn take(&mut self, option: &str, value: &str) -> bool {
        let place = match option {
            "secret" => &mut self.text,
            "secret_file" => &mut self.file,
            _ => return false,
        };
        *place = Some(value.to_owned());
        true
    }

    /// Reads `DQLITE_SECRET` or `DQLITE_SECRET_FILE` if the URL names neither.
    #[must_use]
    pub fn or_environment(self, variable: impl Fn(&str) -> Option<String>) -> Self {
        if !self.is_empty() {
            return self;
        }
        Self {
            text: variable("DQLITE_SECRET"),
            file: variable("DQLITE_SECRET_FILE"),
        }
    }

    /// Creates the certificates; `None` without a secret. An empty text means that there is none.
    pub fn load(self) -> Result<Option<Tls>, TlsError> {
        let source = match (self.text.as_deref(), self.file.as_deref()) {
            (Some("") | None, Some("") | None) => return Ok(None),
            (Some(text), _) if !text.is_empty() => SecretSource::Given(Secret::parse(text)?),
            (_, file) => SecretSource::File(file.unwrap_or_default().into()),
        };
        Tls::from_secret(source).map(Some)
    }
}

impl Options {
    /// Returns true if the URL has none of these options.
    pub fn is_empty(&self) -> bool {
        [&self.ca, &self.cert, &self.key, &self.name]
            .iter()
            .all(|option| option.is_none())
    }

    /// Stores a URL option. Returns false if it is not a TLS option.
    pub fn take(&mut self, option: &str, value: &str) -> bool {
        let place = match option.strip_prefix("tls_").unwrap_or(option) {
            "ca" => &mut self.ca,
            "cert" => &mut self.cert,
            "key" => &mut self.key,
            "server_name" | "name" if option != "name" => &mut self.name,
            _ => return false,
        };
        *place = Some(value.to_owned());
        true
    }

    /// Reads missing options from `DQLITE_TLS_CA`, `_CERT`, `_KEY` and `_NAME`.
    #[must_use]
    pub fn or_environment(self, variable: impl Fn(&str) -> Option<String>) -> Self {
        // A certificate and its key must come from the same source.
        let own = self.cert.is_none() && self.key.is_none();
        let own = |name| own.then(|| variable(name)).flatten();
        Self {
            ca: self.ca.or_else(|| variable("DQLITE_TLS_CA")),
            cert: own("DQLITE_TLS_CERT").or(self.cert),
            key: own("DQLITE_TLS_KEY").or(self.key),
            name: self.name.or_else(|| variable("DQLITE_TLS_NAME")),
        }
    }

    /// Loads the files. Without a CA the system's CA certificates are trusted.
    pub fn load(self) -> Result<Tls, TlsError> {
        let files = match self.ca {
            Some(ca) => Files::new(ca),
            None => Files::system()?,
        };
        Tls::load(Files {
            cert: self.cert.map(Source::from),
            key: self.key.map(Source::from),
            server_name: self.name,
            ..files
        })
    }
}
