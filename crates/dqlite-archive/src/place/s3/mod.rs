//! An archive in S3, or in a server that speaks its protocol.

mod container;
mod credentials;
mod http;
mod reply;
mod settings;
mod url;
pub(crate) mod variables;

use std::error::Error as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;
use std::{fmt, iter};

use bytes::Bytes;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore as _};
use object_store::path::Path;
use object_store::{BackoffConfig, ObjectStore as _, ObjectStoreExt as _, PutMode, RetryConfig};
use tokio::runtime::Runtime;

use self::container::Container;
use self::credentials::Source;
use self::http::{Connector, Demand};
use super::{Deletion, Place, failed};
use crate::error::{Error, Result};

/// This object shows whether the server has conditional writes. It stays, because a bucket may
/// forbid deletions.
const PROBE: &str = "conditional-write-test";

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
    /// The server, unless it is Amazon's.
    endpoint: Option<String>,
    prefix: Path,
    /// Where the credentials come from, in words.
    credentials: String,
    store: AmazonS3,
    /// The same with a checksum on each upload. Object Lock needs one, and some servers refuse it.
    checksummed: AmazonS3,
    needs_checksum: AtomicBool,
    /// The first upload finds out whether the server obeys `If-None-Match`.
    is_conditional: OnceLock<bool>,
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
        let settings = settings::builder(bucket, options, &variable);
        let (builder, source) = settings.map_err(|why| wrong(&why))?;
        let credentials = source.to_string();
        let builder = with_source(builder, source)
            .with_http_connector(Connector)
            .with_retry(RETRIES)
            .with_disable_bulk_delete(true);
        let endpoint = builder.get_config_value(&AmazonS3ConfigKey::Endpoint);
        let build = |builder: AmazonS3Builder| builder.build().map_err(|why| wrong(&why));
        let store = build(builder.clone())?;
        let builder = builder.with_credentials(store.credentials().clone());
        Ok(Self {
            location: location.to_owned(),
            endpoint,
            prefix: Path::parse(prefix).map_err(|why| wrong(&why))?,
            credentials,
            checksummed: build(builder.with_checksum_algorithm(Checksum::SHA256))?,
            store,
            needs_checksum: AtomicBool::new(false),
            is_conditional: OnceLock::new(),
        })
    }

    /// Returns false if the server says that the object exists.
    async fn put(&self, name: &str, file: Bytes, mode: PutMode) -> object_store::Result<bool> {
        let path = self.path(name);
        let put = async |store: &AmazonS3| match store
            .put_opts(&path, file.clone().into(), mode.clone().into())
            .await
        {
            Err(object_store::Error::AlreadyExists { .. }) => Ok(false),
            result => result.map(|_| true),
        };
        if !self.needs_checksum.load(Ordering::Relaxed) {
            match put(&self.store).await {
                Err(error) if matches!(demand(&error), Some(Demand::Checksum(_))) => {}
                result => return result,
            }
        }
        let is_new = put(&self.checksummed).await?;
        self.needs_checksum.store(true, Ordering::Relaxed);
        Ok(is_new)
    }

    async fn has_conditional_writes(&self) -> object_store::Result<bool> {
        if let Some(&known) = self.is_conditional.get() {
            return Ok(known);
        }
        let create = || self.put(PROBE, Bytes::from("test"), PutMode::Create);
        let is_conditional = match create().await {
            Ok(is_new) => !is_new || !create().await?,
            Err(error) if matches!(demand(&error), Some(Demand::NoCondition(_))) => false,
            Err(error) => return Err(error),
        };
        Ok(*self.is_conditional.get_or_init(|| is_conditional))
    }

    async fn create_object(&self, name: &str, file: Bytes) -> object_store::Result<bool> {
        if self.has_conditional_writes().await? {
            return self.put(name, file, PutMode::Create).await;
        }
        match self.store.head(&self.path(name)).await {
            Err(object_store::Error::NotFound { .. }) => {
                self.put(name, file, PutMode::Overwrite).await
            }
            found => found.map(|_| false),
        }
    }

    async fn list_objects(
        &self,
        directory: &str,
        after: &str,
    ) -> object_store::Result<Vec<String>> {
        let (prefix, mut names) = (format!("{}/", self.path(directory)), Vec::new());
        let mut options = PaginatedListOptions {
            offset: (!after.is_empty()).then(|| format!("{prefix}{after}")),
            delimiter: Some("/".into()),
            ..PaginatedListOptions::default()
        };
        loop {
            let page = self
                .store
                .list_paginated(Some(&prefix), options.clone())
                .await?;
            let objects = page.result.objects.iter();
            names.extend(objects.filter_map(|it| it.location.filename().map(str::to_owned)));
            options.page_token = page.page_token;
            if options.page_token.is_none() {
                return Ok(names);
            }
        }
    }

    /// A server that refuses a request does not say who has asked.
    fn failed(&self, verb: &str, name: &str, error: &object_store::Error) -> Error {
        let reason = format!("{error}; the credentials come from {}", self.credentials);
        failed(verb, self, name, reason)
    }

    fn path(&self, name: &str) -> Path {
        self.prefix
            .parts()
            .chain(name.split('/').map(Into::into))
            .collect()
    }
}

impl Place for Bucket {
    fn name(&self) -> String {
        match &self.endpoint {
            Some(endpoint) => format!("{self}?endpoint={endpoint}"),
            None => self.to_string(),
        }
    }

    fn credentials(&self) -> Option<&str> {
        Some(&self.credentials)
    }

    fn create(&self, name: &str, file: Bytes) -> Result<bool> {
        let created = RUNTIME.block_on(self.create_object(name, file));
        created.map_err(|error| self.failed("write", name, &error))
    }

    fn creates_atomically(&self) -> bool {
        self.is_conditional.get() != Some(&false)
    }

    fn get(&self, name: &str) -> Result<Option<Bytes>> {
        let get = async { self.store.get(&self.path(name)).await?.bytes().await };
        match RUNTIME.block_on(get) {
            Ok(file) => Ok(Some(file)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(self.failed("read", name, &error)),
        }
    }

    fn list(&self, directory: &str, after: &str) -> Result<Vec<String>> {
        let listed = RUNTIME.block_on(self.list_objects(directory, after));
        listed.map_err(|error| self.failed("list", directory, &error))
    }

    fn delete(&self, name: &str) -> Result<Deletion> {
        match RUNTIME.block_on(self.store.delete(&self.path(name))) {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(Deletion::Done),
            Err(object_store::Error::PermissionDenied { .. }) => Ok(Deletion::Forbidden),
            Err(error) => Err(self.failed("delete", name, &error)),
        }
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}", self.location)
    }
}

fn with_source(mut builder: AmazonS3Builder, source: Source) -> AmazonS3Builder {
    use AmazonS3ConfigKey as Key;

    let settings = match source {
        Source::Keys { id, secret, token } => vec![
            (Key::AccessKeyId, Some(id)),
            (Key::SecretAccessKey, Some(secret)),
            (Key::Token, token),
        ],
        Source::WebIdentity {
            token_file,
            role,
            session_name,
            server,
        } => vec![
            (Key::WebIdentityTokenFile, Some(token_file)),
            (Key::RoleArn, Some(role)),
            (Key::RoleSessionName, session_name),
            (Key::StsEndpoint, server),
        ],
        Source::Container { url, authorization } => {
            return builder.with_credentials(Arc::new(Container::new(url, authorization)));
        }
        // Without other settings, `object_store` asks the metadata server of the machine.
        Source::Machine { server } => vec![(Key::MetadataEndpoint, server)],
    };

    for (key, value) in settings {
        if let Some(value) = value {
            builder = builder.with_config(key, value);
        }
    }
    builder
}

fn demand(error: &object_store::Error) -> Option<&Demand> {
    iter::successors(error.source(), |&it| it.source()).find_map(|it| it.downcast_ref())
}
