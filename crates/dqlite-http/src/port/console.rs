//! Runs the statements of the web console, which arrive at the node's admin listener.

use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::WWW_AUTHENTICATE;
use hyper::{Request, Response};

use super::response::{ReplyBody, response};
use super::routes::percent_decode;
use super::upload::{self, Budgets};
use crate::caller::{Asked, Call, Waiter};
use crate::error::Refusal;
use crate::reply::Reply;
use crate::request::Endpoint;
use crate::routing::{self, Gateway};
use crate::tokens::Client;

/// The header with the user's credential. `Authorization` has the token of the admin listener,
/// which opens no database.
pub const CREDENTIAL_HEADER: &str = "dqlite-credential";

/// Answers `/sql/ENDPOINT?DATABASE`. In a path, a browser would resolve the name `..`.
pub(crate) async fn answer(
    gateway: &Gateway,
    budgets: &Budgets,
    request: Request<Incoming>,
    from: &str,
) -> Response<ReplyBody> {
    let ran = run(gateway, budgets, request, from).await;
    let mut response = response(ran.unwrap_or_else(|it| Reply::refused(&it)), None);

    // The listener's own challenge is another one.
    response.headers_mut().remove(WWW_AUTHENTICATE);
    response
}

async fn run(
    gateway: &Gateway,
    budgets: &Budgets,
    request: Request<Incoming>,
    from: &str,
) -> Result<Reply, Refusal> {
    let (head, body) = request.into_parts();
    let endpoint = match head.uri.path() {
        "/sql/pipeline" => Endpoint::Pipeline,
        "/sql/cursor" => Endpoint::Cursor,
        _ => return Err(Refusal::malformed("the path is not known")),
    };
    let database = head.uri.query().and_then(percent_decode);
    let database = database.ok_or_else(|| Refusal::malformed("the URL names no database"))?;

    let header = head.headers.get(CREDENTIAL_HEADER);
    let token = header.and_then(|it| it.to_str().ok()).unwrap_or_default();
    let verified = gateway.verify(token)?;
    let client = Client::new(verified.as_deref(), &database, from)?;

    let received = upload::receive(body, budgets).await;
    let bytes = received.map_err(|refused| refused.refusal)?;
    let call = Arc::new(Call {
        client,
        body: routing::decode(endpoint, &bytes).await?,
        drops_keep_rows: false,
    });

    let run_here = |call| {
        let (caller, answer) = Waiter::new();
        gateway.streams.dispatch(Asked { call, caller });
        answer
    };
    Ok(gateway.route(&call, &bytes, run_here).await.reply)
}
