//! The runtime of SQL over HTTP, and the three ways in: its port, followers, and the console.

use std::num::NonZero;
use std::sync::Arc;
use std::{fmt, io, net, thread};

use hyper::body::Incoming;
use hyper::{Request, Response};
use tokio::runtime::{Builder, Runtime};

use crate::follower::{self, Follower};
use crate::host::Host;
use crate::metrics::Metrics;
use crate::port::access::Access;
use crate::port::console;
use crate::port::listener::Listener;
use crate::port::response::ReplyBody;
use crate::port::routes::Routes;
use crate::port::upload::Budgets;
use crate::reply::OwnedTask;
use crate::routing::Gateway;

const MAX_THREADS: usize = 4;

/// SQL over HTTP on one node. It has its own threads, so a flood delays neither raft nor the admin
/// listener.
pub struct Service {
    gateway: Arc<Gateway>,
    bodies: Arc<Budgets>,
    max_clients: usize,
    /// `None` only while the service is dropped.
    runtime: Option<Runtime>,
}

impl Service {
    /// Starts the threads. Streams may use half of the `max_clients` of the node.
    pub fn start(
        host: Arc<dyn Host>,
        max_clients: usize,
        metrics: Arc<Metrics>,
    ) -> io::Result<Self> {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        let runtime = Builder::new_multi_thread()
            .worker_threads(cores.min(MAX_THREADS))
            .max_blocking_threads(MAX_THREADS)
            .thread_name("dqlite-http")
            .enable_all()
            .build()?;

        let gateway = Arc::new(Gateway::new(host, max_clients.div_ceil(2), metrics));
        runtime.spawn(Arc::clone(&gateway).expire());
        Ok(Self {
            gateway,
            bodies: Arc::new(Budgets::new()),
            max_clients,
            runtime: Some(runtime),
        })
    }

    /// Serves a port until the listener is dropped.
    pub fn listen(&self, socket: net::TcpListener, access: Access) -> io::Result<Listener> {
        let _context = self.runtime().enter();
        let routes = Routes::new(access, Arc::clone(&self.gateway), Arc::clone(&self.bodies));
        Listener::start(socket, routes, self.max_clients)
    }

    /// Answers a PIPELINE and those that follow it closely, and blocks meanwhile. Returns false if
    /// an answer is incomplete, so that the connection must be closed.
    pub fn answer(
        &self,
        request: &dqlite_proto::Request<'_>,
        follower: &Arc<dyn Follower>,
    ) -> bool {
        follower::answer(&self.gateway, request, follower)
    }

    /// Answers a request of the console. The caller has checked that no other site has sent it.
    /// Dropping the future or the response interrupts the statement.
    pub async fn answer_console(
        &self,
        request: Request<Incoming>,
        from: String,
    ) -> io::Result<Response<ReplyBody>> {
        // The links to the leader belong to this runtime.
        let (gateway, bodies) = (Arc::clone(&self.gateway), Arc::clone(&self.bodies));
        let work = async move { console::answer(&gateway, &bodies, request, &from).await };
        let mut task = OwnedTask(self.runtime().spawn(work));
        (&mut task.0).await.map_err(io::Error::other)
    }

    const fn runtime(&self) -> &Runtime {
        self.runtime.as_ref().expect("the service is not dropped")
    }
}

impl Drop for Service {
    /// A plain drop would wait for the threads, which a task must not do.
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}
