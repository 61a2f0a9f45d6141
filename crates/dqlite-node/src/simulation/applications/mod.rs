//! Programs that use leases, a job queue and the change feed, and that freeze or are killed.
//!
//! They drive the state machine of `dqlite_client`. Each program is a future that is polled
//! again after the simulated time that it has asked for.

mod feed;
mod jobs;
mod leases;
mod session;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use dqlite_raft::{Raft, Status};
use fastrand::Rng;

use super::history::Counts;
use super::server::Server;
use super::{Event, Phase, World};
use crate::replica::machine::Machine;

/// The time to live of leases and claims.
const TTL: Duration = Duration::from_millis(400);
const HOLDERS: usize = 2;
/// A healthy leader can be without a lease for so long, if no read needs one.
const MAX_LEASE_GAP: Duration = Duration::from_millis(100);
const WORKERS: usize = 2;

/// A running program.
pub(super) struct Program(Rc<Environment>, Pin<Box<dyn Future<Output = ()>>>);

/// What the programs see of the world, and what they tell it.
struct Environment {
    nodes: RefCell<Vec<Option<Node>>>,
    phase: Cell<Phase>,
    origin: Instant,
    /// The true time. SQL functions read it, too.
    now_ns: Arc<AtomicU64>,
    /// The last term whose leader has served, and the last time at which it then did not.
    service: Cell<(u64, Option<Duration>)>,
    random: RefCell<Rng>,
    is_traced: bool,
    /// When the program that has just run continues, and the server that it has used.
    pause: Cell<Duration>,
    used: Cell<Option<usize>>,
    counts: RefCell<Counts>,
}

/// The process on a server.
#[derive(Clone)]
struct Node {
    machine: Arc<Machine>,
    start: u64,
    status: Status,
    is_frozen: bool,
    raft: Raft,
    clock: Duration,
}

/// The program has lost its session, and may not know the outcome of its statement.
struct Lost;

impl World {
    /// Creates the tables, and starts the programs. They end in the phase `Quiet`.
    pub(super) fn start_applications(&mut self) {
        // The feed draws the tags of its transactions there.
        fastrand::seed(self.random.u64(..));
        let environment = Rc::new(Environment {
            nodes: RefCell::default(),
            phase: Cell::new(self.phase),
            origin: self.servers[0].origin(),
            now_ns: Arc::default(),
            service: Cell::default(),
            random: RefCell::new(self.random.fork()),
            is_traced: self.is_traced,
            pause: Cell::default(),
            used: Cell::default(),
            counts: RefCell::default(),
        });
        let (leases, jobs) = (Rc::default(), Rc::default());
        self.start_program(&environment, Rc::clone(&jobs), jobs::create_tables);
        self.start_program(&environment, Rc::clone(&leases), leases::create_table);
        self.run_until("no tables were created", |world| world.programs == 0);
        for _ in 0..HOLDERS {
            self.start_program(&environment, Rc::clone(&leases), leases::hold);
        }
        for _ in 0..WORKERS {
            self.start_program(&environment, Rc::clone(&jobs), jobs::work);
        }
        self.start_program(&environment, jobs, feed::follow);
    }

    /// Runs a program until its next pause.
    pub(super) fn resume(&mut self, mut program: Program) {
        let environment = Rc::clone(&program.0);
        environment.observe(self);
        let polled = (program.1.as_mut()).poll(&mut Context::from_waker(Waker::noop()));
        self.history.counts += environment.counts.take();
        if let Some(server) = environment.used.take() {
            self.settle(server);
        }
        match polled {
            Poll::Pending => self.plan(environment.pause.get(), Event::Resume(program)),
            Poll::Ready(()) => self.programs -= 1,
        }
    }

    /// Programs of one kind share a `ledger` of what they have seen.
    fn start_program<L: 'static>(
        &mut self,
        environment: &Rc<Environment>,
        ledger: Rc<RefCell<L>>,
        main: impl AsyncFn(&Environment, &RefCell<L>) + 'static,
    ) {
        let own = Rc::clone(environment);
        let future = Box::pin(async move { main(&own, &ledger).await });
        self.programs += 1;
        let program = Program(Rc::clone(environment), future);
        self.plan(Duration::ZERO, Event::Resume(program));
    }
}

impl Environment {
    fn observe(&self, world: &World) {
        let node = |server: &Server| {
            server.set_time(world.now);
            let status = server.status();
            Some(Node {
                machine: Arc::clone(&server.process.as_ref()?.machine),
                start: server.starts,
                status,
                is_frozen: server.stalls.process > world.now,
                raft: server.process.as_ref()?.raft.clone(),
                clock: server.clock(world.now),
            })
        };
        self.nodes.replace(world.servers.iter().map(node).collect());
        self.phase.set(world.phase);
        let now_ns = world.now.as_nanos().try_into().expect("a short run");
        self.now_ns.store(now_ns, Ordering::Relaxed);
        let (term, _) = self.service.get();
        match self.leader().and_then(|leader| self.node(leader)) {
            Some(node) if node.serves() && node.status.term == term => {}
            Some(node) if node.serves() => self.service.set((node.status.term, None)),
            _ => self.service.set((term, Some(world.now))),
        }
    }

    fn node(&self, server: usize) -> Option<Node> {
        self.nodes.borrow()[server].clone()
    }

    /// The server that was elected last.
    fn leader(&self) -> Option<usize> {
        let nodes = self.nodes.borrow();
        let states = (nodes.iter().enumerate())
            .filter_map(|(server, node)| Some((server, node.as_ref()?.status)));
        let leaders = states.filter(|(_, status)| status.is_elected());
        Some(leaders.max_by_key(|(_, status)| status.term)?.0)
    }

    /// The last time at which the present leader has interrupted its service.
    fn stalled_at(&self) -> Option<Duration> {
        self.service.get().1
    }

    fn now(&self) -> Duration {
        Duration::from_nanos(self.now_ns.load(Ordering::Relaxed))
    }

    fn instant(&self) -> Instant {
        self.origin + self.now()
    }

    fn is_ending(&self) -> bool {
        self.phase.get() == Phase::Quiet
    }

    fn draw_id(&self) -> i64 {
        self.random.borrow_mut().i64(1..)
    }

    fn draw_time(&self, limit: Duration) -> Duration {
        limit.mul_f64(self.random.borrow_mut().f64())
    }

    fn one_in(&self, chances: u8) -> bool {
        self.random.borrow_mut().u8(..chances) == 0
    }

    /// Decides whether a program is frozen or killed at this point.
    fn draw_mishap(&self) -> Option<Mishap> {
        if self.phase.get() != Phase::Faults || !self.one_in(6) {
            None
        } else if self.one_in(4) {
            Some(Mishap::Killed)
        } else {
            Some(Mishap::Frozen(self.draw_time(TTL * 3)))
        }
    }

    async fn sleep(&self, time: Duration) {
        self.pause.set(time);
        let mut polls = [Poll::Pending].into_iter();
        poll_fn(|_| polls.next().unwrap_or(Poll::Ready(()))).await;
    }
}

#[derive(Clone, Copy)]
enum Mishap {
    Frozen(Duration),
    /// It forgets everything, and starts again.
    Killed,
}

impl Node {
    fn serves(&self) -> bool {
        self.status
            .has_lease(self.clock.saturating_sub(MAX_LEASE_GAP))
            && !self.is_frozen
    }
}

impl fmt::Debug for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Program")
    }
}
