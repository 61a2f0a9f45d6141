//! The answer to each path.

use std::net::SocketAddr;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::{ALLOW, AUTHORIZATION, CONTENT_ENCODING, HeaderValue};
use hyper::http::request::Parts;
use hyper::{HeaderMap, Method, Request, Response, StatusCode};

use super::access::{Access, check_host_count};
use super::connection::Mailbox;
use super::connections::{Busy, ConnectionPermit};
use super::response::{ReplyBody, response};
use super::upload::{self, Budgets, Refused};
use crate::baton::Baton;
use crate::caller::Call;
use crate::error::Refusal;
use crate::reply::Reply;
use crate::request::Endpoint;
use crate::routing::{self, Gateway, Routed, refuse_body};
use crate::streams::Streams;
use crate::tokens::{Client, Verified};

pub(crate) struct Routes {
    pub(crate) access: Access,
    gateway: Arc<Gateway>,
    bodies: Arc<Budgets>,
}

/// The connection of a request.
pub(super) struct Origin {
    pub(super) place: Arc<ConnectionPermit>,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) peer: SocketAddr,
    /// The same as text.
    pub(super) address: String,
    pub(super) is_encrypted: bool,
}

/// What a path asks for. A database is still percent-encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route<'a> {
    Ready,
    /// A client asks whether the node speaks its version.
    Version,
    Sql(Endpoint, Option<&'a str>),
    Unknown,
}

impl Routes {
    pub(crate) const fn new(access: Access, gateway: Arc<Gateway>, bodies: Arc<Budgets>) -> Self {
        Self {
            access,
            gateway,
            bodies,
        }
    }

    pub(super) fn streams(&self) -> Arc<Streams> {
        Arc::clone(&self.gateway.streams)
    }

    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        origin: &Origin,
    ) -> Response<ReplyBody> {
        let (head, body) = request.into_parts();
        let route = Route::of(head.uri.path());

        let (mut is_relayed, mut busy) = (false, None);
        let reply = match self.admit(route, &head, origin) {
            Ok(Some((endpoint, client))) => {
                let request = (endpoint, &head.headers, body);
                let routed = self.sql(request, client, origin, &mut busy).await;
                is_relayed = routed.is_relayed;
                routed.reply
            }
            Ok(None) => Reply::whole(StatusCode::OK, "{}\n"),
            Err(refusal) => Reply::refused(&refusal),
        };

        let metrics = &self.gateway.metrics;
        metrics.count_request(route.name(), reply.status, is_relayed);

        let mut response = response(reply, busy);
        if response.status() == StatusCode::METHOD_NOT_ALLOWED {
            let allowed = HeaderValue::from_static(route.methods());
            response.headers_mut().insert(ALLOW, allowed);
        }
        response
    }

    /// Checks all but the body. Returns `None` for a probe that succeeds.
    fn admit(
        &self,
        route: Route<'_>,
        head: &Parts,
        origin: &Origin,
    ) -> Result<Option<(Endpoint, Client)>, Refusal> {
        let (host, method) = (&*self.gateway.host, &head.method);

        // A balancer probes with any name, and often without TLS. It learns only the verdict.
        if route != Route::Ready {
            if !origin.is_encrypted && !self.access.allows_plain {
                return Err(Refusal::forbidden(
                    "this port needs https://; only /readyz does not",
                ));
            }
            check_host_count(head)?;
            if host.tls().is_none() {
                host.check_trusted(origin.peer)
                    .map_err(Refusal::forbidden)?;
                self.access.refuse_web_pages(head)?;
            }
        }

        let is_get = [Method::GET, Method::HEAD].contains(method);
        match route {
            Route::Ready if is_get && !host.is_ready() => {
                Err(Refusal::unavailable("the node is not ready"))
            }
            Route::Ready | Route::Version if is_get => Ok(None),
            Route::Sql(endpoint, database) if method == Method::POST => {
                let token = self.gateway.verify(bearer(&head.headers))?;
                let database = self.database(database, token.as_deref())?;
                let client = Client::new(token.as_deref(), &database, &origin.address)?;
                Ok(Some((endpoint, client)))
            }
            Route::Unknown => Err(Refusal::new(
                StatusCode::NOT_FOUND,
                "DQLITE_NOT_FOUND",
                "not found; there are /DATABASE/v2/pipeline, /DATABASE/v3/pipeline, \
                 /DATABASE/v3/cursor and /readyz, and no WebSocket",
            )),
            _ => Err(Refusal::new(
                StatusCode::METHOD_NOT_ALLOWED,
                "DQLITE_BAD_REQUEST",
                "pipelines and cursors need POST, and the other paths GET",
            )),
        }
    }

    fn database(&self, in_path: Option<&str>, token: Option<&Verified>) -> Result<String, Refusal> {
        if let Some(encoded) = in_path {
            let invalid = || Refusal::malformed("the name of the database is not valid in a URL");
            return percent_decode(encoded).ok_or_else(invalid);
        }

        let default = token.and_then(Verified::only_database);
        match default.or(self.access.database.as_deref()) {
            Some(name) => Ok(name.to_owned()),
            None => Err(Refusal::new(
                StatusCode::NOT_FOUND,
                "DQLITE_NO_DATABASE",
                "the URL names no database; end it with /DATABASE/, including the final slash",
            )),
        }
    }

    async fn sql(
        &self,
        (endpoint, headers, body): (Endpoint, &HeaderMap, Incoming),
        client: Client,
        origin: &Origin,
        busy: &mut Option<Busy>,
    ) -> Routed {
        let here = |reply| Routed {
            reply,
            is_relayed: false,
        };
        let refuse = |start: &[u8], refusal: &Refusal| {
            let baton = Baton::find_in(start);
            here(refuse_body(endpoint, baton.as_ref(), start, refusal))
        };

        let bytes = match upload::receive(body, &self.bodies).await {
            Ok(bytes) => bytes,
            Err(Refused { refusal, start }) => return refuse(&start, &refusal),
        };
        let call = match routing::decode(endpoint, &bytes).await {
            Ok(body) => Arc::new(Call {
                client,
                body,
                drops_keep_rows: false,
            }),
            Err(refusal) => return refuse(&bytes, &unknown_encoding(headers).unwrap_or(refusal)),
        };

        *busy = origin.place.begin_request();
        if busy.is_none() {
            let refusal = Refusal::unavailable("this node runs max_connections requests already");
            return here(self.gateway.refuse(&call, refusal).await);
        }
        let run_here = |call| origin.mailbox.ask(call);
        self.gateway.route(&call, &bytes, run_here).await
    }
}

impl<'a> Route<'a> {
    fn of(path: &'a str) -> Self {
        // Clients that append to a URL with a final slash send two of them.
        let segments: Vec<_> = path
            .split('/')
            .filter(|it| !it.is_empty())
            .take(4)
            .collect();
        match segments[..] {
            ["readyz"] => Self::Ready,
            ["v2" | "v3"] | [_, "v2" | "v3"] => Self::Version,
            ["v2" | "v3", "pipeline"] => Self::Sql(Endpoint::Pipeline, None),
            ["v3", "cursor"] => Self::Sql(Endpoint::Cursor, None),
            [database, "v2" | "v3", "pipeline"] => Self::Sql(Endpoint::Pipeline, Some(database)),
            [database, "v3", "cursor"] => Self::Sql(Endpoint::Cursor, Some(database)),
            _ => Self::Unknown,
        }
    }

    const fn methods(self) -> &'static str {
        match self {
            Self::Sql(..) => "POST",
            Self::Ready | Self::Version | Self::Unknown => "GET, HEAD",
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Sql(Endpoint::Pipeline, _) => "pipeline",
            Self::Sql(Endpoint::Cursor, _) => "cursor",
            Self::Ready => "readyz",
            Self::Version | Self::Unknown => "other",
        }
    }
}

/// The token of a request; empty if it has none.
fn bearer(headers: &HeaderMap) -> &str {
    let header = headers.get(AUTHORIZATION).and_then(|it| it.to_str().ok());
    match header.and_then(|it| it.split_once(' ')) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => "",
    }
}

/// Explains why a body is not JSON, if its header does.
fn unknown_encoding(headers: &HeaderMap) -> Option<Refusal> {
    let encoding = headers.get(CONTENT_ENCODING)?;
    let is_plain = encoding.as_bytes().eq_ignore_ascii_case(b"identity");
    let text = "the body has a Content-Encoding; send it uncompressed";
    (!is_plain).then(|| {
        Refusal::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "DQLITE_BAD_REQUEST",
            text,
        )
    })
}

/// Decodes a part of a URL. Returns `None` for a wrong escape, and for bytes that are not UTF-8.
pub fn percent_decode(text: &str) -> Option<String> {
    // The library would keep a wrong escape as it is.
    for after in text.split('%').skip(1) {
        let digits = after.as_bytes().get(..2)?;
        if !digits.iter().all(u8::is_ascii_hexdigit) {
            return None;
        }
    }

    let decoded = percent_encoding::percent_decode_str(text).decode_utf8();
    Some(decoded.ok()?.into_owned())
}
