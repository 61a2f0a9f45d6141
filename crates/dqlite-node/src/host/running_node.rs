//! A node whose engine runs: its tasks, the application's commands, and the stop.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlite_control::{FromNode, State};
use dqlite_proto::{NodeInfo, Request};
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::commands::CommandHandler;
use super::memory_limit;
use super::stop::StopPlan;
use super::{BEAT, status};
use crate::admin::AdminListener;
use crate::catch_up;
use crate::command::{Bye, Command};
use crate::engine::{Engine, Running, SnapshotSettings};
use crate::error::HostError;
use crate::failure_detector::{self, RaftTimes};
use crate::freshness;
use crate::gateway::GatewayHandle;
use crate::membership::handover::{self, HandoverResult};
use crate::membership::{MembershipLoop, leader_watch, leave};
use crate::node_context::NodeContext;
use crate::peer::client::PeerClient;
use crate::storage::log_limit;
use crate::watchdog::{self, Watchdog, WatchdogVerdict};

/// Setting the weight takes microseconds.
const WEIGHT_TIMEOUT: Duration = Duration::from_secs(2);
/// Size of the verdict queue. The first verdict ends the process.
const VERDICTS: usize = 4;

/// A node with a running engine.
pub(super) struct RunningNode {
    node: Arc<NodeContext>,
    handler: CommandHandler,
    gateway: GatewayHandle,
    engine: Engine<Running>,
    membership: JoinHandle<HostError>,
    watch: JoinHandle<()>,
    detached: JoinHandle<()>,
    failure_detector: JoinHandle<()>,
    watchdog: Option<Watchdog>,
    admin: Option<AdminListener>,
    verdicts: (
        mpsc::Sender<WatchdogVerdict>,
        mpsc::Receiver<WatchdogVerdict>,
    ),
}

impl RunningNode {
    pub(super) async fn new(
        node: Arc<NodeContext>,
        (handler, gateway): (CommandHandler, GatewayHandle),
        engine: Engine<Running>,
        known: Vec<NodeInfo>,
        joining: bool,
    ) -> Self {
        set_weight(&node).await;
        let (views, seen) = watch::channel(leader_watch::EngineView::default());
        let (name, state) = (node.engine.clone(), Arc::clone(&node.state));
        let watching = leader_watch::run(name, state, gateway.known_members(), views);
        let verdicts = mpsc::channel(VERDICTS);
        let detached = watchdog::detached(Arc::clone(&node), seen.clone(), verdicts.0.clone());
        let stuck = watchdog::stuck(Arc::clone(&node), gateway.sessions(), verdicts.0.clone());
        let outdated = catch_up::restart_if_outdated(
            Arc::clone(&node),
            known.clone(),
            gateway.oversized(),
            verdicts.0.clone(),
        );
        let detector =
            failure_detector::run(Arc::clone(&node), gateway.raft_traffic(), seen.clone());
        let freshness = freshness::run(Arc::clone(&node), gateway.freshness(), seen.clone());
        let membership = MembershipLoop::new(Arc::clone(&node), seen, known).run(joining);
        let told = catch_up::tell_outdated_members(Arc::clone(&node));
        let limits = keep_limits(Arc::clone(&node), engine.snapshot_settings());
        Self {
            node,
            handler,
            gateway,
            engine,
            membership: tokio::spawn(membership),
            watch: tokio::spawn(watching),
            detached: tokio::spawn(async move {
                tokio::join!(detached, stuck, outdated, told, limits, freshness);
            }),
            failure_detector: tokio::spawn(detector),
            watchdog: None,
            admin: None,
            verdicts,
        }
    }

    /// Starts the watchdog for the engine, whose event loop runs in `thread`.
    pub(super) fn with_watchdog(mut self, thread: Option<u32>) -> Self {
        let timeout = Duration::from_secs_f64(self.node.config.watchdog_timeout);
        if !timeout.is_zero() {
            let (name, verdicts) = (self.node.engine.clone(), self.verdicts.0.clone());
            match Watchdog::start(name, thread, timeout, verdicts) {
                Ok(watchdog) => self.watchdog = Some(watchdog),
                Err(reason) => {
                    let text = format!("the watchdog cannot start: {reason}");
                    self.node.state.warn("no_watchdog", text);
                }
            }
        }
        self
    }

    pub(super) fn with_admin_listener(mut self, admin: Option<AdminListener>) -> Self {
        if let Some(admin) = &admin {
            admin.observe(Arc::clone(&self.node));
        }
        self.admin = admin;
        self
    }

    /// Sends the status after the engine has reported the sizes of its databases.
    fn send_status(&self, n: u32) {
        let open = (&self.gateway, self.node.dir.path());
        let mut document = self.handler.status(Some(open));
        document["process"]["memory_limit"] = memory_limit::limit(&self.node.config).into();
        let names = self.gateway.databases();
        tokio::spawn(status::answer(Arc::clone(&self.node), n, document, names));
    }

    pub(super) async fn run_until_stopped(
        mut self,
        mut commands: mpsc::Receiver<Command>,
    ) -> Result<Bye, HostError> {
        let state = Arc::clone(&self.node.state);
        let mut beats = tokio::time::interval(BEAT);
        let (done, mut left) = mpsc::channel(1);
        loop {
            tokio::select! {
                command = commands.recv() => {
                    let command = command.unwrap_or(Command::Orphaned);
                    let Some(command) = self.handler.answer(command) else { continue };
                    if let Some(stop) = self.run_command(&command, &done) {
                        return Ok(self.stop(stop).await);
                    }
                }
                Some(()) = left.recv() => {
                    let bye = self.stop(StopPlan::left()).await;
                    return Ok(Bye { left: true, ..bye });
                }
                ended = &mut self.membership => {
                    let reason = ended.unwrap_or_else(|panic| HostError::Bug(panic.to_string()));
                    return Err(self.give_up(reason).await);
                }
                Some(verdict) = self.verdicts.1.recv() => {
                    state.emit(FromNode::Watchdog {
                        verdict: verdict.name.to_owned(),
                        evidence: verdict.evidence.clone(),
                    });
                    // The engine cannot be stopped any more. Everything it acknowledged is in its
                    // log.
                    return Err(HostError::Wedged(verdict));
                }
                _ = beats.tick() => {
                    state.emit_beat(self.gateway.connections());
                    if let Some(admin) = &self.admin {
                        admin.update(&self.gateway);
                    }
                }
            }
        }
    }

    /// Starts what a command asks for. A stop is returned to the caller.
    fn run_command(&self, command: &Command, done: &mpsc::Sender<()>) -> Option<StopPlan> {
        let node = Arc::clone(&self.node);
        match *command {
            Command::Stop {
                n,
                handover,
                deadline,
            } => {
                self.handler.acknowledge(n);
                return Some(StopPlan::within(handover, deadline));
            }
            Command::Orphaned => return Some(StopPlan::orphaned()),
            Command::Handover { n, roles, deadline } => {
                tokio::spawn(handover::answer(node, n, roles, deadline));
            }
            Command::Leave { n, deadline } => {
                tokio::spawn(leave::answer(node, n, deadline, done.clone()));
            }
            Command::Status { n } => self.send_status(n),
            // These were answered before.
            Command::Explain { .. }
            | Command::ReloadTls { .. }
            | Command::Hangup
            | Command::Set { .. } => {}
        }
        None
    }

    /// Handles the end of the membership: marks the directory and stops.
    async fn give_up(self, reason: HostError) -> HostError {
        let state = Arc::clone(&self.node.state);
        if let HostError::Removed { .. } = &reason {
            leave::mark(&self.node, "removed");
            state.enter(State::Removed, &reason.to_string(), Vec::new());
        }
        self.stop(StopPlan::left()).await;
        reason
    }

    async fn stop(mut self, stop: StopPlan) -> Bye {
        let begun = Instant::now();
        let state = Arc::clone(&self.node.state);
        state.enter(State::Draining, "a stop was asked for", Vec::new());
        self.node.dir.draining();
        self.membership.abort();
        let limit = Duration::from_secs_f64(self.node.config.handover_timeout);
        let given = match stop.handover {
            Some(most) if self.node.config.handover_on_stop && state.members().len() > 1 => {
                handover::run(&self.node, true, most.min(limit)).await
            }
            _ => Ok(HandoverResult::default()),
        };
        let given = given.unwrap_or_else(|reason| {
            state.warn(
                "not_handed_over",
                format!("leadership stays here: {reason}"),
            );
            HandoverResult::default()
        });
        tracing::debug!("handed over after {:?}", begun.elapsed());
        if given.leadership {
            let heartbeat = RaftTimes::new(self.node.config.network_latency_ms).heartbeat;
            tokio::time::sleep(stop.time_as_follower(heartbeat)).await;
        }
        let drained = self.gateway.drain(stop.drain).await;
        tracing::debug!("drained after {:?}", begun.elapsed());
        self.watch.abort();
        self.detached.abort();
        self.failure_detector.abort();
        drop(self.watchdog.take());
        let Self {
            engine,
            mut gateway,
            ..
        } = self;
        let stopping = timeout(stop.engine, spawn_blocking(move || engine.stop())).await;
        match &stopping {
            // Either all replies have arrived, or the engine has closed its side.
            Ok(Ok(Ok(()))) => gateway.drained().await,
            Ok(Ok(Err(reason))) => tracing::error!("stop the engine: {reason}"),
            Ok(Err(panic)) => tracing::error!("stop the engine: {panic}"),
            Err(_) => tracing::error!("the engine did not stop within {:?}", stop.engine),
        }
        tracing::debug!("engine stopped after {:?}", begun.elapsed());
        let leader = given
            .leader
            .or_else(|| state.leader().map(|(_, address)| address));
        Bye {
            handed_over: given.leadership,
            leader,
            drained,
            took: begun.elapsed(),
            left: false,
        }
    }
}

/// Keeps the log and the memory within their limits.
async fn keep_limits(node: Arc<NodeContext>, settings: SnapshotSettings) {
    let memory = memory_limit::limit(&node.config);
    let log = log_limit::run(&node, settings, memory);
    tokio::join!(log, memory_limit::run(memory, &node.state));
}

/// The engine does not store the weight, so it is set at each start.
async fn set_weight(node: &NodeContext) {
    let weight = u64::from(node.config.weight);
    if weight == 0 {
        return;
    }
    let set = async {
        let mut peer = PeerClient::connect_to_engine(&node.engine, WEIGHT_TIMEOUT).await?;
        peer.call(&Request::Weight { weight }).await
    };
    if let Err(reason) = set.await {
        node.state
            .warn("weight", format!("set the weight: {reason}"));
    }
}
