//! Fetches the credentials of a container. `object_store` can do that only with a token in a file,
//! or from ECS without a token.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use dqlite_client::internal::whole_file::{self, Limit};
use hyper::Request;
use hyper::header::AUTHORIZATION;
use object_store::CredentialProvider;
use object_store::aws::AwsCredential;
use object_store::client::{HttpClient, HttpRequestBody};
use serde_json::Value;
use tokio::sync::Mutex;

use super::credentials::Authorization;
use super::http;
use crate::time::Time;

/// How long before their expiry credentials are renewed.
const RENEWAL_MARGIN: Duration = Duration::from_mins(5);
const MAX_ATTEMPTS: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

type Failure = Box<dyn Error + Send + Sync>;

pub(super) struct Container {
    url: String,
    authorization: Authorization,
    client: HttpClient,
    /// Locked during a renewal, so that concurrent requests share it.
    known: Mutex<Option<Issued>>,
}

struct Issued {
    credential: Arc<AwsCredential>,
    expiry: Time,
}

impl Container {
    pub(super) fn new(url: String, authorization: Authorization) -> Self {
        Self {
            url,
            authorization,
            client: http::client(),
            known: Mutex::new(None),
        }
    }

    async fn fetch_with_retries(&self) -> Result<Issued, Failure> {
        for _ in 1..MAX_ATTEMPTS {
            if let Ok(issued) = self.fetch().await {
                return Ok(issued);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        self.fetch().await
    }

    async fn fetch(&self) -> Result<Issued, Failure> {
        let mut request = Request::get(&self.url);
        match &self.authorization {
            Authorization::None => {}
            Authorization::Token(token) => request = request.header(AUTHORIZATION, token),
            // Kubernetes replaces the file before its token expires.
            Authorization::TokenFile(path) => {
                let token = whole_file::read_text(path, Limit::SETTINGS)
                    .map_err(|error| format!("{path}: {error}"))?;
                request = request.header(AUTHORIZATION, token.trim());
            }
        }

        let request = request.body(HttpRequestBody::empty())?;
        let response = self.client.execute(request).await?;
        if !response.status().is_success() {
            return Err(format!("the server has answered {}", response.status()).into());
        }

        let reply: Value = serde_json::from_slice(&response.into_body().bytes().await?)?;
        let field = |name: &str| match reply[name].as_str() {
            Some(text) => Ok(text.to_owned()),
            None => Err(format!("the reply has no {name}")),
        };
        let credential = Arc::new(AwsCredential {
            key_id: field("AccessKeyId")?,
            secret_key: field("SecretAccessKey")?,
            token: Some(field("Token")?),
        });
        let expiry = Time::parse(&field("Expiration")?).ok_or("Expiration is no time")?;
        Ok(Issued { credential, expiry })
    }
}

#[async_trait]
impl CredentialProvider for Container {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let mut known = self.known.lock().await;
        if let Some(issued) = &*known
            && issued.expiry.since(Time::now()) > RENEWAL_MARGIN
        {
            return Ok(Arc::clone(&issued.credential));
        }

        match (self.fetch_with_retries().await, &*known) {
            (Ok(issued), _) => Ok(Arc::clone(&known.insert(issued).credential)),
            // The next request tries to renew them again.
            (Err(_), Some(former)) if former.expiry > Time::now() => {
                Ok(Arc::clone(&former.credential))
            }
            (Err(error), _) => Err(object_store::Error::Generic {
                store: "S3",
                source: format!("cannot get the credentials of the container: {error}").into(),
            }),
        }
    }
}

/// Shows no token.
impl fmt::Debug for Container {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Container").finish_non_exhaustive()
    }
}
