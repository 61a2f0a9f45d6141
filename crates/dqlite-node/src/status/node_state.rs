//! The current state of the node. Every change is also sent as an event.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dqlite_archive::Archiver;
use dqlite_control::status::{CopyProgress, DiskUsage, Leader, Member, Node, Status};
use dqlite_control::{FromNode, Missing, Refusal, RoleChange, State};
use dqlite_proto::{Metadata, NodeInfo, Role};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Map, Value, json};
use tokio::sync::{Notify, mpsc};

use super::credentials::Credentials;
use super::process::{open_fds, resident_bytes};
use super::recent_events::RecentEvents;
use super::revocations::Revocations;
use super::sessions::Sessions;
use crate::command::milliseconds;
use crate::time::unix_ms;

/// Number of decisions kept for `explain`.
const MAX_DECISIONS: usize = 100;
/// A failed TLS handshake with another node is logged at most this often.
const TLS_FAILURE_INTERVAL: Duration = Duration::from_mins(1);

/// The last contact with a member.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LastContact {
    /// The metadata that the member reported.
    pub(crate) metadata: Metadata,
    /// When the member last answered, or was first probed if it never did.
    pub(crate) answered: Instant,
    /// True if the member counts as online, even if it has missed a probe.
    pub(crate) is_online: bool,
}

/// State shared by all tasks of a node.
#[derive(Debug)]
pub(crate) struct NodeState {
    events: mpsc::Sender<FromNode>,
    started: Instant,
    /// The start in milliseconds since 1970.
    started_ms: u64,
    /// The id of the build of the executable.
    build: &'static str,
    fields: Mutex<StateFields>,
    history: Mutex<RecentEvents>,
    tls_failure_logged: Mutex<Option<Instant>>,
    /// The last measurement of the data directory.
    disk_usage: Mutex<Option<DiskUsage>>,
    /// True if the node leaves the cluster when it stops.
    pub(crate) is_elastic: AtomicBool,
    pub(crate) sessions: Sessions,
    pub(crate) credentials: Credentials,
    pub(crate) revocations: Revocations,
    /// Makes the membership loop ask for the leader before its next round is due.
    pub(crate) leader_wanted: Notify,
    pub(crate) http: Arc<dqlite_http::Metrics>,
    /// The archiver of the option `archive`.
    pub(crate) archiver: Mutex<Weak<Archiver>>,
    /// The settings of this machine's programs that are not in force, as the supervisor tells them.
    pub(crate) settings_warnings: Mutex<Vec<String>>,
    /// What the node is short of, in sentences.
    pub(crate) shortages: Mutex<Vec<String>>,
    /// When and why a connection has last got no thread.
    pub(crate) thread_failure: Mutex<Option<(Instant, String)>>,
}

#[derive(Debug)]
struct StateFields {
    state: State,
    why: String,
    missing: Vec<Missing>,
    id: u64,
    address: String,
    leader: Option<(u64, String)>,
    leader_seen: Instant,
    leader_changes: u64,
    /// How long there was no leader, without the present time.
    leaderless: Duration,
    members: Vec<NodeInfo>,
    role: Option<Role>,
    was_ready: bool,
    decisions: VecDeque<String>,
    /// The findings of the last round of role decisions.
    grounds: Value,
    pause_max: Duration,
    /// The longest pause before the last beat, and when that was.
    last_beat: Option<(Duration, Instant)>,
    since: Instant,
    bind: Option<String>,
    unix: Option<String>,
    admin: Option<String>,
    /// The last contact with each member; only known while this node leads.
    health: HashMap<u64, LastContact>,
    /// The copy of another member's data that is running.
    copy: Option<CopyProgress>,
    /// The state that the node enters when the copy has ended.
    after_copy: Option<(State, String, Vec<Missing>)>,
}

impl NodeState {
    /// `started` is the start of the process.
    pub(crate) fn new(
        events: mpsc::Sender<FromNode>,
        address: &str,
        started: Instant,
        build: &'static str,
    ) -> Self {
        let fields = StateFields {
            state: State::Starting,
            why: String::new(),
            missing: Vec::new(),
            id: 0,
            address: address.to_owned(),
            leader: None,
            leader_seen: started,
            leader_changes: 0,
            leaderless: Duration::ZERO,
            members: Vec::new(),
            role: None,
            was_ready: false,
            decisions: VecDeque::new(),
            grounds: Value::Null,
            pause_max: Duration::ZERO,
            last_beat: None,
            since: started,
            bind: None,
            unix: None,
            admin: None,
            health: HashMap::new(),
            copy: None,
            after_copy: None,
        };
        Self {
            events,
            started,
            started_ms: unix_ms().saturating_sub(milliseconds(started.elapsed())),
            build,
            fields: Mutex::new(fields),
            history: Mutex::default(),
            tls_failure_logged: Mutex::default(),
            disk_usage: Mutex::default(),
            is_elastic: AtomicBool::new(false),
            sessions: Sessions::default(),
            credentials: Credentials::default(),
            revocations: Revocations::default(),
            leader_wanted: Notify::new(),
            http: Arc::default(),
            archiver: Mutex::default(),
            settings_warnings: Mutex::default(),
            shortages: Mutex::default(),
            thread_failure: Mutex::default(),
        }
    }

    /// Sends an event. If the reader is too slow, the event is dropped instead of delaying the
    /// node.
    pub(crate) fn emit(&self, event: FromNode) {
        self.history.lock().record(&event);
        if self.events.try_send(event).is_err() {
            tracing::debug!("an event was dropped: nobody reads them");
        }
    }

    pub(crate) fn warn(&self, code: &'static str, text: String) {
        tracing::warn!("{text}");
        self.emit(FromNode::Warn {
            code: code.to_owned(),
            text,
            fields: Map::new(),
        });
    }

    /// Sends the reply to command `n`. A refusal is a stable name and a text.
    pub(crate) fn reply(&self, n: u32, result: Result<Value, (&'static str, String)>) {
        let result = result.map_err(|(code, text)| Refusal::new(code, text));
        self.emit(FromNode::reply(n, result));
    }

    /// Enters a state. A draining or removed node does not return to another state.
    pub(crate) fn enter(&self, to: State, why: &str, missing: Vec<Missing>) {
        let why = &self.with_tls_failure(why, &missing);
        let mut fields = self.fields.lock();
        match (&mut fields.after_copy, to) {
            (None, _) | (_, State::Draining | State::Removed | State::Detached) => {
                self.change_state(fields, to, why, missing);
            }
            (Some(later), _) => *later = (to, why.to_owned(), missing),
        }
    }

    /// Waiting does not repair a wrong secret or certificate, so it is logged and part of the
    /// reason.
    fn with_tls_failure(&self, why: &str, missing: &[Missing]) -> String {
        let Some(one) = missing.iter().find(|one| one.reason.starts_with("tls: ")) else {
            return why.to_owned();
        };
        let failure = format!("{}: {}", one.address, one.reason);
        let mut logged = self.tls_failure_logged.lock();
        if logged.is_none_or(|at| at.elapsed() >= TLS_FAILURE_INTERVAL) {
            *logged = Some(Instant::now());
            tracing::warn!("no connection to {failure}");
        }
        format!("{why}; {failure}")
    }

    fn change_state(
        &self,
        mut fields: MutexGuard<'_, StateFields>,
        to: State,
        why: &str,
        missing: Vec<Missing>,
    ) {
        let from = fields.state;
        let ended = matches!(from, State::Draining | State::Removed);
        if ended && to != State::Removed {
            return;
        }
        if from == to && fields.why == why && fields.missing == missing {
            return;
        }
        if from != to {
            fields.since = Instant::now();
        }
        (fields.state, fields.why, fields.missing) = (to, why.to_owned(), missing.clone());
        let first = to == State::Ready && !std::mem::replace(&mut fields.was_ready, true);
        drop(fields);
        if from != to {
            tracing::info!("state {} -> {}: {why}", from.name(), to.name());
        }
        self.emit(FromNode::State {
            from,
            to,
            why: why.to_owned(),
            missing,
        });
        if first {
            self.emit(FromNode::Ready {
                ms: milliseconds(self.started.elapsed()),
            });
        }
    }

    pub(crate) fn current(&self) -> State {
        self.fields.lock().state
    }

    /// Records that the node accepts connections, with the addresses in `serving`.
    pub(crate) fn set_serving(&self, serving: FromNode) {
        if let FromNode::Serving { bind, unix, .. } = &serving {
            let port = Some(bind).filter(|it| !it.is_empty());
            tracing::info!("listening on {}", port.or(unix.as_ref()).unwrap_or(bind));
            let mut fields = self.fields.lock();
            fields.bind = port.cloned();
            fields.unix.clone_from(unix);
        }
        self.emit(serving);
    }

    /// The last events after the one with this number.
    pub(crate) fn events_after(&self, number: u64) -> Value {
        self.history.lock().after(number)
    }

    /// Stores the URL of the admin listener.
    pub(crate) fn set_admin_url(&self, url: String) {
        self.fields.lock().admin = Some(url);
    }

    pub(crate) fn admin_url(&self) -> Option<String> {
        self.fields.lock().admin.clone()
    }

    /// Stores how far the copy of the leader's data is, in words and numbers, or that it has ended.
    /// The node counts as joining meanwhile.
    pub(crate) fn set_copy(&self, progress: Option<(String, CopyProgress)>) {
        let mut fields = self.fields.lock();
        let Some((text, numbers)) = progress else {
            fields.copy = None;
            if let Some((state, why, missing)) = fields.after_copy.take() {
                self.change_state(fields, state, &why, missing);
            }
            return;
        };
        let before = (fields.state, fields.why.clone(), fields.missing.clone());
        fields.after_copy.get_or_insert(before);
        fields.copy = Some(numbers);
        self.change_state(fields, State::Joining, &text, Vec::new());
    }

    pub(crate) fn set_disk_usage(&self, usage: DiskUsage) {
        *self.disk_usage.lock() = Some(usage);
    }

    pub(crate) fn disk_usage(&self) -> Option<DiskUsage> {
        self.disk_usage.lock().clone()
    }

    /// Stores the last contact with each member.
    pub(crate) fn set_member_contacts(&self, health: HashMap<u64, LastContact>) {
        self.fields.lock().health = health;
    }

    /// The id of this node; 0 before it is known.
    pub(crate) fn id(&self) -> u64 {
        self.fields.lock().id
    }

    pub(crate) fn set_identity(&self, id: u64, address: &str, bootstrapped: bool) {
        self.fields.lock().id = id;
        self.emit(FromNode::Identity {
            id,
            address: address.to_owned(),
            bootstrapped,
            replaced: None,
        });
    }

    /// Stores the leader that the own raft reports. Only a voter knows the leader.
    pub(crate) fn set_raft_leader(&self, leader: Option<(u64, String)>) {
        let knows = self
            .fields
            .lock()
            .role
            .is_none_or(|role| role == Role::Voter);
        if leader.is_some() || knows {
            self.set_leader(leader);
        }
    }

    /// Stores the confirmed leader, or that no leader was found.
    pub(crate) fn set_leader(&self, leader: Option<(u64, String)>) {
        let mut fields = self.fields.lock();
        let now = Instant::now();
        let since = if fields.leader.is_none() {
            now - fields.leader_seen
        } else {
            Duration::ZERO
        };
        if leader.is_some() || fields.leader.is_some() {
            fields.leader_seen = now;
        }
        if fields.leader == leader {
            return;
        }
        if leader.is_some() {
            fields.leader_changes += 1;
            fields.leaderless += since;
        }
        fields.leader.clone_from(&leader);
        drop(fields);
        let (id, address) = leader.unwrap_or_default();
        self.emit(FromNode::Leader {
            id,
            address,
            since_ms: milliseconds(since),
        });
    }

    pub(crate) fn leader(&self) -> Option<(u64, String)> {
        self.fields.lock().leader.clone()
    }

    /// Stores the members that the leader reported. Returns true if they have changed.
    pub(crate) fn set_members(&self, list: &[NodeInfo], by: &str) -> bool {
        let mut fields = self.fields.lock();
        let known = std::mem::replace(&mut fields.members, list.to_vec());
        let own = list
            .iter()
            .find(|member| member.id == fields.id)
            .map(|member| member.role);
        let role = own.filter(|own| fields.role != Some(*own));
        fields.role = own;
        drop(fields);
        let came = list.iter().filter(|member| !known.contains(member));
        let went = known
            .iter()
            .filter(|old| !list.iter().any(|member| member.id == old.id));
        let changed: Vec<u64> = came.chain(went).map(|member| member.id).collect();
        if let Some(role) = role {
            self.emit(FromNode::Role {
                role: role.into(),
                by: by.to_owned(),
            });
        }
        if changed.is_empty() {
            return false;
        }
        self.emit(FromNode::Members {
            list: list.iter().cloned().map(Into::into).collect(),
            changed,
        });
        true
    }

    pub(crate) fn members(&self) -> Vec<NodeInfo> {
        self.fields.lock().members.clone()
    }

    pub(crate) fn record_role_changes(&self, changes: Vec<RoleChange>, failed: Vec<Missing>) {
        let mut fields = self.fields.lock();
        for change in &changes {
            tracing::info!("roles: {}: {}", change.rule, change.why);
            fields
                .decisions
                .push_back(format!("{}: {}", change.rule, change.why));
        }
        let surplus = fields.decisions.len().saturating_sub(MAX_DECISIONS);
        fields.decisions.drain(..surplus);
        drop(fields);
        self.emit(FromNode::RolesAdjusted { changes, failed });
    }

    /// Stores the findings of role decisions; see [`explain`](crate::membership::explain).
    pub(crate) fn set_role_findings(&self, grounds: Value) {
        self.fields.lock().grounds = grounds;
    }

    /// The last role decisions of this node, oldest first, and the current findings.
    pub(crate) fn decisions(&self) -> Value {
        let fields = self.fields.lock();
        json!({ "last": fields.decisions, "now": fields.grounds })
    }

    /// Records how long raft's thread has not run.
    pub(crate) fn record_raft_pause(&self, pause: Duration) {
        let mut fields = self.fields.lock();
        fields.pause_max = fields.pause_max.max(pause);
    }

    pub(crate) fn emit_beat(&self, connections: u64) {
        let mut fields = self.fields.lock();
        let pause_max = std::mem::take(&mut fields.pause_max);
        fields.last_beat = Some((pause_max, Instant::now()));
        drop(fields);
        self.emit(FromNode::Beat {
            at: unix_ms(),
            pause_max_ms: milliseconds(pause_max),
            conns: connections,
            rss: resident_bytes().unwrap_or_default(),
            fds: open_fds(),
        });
    }

    /// How long ago the node's own loop has sent a sign of life; `None` before the first one.
    pub(crate) fn since_beat(&self) -> Option<Duration> {
        let beat = self.fields.lock().last_beat;
        beat.map(|(_, sent)| sent.elapsed())
    }

    /// How long there has been no leader; `None` while there is one.
    pub(crate) fn leaderless(&self) -> Option<Duration> {
        let fields = self.fields.lock();
        fields
            .leader
            .is_none()
            .then(|| fields.leader_seen.elapsed())
    }

    /// Fills in the node, the leader and the members, all of the same instant.
    pub(crate) fn describe(&self, status: &mut Status) {
        let fields = self.fields.lock();
        status.node = Node {
            id: fields.id,
            id_hex: format!("{:#x}", fields.id),
            address: fields.address.clone(),
            bind: fields.bind.clone(),
            unix_socket: fields.unix.clone(),
            admin: fields.admin.clone(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            build: self.build.to_owned(),
            state: fields.state.name().to_owned(),
            since_s: fields.since.elapsed().as_secs_f64(),
            why: fields.why.clone(),
            missing: fields.missing.clone(),
            copy: fields.copy.clone(),
            role: fields.role.map(|role| role.name().to_owned()),
            elastic: self.is_elastic.load(Ordering::Relaxed),
            pid: std::process::id(),
            uptime_s: self.started.elapsed().as_secs_f64(),
            started_s: Duration::from_millis(self.started_ms).as_secs_f64(),
            pause_max_s: fields.last_beat.map(|(pause, _)| pause.as_secs_f64()),
            leader_changes: fields.leader_changes,
            leaderless_s: fields.leaderless_in_total().as_secs_f64(),
            ..Node::default()
        };

        let leader = fields.leader.clone();
        status.leader = leader.map(|(id, address)| Leader { id, address });
        let describe = |one: &NodeInfo| member(one, fields.health.get(&one.id));
        status.members = fields.members.iter().map(describe).collect();
    }
}

impl StateFields {
    fn leaderless_in_total(&self) -> Duration {
        let present = self.leader.is_none().then(|| self.leader_seen.elapsed());
        self.leaderless + present.unwrap_or_default()
    }
}

/// Fields that only the leader knows are null without a contact.
fn member(member: &NodeInfo, sight: Option<&LastContact>) -> Member {
    Member {
        id: member.id,
        address: member.address.clone(),
        role: member.role.name().to_owned(),
        online: sight.map(|sight| sight.is_online),
        last_contact_s: sight.map(|sight| sight.answered.elapsed().as_secs_f64()),
        failure_domain: sight.map(|sight| sight.metadata.failure_domain),
        weight: sight.map(|sight| sight.metadata.weight),
        statistics: Map::new(),
    }
}
