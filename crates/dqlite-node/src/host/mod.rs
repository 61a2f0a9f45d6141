//! Starts and stops a node. Only this module knows the order of the steps.
//!
//! ```text
//! start: lock and read the directory ─► bind ─► identity ─► replica ─► serve ─► membership loop
//!                                               ▲                                │
//!                                               └───── its data turns out to be lost
//! stop:  draining ─► hand over ─► close listeners ─► drain ─► stop raft ─► bye
//! ```
//!
//! After its handover, a node follows the new leader for three heartbeats. Each step of a stop has
//! a timeout. After the last one the process exits at once, because the log keeps the data safe.

pub(crate) mod commands;
mod freshness_probe;
mod launch;
mod memory_changes;
mod new_address;
pub mod offline_recovery;
pub mod offline_restore;
mod recovery;
mod running_node;
mod shortages;
mod step_back;
pub(crate) mod stop;
mod unpinned;
mod watchdog;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use dqlite_control::options::Complaint;
use dqlite_control::{FromNode, State};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use self::commands::CommandHandler;
use self::running_node::{BEAT, End, RunningNode};
use self::stop::StopPlan;
use crate::admin::AdminListener;
use crate::command::{Bye, Command};
use crate::config::{Id, NodeConfig};
use crate::error::{HostError, StartRefusal};
use crate::membership::discovery::{self, NodeIdentity};
use crate::node_context::NodeContext;
use crate::server::{Backend, Server};
use crate::session::SessionSettings;
use crate::status::in_flight::InFlight;
use crate::status::node_state::NodeState;
use crate::storage::data_dir::{self, ConfiguredIdentity, DataDir, StartPlan};
use crate::storage::{former_data, interrupted_copy, revocation_file, unfinished_restore};
use crate::tls::{CertificateReloader, Security};

/// Resources of the process that the node uses.
#[derive(Clone, Debug)]
pub struct ProcessResources {
    /// When the process started.
    pub started: Instant,
    /// The id of the build of the executable.
    pub build: &'static str,
    /// Records the running requests for the supervisor.
    pub in_flight: Option<Arc<InFlight>>,
}

/// Runs a node, from locking its directory until the lock is released.
///
/// Returns after a requested stop, or with the reason why the node cannot start or continue. Every
/// socket and the lock are then released, unless raft did not stop in time. It then
/// keeps a thread forever, so the process must exit without waiting for it.
pub async fn run(
    config: NodeConfig,
    process: ProcessResources,
    events: mpsc::Sender<FromNode>,
    mut commands: mpsc::Receiver<Command>,
) -> Result<Bye, HostError> {
    let security = Security::load(&config)?.with_sources(&config).await;
    crate::archive::open(&config)?;
    load_extensions(&config.extensions)?;
    let state = NodeState::new(events, &config.address, process.started, process.build);
    let state = Arc::new(state);
    // Raft's self-test comes later. If it fails, this warning may explain why.
    warn_if_unpinned(&state);
    let handler = CommandHandler::new(&state, &security, &config);
    let (dir, plan) = open(&config, &state).await?;
    dqlite_store::set_data_directory(dir.path());
    load_revocations(&dir, &state);
    if let Err(reason) = dqlite_store::report_crashes() {
        tracing::warn!("start the thread that reports crashes to clients: {reason}");
    }
    let _renewal = CertificateReloader::begin(&security, &state);
    let sessions = SessionSettings::new(&config, Arc::clone(&handler.live), process.in_flight);
    let mut server = Server::bind(
        &config,
        plan.members(),
        Arc::clone(&state),
        security.clone(),
        sessions,
    )
    .await?;
    let admin = AdminListener::start(&config, &dir, &state, &security, &handler.live)?;
    let (identity, joining) = match plan {
        StartPlan::Restart {
            info,
            members,
            joining,
        } => (NodeIdentity::known(info.id, members), joining),
        StartPlan::NewAddress { info, members } => (
            new_address::change(&config, &dir, info, members).await?,
            false,
        ),
        first => {
            let identified = start_anew(&config, &dir, first, &state, &security, &mut server);
            let identity = tokio::select! {
                identity = identified => identity?,
                _ = StopPlan::asked(&mut commands, &handler) => return Ok(StopPlan::early(&state)),
            };
            let joining = !identity.bootstraps;
            (identity, joining)
        }
    };
    let start = Start {
        config,
        dir: Arc::new(dir),
        identity,
        joining,
    };
    serve(start, &handler, &mut server, admin.as_ref(), commands).await
}

fn load_extensions(paths: &[PathBuf]) -> Result<(), HostError> {
    dqlite_store::load_extensions(paths).map_err(|(index, error)| {
        let path = paths[index].to_string_lossy().into();
        let reason = format!("cannot be loaded: {error}");
        HostError::Config(vec![Complaint::new("extensions", &path, reason)])
    })
}

/// A damaged file does not stop the node, because the log and the peers have the same list.
fn load_revocations(dir: &DataDir, state: &NodeState) {
    match revocation_file::read(dir.path()) {
        Ok(list) => state.revocations.learn(&list),
        Err(reason) => tracing::warn!("cannot read the file of revoked names: {reason}"),
    }
}

/// What a replica starts from.
struct Start {
    config: NodeConfig,
    dir: Arc<DataDir>,
    identity: NodeIdentity,
    joining: bool,
}

/// Runs the replica until the node stops. If its data turns out to be lost, runs one with a new id.
async fn serve(
    start: Start,
    handler: &CommandHandler,
    server: &mut Server,
    admin: Option<&AdminListener>,
    mut commands: mpsc::Receiver<Command>,
) -> Result<Bye, HostError> {
    let Start {
        mut config,
        dir,
        mut identity,
        mut joining,
    } = start;
    let state = &handler.state;
    loop {
        state.set_identity(identity.id, &config.address, identity.bootstraps);
        let known = identity.id;
        let launched = launch::launch_or_rejoin(&mut config, &mut identity, &dir, handler, server);
        let replica = Arc::new(with_beats(state, launched).await?);
        joining |= identity.id != known;
        dir.formed()?;
        let local = server.local();
        local.remember_members(&identity.members);
        let backend = Backend::Running(Arc::clone(&replica));
        server.backend.send_replace(backend);
        server.open(&config);
        let node = Arc::new(NodeContext {
            id: identity.id,
            config: config.clone(),
            dir: Arc::clone(&dir),
            state: Arc::clone(state),
            replica,
            local,
            security: handler.security.clone(),
            live: Arc::clone(&handler.live),
        });
        let running = RunningNode::new(node, handler, server, admin, identity.members, joining);
        let members = match running.run_until_stopped(&mut commands).await? {
            End::Stopped(bye) => return Ok(bye),
            End::DataLost(members) => members,
        };
        discovery::warn_of_lost_data(state, identity.id);
        state.enter(State::Joining, "takes a new id", Vec::new());
        (identity, joining) = (NodeIdentity::drawn(members)?, true);
        identity.store(&dir, &config.address)?;
    }
}

fn warn_if_unpinned(state: &NodeState) {
    for notice in [
        dqlite_raft::UNPINNED_LIBDQLITE,
        dqlite_store::UNPINNED_SQLITE,
    ] {
        if let Some(text) = unpinned::warning(notice) {
            state.warn("unpinned_library", text);
        }
    }
}

/// Sends signs of life while the node waits for its cluster, or loads its data.
async fn with_beats<T>(state: &NodeState, work: impl Future<Output = T>) -> T {
    let mut beats = tokio::time::interval(BEAT);
    tokio::pin!(work);
    loop {
        tokio::select! {
            done = &mut work => return done,
            _ = beats.tick() => state.emit_beat(0),
        }
    }
}

/// Finds or bootstraps a cluster and writes the new identity to the directory.
async fn start_anew(
    config: &NodeConfig,
    dir: &DataDir,
    plan: StartPlan,
    state: &NodeState,
    security: &Security,
    server: &mut Server,
) -> Result<NodeIdentity, HostError> {
    if let StartPlan::Lost { id } = plan {
        let text = format!("the data of node {id} is gone: starting with empty data");
        state.warn("data_lost", text);
        dir.set_aside()?;
    }
    if !discovery::others(config).is_empty() {
        server.open(config);
    }
    let all = config.discovery_address.as_deref();
    let identified = discovery::identify(config, all, state, &server.backend, security);
    let identity = with_beats(state, identified).await?;
    identity.store(dir, &config.address)?;
    Ok(identity)
}

/// Locks the directory and decides how to start.
async fn open(config: &NodeConfig, state: &NodeState) -> Result<(DataDir, StartPlan), HostError> {
    let (path, address) = (config.data_dir.clone(), config.address.clone());
    let opened = spawn_blocking(move || {
        let dir = DataDir::open(&path, &address)?;
        interrupted_copy::finish(dir.path())
            .map_err(|reason| HostError::data_dir(&path, &reason))?;
        Ok::<_, HostError>(dir)
    });
    let opened = opened.await;
    let dir = opened.map_err(|panic| HostError::Bug(panic.to_string()))??;
    refuse_unfinished_restore(&dir)?;
    recovery::set_diverged_data_aside(&dir, &config.address, state)?;
    if config.elastic {
        return_if_left(&dir, &config.address, state)?;
    }
    let wanted = ConfiguredIdentity {
        address: &config.address,
        id: config.node_id.map(|Id(id)| id),
        listed: !discovery::others(config).is_empty(),
    };
    let plan = data_dir::plan(dir.read()?, wanted);
    let path = dir.path().to_owned();
    let plan = plan.map_err(|refusal| HostError::Refused { path, refusal })?;

    // This comes before `load_revocations`, because the list in memory never forgets a name.
    if matches!(plan, StartPlan::Lost { .. }) {
        revocation_file::discard(&dir)
            .map_err(|reason| HostError::data_dir(dir.path(), &reason))?;
    }
    Ok((dir, plan))
}

/// A node would take such a directory for an empty one, and found a cluster without the data.
fn refuse_unfinished_restore(dir: &DataDir) -> Result<(), HostError> {
    if unfinished_restore::exists(dir.path()) {
        let (path, refusal) = (dir.path().to_owned(), StartRefusal::UnfinishedRestore);
        return Err(HostError::Refused { path, refusal });
    }

    // A restore may have been killed between the identity and the removal of its mark.
    unfinished_restore::clear(dir).map_err(|reason| HostError::data_dir(dir.path(), &reason))
}

/// Gives a former member a new identity, with which it can only join, and never bootstrap.
fn return_if_left(dir: &DataDir, address: &str, state: &NodeState) -> Result<(), HostError> {
    let contents = dir.read()?;
    if contents.left.is_none() {
        return Ok(());
    }
    former_data::move_aside(dir.path())
        .map_err(|reason| HostError::data_dir(dir.path(), &reason))?;
    revocation_file::discard(dir).map_err(|reason| HostError::data_dir(dir.path(), &reason))?;
    NodeIdentity::drawn(contents.cluster.unwrap_or_default())?.store(dir, address)?;
    dir.returned()?;
    let text = "this node had left its cluster, or was removed: joining with a new id";
    state.warn("returned", text.to_owned());
    Ok(())
}
