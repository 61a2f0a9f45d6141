//! Passes the statements of the console to SQL over HTTP.

use std::sync::{Arc, OnceLock};

use dqlite_http::ReplyBody;
use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode};
use parking_lot::Mutex;

use super::console::guard::{self, Users};
use super::console::repeats::Repeats;
use super::pages::{Page, protect, text};
use crate::server::LocalConnector;

/// The paths of the statements begin so.
pub(super) const PREFIX: &str = "/sql/";
const REPEATED: &str = "the browser or a proxy has sent the request again, because the first \
                        answer was lost; the node has not run it again\n";

#[derive(Clone, Debug)]
pub(super) struct Sql {
    users: Users,
    /// Empty until the node runs.
    node: Arc<OnceLock<LocalConnector>>,
    repeats: Arc<Mutex<Repeats>>,
}

impl Sql {
    pub(super) fn new(users: Users) -> Self {
        Self {
            users,
            node: Arc::default(),
            repeats: Arc::default(),
        }
    }

    pub(super) fn connect(&self, node: &LocalConnector) {
        self.node.get_or_init(|| node.clone());
    }

    /// Answers a POST that the listener's own rules have let in.
    pub(super) async fn answer(
        &self,
        request: Request<Incoming>,
        from: &str,
    ) -> Result<Response<ReplyBody>, Box<Page>> {
        let refuse = |status, why: String| Box::new(text(status, why));
        let checked = guard::check(&self.users, request.headers());
        checked.map_err(|why| refuse(StatusCode::FORBIDDEN, why))?;

        let unavailable = |why| refuse(StatusCode::SERVICE_UNAVAILABLE, why);
        let Some(node) = self.node.get() else {
            return Err(unavailable("this node has no cluster yet\n".to_owned()));
        };
        let service = node.http();
        let service =
            service.map_err(|why| unavailable(format!("start SQL over HTTP: {why}\n")))?;

        if !self.repeats.lock().admit(request.headers()) {
            return Err(refuse(StatusCode::CONFLICT, REPEATED.to_owned()));
        }

        let answered = service.answer_console(request, from.to_owned()).await;
        let mut response = answered.map_err(|why| {
            let why = format!("the statement may or may not have committed: {why}\n");
            refuse(StatusCode::INTERNAL_SERVER_ERROR, why)
        })?;
        protect(response.headers_mut(), None);
        Ok(response)
    }
}
