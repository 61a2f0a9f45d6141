//! Asks the admin listener of a node.

use std::env;
use std::time::Duration;

use dqlite_client::Address;
use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_client::tls::internal::stream;
use dqlite_client::tls::{Secret, SecretSource, Tls};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::health::Check;
use crate::cli::failure::{Context as _, Failure, Result};
use crate::cli::target::ClusterArgs;

const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ANSWER_BYTES: u64 = 64 << 10;

/// Where the listener is, and how it is asked.
struct Listener<'u> {
    authority: &'u str,
    host: String,
    tls: Option<Tls>,
    token: Option<String>,
}

/// Runs the check at this URL. The inner result is that of the check.
pub(crate) fn check(url: &str, cluster: &ClusterArgs, check: Check) -> Result<Result<(), String>> {
    let listener = Listener::new(url, cluster)?;
    let path = match check {
        Check { live: true, .. } => "/livez",
        Check { leader: true, .. } => "/leader",
        _ => "/readyz",
    };
    let limit = cluster.timeout.unwrap_or(DEFAULT_TIMEOUT);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let answer = runtime.block_on(async { timeout(limit, listener.ask(path)).await });
    Ok(match answer {
        Ok(Ok(answer)) => verdict(&answer, url, path),
        Ok(Err(reason)) => Err(format!("{url}: {reason}")),
        Err(_) => Err(format!("{url}: no answer in {limit:?}")),
    })
}

impl<'u> Listener<'u> {
    fn new(url: &'u str, cluster: &ClusterArgs) -> Result<Self> {
        let wrong = |reason: &str| {
            let text = format!("--admin {url}: {reason}, such as http://127.0.0.1:9100");
            Failure::usage(text)
        };
        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let authority = rest.trim_end_matches('/');
        let address = Address::parse(authority).ok();
        let host = address.and_then(|address| address.host().map(str::to_owned));
        let host = host.ok_or_else(|| wrong("must be the URL of an admin listener"))?;
        let tls = match scheme {
            "http" => None,
            "https" => {
                let tls = match cluster.tls()? {
                    Some(tls) => Some(tls),
                    None => tls_of_environment()?,
                };
                let reason = "needs --ca or DQLITE_SECRET to verify the node; --live and --ready \
                              also work over http://";
                Some(tls.ok_or_else(|| Failure::usage(format!("{url} {reason}")))?)
            }
            _ => return Err(wrong("must begin with http:// or https://")),
        };
        Ok(Self {
            authority,
            host,
            tls,
            token: token_of_environment()?,
        })
    }

    /// Sends the token only if the listener asks for it. One that has TLS does not ask over HTTP.
    async fn ask(&self, path: &str) -> Result<String> {
        let answer = self.get(path, None).await?;
        match self.token.as_deref().filter(|_| asks_for_token(&answer)) {
            Some(token) => self.get(path, Some(token)).await,
            None => Ok(answer),
        }
    }

    async fn get(&self, path: &str, token: Option<&str>) -> Result<String> {
        let stream = TcpStream::connect(self.authority).await?;
        match &self.tls {
            None => self.exchange(stream, path, token).await,
            Some(tls) => {
                let stream = stream::connect(&tls.identity(), &self.host, stream).await?;
                self.exchange(stream, path, token).await
            }
        }
    }

    /// HTTP/1.0 ends the answer with the connection.
    async fn exchange(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        path: &str,
        token: Option<&str>,
    ) -> Result<String> {
        let mut request = format!("GET {path} HTTP/1.0\r\nHost: {}\r\n", self.authority);
        if let Some(token) = token {
            request.push_str("Authorization: Bearer ");
            request.extend(token.chars().filter(|c| !c.is_control()));
            request.push_str("\r\n");
        }
        request.push_str("\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        let mut answer = Vec::new();
        let read = stream.take(MAX_ANSWER_BYTES).read_to_end(&mut answer).await;
        if answer.is_empty() {
            read?;
        }
        Ok(String::from_utf8_lossy(&answer).into_owned())
    }
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn token_of_environment() -> Result<Option<String>> {
    match (
        variable("DQLITE_ADMIN_TOKEN"),
        variable("DQLITE_ADMIN_TOKEN_FILE"),
    ) {
        (None, Some(file)) => {
            let text = whole_file::read_text(&file, Limit::SETTINGS)
                .context(format_args!("read {file}"))?;
            Ok(Some(text.trim().to_owned()))
        }
        (token, _) => Ok(token),
    }
}

fn tls_of_environment() -> Result<Option<Tls>> {
    let source = match (variable("DQLITE_SECRET"), variable("DQLITE_SECRET_FILE")) {
        (Some(secret), _) => SecretSource::Given(Secret::parse(&secret)?),
        (None, Some(file)) => SecretSource::File(file.into()),
        (None, None) => return Ok(None),
    };
    Ok(Some(Tls::from_secret(source)?))
}

/// Returns true if a check has failed, and the token would give its verdict or its reason.
fn asks_for_token(answer: &str) -> bool {
    let mut head = answer.lines().take_while(|line| !line.is_empty());
    let status = head.next().and_then(|line| line.split_whitespace().nth(1));
    status != Some("200")
        && head.any(|line| line.to_ascii_lowercase().starts_with("www-authenticate:"))
}

/// Reads the status and the reason in an answer.
fn verdict(answer: &str, url: &str, path: &str) -> Result<(), String> {
    let (head, body) = answer.split_once("\r\n\r\n").unwrap_or((answer, ""));
    let mut words = head.split_whitespace();
    let is_http = words.next().is_some_and(|word| word.starts_with("HTTP/1"));
    let body = body.trim().replace('\n', "; ");
    match words.next().filter(|_| is_http) {
        Some("200") => Ok(()),
        Some("401") => Err(format!(
            "{url}: {body}: set DQLITE_ADMIN_TOKEN or DQLITE_ADMIN_TOKEN_FILE"
        )),
        Some("503") if path == "/leader" && body.is_empty() => Err("there is no leader".to_owned()),
        Some("503") if path == "/leader" => Err(format!("the leader is {body}, not this node")),
        Some("503") => Err(body),
        Some(status) => Err(format!("{url}{path} responds with status {status}: {body}")),
        None => Err(format!("{url} is not an admin listener")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_explained() {
        let verdict = |answer, path| verdict(answer, "http://h:1", path);
        assert_eq!(verdict("HTTP/1.0 200 OK\r\n\r\nok\n", "/livez"), Ok(()));
        for (answer, path, reason) in [
            (
                "HTTP/1.0 503 x\r\na: b\r\n\r\n[-]node joining\nwait\n",
                "/readyz",
                "[-]node joining; wait",
            ),
            (
                "HTTP/1.0 503 x\r\n\r\nh:2\n",
                "/leader",
                "the leader is h:2, not this node",
            ),
            (
                "HTTP/1.0 404 x\r\n\r\nno",
                "/livez",
                "http://h:1/livez responds with status 404: no",
            ),
            ("", "/livez", "http://h:1 is not an admin listener"),
            (
                "SSH-2.0 200",
                "/livez",
                "http://h:1 is not an admin listener",
            ),
        ] {
            assert_eq!(verdict(answer, path), Err(reason.to_owned()));
        }
    }
}
