//! The HTTP client of `object_store`, on the hyper and the rustls that nodes have anyway.

use std::error::Error;
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use dqlite_client::internal::whole_file::{self, Limit};
use dqlite_tls::{Files, Source};
use http_body_util::BodyExt as _;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_LENGTH, HOST};
use hyper::{Method, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpService,
};
use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::reply;

/// For a connection, for a response, and for each part of its body.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout of an upload allows for this speed.
const MIN_BYTES_PER_SECOND: u64 = 64 << 10;
/// S3 closes idle connections after 20 s.
const MAX_IDLE_TIME: Duration = Duration::from_secs(15);
/// Each answer but a file of the archive, whose list of pages grows with the data. The longest
/// one is a part of a listing, with 1,000 names.
const MAX_ANSWER_BYTES: usize = 16 << 20;

type Failure = Box<dyn Error + Send + Sync>;
type Connection = SendRequest<HttpRequestBody>;

#[derive(Debug)]
pub(super) struct Connector;

/// The answer of a server that wants an upload in another form.
#[derive(Debug, thiserror::Error)]
pub(super) enum Demand {
    #[error("{0}")]
    Checksum(String),
    #[error("{0}")]
    NoCondition(String),
}

/// The client of one bucket, so all its connections lead to the same server.
#[derive(Debug, Default)]
struct Client {
    /// False for a server of credentials.
    has_files: bool,
    idle: Mutex<Vec<(Connection, Instant)>>,
    tls: OnceLock<Arc<rustls::ClientConfig>>,
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Client {
            has_files: true,
            ..Client::default()
        }))
    }
}

/// A client for one server of credentials.
pub(super) fn client() -> HttpClient {
    HttpClient::new(Client::default())
}

#[async_trait]
impl HttpService for Client {
    /// Every request of an archive can be repeated, which the kind `Request` tells the caller.
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = self.exchange(request).await;
        response.map_err(|error| match error.downcast::<Demand>() {
            Ok(demand) => HttpError::new(HttpErrorKind::Unknown, *demand),
            Err(error) => HttpError::new_boxed(HttpErrorKind::Request, error),
        })
    }
}

impl Client {
    async fn exchange(&self, mut request: HttpRequest) -> Result<HttpResponse, Failure> {
        let uri = request.uri().clone();
        let is_download = request.method() == Method::GET && !is_listing(&uri);
        let mut connection = match self.take_idle() {
            Some(connection) => connection,
            None => within(SILENCE_TIMEOUT, self.open(&uri)).await??,
        };
        let (bytes, host) = (request.body().content_length() as u64, uri.authority());
        if !request.headers().contains_key(HOST) {
            let host = host.ok_or("the URL has no host")?.as_str().parse()?;
            request.headers_mut().insert(HOST, host);
        }
        if bytes > 0 {
            request.headers_mut().insert(CONTENT_LENGTH, bytes.into());
        }
        *request.uri_mut() = uri.path_and_query().map_or("/", |it| it.as_str()).parse()?;
        let limit = SILENCE_TIMEOUT + Duration::from_secs(bytes / MIN_BYTES_PER_SECOND);
        within(SILENCE_TIMEOUT, connection.ready()).await??;
        let response = within(limit, connection.send_request(request)).await??;
        let ((head, mut incoming), mut body) = (response.into_parts(), Vec::new());
        // A file has a length, at which hyper ends it.
        let is_file = self.has_files
            && head.status.is_success()
            && head.headers.contains_key(CONTENT_LENGTH)
            && is_download;
        while let Some(frame) = within(SILENCE_TIMEOUT, incoming.frame()).await? {
            body.extend_from_slice(&frame?.into_data().unwrap_or_default());
            if !is_file && body.len() > MAX_ANSWER_BYTES {
                let limit = MAX_ANSWER_BYTES >> 20;
                return Err(format!("the answer is larger than the limit of {limit} MiB").into());
            }
        }
        // A server that refuses an upload may not have read it.
        if bytes == 0 || head.status.is_success() {
            self.idle.lock().push((connection, Instant::now()));
        }
        if bytes > 0 {
            check_upload(head.status, &String::from_utf8_lossy(&body))?;
        }
        if head.status.is_success() {
            reply::check_no_error(&body)?;
            if is_listing(&uri) {
                reply::check_listing(&body)?;
            }
        }
        Ok(Response::from_parts(head, body.into()))
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = self.idle.lock();
        idle.retain(|(it, since)| !it.is_closed() && since.elapsed() < MAX_IDLE_TIME);
        idle.pop().map(|(connection, _)| connection)
    }

    async fn open(&self, uri: &Uri) -> Result<Connection, Failure> {
        let host = uri
            .host()
            .ok_or("the URL has no host")?
            .trim_matches(['[', ']']);
        let has_tls = uri.scheme_str() != Some("http");
        let port = uri.port_u16().unwrap_or(if has_tls { 443 } else { 80 });
        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        if !has_tls {
            return handshake(stream).await;
        }
        let config = match self.tls.get() {
            Some(config) => config,
            None => tls_config().map(|config| self.tls.get_or_init(|| Arc::new(config)))?,
        };
        let name = ServerName::try_from(host.to_owned())?;
        handshake(
            TlsConnector::from(Arc::clone(config))
                .connect(name, stream)
                .await?,
        )
        .await
    }
}

fn is_listing(uri: &Uri) -> bool {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    parameters.any(|parameter| parameter == "list-type=2")
}

/// Turns the answers into errors that `object_store` would misread.
fn check_upload(status: StatusCode, body: &str) -> Result<(), Failure> {
    let answer = || format!("{status}: {body}");
    let lacks_checksum = || body.contains("InvalidRequest") || body.contains("MissingContentMD5");
    match status {
        StatusCode::BAD_REQUEST if lacks_checksum() => Err(Demand::Checksum(answer()).into()),
        StatusCode::NOT_IMPLEMENTED => Err(Demand::NoCondition(answer()).into()),
        // Another write of the object is in progress. It may fail, so the object may not exist.
        StatusCode::CONFLICT => Err(answer().into()),
        _ => Ok(()),
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> Result<Connection, Failure> {
    let (connection, driver) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(driver);
    Ok(connection)
}

/// Trusts the certificates in `AWS_CA_BUNDLE`, or those of the system.
fn tls_config() -> Result<rustls::ClientConfig, Failure> {
    let named = std::env::var_os("AWS_CA_BUNDLE").map(|path| Ok(Source::Path(path.into())));
    let pem = match named.unwrap_or_else(|| Files::system().map(|files| files.ca))? {
        Source::Path(path) => whole_file::read(&path, Limit::CERTIFICATES)
            .map_err(|error| format!("{}: {error}", path.display()))?,
        Source::Pem(pem) => pem,
    };
    let mut roots = rustls::RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(&pem).flatten());
    #[expect(deprecated, reason = "the provider of dqlite-tls")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    Ok(rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

async fn within<T>(limit: Duration, work: impl Future<Output = T>) -> io::Result<T> {
    timeout(limit, work).await.map_err(|_| {
        let text = format!("no response within {} s", limit.as_secs());
        io::Error::new(io::ErrorKind::TimedOut, text)
    })
}
