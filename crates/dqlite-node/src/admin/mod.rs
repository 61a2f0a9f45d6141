//! The admin listener: health, status, metrics and the console over HTTP. Only the statements of
//! the console can change anything.
//!
//! ```text
//!  node's runtime:  counters ──────────┐
//!                   observer ──────────┴─► Observations ──┐
//!                   on demand ───────────► Activity ──────┤
//!  thread dqlite-admin:  requests ─► access ─► pages ◄────┴── NodeState
//! ```
//!
//! It runs in a thread of its own and never waits for raft or another node, so it answers while
//! both are busy.

mod access;
mod activity;
mod console;
mod databases;
mod local_reader;
mod metrics;
mod observations;
mod pages;
mod queues;
mod server;
mod sql;
mod token;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread;

use dqlite_control::status::Traffic;
use tokio::sync::oneshot;

use self::access::Access;
use self::activity::Activity;
use self::observations::Observations;
use self::pages::Pages;
use self::sql::Sql;
use crate::config::NodeConfig;
use crate::config::runtime::RuntimeOptions;
use crate::error::HostError;
use crate::node_context::NodeContext;
use crate::status::node_state::NodeState;
use crate::storage::data_dir::DataDir;
use crate::tls::Security;

/// The running listener. It ends when this is dropped.
#[derive(Debug)]
pub(crate) struct AdminListener {
    observations: Arc<Observations>,
    activity: Arc<Activity>,
    sql: Sql,
    _running: oneshot::Sender<()>,
}

impl AdminListener {
    /// Starts to listen if the options contain an address for it.
    pub(crate) fn start(
        config: &NodeConfig,
        directory: &DataDir,
        state: &Arc<NodeState>,
        security: &Security,
        live: &Arc<RuntimeOptions>,
    ) -> Result<Option<Self>, HostError> {
        let Some(access) = Access::new(config, security, directory)? else {
            return Ok(None);
        };
        let address = access.address().to_owned();
        let listener = bind(&address)
            .map_err(|reason| HostError::bind_option("admin_address", &address, &reason))?;
        state.set_admin_url(access.url());
        let observations = Arc::<Observations>::default();
        let activity = Arc::<Activity>::default();
        let pages = Pages::new(
            Arc::clone(state),
            security.clone(),
            Arc::clone(live),
            Arc::clone(&observations),
            Arc::clone(&activity),
            access.users.key().map(|key| key.file().to_owned()),
        );
        let (running, stopped) = oneshot::channel();
        let sql = Sql::new(access.users.clone());
        let (state, served) = (Arc::clone(state), (pages, sql.clone()));
        let started = thread::Builder::new()
            .name("dqlite-admin".to_owned())
            .spawn(move || server::run(listener, access, state, served, stopped));
        started.map_err(|reason| HostError::Bug(format!("start the admin listener: {reason}")))?;
        Ok(Some(Self {
            observations,
            activity,
            sql,
            _running: running,
        }))
    }

    /// Stores the present counters.
    pub(crate) fn update(&self, traffic: Traffic) {
        self.observations.set_traffic(traffic);
    }

    /// Watches the members and the databases until the node stops.
    pub(crate) fn observe(&self, node: Arc<NodeContext>) {
        self.sql.connect(&node.local);
        let observations = || Arc::clone(&self.observations);
        tokio::spawn(observations::count_jobs(Arc::clone(&node), observations()));
        tokio::spawn(Arc::clone(&self.activity).run(Arc::clone(&node), observations()));
        tokio::spawn(observations::run(node, observations()));
    }
}

fn bind(address: &str) -> io::Result<TcpListener> {
    let listener = TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}
