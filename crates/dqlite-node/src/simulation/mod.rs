//! Whole clusters in one thread, on a simulated clock, network and disk. A seed repeats a run.
//!
//! | real | simulated |
//! |---|---|
//! | raft and its driver: lease, barriers, tickets, compaction | threads and timers |
//! | the writer and the loader of the log, and the encoding of messages | files and streams |
//! | SQLite and the store | sessions, and the requests of clients |
//! | the page file: checkpoints, sweeps, repairs, `convert` | the thread that maintains it |
//! | the admission of transactions, and the steps of their wait for room | the loop that waits |
//! | the assessment of the disk | its tests |
//! | the failure detector and raft's clock | its links |
//! | the decisions about ids, joining and roles | the loops that act on them |
//! | offering, checking and installing a snapshot | the transport of its bytes |
//! | the statements and decisions of leases, queues and the feed | the loops of their clients |
//!
//! A run forms a cluster, injects [`faults`] while [`clients`] work, and repairs everything.
//! [`history`] checks each result, and panics at the first wrong one. Runs with an odd seed also
//! have [`applications`], which check their own results. Each fourth run has a fault of its
//! [`storage`] that lasts, and checks what must work meanwhile. The others have [`fresh`] reads. In
//! half of the runs without applications, most transactions spill, so faults strike between any two
//! entries of a draft. In half of all runs the entries have differences, and a quarter has members
//! of both [`Versions`].
//!
//! The runs of [`failover`] are much shorter. Their clients speak the protocol, ask for lost
//! replies, and send writes again. Those of [`pressure`] have slow disks and starved processes.
//! Those of [`permits`] have fresh reads on all machines every few milliseconds. Those of
//! [`yielding`] have transactions that lose their write lock.

mod applications;
mod clients;
mod disk;
mod failover;
mod faults;
mod fresh;
mod history;
mod membership;
mod network;
mod padding;
mod pages;
mod parking;
mod permits;
mod pressure;
mod process;
mod raft;
mod rare_orders;
mod receipts;
mod scenario;
mod server;
mod storage;
mod tests;
mod yielding;

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use dqlite_raft::Packet;
use fastrand::Rng;

use self::applications::Program;
use self::clients::{Request, Sessions};
use self::disk::Disk;
use self::failover::{ClientEvent, Failovers, Input};
use self::fresh::{FreshRead, FreshSessions, Served};
use self::history::History;
use self::membership::Membership;
use self::network::Network;
use self::pressure::Slowness;
use self::process::Fetch;
use self::scenario::{SERVERS, Scenario, Versions};
use self::server::Server;
use self::storage::Storage;

const FAULTS_DURATION: Duration = Duration::from_secs(4);
/// The time to form a cluster, and to recover from the faults.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
const CONDITION_INTERVAL: Duration = Duration::from_millis(50);

/// A cluster and all around it.
struct World {
    scenario: Scenario,
    random: Rng,
    now: Duration,
    /// By time, and then in the order in which they were planned.
    events: BTreeMap<(Duration, u64), Event>,
    planned: u64,
    servers: Vec<Server>,
    /// These four belong to the process of the server with the same number.
    sessions: [Sessions; SERVERS],
    fresh_sessions: [FreshSessions; SERVERS],
    yielding: [yielding::Transactions; SERVERS],
    memberships: [Option<Membership>; SERVERS],
    network: Network,
    history: History,
    /// `None` in a run without lasting faults.
    storage: Option<Storage>,
    failovers: Failovers,
    slowness: Slowness,
    /// The number of applications that run.
    programs: usize,
    phase: Phase,
    /// The last member that has lost its disk.
    lost_id: Option<u64>,
    /// Prints each event.
    is_traced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Forming,
    Faults,
    Recovery,
    /// No client works, so that the replicas become equal.
    Quiet,
}

#[derive(Debug)]
enum Event {
    /// A step of a server. It is dropped if the process with this number has ended.
    Step(usize, u64, Step),
    Request,
    FreshRead,
    Resume(Program),
    /// The next fault, on this server or on any.
    Fault(Option<usize>),
    TurnOn(usize),
    FreeSpace(usize),
    Starve(usize),
    /// A fault that is aimed at the holder of a read permit.
    Ambush,
    Yielding,
    /// These two belong to the runs of [`failover`].
    Client(usize, ClientEvent),
    Mishap(usize),
}

#[derive(Debug)]
enum Step {
    Tick,
    /// A timer of the driver.
    Wake,
    /// The watchdog ends a process whose raft has stopped.
    Watchdog,
    Receive(Packet),
    FinishWrite,
    FinishFetch(Fetch),
    /// The failure detector looks, unless a later look has replaced the one with this number.
    Look(u64),
    /// A voter has explained its silence until this time.
    Excuse(u64, Duration),
    /// The connection to this node was closed or reset.
    LinkEnded(u64),
    Membership,
    /// The threads that look after the disk and the files make a round.
    Upkeep,
    Serve(Request),
    FreshRead(FreshRead),
    Yielding,
    /// These two belong to the runs of [`failover`].
    Input(Input),
    Sessions,
}

/// Runs the scenario of a seed.
fn run(seed: u64, is_traced: bool) -> History {
    run_with(seed, Versions::of_seed(seed), is_traced)
}

fn run_with(seed: u64, versions: Versions, is_traced: bool) -> History {
    let mut world = World::new(seed, versions, is_traced);
    let has_lasting_fault = seed % 4 == 2;
    if has_lasting_fault {
        // Each seventh group of 32 seeds has waits. They would change the runs of the rare seeds in
        // `tests`, which lie in the other groups.
        world.scenario.waits_for_room = (seed / 32).is_multiple_of(7);
        world.run_with_lasting_fault();
    } else {
        world.scenario.permit_versions = versions;
        world.form_cluster();
        if world.scenario.has_applications {
            world.start_applications();
        }
        world.plan(Duration::ZERO, Event::FreshRead);

        world.begin_faults();
        world.run_for(FAULTS_DURATION);
        world.end_faults();
    }

    world.history.expect_new_writes();
    world.run_until("the cluster has not recovered", World::is_complete);
    if !has_lasting_fault {
        world.run_until(
            "a member confirms no read",
            World::has_fresh_reads_everywhere,
        );
    }

    world.phase = Phase::Quiet;
    world.finish()
}

impl World {
    fn new(seed: u64, versions: Versions, is_traced: bool) -> Self {
        let (mut random, origin) = (Rng::with_seed(seed), Instant::now());
        let mut scenario = Scenario::draw(&mut random, seed % 2 == 1, versions);
        scenario.spill_pages = match seed % 8 {
            4 => Some(1),
            6 => Some(6),
            _ => None,
        };
        let server = |number| {
            Server::new(
                number,
                origin,
                scenario.draw_clock_rate(&mut random),
                Disk::new(&mut random),
            )
        };
        Self {
            servers: (0..SERVERS).map(server).collect(),
            sessions: Default::default(),
            fresh_sessions: Default::default(),
            yielding: Default::default(),
            memberships: Default::default(),
            network: Network::new(scenario.latency),
            history: History::default(),
            storage: None,
            failovers: Failovers::default(),
            slowness: Slowness::default(),
            programs: 0,
            scenario,
            random,
            now: Duration::ZERO,
            events: BTreeMap::new(),
            planned: 0,
            phase: Phase::Forming,
            lost_id: None,
            is_traced,
        }
    }

    fn form_cluster(&mut self) {
        self.trace(format_args!("{:?}", self.scenario));
        (0..self.scenario.members).for_each(|server| self.install(server));
        self.plan(Duration::ZERO, Event::Request);
        self.run_until("no cluster has formed", Self::is_complete);
    }

    /// Lets a quiet cluster end its work, and compares the replicas.
    fn finish(mut self) -> History {
        self.run_until("an application has not ended", |world| world.programs == 0);
        self.run_until("the replicas have not caught up", Self::is_caught_up);
        self.run_until("a draft outlives its author", |world| {
            world.is_caught_up() && !world.has_draft()
        });
        self.run_until("an allocation outlives its transaction", |world| {
            let mut processes = world.servers.iter().flat_map(|it| &it.process);
            processes.all(|it| !it.machine.host.space.has_allocations())
        });

        // A write that no disk had stored above can commit during the last wait. Its client has the
        // reply before the followers apply the entry.
        self.run_until("the replicas have not caught up", Self::is_caught_up);
        self.check_replicas();
        self.history.record_end(self.planned);
        self.history
    }

    fn plan(&mut self, delay: Duration, event: Event) {
        self.planned += 1;
        self.events.insert((self.now + delay, self.planned), event);
    }

    /// Plans a step of the process that runs on a server now.
    fn plan_step(&mut self, delay: Duration, server: usize, step: Step) {
        self.plan(
            delay,
            Event::Step(server, self.servers[server].starts, step),
        );
    }

    /// A random time of at most `limit`.
    fn draw_time(&mut self, limit: Duration) -> Duration {
        limit.mul_f64(self.random.f64())
    }

    fn run_until(&mut self, failure: &str, is_done: fn(&Self) -> bool) {
        // With one entry in each message, a member gets only about one entry for each heartbeat.
        let factor = if self.scenario.splits_messages { 3 } else { 1 };
        let deadline = self.now + RECOVERY_TIMEOUT * factor;
        while !is_done(self) {
            assert!(self.now < deadline, "{failure}: {:#?}", self.servers);
            self.run_for(CONDITION_INTERVAL);
        }
    }

    fn run_for(&mut self, time: Duration) {
        let end = self.now + time;
        while let Some(next) = self.events.first_entry().filter(|it| it.key().0 <= end) {
            let ((time, _), event) = next.remove_entry();
            self.now = time;
            match event {
                Event::Step(server, start, step) if start == self.servers[server].starts => {
                    self.step(server, step);
                }
                Event::Step(..) => {}
                Event::Request => self.send_request(),
                Event::FreshRead => self.begin_fresh_read(),
                Event::Resume(program) => self.resume(program),
                Event::Fault(server) => self.inject_fault(server),
                Event::TurnOn(server) => self.turn_on(server),
                Event::FreeSpace(server) => self.servers[server].disk.directory.heal(),
                Event::Starve(server) => self.starve(server),
                Event::Ambush => self.ambush_holder(),
                Event::Yielding => self.plan_yielding_step(),
                Event::Client(client, event) => self.run_client(client, event),
                Event::Mishap(server) => self.inject_mishap(server),
            }
        }
        self.now = end;
    }

    fn step(&mut self, server: usize, step: Step) {
        let stalls = self.servers[server].stalls;
        let stalled_until = match step {
            Step::FinishWrite => stalls.raft_until().max(stalls.disk),
            Step::Tick | Step::Wake | Step::Receive(_) => stalls.raft_until(),
            _ => stalls.process,
        };
        if stalled_until > self.now {
            return self.plan_step(stalled_until.saturating_sub(self.now), server, step);
        }
        self.trace(format_args!("server {server}: {step:?}"));
        self.servers[server].set_time(self.now);
        match step {
            Step::Tick => self.tick(server),
            Step::Wake => {}
            Step::Watchdog => return self.kill(server, CONDITION_INTERVAL),
            Step::Receive(message) => self.receive(server, message),
            Step::FinishWrite => self.finish_write(server),
            Step::FinishFetch(fetch) => self.finish_fetch(server, fetch),
            Step::Look(number) => return self.look(server, number),
            Step::Excuse(id, until) => return self.excuse(server, id, until),
            Step::LinkEnded(id) => return self.link_ended(server, id),
            Step::Membership => return self.maintain_membership(server),
            Step::Upkeep => self.keep_up(server),
            Step::Serve(request) => self.serve(server, request),
            Step::Yielding => self.step_yielding(server),
            Step::FreshRead(read) => {
                // A read under a permit does not wake raft's thread.
                if self.serve_fresh(server, read) == Served::Alone {
                    return;
                }
            }
            Step::Input(input) => {
                self.take_input(server, input);
                return self.run_sessions(server);
            }
            Step::Sessions => self.run_sessions(server),
        }
        self.settle(server);
    }

    fn trace(&self, text: fmt::Arguments<'_>) {
        if self.is_traced {
            println!("{:10.6} {text}", self.now.as_secs_f64());
        }
    }
}
