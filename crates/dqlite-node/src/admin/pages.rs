//! The answer to each path. No answer waits for raft, the disk or another node.

use std::sync::Arc;
use std::time::Duration;

use dqlite_control::State;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use serde_json::Value;

use super::observations::Observations;
use super::{console, metrics};
use crate::config::runtime::RuntimeOptions;
use crate::node_state::NodeState;
use crate::status;
use crate::tls::Security;

/// The loop of the node sends a sign of life every second. After this time it hangs.
const MAX_SILENCE: Duration = Duration::from_secs(30);
const PATHS: &str = "/ /livez /readyz /leader /status /metrics /events\n";

pub(super) type Page = Response<Full<Bytes>>;

/// Everything that the pages show.
#[derive(Debug)]
pub(super) struct Pages {
    state: Arc<NodeState>,
    security: Security,
    live: Arc<RuntimeOptions>,
    observations: Arc<Observations>,
}

impl Pages {
    pub(super) fn new(
        state: Arc<NodeState>,
        security: Security,
        live: Arc<RuntimeOptions>,
        observations: Arc<Observations>,
    ) -> Self {
        Self {
            state,
            security,
            live,
            observations,
        }
    }

    /// Returns the page at a path.
    pub(super) fn get(&self, path: &str, query: Option<&str>) -> Page {
        let has = |name: &str| query.is_some_and(|query| query.split('&').any(|one| one == name));
        match path {
            "/" => with_type(console::HTML, "text/html; charset=utf-8", console::policy()),
            "/livez" => self.live(),
            "/readyz" => self.ready(has("noleader")),
            "/leader" => self.leader(),
            "/status" => json(&self.document()),
            "/metrics" => {
                let kind = "text/plain; version=0.0.4; charset=utf-8";
                with_type(metrics::render(&self.document()), kind, None)
            }
            "/events" => {
                let mut values = query.into_iter().flat_map(|query| query.split('&'));
                let after = values.find_map(|value| value.strip_prefix("after=")?.parse().ok());
                json(&self.state.events_after(after.unwrap_or(0)))
            }
            _ => text(
                StatusCode::NOT_FOUND,
                format!("not found; there are {PATHS}"),
            ),
        }
    }

    /// Fails if a restart would help.
    fn live(&self) -> Page {
        let hangs = self.state.since_beat().filter(|since| *since > MAX_SILENCE);
        match (self.state.current(), hangs) {
            (State::Detached, _) => {
                let reason = "other nodes see a leader and this one does not\n";
                text(StatusCode::SERVICE_UNAVAILABLE, reason)
            }
            (State::Draining, _) | (_, None) => text(StatusCode::OK, "ok\n"),
            (_, Some(since)) => {
                let reason = format!("the node has not worked for {} s\n", since.as_secs());
                text(StatusCode::SERVICE_UNAVAILABLE, reason)
            }
        }
    }

    /// Fails if the node cannot serve clients.
    fn ready(&self, without_leader: bool) -> Page {
        let state = self.state.current();
        let document = self.document();
        let refusal = document["node"]["refusal"].as_str();
        let has_state = state == State::Ready || (without_leader && state == State::NoLeader);
        let is_ready = has_state && refusal.is_none();
        let disk = &document["disk"];
        let is_disk_ready = disk["ready"] != false;
        let mark = |good| if good { "[+]" } else { "[-]" };
        let role = document["node"]["role"].as_str();
        let leader = document["leader"]["address"].as_str();
        let without = self.state.leaderless().unwrap_or_default();
        let without = format!("none for {:.1} s", without.as_secs_f64());
        let mut body = format!(
            "{}node {}\n{}member {}\n{}leader {}\n",
            mark(is_ready),
            state.name(),
            mark(role.is_some()),
            role.unwrap_or("no"),
            mark(leader.is_some()),
            leader.unwrap_or(&without),
        );
        if let (Some(state), Some(detail)) = (disk["state"].as_str(), disk["detail"].as_str()) {
            body.extend([mark(is_disk_ready), "disk ", state, ": ", detail, "\n"]);
        }
        if let Some(why) = refusal {
            body.extend([mark(false), why, "\n"]);
        }
        if let Some(advice) = document["diagnosis"]["advice"].as_str()
            && !advice.is_empty()
        {
            body.push_str(advice);
            body.push('\n');
        }
        text(status_of(is_ready && is_disk_ready), body)
    }

    /// Succeeds on the leader only, so that a load balancer finds it.
    fn leader(&self) -> Page {
        let leader = self.state.leader();
        let leads = leader
            .as_ref()
            .is_some_and(|(id, _)| *id == self.state.id());
        let address = leader.map(|(_, address)| address).unwrap_or_default();
        let mut page = text(status_of(leads), format!("{address}\n"));
        if let Ok(value) = HeaderValue::from_str(&address)
            && !address.is_empty()
        {
            page.headers_mut().insert("dqlite-leader", value);
        }
        page
    }

    fn document(&self) -> Value {
        let replica = self.observations.replica();
        let mut all = status::document(&self.state, &self.security, replica.as_deref());
        self.observations.complete(&mut all);
        if let Some(times) = self.live.statement_times() {
            all.insert("statements".to_owned(), times.to_json());
        }
        all.insert("settings".to_owned(), self.live.to_json());
        Value::Object(all)
    }
}

/// Returns a page of plain text.
pub(super) fn text(status: StatusCode, body: impl Into<Bytes>) -> Page {
    let mut page = with_type(body, "text/plain; charset=utf-8", None);
    *page.status_mut() = status;
    page
}

fn status_of(is_good: bool) -> StatusCode {
    if is_good {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

fn json(document: &Value) -> Page {
    let body = format!("{document}\n");
    with_type(body, "application/json", None)
}

fn with_type(body: impl Into<Bytes>, kind: &'static str, policy: Option<&HeaderValue>) -> Page {
    let mut page = Response::new(Full::new(body.into()));
    let headers = page.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(
        "x-content-type-options",
        HeaderValue::from_static("nosniff"),
    );
    let nothing = HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'");
    headers.insert(CONTENT_SECURITY_POLICY, policy.cloned().unwrap_or(nothing));
    page
}
