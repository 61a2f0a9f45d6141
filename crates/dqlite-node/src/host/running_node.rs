//! A node whose replica runs: its tasks, the application's commands, and the stop.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dqlite_control::status::Traffic;
use dqlite_control::{FromNode, State};
use dqlite_proto::NodeInfo;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::timeout;

use super::commands::CommandHandler;
use super::freshness_probe;
use super::memory_changes;
use super::shortages;
use super::step_back::{self, wait_for_readers};
use super::stop::StopPlan;
use super::watchdog::Watchdog;
use crate::admin::AdminListener;
use crate::archive::Archiving;
use crate::command::{Bye, Command};
use crate::error::HostError;
use crate::failure_detector;
use crate::membership::disk_handover;
use crate::membership::handover::{self, HandoverResult};
use crate::membership::{
    MembershipLoop, archive_sync, cluster_record, directory_sync, leader_watch, leave,
    member_versions, peer_check, revocation_sync,
};
use crate::node_context::NodeContext;
use crate::replica::upkeep::page_maintenance::Maintenance;
use crate::resources::memory_limit;
use crate::server::status_document;
use crate::server::{Backend, Server};
use crate::status::blocked_writers;

/// The interval of the signs of life for the application.
pub(super) const BEAT: Duration = Duration::from_secs(1);

/// Why a replica has stopped.
pub(super) enum End {
    Stopped(Bye),
    /// These members count on data that this node does not have. It must join with a new id.
    DataLost(Vec<NodeInfo>),
}

pub(super) struct RunningNode<'a> {
    node: Arc<NodeContext>,
    handler: &'a CommandHandler,
    server: &'a mut Server,
    admin: Option<&'a AdminListener>,
    membership: JoinHandle<HostError>,
    /// The loops that run until raft stops.
    tasks: JoinSet<()>,
    archiving: Option<Archiving>,
    watchdog: Option<Watchdog>,
    verdicts: mpsc::Receiver<HostError>,
}

impl<'a> RunningNode<'a> {
    pub(super) fn new(
        node: Arc<NodeContext>,
        handler: &'a CommandHandler,
        server: &'a mut Server,
        admin: Option<&'a AdminListener>,
        known: Vec<NodeInfo>,
        joining: bool,
    ) -> Self {
        // Before the node is ready, or its status would not wait for the first upload.
        let archiving = Archiving::start(&node.live, &node.replica, &node.state);
        let (topologies, seen) = watch::channel(node.replica.topology());
        let (mut tasks, own) = (JoinSet::new(), Arc::clone(&node));
        tasks.spawn(leader_watch::run(Arc::clone(&node), topologies));
        tasks.spawn(failure_detector::run(Arc::clone(&node), seen.clone()));
        tasks.spawn(peer_check::run(Arc::clone(&node), seen.clone()));
        tasks.spawn(cluster_record::run(Arc::clone(&node)));
        tasks.spawn(member_versions::run(Arc::clone(&node)));
        tasks.spawn(directory_sync::run(Arc::clone(&node)));
        tasks.spawn(archive_sync::run(Arc::clone(&node), seen.clone()));
        tasks.spawn(revocation_sync::run(Arc::clone(&node), known.clone()));
        tasks.spawn(freshness_probe::run(Arc::clone(&node)));
        let (disk, state) = (Arc::clone(&node.replica.disk), Arc::clone(&node.state));
        tasks.spawn(disk.watch(node.dir.path().to_owned(), state));
        tasks.spawn(memory_changes::run(Arc::clone(&node)));
        tasks.spawn(shortages::run(Arc::clone(&node)));
        tasks.spawn(disk_handover::run(Arc::clone(&node)));
        let state = Arc::clone(&node.state);
        tasks.spawn(blocked_writers::warn(Arc::clone(&state)));
        tasks.spawn(status_document::watch_disk_usage(
            node.dir.path().into(),
            state,
        ));
        tasks.spawn(async move { memory_limit::run(&own.replica.memory, &own.state).await });
        let (replica, state) = (Arc::clone(&node.replica), Arc::clone(&node.state));
        tasks.spawn(Maintenance::run(replica, state, Arc::clone(&node.dir)));
        let membership =
            tokio::spawn(MembershipLoop::new(Arc::clone(&node), seen, known).run(joining));
        let (verdict, verdicts) = mpsc::channel(1);
        let watchdog = Watchdog::start(Arc::clone(&node), verdict).map_err(|reason| {
            node.state.warn(
                "no_watchdog",
                format!("the watchdog cannot start: {reason}"),
            );
        });
        let is_elastic = leave::is_due_at_stop(&node);
        node.state.is_elastic.store(is_elastic, Ordering::Relaxed);
        if let Some(admin) = admin {
            admin.observe(Arc::clone(&node));
        }
        Self {
            archiving,
            node,
            handler,
            server,
            admin,
            membership,
            tasks,
            watchdog: watchdog.ok(),
            verdicts,
        }
    }

    fn send_status(&self, n: u32) {
        let NodeContext {
            dir,
            state,
            replica,
            ..
        } = &*self.node;
        state.set_disk_usage(status_document::disk_usage(dir.path()));
        let mut status = self.handler.status(Some(replica));
        status.traffic = Some(self.traffic());
        status.databases = Some(status_document::databases(replica));
        self.handler.reply(n, status.to_json());
    }

    fn traffic(&self) -> Traffic {
        let server = &self.server;
        status_document::traffic(server.counters(), server.connections(), &self.node.replica)
    }

    pub(super) async fn run_until_stopped(
        mut self,
        commands: &mut mpsc::Receiver<Command>,
    ) -> Result<End, HostError> {
        let (state, replica) = (Arc::clone(&self.node.state), Arc::clone(&self.node.replica));
        let mut beats = tokio::time::interval(BEAT);
        let (done, mut left) = mpsc::channel(1);
        loop {
            tokio::select! {
                command = commands.recv() => {
                    let command = command.unwrap_or(Command::Orphaned);
                    let Some(command) = self.handler.answer(command) else { continue };
                    if let Some(stop) = self.run_command(&command, &done) {
                        return Ok(End::Stopped(self.stop(stop).await));
                    }
                }
                Some(()) = left.recv() => {
                    let bye = self.stop(StopPlan::left()).await;
                    return Ok(End::Stopped(Bye { left: true, ..bye }));
                }
                members = replica.first_stream.data_lost() => {
                    self.server.backend.send_replace(Backend::Bootstrap { intent: None });
                    self.stop_raft(StopPlan::left().raft).await;
                    return Ok(End::DataLost(members));
                }
                ended = &mut self.membership => {
                    let reason = ended.unwrap_or_else(|panic| HostError::Bug(panic.to_string()));
                    return Err(self.give_up(reason).await);
                }
                Some(reason) = self.verdicts.recv() => {
                    if let HostError::Wedged(verdict) = &reason {
                        state.emit(FromNode::Watchdog {
                            verdict: verdict.name.to_owned(),
                            evidence: verdict.evidence.clone(),
                        });
                    }
                    // Raft cannot be stopped any more. Everything it acknowledged is in its log.
                    return Err(reason);
                }
                _ = beats.tick() => {
                    state.emit_beat(self.server.connections());
                    if let Some(admin) = self.admin {
                        admin.update(self.traffic());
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
            Command::StepBack { n, deadline } => {
                tokio::spawn(step_back::answer(node, n, deadline));
            }
            Command::Status { n } => self.send_status(n),
            // These were answered before.
            Command::Explain { .. }
            | Command::ReloadTls { .. }
            | Command::Hangup
            | Command::SettingsWarnings { .. }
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
        self.node.replica.freshness.stop();
        self.node.replica.raft.stop_reading();
        self.node.replica.resources.hurry_snapshots_for_stop();
        self.membership.abort();
        let given = match stop.handover {
            Some(most) if state.members().len() > 1 => {
                if let Some(archiving) = &self.archiving {
                    archiving.flush(stop.drain).await;
                }
                self.leave_or_hand_over(most.saturating_sub(begun.elapsed()))
                    .await
            }
            _ => HandoverResult::default(),
        };
        tracing::debug!("handed over after {:?}", begun.elapsed());
        if given.leadership {
            let heartbeat = self.node.replica.times.heartbeat;
            tokio::time::sleep(stop.time_as_follower(heartbeat)).await;
        }
        self.finish_sessions(stop.spare_time(begun.elapsed())).await;
        let drained = self.server.drain(stop.drain).await;
        tracing::debug!("drained after {:?}", begun.elapsed());
        if let Some(archiving) = self.archiving.take().filter(|_| !given.leadership) {
            archiving.finish(stop.drain).await;
        }
        self.save_last_copies(stop.time_for_checkpoint(begun.elapsed()))
            .await;
        self.stop_raft(stop.raft).await;
        tracing::debug!("raft stopped after {:?}", begun.elapsed());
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

    /// Lets the sessions finish their work before their sockets close. Takes at most `most`.
    async fn finish_sessions(&self, most: Duration) {
        let (replica, begun) = (&self.node.replica, Instant::now());

        // A leader without a successor drains here. Its readers would keep all writers waiting.
        if replica.raft.status().is_elected() {
            let gate = &replica.resources.gate;
            if !replica.disk.problem().is_some_and(|it| it.refuses_writes()) {
                gate.allow(most);
                let _closed_gate = gate.drain().await;
                gate.stop();
            }
            return;
        }

        wait_for_readers(&self.node, most).await;

        // A request that this node has relayed to the leader has no session here.
        if replica.known_leader().is_some() {
            self.server
                .drain_http(most.saturating_sub(begun.elapsed()))
                .await;
        }
    }

    /// Leaves the cluster if that is due, and otherwise hands over. Takes at most `most`.
    async fn leave_or_hand_over(&self, most: Duration) -> HandoverResult {
        let (node, begun) = (&*self.node, Instant::now());
        if leave::is_due_at_stop(node) {
            let Err(reason) = leave::run(node, most * 3 / 4).await else {
                return HandoverResult::default();
            };
            let text = format!("this node may still be a member: {reason}");
            node.state.warn("not_left", text);
        }
        if !node.config.hands_over() {
            return HandoverResult::default();
        }
        let limit = Duration::from_secs_f64(node.config.handover_timeout);
        let limit = limit.min(most.saturating_sub(begun.elapsed()));
        handover::run(node, true, limit)
            .await
            .unwrap_or_else(|reason| {
                reason.log(&node.state);
                HandoverResult::default()
            })
    }

    /// Takes at most `most`, also if the disk hangs.
    async fn save_last_copies(&self, most: Duration) {
        if !self.node.replica.may_need_shutdown_checkpoint() {
            return;
        }

        let (node, deadline) = (Arc::clone(&self.node), Instant::now() + most);
        let work = spawn_blocking(move || node.replica.shutdown_checkpoint(deadline));
        let reason = match timeout(most, work).await {
            Ok(Ok(Ok(()))) => return,
            Ok(Ok(Err(reason))) => reason.to_string(),
            Ok(Err(panic)) => panic.to_string(),
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!("the stop could not check or save the changed pages: {reason}");
    }

    /// Ends the loops, and then raft.
    async fn stop_raft(&mut self, limit: Duration) {
        self.membership.abort();
        self.tasks.abort_all();
        drop(self.watchdog.take());
        let raft = self.node.replica.raft.clone();
        let stopped = timeout(limit, spawn_blocking(move || raft.stop())).await;
        if stopped.is_err() {
            tracing::error!("raft did not stop within {limit:?}");
        }
    }
}
