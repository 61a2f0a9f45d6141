//! An archive in S3, or in a server that speaks its protocol.

use std::fmt;
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use object_store::aws::AmazonS3Builder;
use object_store::path::Path;
use object_store::{BackoffConfig, ObjectStore, ObjectStoreExt as _, PutMode, RetryConfig};
use tokio::runtime::Runtime;

use super::http::Connector;
use super::{Place, failed};
use crate::error::{Error, Result};

const RETRIES: RetryConfig = RetryConfig {
    backoff: BackoffConfig {
        init_backoff: Duration::from_millis(100),
        max_backoff: Duration::from_secs(1),
        base: 2.0,
    },
    max_retries: 10,
    retry_timeout: Duration::from_secs(30),
};

/// The threads that wait for a request run it.
static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("the system has descriptors for a runtime")
});

pub(super) struct Bucket {
    /// `BUCKET/PREFIX`
    location: String,
    prefix: Path,
    store: Box<dyn ObjectStore>,
}

/// What the URL and the environment say.
#[derive(Debug, PartialEq, Eq)]
struct Settings {
    endpoint: Option<String>,
    region: Option<String>,
    key_id: String,
    secret_key: String,
    token: Option<String>,
}

impl Bucket {
    /// Takes `BUCKET/PREFIX?OPTIONS`.
    pub(super) fn open(url: &str) -> Result<Self> {
        let (location, options) = url.split_once('?').unwrap_or((url, ""));
        let location = location.trim_end_matches('/');
        let wrong = |why: &dyn fmt::Display| Error::Settings(format!("s3://{location}: {why}"));
        let (bucket, prefix) = location.split_once('/').unwrap_or((location, ""));
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        if bucket.is_empty() || !bucket.bytes().all(is_plain) {
            let text = "the name of an S3 bucket has letters, digits, dots and hyphens";
            return Err(Error::Settings(text.to_owned()));
        }
        // Messages show the prefix, and a misplaced endpoint may have a password.
        if super::is_url(prefix) {
            let text = "options follow a question mark: s3://BUCKET/PREFIX?endpoint=URL";
            return Err(Error::Settings(text.to_owned()));
        }
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let settings = Settings::read(options, variable).map_err(|why| wrong(&why))?;
        let store = settings.builder().with_bucket_name(bucket).build();
        Ok(Self {
            location: location.to_owned(),
            prefix: Path::parse(prefix).map_err(|why| wrong(&why))?,
            store: Box::new(store.map_err(|why| wrong(&why))?),
        })
    }

    fn path(&self, name: &str) -> Path {
        self.prefix
            .parts()
            .chain(name.split('/').map(Into::into))
            .collect()
    }
}

impl Settings {
    /// Credentials are required, because `object_store` would ask a metadata server otherwise.
    fn read(options: &str, variable: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let mut endpoint = variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"));
        let mut region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        for option in options.split('&').filter(|option| !option.is_empty()) {
            match option.split_once('=') {
                Some(("endpoint", value)) => endpoint = Some(value.to_owned()),
                Some(("region", value)) => region = Some(value.to_owned()),
                _ => return Err("the options are endpoint=URL and region=NAME".to_owned()),
            }
        }
        let endpoint = endpoint.as_deref().map(without_user);
        let is_url = |text: &String| {
            let uri = text.parse::<hyper::Uri>();
            !text.contains(['?', '#'])
                && uri.is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")))
        };
        if !endpoint.iter().all(is_url) {
            return Err("the endpoint must be http://HOST:PORT or https://HOST".to_owned());
        }
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !region.iter().flat_map(|name| name.bytes()).all(is_plain) {
            return Err("the name of a region has letters, digits and hyphens".to_owned());
        }
        let credential = |name: &str| variable(name).map(|value| value.trim().to_owned());
        let required = |name| credential(name).ok_or_else(|| format!("{name} is not set"));
        Ok(Self {
            endpoint,
            region,
            key_id: required("AWS_ACCESS_KEY_ID")?,
            secret_key: required("AWS_SECRET_ACCESS_KEY")?,
            token: credential("AWS_SESSION_TOKEN"),
        })
    }

    fn builder(self) -> AmazonS3Builder {
        let mut builder = AmazonS3Builder::new()
            .with_http_connector(Connector)
            .with_retry(RETRIES)
            .with_disable_bulk_delete(true)
            .with_access_key_id(self.key_id)
            .with_secret_access_key(self.secret_key);
        if let Some(token) = self.token {
            builder = builder.with_token(token);
        }
        if let Some(region) = self.region {
            builder = builder.with_region(region);
        }
        if let Some(endpoint) = self.endpoint {
            builder = builder.with_endpoint(endpoint);
        }
        builder
    }
}

impl Place for Bucket {
    fn create(&self, name: &str, file: Bytes) -> Result<bool> {
        let path = self.path(name);
        let put = self
            .store
            .put_opts(&path, file.into(), PutMode::Create.into());
        match RUNTIME.block_on(put) {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            Err(error) => Err(failed("write", self, name, error)),
        }
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>> {
        let get = async { self.store.get(&self.path(name)).await?.bytes().await };
        match RUNTIME.block_on(get) {
            Ok(file) => Ok(Some(file)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(failed("read", self, name, error)),
        }
    }

    fn list(&self, directory: &str) -> Result<Vec<String>> {
        let path = self.path(directory);
        let listed = RUNTIME.block_on(self.store.list_with_delimiter(Some(&path)));
        let objects = listed
            .map_err(|error| failed("list", self, directory, error))?
            .objects;
        let names = objects.iter().filter_map(|it| it.location.filename());
        Ok(names.map(str::to_owned).collect())
    }

    fn delete(&self, name: &str) -> Result<()> {
        match RUNTIME.block_on(self.store.delete(&self.path(name))) {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(failed("delete", self, name, error)),
        }
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}", self.location)
    }
}

/// Removes `USER:PASSWORD@`. No request sends them, but `object_store` quotes the URL in errors.
fn without_user(url: &str) -> String {
    match (url.split_once("://"), url.rsplit_once('@')) {
        (Some((scheme, _)), Some((_, server))) => format!("{scheme}://{server}"),
        _ => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_need_credentials_and_prefer_the_url() {
        let error = Settings::read("", |_| None).unwrap_err();
        assert_eq!(error, "AWS_ACCESS_KEY_ID is not set");
        let variable = |name: &str| (!name.contains("ENDPOINT")).then(|| name.to_owned());
        let settings = Settings::read("region=eu&endpoint=http://h:1", variable).unwrap();
        assert_eq!(settings.region.unwrap(), "eu");
        assert_eq!(settings.endpoint.unwrap(), "http://h:1");
        assert_eq!(
            Settings::read("", variable).unwrap().region.unwrap(),
            "AWS_REGION"
        );
        for options in ["endpoint=h:1", "secret=x", "region=a/b"] {
            assert!(Settings::read(options, variable).is_err(), "{options}");
        }
    }
}
