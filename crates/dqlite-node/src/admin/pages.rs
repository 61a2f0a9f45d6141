//! The answer to each path. No answer waits for raft, the disk or another node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dqlite_control::State;
use dqlite_control::status::{Console, DiskHealth, Session, Status};
use dqlite_http::percent_decode;
use dqlite_proto::{NodeInfo, Role};
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Response, StatusCode};
use serde_json::Value;

use super::activity::{Activity, Sight};
use super::observations::Observations;
use super::{console, databases, metrics};
use crate::config::runtime::RuntimeOptions;
use crate::membership::{TIMEOUTS_OF_ELECTION, roles};
use crate::server::status_document;
use crate::status::node_state::NodeState;
use crate::status::statement_times::StatementTimes;
use crate::tls::Security;

/// The number of sessions that the status document lists, the busy ones first.
const MAX_SESSIONS: usize = 50;

/// The loop of the node sends a sign of life every second. After this time it hangs.
const MAX_SILENCE: Duration = Duration::from_secs(30);
const PATHS: &str =
    "/ /query /livez /readyz /leader /status /metrics /events /activity /databases\n";

pub(super) type Page = Response<Full<Bytes>>;

/// Everything that the pages show.
#[derive(Debug)]
pub(super) struct Pages {
    state: Arc<NodeState>,
    security: Security,
    pub(super) live: Arc<RuntimeOptions>,
    observations: Arc<Observations>,
    activity: Arc<Activity>,
    /// The file with the key of the console, if there is one.
    key_file: Option<PathBuf>,
}

impl Pages {
    pub(super) fn new(
        state: Arc<NodeState>,
        security: Security,
        live: Arc<RuntimeOptions>,
        observations: Arc<Observations>,
        activity: Arc<Activity>,
        key_file: Option<PathBuf>,
    ) -> Self {
        Self {
            state,
            security,
            live,
            observations,
            activity,
            key_file,
        }
    }

    /// Returns the page at a path.
    pub(super) fn get(&self, path: &str, query: Option<&str>, sight: Sight) -> Page {
        let has = |name: &str| query.is_some_and(|query| query.split('&').any(|one| one == name));
        let value_of = |prefix: &str| query?.split('&').find_map(|one| one.strip_prefix(prefix));
        match path {
            "/" => html(&console::CLUSTER),
            "/query" => html(&console::QUERY),
            "/livez" => self.live(),
            "/readyz" => self.ready(has("noleader"), has("replicating")),
            "/leader" => self.leader(),
            "/status" => json(&self.status(sight).to_json()),
            "/activity" => json(&self.activity.document(sight)),
            "/databases" => self.databases(value_of("search=").unwrap_or_default()),
            "/metrics" => {
                let kind = "text/plain; version=0.0.4; charset=utf-8";
                with_type(metrics::render(&self.document().to_json()), kind, None)
            }
            "/events" => {
                let after = value_of("after=").and_then(|number| number.parse().ok());
                json(&self.state.events_after(after.unwrap_or(0)))
            }
            _ => text(
                StatusCode::NOT_FOUND,
                format!("not found; there are {PATHS}"),
            ),
        }
    }

    /// The status document, with what the console must know to ask for its key.
    fn status(&self, sight: Sight) -> Status {
        let mut document = self.document();
        if sight == Sight::Health {
            hide_statements(&mut document);
        }

        let key_file = self.key_file.as_ref();
        document.console = Some(Console {
            key_file: key_file.map(|file| file.to_string_lossy().into_owned()),
            shows_activity: sight != Sight::Health,
            shows_data: sight == Sight::Data,
        });
        document
    }

    /// The databases whose names contain a percent-encoded text.
    fn databases(&self, search: &str) -> Page {
        let Some(search) = percent_decode(search) else {
            let reason = "search must be percent-encoded UTF-8\n";
            return text(StatusCode::BAD_REQUEST, reason);
        };

        let replica = self.observations.replica();
        let all = replica.map(|it| it.store.stored_sizes());
        json(&databases::search(all.unwrap_or_default(), &search))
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

    /// Fails if the node cannot serve clients; optionally also if it does not replicate.
    fn ready(&self, without_leader: bool, must_replicate: bool) -> Page {
        let state = self.state_by_raft();
        let document = self.document();
        let refusal = document.node.refusal.as_deref();
        let has_state = state == State::Ready || (without_leader && state == State::NoLeader);
        let is_ready = has_state && refusal.is_none();
        let disk = document.disk_health();
        let is_disk_ready = disk.is_none_or(DiskHealth::is_ready);
        let mark = |good| if good { "[+]" } else { "[-]" };
        let role = document.node.role.as_deref();
        let leader = document.leader.as_ref().map(|leader| &*leader.address);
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
        if let Some(disk) = disk
            && let Some(detail) = &disk.detail
        {
            body.extend([
                mark(is_disk_ready),
                "disk ",
                &disk.state,
                ": ",
                detail,
                "\n",
            ]);
        }
        if let Some(why) = refusal {
            body.extend([mark(false), why, "\n"]);
        }
        let lack = must_replicate.then(|| self.replication_lack()).flatten();
        if let Some(why) = lack {
            body.extend([mark(false), why, "\n"]);
        }
        if let Some(diagnosis) = &document.diagnosis
            && !diagnosis.advice.is_empty()
        {
            body.push_str(&diagnosis.advice);
            body.push('\n');
        }
        text(status_of(is_ready && is_disk_ready && lack.is_none()), body)
    }

    /// The state changes only after a search for the leader. On a machine that is cut off, that
    /// search waits seconds for its timeouts, while raft has long known that there is no leader.
    fn state_by_raft(&self) -> State {
        let state = self.state.current();
        let (Some(replica), Some(time)) = (self.observations.replica(), self.state.leaderless())
        else {
            return state;
        };

        if state == State::Ready && time >= replica.times.election * TIMEOUTS_OF_ELECTION {
            return State::NoLeader;
        }
        state
    }

    /// Why the cluster cannot count on this node while another one stops.
    ///
    /// A node finds the leader by itself. The leader may still dial its former IP address.
    fn replication_lack(&self) -> Option<&'static str> {
        let Some(replica) = self.observations.replica() else {
            return Some("it has no log yet");
        };
        let status = replica.raft.status();
        if status.needs_snapshot {
            return Some("it lags, and needs the leader's snapshot");
        }

        let follows = replica.raft.topology().leader.is_some() && status.is_restored;
        let members = self.state.members();
        let wanted_voters = replica.wanted_voters as usize;
        replication_lack(self.state.id(), follows, &members, wanted_voters)
    }

    /// Succeeds on the leader only, so that a load balancer finds it.
    fn leader(&self) -> Page {
        let leader = self.state.leader();
        let leads = leader
            .as_ref()
            .is_some_and(|(id, _)| *id == self.state.id());
        let address = leader.map_or_default(|(_, address)| address);
        let mut page = text(status_of(leads), format!("{address}\n"));
        if let Ok(value) = HeaderValue::from_str(&address)
            && !address.is_empty()
        {
            page.headers_mut().insert("dqlite-leader", value);
        }
        page
    }

    fn document(&self) -> Status {
        let replica = self.observations.replica();
        let mut status = status_document::document(&self.state, &self.security, replica.as_deref());
        self.observations.complete(&mut status);

        let sessions = self.state.sessions.list();
        status.session_count = Some(sessions.len());
        let listed = sessions.into_iter().take(MAX_SESSIONS);
        status.sessions = Some(listed.map(Session::from).collect());

        status.statements = self.live.statement_times().map(StatementTimes::to_json);
        status.settings = Some(self.live.to_json());
        status
    }
}

/// Removes the statements of the sessions from the status document. PURE.
fn hide_statements(status: &mut Status) {
    for session in status.sessions.iter_mut().flatten() {
        session.statement = None;
    }
    for blocked in &mut status.blocked {
        blocked.holder.statement = None;
    }
}

/// Decides for the node `id`, whose raft `follows` a leader or leads. PURE.
fn replication_lack(
    id: u64,
    follows: bool,
    members: &[NodeInfo],
    wanted_voters: usize,
) -> Option<&'static str> {
    let voters = members.iter().filter(|it| it.role == Role::Voter).count();
    match members.iter().find(|it| it.id == id).map(|it| it.role) {
        None => Some("it is not a member"),
        Some(Role::Voter) if follows => None,
        Some(role) if role != Role::Spare && !follows => Some("the leader has not reached it"),
        Some(_) if voters < roles::voters_for(members.len(), wanted_voters) => {
            Some("the cluster lacks a voter, and this node is not one yet")
        }
        Some(_) => None,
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

fn html(document: &'static console::Document) -> Page {
    let kind = "text/html; charset=utf-8";
    with_type(document.html.as_str(), kind, Some(&document.policy))
}

fn json(document: &Value) -> Page {
    let body = format!("{document}\n");
    with_type(body, "application/json", None)
}

fn with_type(body: impl Into<Bytes>, kind: &'static str, policy: Option<&HeaderValue>) -> Page {
    let mut page = Response::new(Full::new(body.into()));
    let headers = page.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    protect(headers, policy);
    page
}

/// Keeps a browser from storing a response, and from running it as anything but its type.
pub(super) fn protect(headers: &mut HeaderMap, policy: Option<&HeaderValue>) {
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(
        "x-content-type-options",
        HeaderValue::from_static("nosniff"),
    );
    let nothing = HeaderValue::from_static("default-src 'none'; frame-ancestors 'none'");
    headers.insert(CONTENT_SECURITY_POLICY, policy.cloned().unwrap_or(nothing));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_replicates_once_the_cluster_can_count_on_it() {
        use Role::{Spare, StandBy, Voter};
        // The first of the members decides.
        let cases: [(&[Role], bool, bool); 8] = [
            (&[Voter, Voter, Voter], true, true),
            (&[Voter, Voter, Voter], false, false),
            (&[Spare, Voter, Voter], false, false),
            (&[StandBy, Voter, Voter], true, false),
            (&[StandBy, Voter], true, true),
            (&[StandBy, Voter, Voter, Voter], false, false),
            (&[Spare, Voter, Voter, Voter], false, true),
            (&[], true, false),
        ];
        for (roles, follows, replicates) in cases {
            let member = |(&role, id)| NodeInfo {
                id,
                address: format!("n{id}:1"),
                role,
            };
            let members: Vec<NodeInfo> = roles.iter().zip(1..).map(member).collect();
            let lack = replication_lack(1, follows, &members, 3);
            assert_eq!(lack.is_none(), replicates, "{roles:?}, {follows}: {lack:?}");
        }
    }
}
